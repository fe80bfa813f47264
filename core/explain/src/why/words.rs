//! Formats times, durations and names for messages, and hides what a confined caller must not see.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::time::Duration;

use dtask_core::namespace;
use dtask_core::spec::cron::LocalTime;
use dtask_core::spec::text::{JsonString, format_duration_ms};
use dtask_core::spec::{RecurrenceRule, zone};
use dtask_core::state::NO_ACTOR;
use dtask_core::state::view::WaitCode;
use dtask_core::stored_text;
use dtask_core::time::Timestamp;

use super::Question;

impl Question<'_> {
    /// A date and time in the answer's zone, such as `2026-12-22 02:30:00`.
    pub(super) fn time(&self, at: Timestamp) -> String {
        let whole = Timestamp::from_seconds(at.as_micros().div_euclid(1_000_000));
        match zone::find("timezone", self.timezone) {
            Ok(zone) => LocalTime::of(whole, &zone).local.replace('T', " "),
            Err(_) => format!("{whole}"),
        }
    }

    /// Like [`Self::time`], followed by the zone's name.
    pub(super) fn zoned(&self, at: Timestamp) -> String {
        format!("{} {}", self.time(at), self.timezone)
    }

    pub(super) fn local<'n>(&self, name: &'n str) -> &'n str {
        namespace::local_name(self.namespace, name)
    }

    /// The id of a task, if the caller may see it.
    pub(super) fn task_name(&self, id: &str) -> Option<Box<str>> {
        (!self.confined || *id == *self.task.id).then(|| self.local(id).into())
    }

    /// The actor of an audit row, if it has one and the caller may see it.
    pub(super) fn actor(&self, by: &str) -> Option<Box<str>> {
        let name = if by.is_empty() { "the cluster key" } else { by };
        (!self.confined && by != NO_ACTOR).then(|| name.into())
    }

    /// ` by ops`, or nothing.
    pub(super) fn by(&self, by: &str) -> String {
        self.actor(by).map(|actor| format!(" by {actor}")).unwrap_or_default()
    }
}

/// `: "db upgrade"` for the note of a pause, or nothing.
pub(super) fn note(stored: &str) -> String {
    match stored {
        "" => String::new(),
        note => format!(": {}", JsonString(&stored_text::display(note))),
    }
}

/// The time from `from` to `to`, in whole seconds from 1 second on.
pub(super) fn between(from: Timestamp, to: Timestamp) -> String {
    duration(to.since(from))
}

pub(super) fn duration(length: Duration) -> String {
    let millis = length.as_millis() as u64;
    format_duration_ms(if millis < 1_000 { millis } else { millis / 1_000 * 1_000 })
}

/// `cron "30 2 * * *"` or `every 5m`.
pub(super) fn rule(rule: &RecurrenceRule) -> String {
    match rule {
        RecurrenceRule::Every { period_ms, .. } => {
            format!("every {}", format_duration_ms(*period_ms))
        }
        RecurrenceRule::Cron { expr, .. } => format!("cron {}", JsonString(expr)),
    }
}

/// What a run with this wait reason waits for. It names nothing that a confined caller cannot see.
pub(super) const fn cause(code: WaitCode) -> &'static str {
    match code {
        WaitCode::NotDue => "its jitter",
        WaitCode::Backoff => "a retry backoff",
        WaitCode::NoWorkerForType => "a worker for its type",
        WaitCode::NoWorkerForLabels => "a worker with the required labels or slots",
        WaitCode::Dependency => "an upstream task",
        WaitCode::NoFreeSlot => "a free slot",
        WaitCode::PreviousRun => "another run of the task",
        WaitCode::PausedTask => "the task to be resumed",
        WaitCode::PausedQueue => "its queue to be resumed",
        WaitCode::PausedCluster => "the cluster to be resumed",
        WaitCode::QueueLimit => "its queue's concurrency limit",
        WaitCode::RateLimit => "its queue's rate limit",
        WaitCode::KeyLimit => "its turn among tasks with its concurrency key",
        WaitCode::NoLeader => "a leader",
        WaitCode::Sleep => "a sleep to end",
        WaitCode::Event => "an event",
        WaitCode::Diverged => "code that matches its journal",
        WaitCode::Children => "its children",
        WaitCode::Compensating => "its compensations",
        WaitCode::UnknownCalendar => "a calendar's dates, or a leader that knows its time zone",
    }
}
