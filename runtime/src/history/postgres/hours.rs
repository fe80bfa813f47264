//! Writes the sums of `dtask_hours` (see `history::hours`).

use dtask_core::state::outbox::HistoryBatch;
use sqlx::Result;

use super::columns::Moment;
use super::connection::Connection;
use crate::history::hours;
use crate::history::hours::Sums;

/// Raises the sums of the hours in which the batch's rows lie.
pub(super) async fn raise(db: &mut Connection, batch: &HistoryBatch) -> Result<()> {
    let hours = hours::of(batch);
    if hours.is_empty() {
        return Ok(());
    }
    let at: Vec<Moment> = hours.keys().map(|hour| Moment(hour.at)).collect();
    let status: Vec<&str> = hours.keys().map(|hour| hour.status).collect();
    let queue: Vec<&str> = hours.keys().map(|hour| hour.queue).collect();
    let sums = |pick: fn(&Sums) -> i64| hours.values().map(pick).collect::<Vec<i64>>();
    let statement = sqlx::query(
        "INSERT INTO dtask_hours (at, status, queue, count, wait, run, run_max) \
         SELECT * FROM unnest($1::timestamptz[], $2::text[], $3::text[], $4::bigint[], \
         $5::bigint[], $6::bigint[], $7::bigint[]) ON CONFLICT (at, status, queue) DO UPDATE SET \
         count = dtask_hours.count + excluded.count, wait = dtask_hours.wait + excluded.wait, \
         run = dtask_hours.run + excluded.run, \
         run_max = greatest(dtask_hours.run_max, excluded.run_max)",
    )
    .bind(at)
    .bind(status)
    .bind(queue)
    .bind(sums(|sums| sums.count))
    .bind(sums(|sums| sums.wait))
    .bind(sums(|sums| sums.run))
    .bind(sums(|sums| sums.run_max));
    db.execute(statement).await.map(drop)
}
