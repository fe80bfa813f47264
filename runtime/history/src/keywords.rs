//! The text values that history stores for enums. Those of task settings are in `dtask_core`.

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::AuditEntry;
use dtask_core::state::view::{RunCause, TaskStatus, WaitCode};

/// The values of `status` in `tasks` and `runs`.
pub(super) const STATUSES: [(&str, TaskStatus); 7] = [
    ("waiting", TaskStatus::Waiting),
    ("ready", TaskStatus::Ready),
    ("running", TaskStatus::Running),
    ("succeeded", TaskStatus::Succeeded),
    ("failed", TaskStatus::Failed),
    ("cancelled", TaskStatus::Cancelled),
    ("skipped", TaskStatus::Skipped),
];

/// The values of `status` in `execution_logs`. `None` is a running attempt.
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

/// The values of the column `cause`.
pub(super) const CAUSES: [(&str, RunCause); 5] = [
    ("submit", RunCause::Submit),
    ("schedule", RunCause::Schedule),
    ("trigger", RunCause::Trigger),
    ("retry", RunCause::Retry),
    ("backfill", RunCause::Backfill),
];

/// The values of the column `wait`.
pub(super) const WAITS: [(&str, WaitCode); 20] = [
    ("not_due", WaitCode::NotDue),
    ("backoff", WaitCode::Backoff),
    ("no_worker_for_type", WaitCode::NoWorkerForType),
    ("no_worker_for_labels", WaitCode::NoWorkerForLabels),
    ("dependency", WaitCode::Dependency),
    ("no_free_slot", WaitCode::NoFreeSlot),
    ("no_leader", WaitCode::NoLeader),
    ("unknown_calendar", WaitCode::UnknownCalendar),
    ("sleep", WaitCode::Sleep),
    ("event", WaitCode::Event),
    ("diverged", WaitCode::Diverged),
    ("children", WaitCode::Children),
    ("compensating", WaitCode::Compensating),
    ("paused_task", WaitCode::PausedTask),
    ("paused_queue", WaitCode::PausedQueue),
    ("paused_cluster", WaitCode::PausedCluster),
    ("queue_limit", WaitCode::QueueLimit),
    ("previous_run", WaitCode::PreviousRun),
    ("rate_limit", WaitCode::RateLimit),
    ("key_limit", WaitCode::KeyLimit),
];

/// The reserved token name that stands for the cluster key.
pub(super) const KEY_ACTOR: &str = "key";

/// The actor of an audit entry: a token's name, [`KEY_ACTOR`] or the core's `NO_ACTOR`.
pub(super) fn actor(act: &AuditEntry) -> &str {
    if act.by.is_empty() { KEY_ACTOR } else { &act.by }
}

/// The stored text of a value. Each table above covers its whole type.
pub(super) fn word<T: PartialEq>(words: &[(&'static str, T)], value: &T) -> &'static str {
    words.iter().find(|(_, known)| known == value).map_or("", |(word, _)| word)
}

pub(super) fn value<T: Copy>(words: &[(&'static str, T)], word: &str) -> Option<T> {
    words.iter().find(|(known, _)| *known == word).map(|(_, value)| *value)
}
