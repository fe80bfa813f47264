//! The definition of a task as its owner wrote it.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::conditions::{self, Conditions};
use super::debounce::Debounce;
use super::details::Details;
use super::outcome::StopWhy;
use super::steps;
use super::trace::Trace;
use super::upstream::Recalled;
use crate::time::Timestamp;

/// A task as submitted: the body and everything that governs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTask {
    /// The caller's or the edge's id (UUIDv7 when the caller gave none):
    /// `[A-Za-z0-9][A-Za-z0-9._:-]{0,127}`.
    pub id: Box<str>,
    /// A display name; empty means the id.
    pub name: Box<str>,
    /// Handed to the handler, uninterpreted.
    pub payload: Bytes,
    /// 0..=9, 9 first.
    pub priority: u8,
    /// When it runs.
    pub schedule: Schedule,
    /// What it shares with other tasks of its kind.
    pub profile: Profile,
    /// No part of its spec: how those ended that it comes after, where history alone knows.
    pub recalled: Recalled,
    /// The submitter's trace context. Not part of the spec, and always empty for a schedule.
    pub trace: Trace,
}

/// What many tasks share. Interned by `apply` from the entry's own table (P5.2).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Profile {
    /// The handler's name ("exec", "resize", …): callers know it as `type`.
    pub kind: Box<str>,
    /// The named line of ready runs.
    pub queue: Box<str>,
    /// What follows a failed attempt.
    pub retry: Retry,
    /// The longest an attempt may run; the worker's clock measures, the leader's is the backstop.
    pub run_timeout_ms: u64,
    /// Runs of a queue that share it go one after the other, and take turns with those of other keys.
    /// Most tasks have none: it is empty.
    pub key: Box<str>,
    /// What a task that runs once wants when another one of its key waits. `None` means nothing.
    pub debounce: Option<Debounce>,
    /// Whose it is.
    pub about: About,
    /// What few tasks ask; never the default.
    pub conditions: Option<Box<Conditions>>,
}

impl Profile {
    /// What it asks beyond a plain task.
    pub fn conditions(&self) -> &Conditions {
        self.conditions.as_deref().unwrap_or(&conditions::NONE)
    }

    /// The feature of this profile that needs the highest feature level, with that level. `None` if every
    /// release can decode the profile.
    pub fn newest_feature(&self) -> Option<(&'static str, u32)> {
        self.conditions.as_ref()?.newest_feature()
    }

    /// Whether its runs consist of steps: those of its table, or one for each worker.
    pub fn has_steps(&self) -> bool {
        *self.kind == *steps::KIND || self.conditions().needs.broadcast
    }

    /// Whether a run may start in the command that makes it. The others go through their line, where
    /// their conditions are judged.
    pub fn is_plain(&self) -> bool {
        self.conditions.is_none() && *self.kind != *steps::KIND
    }
}

/// What people say of a task in order to find it again. Nothing is decided by it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct About {
    /// The team, or the folder of files, that it belongs to; may be empty.
    pub owner: Box<str>,
    /// Names with their values, ascending by name; each name once.
    pub tags: Vec<(Box<str>, Box<str>)>,
}

/// What follows a failed attempt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Retry {
    /// Further attempts after the first.
    pub max_retries: u16,
    /// How waiting grows.
    pub backoff: Backoff,
    /// The wait before the first retry.
    pub backoff_base_ms: u64,
    /// The longest wait.
    pub backoff_max_ms: u64,
    /// Exit codes that fail for good, ascending.
    pub no_retry_exit: Vec<i32>,
}

/// How the wait before a retry grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Backoff {
    /// Always the base.
    Fixed,
    /// Doubles each time, with jitter in the upper half (keyed hash of serial and attempt).
    Exponential,
}

/// When a task runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Schedule {
    /// Once, as soon as a worker is free.
    Now,
    /// Once, not before this moment.
    At(Timestamp),
    /// Again and again.
    Recurring(Box<Recurrence>),
}

/// The rule that yields fire times, and what happens when a run cannot start then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recurrence {
    /// Names the instants.
    pub rule: Rule,
    /// What follows a fire time that passed without its run.
    pub misfire: Misfire,
    /// A fire time older than this is skipped with the reason `misfire`, whatever the policy.
    pub catch_up_ms: u64,
    /// What follows a fire time while the previous run is not over.
    pub overlap: Overlap,
    /// What few schedules say.
    pub details: Details,
}

