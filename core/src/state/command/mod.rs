//! Decisions in the replicated log. Imperative; each names what it was planned on (P2.2).
//!
//! `codec` has a command's bytes, `entry` those of the frame around all commands of an entry:
//! little-endian, read by a borrowing cursor.

pub mod codec;
mod decode;
pub mod entry;
mod level;
pub mod limits;
mod rerun;
mod reschedule;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{InstanceId, NodeId, RecordRef, Serial, Slot, Token};
use crate::member::Levels;
use crate::pass::Pass;
use crate::spec::Recalled;
use crate::spec::{AttemptOutcome, Recurrence, SettingsUpdate};
use crate::state::rows::settings::Fault;
use crate::state::view::{BackfillView, RunView, TaskStatus, TaskView};
use crate::time::Timestamp;

pub use limits::{Becomes, NewLimits};
pub use rerun::{Original, Rerun, Wish};
pub use reschedule::Reschedule;

/// The id of a request: a second command that carries it changes nothing (P8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId<'a> {
    /// The id.
    pub request: &'a str,
    /// Hash of all that the request says: tells another one under its id from a repeat.
    pub content: u64,
    /// It was sent before, by a caller who does not know what became of it (P8.2).
    pub retry: bool,
}

/// One decision, borrowed from the entry that carries it.
#[derive(Clone, Debug, PartialEq)]
pub enum Command<'a> {
    /// Accept a task. Dedup by id is decided in `apply` (P8.2).
    Create(Create<'a>),
    /// Start an attempt of a ready run on a worker.
    Open(Open),
    /// End an attempt by the worker's word, or by a lost lease.
    Close(Close<'a>),
    /// A schedule's fire time has come: make its run, or record that it was skipped.
    Fire(Fire<'a>),
    /// Move a schedule's next fire time, which was computed with other time zone tables. Level 2.
    Reschedule(Reschedule),
    /// Make up for fire times of the past.
    Backfill(Backfill<'a>),
    /// Stop a task: a waiting one is cancelled at once, a running attempt gets `stop_requested`
    /// (P7.6). On a recurring task: ends the schedule and its unfinished runs.
    Cancel {
        /// The task or one run (child record) of it.
        target: RecordRef,
        /// The caller's request id (P8.3).
        key: Option<RequestId<'a>>,
    },
    /// Put a request id on record with what it stands for, before tasks are created in its name
    /// (P8.3).
    Claim {
        /// The request id.
        request: &'a str,
        /// Hash of all that the request says.
        content: u64,
    },
    /// Ask a running attempt to end because its run timeout passed (the leader's backstop).
    TimeOut {
        /// The attempt.
        token: Token,
        /// Its record.
        target: RecordRef,
    },
    /// Run a recurring task once more now, or a waiting one-shot now (P8.5).
    Trigger {
        /// The task.
        target: RecordRef,
        /// What is asked for.
        rerun: Rerun<'a>,
    },
    /// [`Self::Trigger`] of a task that has ended and left memory (P8.5). What ended stays ended: a
    /// further run is a run of its own.
    Again {
        /// The task.
        past: Box<Past<'a>>,
        /// What is asked for.
        rerun: Rerun<'a>,
    },
    /// [`Self::Delete`] of such a task: its row is marked in history.
    DeletePast {
        /// The task.
        past: Box<Past<'a>>,
        /// Also when it runs again by now.
        cancel: bool,
    },
    /// Let a cancelled schedule fire again, with its history. Level 2.
    Revive {
        /// The task, which may have left memory.
        past: Box<Past<'a>>,
        /// Its next fire time.
        next: Timestamp,
    },
    /// Give a task another spec.
    Update(Box<Update<'a>>),
    /// Hold a task's runs and stop its clock.
    Pause {
        /// The task.
        target: RecordRef,
        /// For people.
        note: &'a str,
    },
    /// Let a paused task go on.
    Resume {
        /// The task.
        target: RecordRef,
        /// Passes over the fire times that have come meanwhile; `None` leaves them to the misfire
        /// policy.
        onward: Option<Onward>,
    },
    /// Let a queue start nothing, or go on.
    Valve {
        /// Its name; empty for the whole cluster.
        queue: &'a str,
        /// For people; `None` lets it go on.
        pause: Option<&'a str>,
    },
    /// Let the cluster go on, and skip the fire times that it has missed.
    SkipAhead,
    /// Bound how many attempts of a queue are open at once, or open in a while.
    Limit {
        /// Its name.
        queue: &'a str,
        /// What becomes of each limit.
        new: NewLimits,
    },
    /// Remove a task from state after recording its end; refused while an attempt runs unless
    /// `cancel` says to stop it first.
    Delete {
        /// The task.
        target: RecordRef,
        /// Also when it runs: then it is stopped, and deleted when its attempts have ended.
        cancel: bool,
    },
    /// Register a worker's instance (P7.2). Repeats are harmless.
    RegisterInstance {
        /// One life of the worker process.
        instance: InstanceId,
        /// The worker's name, as executions show it.
        name: &'a str,
        /// How long its leases last (P7.4): every leader counts alike. Zero where an older log does
        /// not tell: as long as is usual.
        lease_ms: u32,
    },
    /// Forget an instance that has no running attempt.
    RetireInstance {
        /// Which.
        instance: InstanceId,
    },
    /// The history database has committed every change up to and including `through` (P9.1).
    HistoryStored {
        /// The database's epoch, as the cursor row holds it.
        epoch: u64,
        /// The last stored change number.
        through: u64,
    },
    /// The oldest changes leave memory although history does not have them (P9.5).
    HistoryDropped {
        /// The last change number that goes.
        through: u64,
    },
    /// Where peers, workers and clients reach a node (P3.6).
    SetAddresses {
        /// Whose.
        node: NodeId,
        /// gRPC `host:port`.
        grpc: &'a str,
        /// HTTP `host:port`.
        http: &'a str,
        /// The feature levels that its program knows (P15.2).
        levels: Levels,
    },
    /// Let the holder of a pass in, or nobody any more by that name (P12.1). Repeats are harmless.
    Pass {
        /// For people.
        name: &'a str,
        /// What the token's holder may do; `None` turns him away.
        pass: Option<Box<Pass>>,
    },
    /// Update the cluster's settings. Level 2.
    Settings(Box<SettingsUpdate>),
    /// Record that a fault has begun or ended, and notify of it unless that is known. Level 2.
    Fault {
        /// The fault.
        fault: Fault,
        /// False if it has ended.
        active: bool,
        /// The text of the notification.
        text: &'a str,
    },
    /// For whom the commands behind it are written, up to the next one of its kind. Before the first the
    /// leader acts by itself.
    By(Option<By<'a>>),
    /// Go on at the next feature level (P15.3). The first command of its entry, or it is refused.
    RaiseLevel(RaiseLevel<'a>),
    /// A run with steps that stands in line begins (P18.2).
    Begin {
        /// The run.
        target: RecordRef,
        /// Of a broadcast: names of the workers that get a step.
        workers: Vec<&'a str>,
    },
    /// An open attempt leaves something for the next one (P17.6).
    Save {
        /// Which.
        token: Token,
        /// What.
        data: &'a [u8],
    },
}

/// A caller whom the commands of an entry name (P12.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct By<'a> {
    /// The name of his pass.
    pub name: &'a str,
    /// SHA-256 of his token; `None`: he has the cluster's key.
    pub hash: Option<[u8; 32]>,
}

/// Go on at the next feature level: refused unless every member has announced that its program knows
/// it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaiseLevel<'a> {
    /// One above the state's.
    pub to: u32,
    /// The first release that knows it: what an older program that meets this says.
    pub release: &'a str,
    /// Every member of the cluster.
    pub members: Vec<NodeId>,
}

/// Accept a task.
#[derive(Clone, Debug, PartialEq)]
pub struct Create<'a> {
    /// The task's id.
    pub id: &'a str,
    /// Display name; empty means the id.
    pub name: &'a str,
    /// Uninterpreted.
    pub payload: &'a [u8],
    /// Index into the entry's own table of profiles.
    pub profile: u16,
    /// 0..=9.
    pub priority: u8,
    /// Its caller had sent it before and does not know what became of it: when the id is unknown
    /// although it may have been forgotten, nothing is done (P8.2).
    pub retry: bool,
    /// What the leader computed from the schedule.
    pub start: Start,
    /// Set by the leader when it knows a free slot and no compatible run is ready or in flight:
    /// open if it becomes ready (P2.2).
    pub open: Option<InstanceId>,
    /// How those ended that it comes after, where history alone knows.
    pub recalled: Recalled,
    /// The stored form of the task's trace context, or empty. Level 2.
    pub trace: &'a str,
}

/// Give a task another spec. Runs that have begun keep the one that they began with.
#[derive(Clone, Debug, PartialEq)]
pub struct Update<'a> {
    /// The task.
    pub target: RecordRef,
    /// The revision of the spec that this was written on.
    pub revision: u32,
    /// Display name; empty means the id.
    pub name: &'a str,
    /// Uninterpreted.
    pub payload: &'a [u8],
    /// Index into the entry's own table of profiles.
    pub profile: u16,
    /// 0..=9.
    pub priority: u8,
    /// A task that runs once stays one, and a recurring one stays recurring. `next` counts when the
    /// rule has changed.
    pub start: Start,
    /// What nobody will take. `None` refuses the edit of a rule while a fire time is due.
    pub passed: Option<Passed>,
}

/// Fire times that nobody takes: they become one skipped run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The one that is due: refused when it is another one by now (P2.2).
    pub due: Timestamp,
    /// How many have come after it.
    pub also_missed: u32,
}

/// Where a clock goes on that has passed fire times without a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Onward {
    /// The revision of the spec whose rule says so.
    pub revision: u32,
    /// The next fire time, which lies ahead; `None` ends the schedule.
    pub next: Option<Timestamp>,
    /// What it leaves behind.
    pub passed: Passed,
}

