//! The statistics that a batch adds to `dtask_hours` and `dtask_minutes`, by time, status and queue.
//!
//! Each finished attempt and each skipped run is counted exactly once, because it is in one batch and
//! the cursor admits each batch once. Tasks that are written again (P9.3) bring neither.

use std::collections::BTreeMap;

use dtask_core::spec::ReasonCode;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::keywords::{OUTCOMES, STATUSES, word};
use crate::read::{MINUTES_KEPT, wait_bin};

#[derive(Clone, Copy, Debug)]
pub(super) struct StatsTable {
    pub(super) name: &'static str,
    /// The length of a bucket.
    micros: i64,
}

pub(super) const HOURS: StatsTable = StatsTable { name: "dtask_hours", micros: 3_600_000_000 };
pub(super) const MINUTES: StatsTable = StatsTable { name: "dtask_minutes", micros: 60_000_000 };

pub(super) const WAIT_COUNTS: &str = "dtask_wait_counts";

/// The statement that adds `rows` to [`WAIT_COUNTS`].
pub(super) fn upsert_wait_counts(rows: &str) -> String {
    format!(
        "INSERT INTO {WAIT_COUNTS} AS old (minutes, at, status, queue, bin, count) {rows} \
         ON CONFLICT (minutes, at, status, queue, bin) DO UPDATE SET count = old.count + excluded.count"
    )
}

const COLUMNS: &str = "at, status, queue, count, wait, run, run_max, first_attempts, first_wait";

impl StatsTable {
    /// The statement that adds `rows`. `greatest` is the database's name for that function.
    pub(super) fn upsert(self, rows: &str, greatest: &str) -> String {
        let sums = ["count", "wait", "run", "first_attempts", "first_wait"];
        let sums = sums.map(|column| format!("{column} = old.{column} + excluded.{column}"));
        format!(
            "INSERT INTO {} AS old ({COLUMNS}) {rows} ON CONFLICT (at, status, queue) \
             DO UPDATE SET {}, run_max = {greatest}(old.run_max, excluded.run_max)",
            self.name,
            sums.join(", ")
        )
    }

    pub(super) const fn minutes(self) -> i64 {
        self.micros / MINUTES.micros
    }

    /// The beginning of the bucket that contains `at`.
    fn start(self, at: Timestamp) -> Timestamp {
        let micros = at.as_micros();
        Timestamp::from_micros(micros.saturating_sub(micros.rem_euclid(self.micros)))
    }
}

/// The primary key of a row. An attempt counts at the time when it was assigned, as lists of executions
/// show it, and a skipped run at its fire time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StatsKey<'b> {
    pub(super) at: Timestamp,
    pub(super) status: &'static str,
    pub(super) queue: &'b str,
}

/// Counts, and times in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) count: i64,
    /// The attempts that `wait` covers.
    pub(super) first_attempts: i64,
    /// From the due time to the first attempt.
    pub(super) wait: i64,
    pub(super) run: i64,
    pub(super) run_max: i64,
}

impl Sums {
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first_attempts += other.first_attempts;
        self.wait = self.wait.saturating_add(other.wait);
        self.run = self.run.saturating_add(other.run);
        self.run_max = self.run_max.max(other.run_max);
    }
}

/// One attempt counts for at most 30 days. Workers and clients can report any time, and a sum that
/// overflows in SQL would fail its batch forever.
const COUNTED_MS_MAX: u128 = 30 * 86_400_000;

/// The rows that a batch adds to each table.
pub(super) struct StatsDelta<'b> {
    pub(super) minutes: BTreeMap<StatsKey<'b>, Sums>,
    pub(super) hours: BTreeMap<StatsKey<'b>, Sums>,
    /// The counts of [`WAIT_COUNTS`], by the length of the bucket in minutes, its key and the bin.
    pub(super) waits: BTreeMap<(i64, StatsKey<'b>, i64), i64>,
    /// Minutes before this time have expired.
    pub(super) expired: Timestamp,
}

/// Returns `None` if the batch adds nothing.
pub(super) fn of(batch: &HistoryBatch) -> Option<StatsDelta<'_>> {
    let mut minutes: BTreeMap<StatsKey<'_>, Sums> = BTreeMap::new();
    let millis =
        |from: Timestamp, to: Timestamp| to.since(from).as_millis().min(COUNTED_MS_MAX) as i64;
    let repeated = batch.repeated_runs();
    let mut bins: BTreeMap<(i64, StatsKey<'_>), i64> = BTreeMap::new();
    // The latest time that is known to have passed. A skipped run can be due in the future.
    let mut newest = Timestamp::default();
    for row in batch.attempts.iter().filter(|row| row.view.outcome.is_some()) {
        let view = &row.view;
        newest = newest.max(view.opened_at);
        let status = word(&OUTCOMES, &view.outcome);
        let key = StatsKey { at: MINUTES.start(view.opened_at), status, queue: &row.queue };
        let is_first = view.attempt == 1 && !repeated.contains(&(row.incarnation, row.run));
        let wait = if is_first { millis(view.scheduled_for, view.opened_at) } else { 0 };
        let run = view
            .finished_at
            .map_or(0, |end| millis(view.started_at.unwrap_or(view.opened_at), end));
        let sums = Sums { count: 1, first_attempts: is_first.into(), wait, run, run_max: run };
        minutes.entry(key).or_default().add(sums);
        if is_first {
            *bins.entry((wait_bin(wait.unsigned_abs()) as i64, key)).or_default() += 1;
        }
    }
    // A fire time that a calendar closes was never meant to run.
    let skipped = batch.runs.iter().filter(|row| row.view.status == TaskStatus::Skipped);
    for row in skipped.filter(|row| row.view.reason_code() != Some(ReasonCode::Closed)) {
        newest = newest.max(row.view.finished_at.unwrap_or_default());
        let status = word(&STATUSES, &row.view.status);
        let key = StatsKey { at: MINUTES.start(row.view.scheduled_for), status, queue: &row.queue };
        minutes.entry(key).or_default().count += 1;
    }
    if minutes.is_empty() {
        return None;
    }
    let mut hours: BTreeMap<StatsKey<'_>, Sums> = BTreeMap::new();
    for (key, sums) in &minutes {
        hours.entry(StatsKey { at: HOURS.start(key.at), ..*key }).or_default().add(*sums);
    }
    let expired = MINUTES.start(newest).plus_micros(-(MINUTES_KEPT.as_micros() as i64));
    minutes.retain(|key, _| key.at >= expired);
    let mut waits = BTreeMap::new();
    for ((bin, key), count) in bins {
        let tables = [HOURS].into_iter().chain((key.at >= expired).then_some(MINUTES));
        for table in tables {
            let key = StatsKey { at: table.start(key.at), ..key };
            *waits.entry((table.minutes(), key, bin)).or_default() += count;
        }
    }
    Some(StatsDelta { minutes, hours, waits, expired })
}