impl Recurrence {
    /// Whether both name the same fire times: an edit that leaves them leaves the clock.
    pub fn same_clock(&self, other: &Self) -> bool {
        self.rule == other.rule && self.details.same_clock(&other.details)
    }
}

/// Names the instants at which a recurring task fires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Every `period_ms` milliseconds from `start`: `start + k * period`.
    Every {
        /// At least [`EVERY_MS_MIN`](crate::limits::EVERY_MS_MIN).
        period_ms: u64,
        /// The origin, and the first fire time unless it has passed. `None`: the creation, which
        /// the spec does not name, so that a repeated submit is the same spec (P8.2).
        start: Option<Timestamp>,
    },
    /// A calendar expression. The text is kept; the parsed form is the leader's cache.
    Cron {
        /// Five, six or seven fields, or `@daily` and friends; several are joined by `;`.
        expr: Box<str>,
        /// An IANA zone name, canonical spelling.
        zone: Box<str>,
        /// Fire times inside the spring gap.
        gap: DstGap,
        /// Fire times inside the autumn fold.
        fold: DstFold,
    },
}

/// What happens to a fire time that names a civil time inside the spring gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DstGap {
    /// By the expression: wildcards skip, fixed times fire at the first instant after the gap.
    Auto,
    /// Skipped.
    Skip,
    /// Fires once at the first instant after the gap.
    Next,
}

/// What happens to a fire time that names a civil time inside the autumn fold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DstFold {
    /// By the expression: wildcards fire on both passes, fixed times on the first.
    Auto,
    /// The first pass only.
    First,
    /// The second pass only.
    Second,
    /// Both passes.
    Both,
}

/// What follows a fire time that passed without its run.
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

/// What follows a fire time while the previous run is not over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overlap {
    /// Both run.
    Allow,
    /// The new one is recorded as skipped.
    Skip,
    /// The new one waits, unless one waits already: then it is skipped.
    BufferOne,
    /// The new one waits, and takes the place of those that have not begun.
    BufferLatest,
    /// The new one waits behind all others.
    BufferAll,
    /// The new one takes the place of all others; the one that runs is asked to end.
    CancelRunning,
    /// The same; the one that runs is killed at once.
    TerminateRunning,
}

impl Overlap {
    /// Whether a new run takes the place of those that have not begun.
    pub const fn replaces(self) -> bool {
        match self {
            Self::BufferLatest | Self::CancelRunning | Self::TerminateRunning => true,
            Self::Allow | Self::Skip | Self::BufferOne | Self::BufferAll => false,
        }
    }

    /// How a new run ends the one that has begun.
    pub const fn stops(self) -> Option<StopWhy> {
        match self {
            Self::CancelRunning => Some(StopWhy::Cancelled),
            Self::TerminateRunning => Some(StopWhy::Terminated),
            Self::Allow | Self::Skip | Self::BufferOne | Self::BufferLatest | Self::BufferAll => {
                None
            }
        }
    }
}

/// What a submit that does not say takes (docs/reference/task.md).
pub mod defaults {
    /// Further attempts after the first.
    pub const MAX_RETRIES: u16 = 3;
    /// The wait before the first retry.
    pub const BACKOFF_BASE_MS: u64 = 1_000;
    /// The longest wait before a retry.
    pub const BACKOFF_MAX_MS: u64 = 10 * 60 * 1_000;
    /// The longest an attempt may run.
    pub const RUN_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
    /// How old a fire time may be and still run.
    pub const CATCH_UP_MS: u64 = 24 * 60 * 60 * 1_000;
    /// When a run that has not started is late.
    pub const LATE_AFTER_MS: u64 = 10 * 60 * 1_000;
    /// How long a step of a broadcast waits for its worker.
    pub const BROADCAST_QUEUE_TIMEOUT_MS: u64 = 5 * 60 * 1_000;
    /// The middle of 0..=9.
    pub const PRIORITY: u8 = 5;
    /// The queue of a task that names none.
    pub const QUEUE: &str = "default";
}
