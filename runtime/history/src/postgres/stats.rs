//! Writes the tables of statistics (see `history::stats`).

use std::sync::LazyLock;

use dtask_core::state::outbox::HistoryBatch;
use sqlx::Result;

use super::columns::PgTimestamp;
use super::connection::PgSession;
use crate::stats::{self, HOURS, MINUTES, Sums};

/// One statement for all tables, so that they cost one round trip.
static UPSERT_STATS: LazyLock<String> = LazyLock::new(|| {
    let rows =
        "SELECT at, status, queue, count, wait, run, run_max, first_attempts, wait FROM added";
    format!(
        "WITH added AS (SELECT * FROM unnest($1::boolean[], $2::timestamptz[], $3::text[], \
         $4::text[], $5::bigint[], $6::bigint[], $7::bigint[], $8::bigint[], $9::bigint[]) \
         AS t (is_hour, at, status, queue, count, wait, run, run_max, first_attempts)), \
         expired AS (DELETE FROM dtask_minutes WHERE at < $10), \
         expired_waits AS (DELETE FROM dtask_wait_counts WHERE minutes = 1 AND at < $10), \
         waits AS ({}), hours AS ({}) {}",
        stats::upsert_wait_counts(
            "SELECT * FROM unnest($11::bigint[], $12::timestamptz[], $13::text[], $14::text[], \
             $15::bigint[], $16::bigint[])"
        ),
        HOURS.upsert(&format!("{rows} WHERE is_hour"), "greatest"),
        MINUTES.upsert(&format!("{rows} WHERE NOT is_hour"), "greatest")
    )
});

/// Adds a batch to the statistics, and deletes the minutes that have expired.
pub(super) async fn add_batch(db: &mut PgSession, batch: &HistoryBatch) -> Result<()> {
    let Some(added) = stats::of(batch) else { return Ok(()) };
    let rows: Vec<_> = added.hours.iter().chain(&added.minutes).collect();
    let is_hour: Vec<bool> = (0..rows.len()).map(|row| row < added.hours.len()).collect();
    let at: Vec<PgTimestamp> = rows.iter().map(|(key, _)| PgTimestamp(key.at)).collect();
    let status: Vec<&str> = rows.iter().map(|(key, _)| key.status).collect();
    let queue: Vec<&str> = rows.iter().map(|(key, _)| key.queue).collect();
    let sums = |pick: fn(&Sums) -> i64| rows.iter().map(|(_, it)| pick(it)).collect::<Vec<i64>>();
    let statement = sqlx::query(UPSERT_STATS.as_str())
        .bind(is_hour)
        .bind(at)
        .bind(status)
        .bind(queue)
        .bind(sums(|sums| sums.count))
        .bind(sums(|sums| sums.wait))
        .bind(sums(|sums| sums.run))
        .bind(sums(|sums| sums.run_max))
        .bind(sums(|sums| sums.first_attempts))
        .bind(PgTimestamp(added.expired))
        .bind(Vec::from_iter(added.waits.keys().map(|(minutes, _, _)| *minutes)))
        .bind(Vec::from_iter(added.waits.keys().map(|(_, key, _)| PgTimestamp(key.at))))
        .bind(Vec::from_iter(added.waits.keys().map(|(_, key, _)| key.status)))
        .bind(Vec::from_iter(added.waits.keys().map(|(_, key, _)| key.queue)))
        .bind(Vec::from_iter(added.waits.keys().map(|(_, _, bin)| *bin)))
        .bind(Vec::from_iter(added.waits.values().copied()));
    db.execute(statement).await.map(drop)
}