/// When the first run of a new task is due, as the leader computed it.
#[derive(Clone, Debug, PartialEq)]
pub enum Start {
    /// Ready at once: its owner named no time.
    Ready,
    /// A one-shot that waits until this moment; one in the past is ready at once. The moment is
    /// part of the spec, so a repeat must carry it also when it has passed (P8.2).
    At(Timestamp),
    /// A recurring task and its first fire time.
    Recurring {
        /// The rule and its policies, kept in the side table.
        recurrence: Box<Recurrence>,
        /// The first fire time; `None` when the rule names none.
        next: Option<Timestamp>,
    },
}

/// What becomes of the fire times that passed during a pause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Missed {
    /// They are recorded as one skipped run, and the clock goes on from now.
    #[default]
    Skip,
    /// The task's misfire policy judges them.
    Run,
}

/// An ended task as its row in history tells it: what `apply` needs to bring its body back.
#[derive(Clone, Debug, PartialEq)]
pub struct Past<'a> {
    /// The task's id.
    pub id: &'a str,
    /// The creation that this was planned on: refused when the id names another one by now.
    pub serial: Serial,
    /// Display name; empty means the id.
    pub name: &'a str,
    /// Uninterpreted.
    pub payload: &'a [u8],
    /// Index into the entry's own table of profiles.
    pub profile: u16,
    /// 0..=9.
    pub priority: u8,
    /// A one-shot's due time.
    pub at: Option<Timestamp>,
    /// A recurring task's rule.
    pub recurrence: Option<Box<Recurrence>>,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// When it ended.
    pub ended_at: Timestamp,
    /// How it ended.
    pub status: TaskStatus,
    /// Version of its spec.
    pub revision: u32,
    /// Its runs so far.
    pub runs: u32,
    /// The latest success.
    pub last_success_at: Option<Timestamp>,
    /// The latest failure.
    pub last_failure_at: Option<Timestamp>,
    /// Failures since the latest success.
    pub failures: u32,
    /// The latest run.
    pub last_run: Option<RunView>,
    /// The number that the next id was to get which leaves memory, before history was read: when
    /// this one left later, or all that tells is gone, the row may be older than its latest end.
    pub as_of: u64,
    /// The stored form of the task's trace context, or empty. Level 2.
    pub trace: &'a str,
}

