//! Writes the sums of `dtask_hours` (see `history::hours`).

use dtask_core::state::outbox::HistoryBatch;
use rusqlite::Connection;

use super::row::Row;
use crate::history::hours;
use crate::history::tables::Values as _;

/// Raises the sums of the hours in which the batch's rows lie.
pub(super) fn raise(db: &Connection, batch: &HistoryBatch) -> rusqlite::Result<()> {
    let sql = "INSERT INTO dtask_hours (at, status, queue, count, wait, run, run_max) \
               VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (at, status, queue) DO UPDATE SET \
               count = count + excluded.count, wait = wait + excluded.wait, \
               run = run + excluded.run, run_max = max(run_max, excluded.run_max)";
    let mut row = Row::new(db, sql)?;
    for (hour, sums) in hours::of(batch) {
        row.time(hour.at).text(hour.status).text(hour.queue);
        row.signed(sums.count).signed(sums.wait).signed(sums.run).signed(sums.run_max);
        row.store()?;
    }
    Ok(())
}
