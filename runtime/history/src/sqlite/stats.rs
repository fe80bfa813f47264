//! Writes the tables of statistics (see `history::stats`).

use std::sync::LazyLock;

use dtask_core::state::outbox::HistoryBatch;
use rusqlite::Connection;

use super::row::RowBinder;
use crate::stats::{self, HOURS, MINUTES};
use crate::tables::BindRow as _;

const VALUES: &str = "VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)";
static UPSERT_HOUR: LazyLock<String> = LazyLock::new(|| HOURS.upsert(VALUES, "max"));
static UPSERT_MINUTE: LazyLock<String> = LazyLock::new(|| MINUTES.upsert(VALUES, "max"));
static UPSERT_WAITS: LazyLock<String> =
    LazyLock::new(|| stats::upsert_wait_counts("VALUES (?, ?, ?, ?, ?, ?)"));

/// Adds a batch to the statistics, and deletes the minutes that have expired.
pub(super) fn add_batch(db: &Connection, batch: &HistoryBatch) -> rusqlite::Result<()> {
    let Some(added) = stats::of(batch) else { return Ok(()) };
    for (sql, rows) in [(&UPSERT_HOUR, added.hours), (&UPSERT_MINUTE, added.minutes)] {
        let mut row = RowBinder::new(db, sql)?;
        for (key, sums) in rows {
            row.time(key.at).text(key.status).text(key.queue);
            row.signed(sums.count).signed(sums.wait).signed(sums.run).signed(sums.run_max);
            row.signed(sums.first_attempts).signed(sums.wait);
            row.store()?;
        }
    }
    let mut row = RowBinder::new(db, &UPSERT_WAITS)?;
    for ((minutes, key, bin), count) in added.waits {
        row.signed(minutes).time(key.at).text(key.status).text(key.queue).signed(bin).signed(count);
        row.store()?;
    }
    for delete in [
        "DELETE FROM dtask_minutes WHERE at < ?1",
        "DELETE FROM dtask_wait_counts WHERE minutes = 1 AND at < ?1",
    ] {
        db.prepare_cached(delete)?.execute([added.expired.as_micros()])?;
    }
    Ok(())
}
