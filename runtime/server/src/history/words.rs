//! Choices as words: the columns that people read.

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::Act;
use dtask_core::state::view::{RunCause, TaskStatus, WaitCode};

/// `status` of `tasks` and `runs`.
pub(super) const STATUSES: [(&str, TaskStatus); 7] = [
    ("waiting", TaskStatus::Waiting),
    ("ready", TaskStatus::Ready),
    ("running", TaskStatus::Running),
    ("succeeded", TaskStatus::Succeeded),
    ("failed", TaskStatus::Failed),
    ("cancelled", TaskStatus::Cancelled),
    ("skipped", TaskStatus::Skipped),
];

/// `status` of `execution_logs`; `None` is an attempt that runs.
pub(super) const OUTCOMES: [(&str, Option<AttemptOutcome>); 7] = [
    ("running", None),
    ended(AttemptOutcome::Succeeded),
    ended(AttemptOutcome::Failed),
    ended(AttemptOutcome::TimedOut),
    ended(AttemptOutcome::Lost),
    ended(AttemptOutcome::Cancelled),
    ended(AttemptOutcome::Interrupted),
];

const fn ended(outcome: AttemptOutcome) -> (&'static str, Option<AttemptOutcome>) {
    (outcome.name(), Some(outcome))
}

/// `cause`.
pub(super) const CAUSES: [(&str, RunCause); 5] = [
    ("submit", RunCause::Submit),
    ("schedule", RunCause::Schedule),
    ("trigger", RunCause::Trigger),
    ("retry", RunCause::Retry),
    ("backfill", RunCause::Backfill),
];

/// `wait`.
pub(super) const WAITS: [(&str, WaitCode); 15] = [
    ("not_due", WaitCode::NotDue),
    ("backoff", WaitCode::Backoff),
    ("no_worker_for_type", WaitCode::NoWorkerForType),
    ("no_worker_for_labels", WaitCode::NoWorkerForLabels),
    ("dependency", WaitCode::Dependency),
    ("no_free_slot", WaitCode::NoFreeSlot),
    ("no_leader", WaitCode::NoLeader),
    ("unknown_calendar", WaitCode::UnknownCalendar),
    ("paused_task", WaitCode::PausedTask),
    ("paused_queue", WaitCode::PausedQueue),
    ("paused_cluster", WaitCode::PausedCluster),
    ("queue_limit", WaitCode::QueueLimit),
    ("previous_run", WaitCode::PreviousRun),
    ("rate_limit", WaitCode::RateLimit),
    ("key_limit", WaitCode::KeyLimit),
];

/// Who did it: `key` stands for whoever had the cluster's key, as no token's name does.
pub(super) fn actor(act: &Act) -> &str {
    if act.by.is_empty() { "key" } else { &act.by }
}

/// The word for a value; each table names every value of its type.
pub(super) fn word<T: PartialEq>(words: &[(&'static str, T)], value: &T) -> &'static str {
    words.iter().find(|(_, known)| known == value).map_or("", |(word, _)| word)
}

/// The value of a word.
pub(super) fn value<T: Copy>(words: &[(&'static str, T)], word: &str) -> Option<T> {
    words.iter().find(|(known, _)| *known == word).map(|(_, value)| *value)
}
