//! Debounce: what becomes of a task that runs once when another one of its queue and key still waits. So
//! a burst of events becomes one run.

use alloc::vec::Vec;

use super::draft::Draft;
use super::error::FieldError;
use super::task::Overlap;
use super::text::duration;

/// What a task that runs once wants when another one waits that wants the same. Only these two of the
/// policies: a key lets one run at a time as it is, and nothing that runs is stopped for a newcomer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Debounce {
    /// The one that waits stays, and the new one is skipped.
    BufferOne,
    /// The new one takes its place, and its own wait begins.
    BufferLatest {
        /// The longest that a row of tasks puts off its run, from the first of them on.
        postpone_max_ms: Option<u64>,
    },
}

impl Debounce {
    /// What the two fields say; `None` for a policy that schedules alone have.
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

    /// The policy, as its owner named it.
    pub const fn overlap(self) -> Overlap {
        match self {
            Self::BufferOne => Overlap::BufferOne,
            Self::BufferLatest { .. } => Overlap::BufferLatest,
        }
    }

    /// The longest that a row of tasks puts off its run.
    pub const fn postpone_max_ms(self) -> Option<u64> {
        match self {
            Self::BufferOne => None,
            Self::BufferLatest { postpone_max_ms } => postpone_max_ms,
        }
    }

    /// Why a task that says so was skipped, if it was.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::BufferOne => "overlap",
            Self::BufferLatest { .. } => "replaced",
        }
    }
}

impl Draft<'_> {
    /// What a task that runs once says of others of its key.
    pub(super) fn debounce(&self, faults: &mut Vec<FieldError>) -> Option<Debounce> {
        let recurs = self.every_ms.is_some() || self.cron.is_some();
        let most = self.postpone_max_ms.and_then(|_| {
            let most = duration("postpone_max", self.postpone_max_ms, 0, 1);
            most.map_err(|fault| faults.push(fault)).ok()
        });
        let overlap = self.overlap.filter(|_| !recurs);
        let debounce = overlap.and_then(|overlap| Debounce::of(overlap, most));
        if overlap.is_some() && debounce.is_none() {
            faults.push(FieldError::invalid(
                "overlap",
                "requires every or cron_expr",
                "set one of them or remove this field; a one-off task can use buffer_one or \
                 buffer_latest together with `key`",
            ));
        }
        if debounce.is_some() && self.key.is_empty() {
            faults.push(FieldError::invalid(
                "overlap",
                "requires a concurrency key on a one-off task",
                "set `key`, for example to the customer id, or remove this field",
            ));
        }
        if self.postpone_max_ms.is_some() && overlap != Some(Overlap::BufferLatest) {
            faults.push(FieldError::invalid(
                "postpone_max",
                "applies only to a one-off task with overlap buffer_latest",
                "set `key` and overlap buffer_latest, or remove this field",
            ));
        }
        debounce
    }
}
