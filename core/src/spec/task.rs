//! The validated definition of a task: its profile, retry policy and schedule.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::conditions::{self, Conditions};
pub use super::defaults;
use super::details::ScheduleDetails;
use super::overlap::{Debounce, Overlap};
use super::trace::TraceContext;
use super::workflows::upstream::ArchivedUpstreams;
use crate::time::Timestamp;

pub const WORKFLOW_KIND: &str = "steps";

/// A validated task, ready to be created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTask {
    /// The client's id or a generated UUIDv7: `[A-Za-z0-9][A-Za-z0-9._:-]{0,127}`, with an optional
    /// namespace prefix.
    pub id: Box<str>,
    /// The display name. Empty means the id.
    pub name: Box<str>,
    /// Opaque data for the handler.
    pub payload: Bytes,
    /// From 0 to 9, where 9 runs first.
    pub priority: u8,
    pub schedule: Schedule,
    pub profile: Profile,
    /// The results of dependencies that exist only in the history database. Not part of the spec.
    pub archived_upstreams: ArchivedUpstreams,
    /// The reasons to take the id for unused, if there are any (P8.2). Not part of the spec.
    pub absent_as_of: Option<Absence>,
    /// The submitter's trace context. Not part of the spec, and always empty for a schedule.
    pub trace: TraceContext,
}

/// The reasons to take a submit's id for unused, although ids may have been evicted (P8.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Absence {
    /// The id was generated for this submit, so only a marked resend repeats it.
    pub is_generated: bool,
    /// Set once history has shown that no recent task has the id, to the `as_of` of the position
    /// that it was read for.
    pub as_of: Option<u64>,
}

impl Absence {
    pub const GENERATED: Self = Self { is_generated: true, as_of: None };
}

impl NewTask {
    pub fn is_id_generated(&self) -> bool {
        self.absent_as_of.is_some_and(|it| it.is_generated)
    }

    pub fn absence_mut(&mut self) -> &mut Absence {
        self.absent_as_of.get_or_insert_default()
    }
}

/// The settings that many tasks share. `apply` interns them from a table in each log entry (P5.2).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Profile {
    /// The task type, such as `exec`, which selects the handler. The API calls it `type`.
    pub kind: Box<str>,
    pub queue: Box<str>,
    pub retry: RetryPolicy,
    /// The time limit of one attempt. The worker enforces it, with the leader as a backstop.
    pub run_timeout_ms: u64,
    /// The concurrency key, or empty. Runs with the same queue and key run one at a time by
    /// default, and different keys are served round-robin.
    pub key: Box<str>,
    pub debounce: Option<Debounce>,
    pub about: TaskMetadata,
    /// `None` if all conditions have their default values.
    pub conditions: Option<Box<Conditions>>,
}

impl Profile {
    /// The conditions, or their defaults if the task has none.
    pub fn conditions(&self) -> &Conditions {
        self.conditions.as_deref().unwrap_or(&conditions::NONE)
    }

    /// Whether the task's runs consist of steps, as in a workflow or a broadcast.
    pub fn has_steps(&self) -> bool {
        *self.kind == *WORKFLOW_KIND || self.conditions().needs.broadcast
    }

    /// Whether a run may start in the command that creates it. Other runs go through the ready
    /// queue, where their conditions are checked.
    pub fn is_plain(&self) -> bool {
        self.conditions.is_none() && *self.kind != *WORKFLOW_KIND
    }
}

/// A task's descriptive metadata, which is used for searching and never affects scheduling.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TaskMetadata {
    /// The team, or the directory of task files, that the task belongs to. May be empty.
    pub owner: Box<str>,
    /// Tag names and values, sorted by name. Names are unique.
    pub tags: Vec<(Box<str>, Box<str>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RetryPolicy {
    /// The number of attempts allowed after the first.
    pub max_retries: u16,
    pub backoff: Backoff,
    /// The delay before the first retry.
    pub backoff_base_ms: u64,
    /// The longest delay before a retry.
    pub backoff_max_ms: u64,
    /// Sorted exit codes that are not retried.
    pub no_retry_exit: Vec<i32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Backoff {
    /// The delay is always `backoff_base_ms`.
    Fixed,
    /// The delay doubles each time. A keyed hash of the serial and attempt jitters its upper half.
    Exponential,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Once, as soon as a worker is free.
    Now,
    /// Once, at or after this time.
    At(Timestamp),
    Recurring(Box<Recurrence>),
}

/// A recurring schedule: the rule for its fire times, and its misfire and overlap policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recurrence {
    pub rule: RecurrenceRule,
    pub misfire: Misfire,
    /// A fire time older than this is skipped with the reason `misfire`, whatever the policy.
    pub catch_up_ms: u64,
    pub overlap: Overlap,
    pub details: ScheduleDetails,
}

impl Recurrence {
    /// Whether the latest missed fire time runs however old it is.
    pub fn has_no_age_limit(&self) -> bool {
        self.misfire == Misfire::FireOnce && self.catch_up_ms == defaults::CATCH_UP_UNLIMITED_MS
    }

    /// Whether this is a fixed interval without a start time, whose fire times follow only from one
    /// that is known.
    pub const fn needs_phase(&self) -> bool {
        matches!(self.rule, RecurrenceRule::Every { start: None, .. }) && !self.details.from_finish
    }

    /// Whether both have the same fire times, so that an edit can keep the next fire time.
    pub fn same_fire_times(&self, other: &Self) -> bool {
        self.rule == other.rule && self.details.same_fire_times(&other.details)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecurrenceRule {
    /// Every `period_ms` milliseconds from `start`: `start + k * period`.
    Every {
        /// The interval, at least [`EVERY_MS_MIN`](crate::limits::EVERY_MS_MIN).
        period_ms: u64,
        /// The origin, which is the first fire time unless it has passed. `None` means the creation
        /// time. That time is not stored here, so that a repeated submit has an equal spec (P8.2).
        start: Option<Timestamp>,
    },
    /// A cron expression. Only its text is stored, and the leader caches the parsed form.
    Cron {
        /// Five to seven fields, or a shorthand such as `@daily`. Several can be joined by `;`.
        expr: Box<str>,
        /// An IANA zone name in its canonical spelling.
        zone: Box<str>,
        gap: DstGap,
        fold: DstFold,
    },
}

/// The policy for a fire time that does not exist because clocks move forward (the spring gap).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DstGap {
    /// Wildcard times are skipped, and fixed times fire at the first instant after the gap.
    Auto,
    Skip,
    /// Fires once at the first instant after the gap.
    Next,
}

/// The policy for a fire time that occurs twice because clocks move back (the autumn fold).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DstFold {
    /// Wildcard times fire both times, and fixed times only the first time.
    Auto,
    First,
    Second,
    Both,
}

/// The policy for fire times that were missed, for example during an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Misfire {
    /// Missed fire times are recorded as skipped.
    Skip,
    /// The latest missed fire time runs; earlier ones are recorded as skipped.
    FireOnce,
    /// Each missed fire time runs, the oldest first, up to the newest
    /// [`FIRE_ALL_MAX`](crate::limits::FIRE_ALL_MAX).
    FireAll,
}
