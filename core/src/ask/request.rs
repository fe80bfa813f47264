//! What callers ask a node.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::id::{Incarnation, NodeId, RunNumber, Serial, Token};
use crate::member::Member;
use crate::namespace;
use crate::pass::Pass;
use crate::spec::NewTask;
use crate::spec::{Recalled, SettingsUpdate};
use crate::state::view::{TaskGlance, TaskStatus, TaskView};
use crate::state::{Missed, Moment, NewLimits, RunInput, Wish};
use crate::time::Timestamp;

/// A caller's question.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Accept tasks; answered `Reply::Submitted` in order once a majority's disks have them.
    Submit(Vec<NewTask>),
    /// The same tasks once more, by a caller who does not know what became of an earlier `Submit`:
    /// one that would be new, but whose id may have been forgotten, is answered
    /// `Rejection::Forgotten` and not accepted; one that was accepted and deleted since is answered
    /// `Rejection::Deleted` (P8.2).
    Resubmit(Vec<NewTask>),
    /// One task: answered `Reply::Task`, or `Reply::NotLive` when it is not in memory (the
    /// shell then asks history).
    Task {
        /// Its id.
        id: Box<str>,
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// The live tasks that match, by a bounded walk: answered `Reply::Tasks`, without payloads.
    Tasks {
        /// Ids given by a history page, in order (its overlay): only these. `None` walks.
        ids: Option<Vec<Box<str>>>,
        /// For a walk.
        filter: Box<TaskFilter>,
        /// Where an earlier walk stopped.
        cursor: u64,
        /// At most this many.
        limit: u32,
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// Live tasks by what comes next: schedules by their next fire time, others by the moment that
    /// they wait for; answered `Reply::Upcoming`, without payloads. Tasks without such a moment are
    /// not among them.
    Upcoming {
        /// Which of them.
        filter: Box<TaskFilter>,
        /// Behind this place.
        after: Option<Moment>,
        /// At most this many.
        limit: u32,
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// Runs and attempts of one task that are in memory: answered `Reply::Attempts`.
    Attempts {
        /// The task's id.
        id: Box<str>,
        /// The one attempt that comes with what it gave and printed: all of them together may weigh
        /// gigabytes.
        whole: Option<Token>,
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// Answered `Reply::Task` when the task's latest run (or run `run`) is terminal, or
    /// `Reply::NotLive`. The host ends a wait with `Input::Abandon`.
    Wait {
        /// The task's id.
        id: Box<str>,
        /// A certain run.
        run: Option<RunNumber>,
    },
    /// Stop it: answered `Reply::Task`, or `Reply::Repeated`.
    Cancel {
        /// The task's id.
        id: Box<str>,
        /// Only this run of a recurring task.
        run: Option<RunNumber>,
        /// The caller's request id: a repeat is answered and stops nothing else (P8.3).
        request: Option<Box<str>>,
        /// As of a trigger.
        retry: bool,
    },
    /// Put a request id on record before tasks are submitted in its name: answered
    /// `Reply::Claimed`, or `Rejection::RequestReused` when it stands for something else (P8.3).
    Claim {
        /// The caller's request id.
        request: Box<str>,
        /// Hash of all that the request says.
        content: u64,
    },
    /// Run it now, or once more: answered `Reply::Task` or `Reply::Repeated`, or
    /// `Reply::NotLive` when its body has left memory: then the shell reads history and asks again
    /// with what it found (P8.5).
    Trigger {
        /// The task's id.
        id: Box<str>,
        /// What the run stands for.
        wish: Wish,
        /// It runs beside the task's others, whatever the policy says.
        beside: bool,
        /// What it carries instead of the task's payload.
        payload: Option<Bytes>,
        /// How those ended that the task comes after.
        recalled: Recalled,
        /// The caller's request id: a repeat is answered and makes no second run (P8.3).
        request: Option<Box<str>>,
        /// The request id was sent before, and what became of it is not known: one that may have
        /// been forgotten is answered `Rejection::Forgotten` (P8.2).
        retry: bool,
        /// What history tells of it.
        past: Option<Box<StoredTask>>,
        /// The run to retry as history has it. The shell reads it after `Rejection::RunInputUnknown`.
        stored_run: Option<Box<RunInput>>,
    },
    /// Remove it: answered `Reply::Task` (as it was), or `Reply::NotLive` as a trigger is.
    Delete {
        /// The task's id.
        id: Box<str>,
        /// Also when it runs.
        cancel: bool,
        /// What history tells of it.
        past: Option<Box<StoredTask>>,
    },
    /// Give a task another spec: answered `Reply::Task`, or `Reply::NotLive`. The spec that it has
    /// changes nothing, and what has begun keeps the one that it began with.
    Update {
        /// All of the new spec; its id names the task.
        task: Box<NewTask>,
        /// What it was written on; another one is answered `Rejection::Revision`.
        seen: Seen,
    },
    /// Hold a task's runs and stop its clock; attempts go on. Answered as an update is.
    Pause {
        /// The task's id.
        id: Box<str>,
        /// For people: why.
        note: Box<str>,
    },
    /// Resume a paused task, or revive a cancelled schedule. Answered as a trigger is.
    Resume {
        /// The task's id.
        id: Box<str>,
        /// What becomes of the fire times that have passed.
        missed: Missed,
        /// The task's row in history, if the task has left memory.
        past: Option<Box<StoredTask>>,
    },
    /// Make up for fire times of the past, or stop that. Answered as a cancel is.
    Backfill {
        /// The task's id.
        id: Box<str>,
        /// Which fire times; `None` stops the backfill that is under way.
        range: Option<Stretch>,
        /// The caller's request id: a repeat is answered and begins nothing (P8.3).
        request: Option<Box<str>>,
        /// As of a trigger.
        retry: bool,
    },
    /// Let a queue start nothing, or go on: answered `Reply::Queues` with that queue.
    Valve {
        /// Its name; empty for the whole cluster.
        queue: Box<str>,
        /// Why it stands still; `None` lets it go on.
        pause: Option<Box<str>>,
    },
    /// Let the cluster go on, and skip the fire times that it has missed: answered as `Valve`.
    SkipAhead,
    /// Bound how many attempts of a queue are open at once, or open in a while: answered
    /// `Reply::Queues` with that queue.
    Limit {
        /// Its name.
        queue: Box<str>,
        /// What becomes of each limit.
        new: NewLimits,
    },
    /// Let the holder of a pass in, or nobody any more by that name: answered `Reply::Applied`, when
    /// this node's door knows.
    Pass {
        /// For people.
        name: Box<str>,
        /// What the token's holder may do; `None` turns him away.
        pass: Option<Box<Pass>>,
    },
    /// Reads the cluster's settings. Any node answers with `Reply::Settings`.
    Settings {
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// Updates the cluster's settings. The leader answers with `Reply::Settings`.
    UpdateSettings(Box<SettingsUpdate>),
    /// A backup: everything that was agreed before now, answered by any node in pieces of `Reply::Copy`.
    Backup,
    /// Change who belongs to the cluster.
    Members(MemberWish),
    /// Let another node lead: answered `Reply::Applied` when one does.
    Transfer {
        /// Which; `None` leaves the choice to the leader.
        to: Option<NodeId>,
    },
    /// Queues that are paused or limited, or have ready or running runs: answered `Reply::Queues` by any node.
    Queues {
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
    /// Live output of an attempt: answered by `Reply::Output` pieces until `end`; the host ends
    /// it early with `Input::Abandon`.
    Follow {
        /// The task's id.
        id: Box<str>,
        /// A certain attempt; else the latest of the latest run.
        token: Option<Token>,
        /// Where to begin.
        offset: u64,
        /// The output waits for this reader, which tells by `Input::Taken` how far it has come
        /// (P7.9).
        attached: bool,
    },
    /// Let the workers of a name finish what they run and end: answered `Reply::Workers` with those
    /// that are connected, as they say themselves whether they drain. A new leader does not know of it
    /// unless they do: ask again until then.
    Dismiss {
        /// The name.
        worker: Box<str>,
    },
    /// Workers that are connected or have attempts: answered `Reply::Workers` by the leader.
    Workers,
    /// What is wrong with tasks: answered `Reply::Troubles` by the leader.
    Troubles,
    /// The cluster: answered `Reply::Cluster` by any node, at once.
    Cluster,
    /// Wait until this node has applied everything committed before now: answered
    /// `Reply::Applied` (reads of history use it, P8.7).
    Barrier,
}

impl Request {
    /// Whether it becomes a command in the log, in its caller's name.
    pub const fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Submit(_)
                | Self::Resubmit(_)
                | Self::Cancel { .. }
                | Self::Claim { .. }
                | Self::Trigger { .. }
                | Self::Delete { .. }
                | Self::Update { .. }
                | Self::Pause { .. }
                | Self::Resume { .. }
                | Self::Backfill { .. }
                | Self::Valve { .. }
                | Self::SkipAhead
                | Self::Limit { .. }
                | Self::Pass { .. }
                | Self::UpdateSettings(_)
        )
    }
}

/// What somebody wants of the membership (P13). A wish that is fulfilled already is answered as if it had
/// been fulfilled now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberWish {
    /// Let the node with this disk in, as a learner: answered `Reply::Joined`.
    Join {
        /// Which life of its disk, synced.
        incarnation: Incarnation,
        /// Which node it takes itself for, or zero: refused while another disk has that place.
        was: NodeId,
        /// What it says of itself.
        member: Box<Member>,
    },
    /// Let a node belong to it no more: answered `Reply::Applied` when it may be switched off.
    Remove {
        /// Which.
        node: NodeId,
    },
    /// Let so many nodes vote, if there are as many: answered `Reply::Applied`.
    Seats {
        /// How many.
        count: u32,
    },
}

/// Which fire times a backfill makes up for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// From this moment on.
    pub from: Timestamp,
    /// Before this one; what lies ahead is left to the schedule.
    pub to: Timestamp,
    /// How many of its runs may be unfinished at once.
    pub parallel: u32,
    /// Begin nothing: the answer is the task as it would be.
    pub dry_run: bool,
}

/// Which task an edit was written on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// The creation: an id may name another one by now. `None` takes whichever it names.
    pub serial: Option<Serial>,
    /// The revision; `None` takes whichever it has.
    pub revision: Option<u32>,
}

