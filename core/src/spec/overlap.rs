//! Overlap policies, which apply to a run that arrives while another is unfinished. For one-off
//! tasks they debounce: a burst with the same queue and concurrency key becomes one run.

use alloc::vec::Vec;

use super::ReasonCode;
use super::error::FieldError;
use super::outcome::StopReason;
use super::text::check_duration;

/// The policy for a fire time that arrives while an earlier run is unfinished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Overlap {
    /// The runs execute concurrently.
    Allow,
    /// The new run is recorded as skipped.
    Skip,
    /// The new run waits, or is skipped if another run is already waiting.
    BufferOne,
    /// The new run waits, and replaces runs that have not started.
    BufferLatest,
    /// The new run waits behind all earlier runs.
    BufferAll,
    /// The new run replaces all others, and the running one is asked to stop.
    CancelRunning,
    /// Like `CancelRunning`, but the running one is killed at once.
    TerminateRunning,
}

impl Overlap {
    /// Whether a new run replaces runs that have not started.
    pub const fn replaces(self) -> bool {
        match self {
            Self::BufferLatest | Self::CancelRunning | Self::TerminateRunning => true,
            Self::Allow | Self::Skip | Self::BufferOne | Self::BufferAll => false,
        }
    }

    /// The reason with which a new run stops the running one, if it does.
    pub const fn stops(self) -> Option<StopReason> {
        match self {
            Self::CancelRunning => Some(StopReason::Cancelled),
            Self::TerminateRunning => Some(StopReason::Terminated),
            Self::Allow | Self::Skip | Self::BufferOne | Self::BufferLatest | Self::BufferAll => {
                None
            }
        }
    }
}

/// What happens to a new one-off task when another debounced task with its key is waiting. Only
/// these two overlap policies apply, because a key already runs one task at a time and a running
/// task is never stopped for a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Debounce {
    /// The waiting task stays, and the new one is skipped.
    BufferOne,
    /// The new task replaces the waiting one, and its own delay starts.
    BufferLatest {
        /// The maximum debounce delay, counted from the first task of a burst.
        postpone_max_ms: Option<u64>,
    },
}

impl Debounce {
    /// Returns `None` for an overlap policy that applies only to schedules.
    pub const fn of(overlap: Overlap, postpone_max_ms: Option<u64>) -> Option<Self> {
        match overlap {
            Overlap::BufferOne => Some(Self::BufferOne),
            Overlap::BufferLatest => Some(Self::BufferLatest { postpone_max_ms }),
            Overlap::Allow
            | Overlap::Skip
            | Overlap::BufferAll
            | Overlap::CancelRunning
            | Overlap::TerminateRunning => None,
        }
    }

    pub const fn overlap(self) -> Overlap {
        match self {
            Self::BufferOne => Overlap::BufferOne,
            Self::BufferLatest { .. } => Overlap::BufferLatest,
        }
    }

    pub const fn postpone_max_ms(self) -> Option<u64> {
        match self {
            Self::BufferOne => None,
            Self::BufferLatest { postpone_max_ms } => postpone_max_ms,
        }
    }

    /// The reason recorded for a task that this policy skips, before or after its first attempt.
    pub const fn reason(self, has_started: bool) -> ReasonCode {
        match self {
            Self::BufferOne if !has_started => ReasonCode::Overlap,
            Self::BufferOne | Self::BufferLatest { .. } => ReasonCode::Replaced,
        }
    }

    /// Validates the debounce fields of a task. `overlap` is `None` unless the task is one-off.
    pub(super) fn check(
        overlap: Option<Overlap>,
        postpone_max_ms: Option<i64>,
        key: &str,
        errors: &mut Vec<FieldError>,
    ) -> Option<Self> {
        let max_delay = postpone_max_ms.and_then(|_| {
            let max_delay = check_duration("postpone_max", postpone_max_ms, 0, 1);
            max_delay.map_err(|error| errors.push(error)).ok()
        });
        let debounce = overlap.and_then(|overlap| Self::of(overlap, max_delay));
        if overlap.is_some() && debounce.is_none() {
            errors.push(FieldError::invalid(
                "overlap",
                "requires every or cron_expr",
                "set one of them or remove this field; a one-off task can use buffer_one or \
                 buffer_latest together with `key`",
            ));
        }
        if debounce.is_some() && key.is_empty() {
            errors.push(FieldError::invalid(
                "overlap",
                "requires a concurrency key on a one-off task",
                "set `key`, for example to the customer id, or remove this field",
            ));
        }
        if postpone_max_ms.is_some() && overlap != Some(Overlap::BufferLatest) {
            errors.push(FieldError::invalid(
                "postpone_max",
                "applies only to a one-off task with overlap buffer_latest",
                "set `key` and overlap buffer_latest, or remove this field",
            ));
        }
        debounce
    }
}
