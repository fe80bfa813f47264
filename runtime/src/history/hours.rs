//! What a batch adds to `dtask_hours`: how much ended, by hour, status and queue.
//!
//! Each ended attempt and each skipped run passes here exactly once, since it comes in one batch and
//! the cursor lets each batch in once. Tasks that are written again (P9.3) bring neither.

use std::collections::BTreeMap;

use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::words::{OUTCOMES, STATUSES, word};

/// An hour, in microseconds.
const HOUR: i64 = 3_600_000_000;

/// What ended alike within an hour. It counts for the hour in which it began, as lists of executions
/// show it; a skipped run for that of its fire time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alike<'b> {
    pub(super) at: Timestamp,
    pub(super) status: &'static str,
    pub(super) queue: &'b str,
}

/// How many, and their times in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) count: i64,
    /// From due to the first attempt.
    pub(super) wait: i64,
    pub(super) run: i64,
    pub(super) run_max: i64,
}

/// Of one attempt: thirty days. Workers and callers may name any moment, and a sum that overflows in SQL
/// would fail its batch for ever.
const COUNTED_MS_MAX: u128 = 30 * 86_400_000;

/// What the batch adds.
pub(super) fn of(batch: &HistoryBatch) -> BTreeMap<Alike<'_>, Sums> {
    let mut hours: BTreeMap<Alike<'_>, Sums> = BTreeMap::new();
    let millis =
        |from: Timestamp, to: Timestamp| to.since(from).as_millis().min(COUNTED_MS_MAX) as i64;
    let repeated = batch.repeated_runs();
    for row in batch.attempts.iter().filter(|row| row.view.outcome.is_some()) {
        let view = &row.view;
        let status = word(&OUTCOMES, &view.outcome);
        let key = Alike { at: hour(view.opened_at), status, queue: &row.queue };
        let sums = hours.entry(key).or_default();
        sums.count += 1;
        if view.attempt == 1 && !repeated.contains(&(&*row.task_id, row.run)) {
            sums.wait = sums.wait.saturating_add(millis(view.scheduled_for, view.opened_at));
        }
        let run = view
            .finished_at
            .map_or(0, |end| millis(view.started_at.unwrap_or(view.opened_at), end));
        sums.run = sums.run.saturating_add(run);
        sums.run_max = sums.run_max.max(run);
    }
    for row in batch.runs.iter().filter(|row| row.view.status == TaskStatus::Skipped) {
        let status = word(&STATUSES, &row.view.status);
        let key = Alike { at: hour(row.view.scheduled_for), status, queue: &row.queue };
        hours.entry(key).or_default().count += 1;
    }
    hours
}

/// The beginning of the hour in which a moment lies.
fn hour(moment: Timestamp) -> Timestamp {
    let micros = moment.as_micros();
    Timestamp::from_micros(micros.saturating_sub(micros.rem_euclid(HOUR)))
}