impl<'a> Past<'a> {
    /// What `view`, a row of history, tells; `profile` is the entry's to set.
    pub fn of(view: &'a TaskView, as_of: u64) -> Self {
        Self {
            id: &view.id,
            serial: Serial(view.serial),
            // A task without a name of its own shows its id.
            name: if view.name == view.id { "" } else { &view.name },
            payload: &view.payload,
            profile: 0,
            priority: view.priority,
            at: view.at,
            recurrence: view.recurrence.clone().map(Box::new),
            created_at: view.created_at,
            ended_at: view.finished_at.unwrap_or(view.updated_at),
            status: view.status,
            revision: view.revision,
            runs: view.runs_count,
            last_success_at: view.last_success_at,
            last_failure_at: view.last_failure_at,
            failures: view.consecutive_failures,
            last_run: view.last_run.clone(),
            as_of,
            trace: view.trace.as_stored(),
        }
    }
}

/// Start an attempt of a ready run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Open {
    /// The run's record (a one-shot task is its own run).
    pub target: RecordRef,
    /// The attempt's number, from 1: refused when it is not the next one.
    pub attempt: u16,
    /// Who will run it.
    pub instance: InstanceId,
}

/// End an attempt.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Close<'a> {
    /// The run's slot, a hint from the leader; `apply` compares the token.
    pub slot: Slot,
    /// The fencing token of the attempt.
    pub token: Token,
    /// How it ended.
    pub outcome: AttemptOutcome,
    /// The worker's clock when it started the handler; `None` if it never did.
    pub started_at: Option<Timestamp>,
    /// The worker's clock when the handler ended; `None` for `Lost`.
    pub finished_at: Option<Timestamp>,
    /// The process's exit code, negative for a signal.
    pub exit_code: Option<i32>,
    /// False when the worker says that another attempt is pointless.
    pub retryable: bool,
    /// The result (`Succeeded`), uninterpreted.
    pub output: &'a [u8],
    /// What went wrong, for people.
    pub error: &'a str,
    /// The tail of the live output.
    pub tail: &'a [u8],
    /// With `Interrupted`: the handler asks to run again after this delay. With `Failed`, from level 2
    /// on: the shortest wait before the retry.
    pub again_after_ms: Option<u64>,
}

/// A schedule's fire time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fire<'a> {
    /// The recurring task.
    pub target: RecordRef,
    /// The revision of its spec this was planned on.
    pub revision: u32,
    /// Must equal the task's `next_run_at` (P6.3).
    pub fire_time: Timestamp,
    /// The fire time after it; must be later. `None` ends the schedule.
    pub next: Option<Timestamp>,
    /// Set when the leader judged it missed: a run is recorded as skipped with this reason.
    pub skip: Option<&'a str>,
    /// How many further fire times between `fire_time` and `next` this one stands for; they are
    /// recorded in the skipped run's reason.
    pub also_missed: u32,
    /// Open if it becomes ready (P2.2).
    pub open: Option<InstanceId>,
    /// It is the second hand's, which a backfill moves.
    pub again: bool,
}

/// Make up for fire times of the past, or stop that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backfill<'a> {
    /// The recurring task.
    pub target: RecordRef,
    /// The revision of its spec whose rule names the fire times.
    pub revision: u32,
    /// Where the second hand begins; `None` stops it.
    pub hand: Option<BackfillView>,
    /// The caller's request id (P8.3).
    pub key: Option<RequestId<'a>>,
}
