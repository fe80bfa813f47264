//! The ledger's records of tasks, runs and attempts.

use std::collections::BTreeSet;

use dtask_core::id::{InstanceId, Slot, Token};
use dtask_core::spec::{AttemptOutcome, Profile, Recurrence, StopReason};
use dtask_core::state::view::{BackfillView, ProgressView, TaskStatus};
use dtask_core::time::Timestamp;

use super::conditions::ConditionState;
use super::debounce::DebounceState;
use super::views::Visible;
use crate::check::timetable::Timetable;

/// One attempt of a run on a worker, or of a workflow in the scheduler.
#[derive(Clone, Debug)]
pub struct LedgerAttempt {
    /// The serial of its run.
    pub serial: u64,
    pub instance: InstanceId,
    pub opened_at: Timestamp,
    /// `None` while it is open.
    pub outcome: Option<AttemptOutcome>,
    /// Its number within its run, from 1.
    pub(super) number: u16,
    /// An earlier attempt of its run has an unknown outcome (S134).
    pub(super) follows_unknown_outcome: bool,
    pub(super) stop: Option<StopReason>,
    /// The number of its committed journal writes.
    pub(super) writes: u64,
    /// Absent while it is open, and for a workflow.
    pub(super) result: Option<AttemptResult>,
}

/// The report that closed an attempt.
#[derive(Clone, Debug, Default)]
pub(super) struct AttemptResult {
    /// The hashes of the result and of the end of the output.
    pub text_hashes: [u64; 2],
    /// The most bytes that its texts and its progress take in memory.
    pub bytes: usize,
    pub error: Box<str>,
    pub error_class: Box<str>,
    pub exit_code: Option<i32>,
    pub started_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    pub progress: Option<Box<ProgressView>>,
    pub retry_delay_ms: Option<u64>,
    /// The start of the backoff and the range of its end, if the attempt must record one.
    pub backoff: Option<(Timestamp, std::ops::RangeInclusive<Timestamp>)>,
}

/// Whether a record is a task or a run, with the state that only this kind has.
#[derive(Clone, Debug)]
pub enum RecordKind {
    /// A one-off task, which is its own run.
    OneOff,
    Recurring {
        recurrence: Box<Recurrence>,
        /// Its fire times, or `None` for a rule that the independent calendar cannot read.
        timetable: Option<Timetable>,
        next: Option<Timestamp>,
        /// The fire times consumed so far.
        consumed: BTreeSet<Timestamp>,
        /// The serials of its unfinished runs.
        unfinished: BTreeSet<u64>,
        /// Set once it no longer fires: how it finishes after its last run.
        closing: Option<FinalStatus>,
        /// The runs that count toward `max_runs`.
        counted: u32,
        /// Whether the next fire time waits for the current run to finish (`every_from: finish`).
        awaits_finish: bool,
        /// The cursor of the backfill in progress.
        backfill: Option<BackfillView>,
    },
    /// A one-off task that ran again after it finished. Its later runs have their own records.
    Rerun {
        /// The serial of its unfinished run, if any.
        unfinished: BTreeSet<u64>,
    },
    /// A run of a schedule or of a one-off task that ran again.
    Run { parent: u64 },
}

/// The ledger's model of a task or run.
#[derive(Clone, Debug)]
pub struct LedgerRecord {
    /// Its slot in the state, valid while it is unfinished.
    pub slot: Slot,
    /// The id of the task.
    pub id: Box<str>,
    pub kind: RecordKind,
    /// The serials of a task's runs, in the order of their numbers. `None` stands for a skipped
    /// fire time, or for the first run of a one-off task that ran again.
    pub runs: Vec<Option<u64>>,
    /// For a run that has begun, the profile with which it began.
    pub profile: Profile,
    pub priority: u8,
    /// The earliest time at which it can start.
    pub not_before: Timestamp,
    /// The latest time at which it becomes due. The ledger does not know jitter.
    pub due_by: Timestamp,
    pub open: Option<Token>,
    /// The attempts that count toward `max_retries`, which excludes interrupted ones and those
    /// that `lost_retries` covers. A new journal entry resets the count.
    pub counted: u32,
    /// Whether it was cancelled, or stopped by a policy or its workflow.
    pub cancelled: bool,
    pub done: Option<FinalStatus>,
    pub done_at: Timestamp,
    /// The index of the entry that last made the finished task run again, or 0.
    pub rerun_index: u64,
    /// The next number of the deduplication table before the entry that created it.
    pub dedup_number_at_creation: u64,
    /// Whether it ran again after its id had expired, when its original spec was no longer known.
    pub(super) has_outlived_id: bool,
    pub deleted: bool,
    /// A hash of a task's spec apart from its profile; 0 for a run.
    pub spec_hash: u64,
    /// A hash of a task's payload.
    pub payload_hash: u64,
    /// A marked resend created the task.
    pub(super) is_from_resend: bool,
    /// The task's id was generated, by its client or by the cluster.
    pub(super) is_id_generated: bool,
    /// An earlier task had the same id.
    pub(super) is_id_reused: bool,
    /// Whether a schedule has stopped firing, which keeps an interval's phase.
    pub(super) keeps_phase: bool,
    /// The stored form of a task's trace context.
    pub trace: Box<str>,
    pub revision: u32,
    /// The spec hash and profile of each earlier revision, oldest first.
    pub(super) former_specs: Vec<(u64, Profile)>,
    /// Its earlier profiles, on which a leader may still have planned.
    pub former_profiles: Vec<Profile>,
    /// The task's revision and the payload's hash when the run's first attempt opened.
    pub began: Option<(u32, u64)>,
    /// Whether it is a manual run, which its task's pause does not hold.
    pub is_manual: bool,
    /// Whether it ignores the task's overlap policy.
    pub beside: bool,
    pub backfilled: bool,
    /// A hash of the run's payload override.
    pub payload_override: Option<u64>,
    /// The time that a user or a schedule named for this run; `None` if it is only when the run was requested.
    pub fire_time: Option<Timestamp>,
    /// Whether it is a manual retry, which is due when it is requested.
    pub is_retry: bool,
    /// When a schedule last consumed a fire time.
    pub fired_at: Timestamp,
    /// A task's failed runs since its latest success.
    pub failures: u32,
    /// The index of the entry that paused the task, while it is paused.
    pub paused: Option<u64>,
    /// How often the task was paused.
    pub pauses: u32,
    pub resumed_at: Timestamp,
    pub(super) burst: DebounceState,
    pub(super) flow: ConditionState,
    pub(super) visible: Visible,
}

/// How a task or run finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalStatus {
    Succeeded,
    Failed,
    Cancelled,
    /// It was skipped before it began: by overlap, debounce or its upstream tasks.
    Skipped,
    /// A schedule has no fire time left.
    Exhausted,
}

impl FinalStatus {
    pub(super) const fn status(self) -> TaskStatus {
        match self {
            Self::Succeeded => TaskStatus::Succeeded,
            Self::Failed => TaskStatus::Failed,
            Self::Cancelled => TaskStatus::Cancelled,
            Self::Skipped | Self::Exhausted => TaskStatus::Skipped,
        }
    }
}
