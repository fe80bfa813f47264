//! What callers ask a node.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Mutation;
use crate::id::{Incarnation, NodeId, RunNumber, Token};
use crate::member::Member;
use crate::namespace;
use crate::spec::NewTask;
use crate::state::Moment;
use crate::state::view::{TaskGlance, TaskStatus};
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
    /// Changes a task, a queue, an access token or the cluster's settings.
    Mutate(Mutation),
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
    /// Reads the cluster's settings. Any node answers with `Reply::Settings`.
    Settings {
        /// Answer from this node without a ReadIndex round.
        stale: bool,
    },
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
    /// Whether the request becomes a log command on behalf of its principal.
    pub const fn is_change(&self) -> bool {
        matches!(self, Self::Submit(_) | Self::Resubmit(_) | Self::Mutate(_))
    }

    /// Whether the request is new work, which is refused under backpressure.
    pub const fn adds_work(&self) -> bool {
        matches!(self, Self::Submit(_) | Self::Resubmit(_))
            || matches!(self, Self::Mutate(mutation) if mutation.adds_work())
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