/// An ended task as history tells it, for a question about one that is not in memory (P8.5).
#[derive(Clone, Debug, PartialEq)]
pub struct StoredTask {
    /// Its row.
    pub view: TaskView,
    /// `Reply::NotLive`'s `ended`: what came between that answer and the command is told by it.
    pub as_of: u64,
    /// History names a gap behind the row (P9.5): what happened to the task in it, the row does not
    /// tell.
    pub before_gap: bool,
}

/// Which live tasks a walk returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskFilter {
    /// Any of these; empty means all.
    pub statuses: Vec<TaskStatus>,
    /// The task's type.
    pub kind: Option<Box<str>>,
    /// The task's queue, or `shop/*` for all of a namespace.
    pub queue: Option<Box<str>>,
    /// The task's display name.
    pub name: Option<Box<str>>,
    /// Whose it is.
    pub owner: Option<Box<str>>,
    /// It has all of these, each with this value.
    pub tags: Vec<(Box<str>, Box<str>)>,
    /// Not before.
    pub created_after: Option<Timestamp>,
    /// Before.
    pub created_before: Option<Timestamp>,
    /// Only with a schedule that has not ended.
    pub recurring: bool,
    /// Only recurring ones that failed since they last succeeded.
    pub failing: bool,
    /// Only those that stand in no order of what comes next: paused schedules, for one.
    pub unplanned: bool,
    /// What the id or the name begins with.
    pub prefix: Option<Box<str>>,
}

impl TaskFilter {
    /// Whether a task is meant.
    pub fn matches(&self, task: &TaskGlance<'_>) -> bool {
        let same = |wanted: &Option<Box<str>>, is: &str| wanted.as_deref().is_none_or(|w| w == is);
        (self.statuses.is_empty() || self.statuses.contains(&task.status))
            && same(&self.kind, &task.profile.kind)
            && namespace::covers(self.queue.as_slice(), &task.profile.queue)
            && same(&self.name, task.name)
            && same(&self.owner, &task.profile.about.owner)
            && self.tags.iter().all(|tag| task.profile.about.tags.contains(tag))
            && self.created_after.is_none_or(|after| task.created_at >= after)
            && self.created_before.is_none_or(|before| task.created_at < before)
            && (task.recurring || !self.is_of_schedules())
            && (task.failing || !self.failing)
            && !(task.planned && self.unplanned)
            && self
                .prefix
                .as_deref()
                .is_none_or(|prefix| task.id.starts_with(prefix) || task.name.starts_with(prefix))
    }

    /// Memory holds all that can match.
    pub const fn is_of_schedules(&self) -> bool {
        self.recurring || self.failing
    }
}
