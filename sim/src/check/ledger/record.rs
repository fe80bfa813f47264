//! Tasks, runs and attempts as the log tells them.

use std::collections::BTreeSet;

use dtask_core::id::{InstanceId, Slot, Token};
use dtask_core::spec::{AttemptOutcome, Profile, Recurrence};
use dtask_core::state::view::BackfillView;
use dtask_core::time::Timestamp;

use super::conditions::Flow;
use super::debounce::Row;
use crate::check::timetable::Timetable;

/// An attempt as the log tells it.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Whose.
    pub serial: u64,
    /// Who runs it.
    pub instance: InstanceId,
    /// Replicated time of its opening.
    pub opened_at: Timestamp,
    /// `None` while it is open.
    pub outcome: Option<AttemptOutcome>,
}

/// What a record is.
#[derive(Clone, Debug)]
pub enum Kind {
    /// A task that is its own run.
    OneShot,
    /// A task with fire times.
    Recurring {
        /// The rule.
        recurrence: Box<Recurrence>,
        /// Its fire times by the independent calendar.
        timetable: Option<Timetable>,
        /// The next fire time.
        next: Option<Timestamp>,
        /// Fire times taken so far.
        taken: BTreeSet<Timestamp>,
        /// Its runs that have not ended.
        unfinished: BTreeSet<u64>,
        /// How it ends once they have.
        closing: Option<End>,
        /// Runs of fire times, where that many end it.
        counted: u32,
        /// Its next fire time counts from the end of the run that is under way.
        rests: bool,
        /// What it makes up for.
        hand: Option<BackfillView>,
    },
    /// A one-shot that had ended and was run again: a task of runs from then on.
    Again {
        /// Its run that has not ended.
        unfinished: BTreeSet<u64>,
    },
    /// A run of such a task.
    Run {
        /// The task's serial.
        parent: u64,
    },
}

/// A task or a run as the log tells it.
#[derive(Clone, Debug)]
pub struct Record {
    /// Where the state keeps it, as long as it has not ended.
    pub slot: Slot,
    /// The task's id.
    pub id: Box<str>,
    /// What it is.
    pub kind: Kind,
    /// Of a task of runs: their serials in the order of their numbers; `None` for one that was over
    /// as it came, and for the first of a one-shot that ran again.
    pub runs: Vec<Option<u64>>,
    /// Its definition: of a run that has begun, the one that it began with.
    pub profile: Profile,
    /// The same of its priority.
    pub priority: u8,
    /// Nothing may start before.
    pub not_before: Timestamp,
    /// It is due then at the latest: a backoff's jitter is not known here.
    pub due_by: Timestamp,
    /// The open attempt.
    pub open: Option<Token>,
    /// Attempts opened, but for interrupted ones.
    pub counted: u32,
    /// A stop was asked for by someone.
    pub cancelled: bool,
    /// How it ended.
    pub done: Option<End>,
    /// When it ended.
    pub done_at: Timestamp,
    /// The entry by which it runs again after an end; zero when none did.
    pub back_at: u64,
    /// It was deleted, perhaps after its end.
    pub deleted: bool,
    /// A hash of what its spec says beside the profile; zero for a run.
    pub said: u64,
    /// A hash of a task's payload.
    pub payload: u64,
    /// The stored form of a task's trace context.
    pub trace: Box<str>,
    /// Version of a task's spec.
    pub revision: u32,
    /// What the submit of a task said that has another spec since, and its profile.
    pub first: Option<(u64, Profile)>,
    /// Definitions that it had before: a leader may have planned on one.
    pub former: Vec<Profile>,
    /// What a run's first attempt began with: its task's revision, and a hash of the payload.
    pub began: Option<(u32, u64)>,
    /// Somebody asked for this run: no pause of its task holds it.
    pub by_hand: bool,
    /// And wanted it beside the task's others.
    pub beside: bool,
    /// It makes up for a fire time of the past.
    pub backfilled: bool,
    /// A hash of the payload that a run has for itself.
    pub own: Option<u64>,
    /// The time that a user or a schedule named for this run; `None` if it is only when the run was requested.
    pub fire_time: Option<Timestamp>,
    /// It is a manual retry, and is due when it is requested.
    pub repeats: bool,
    /// When it fired last.
    pub fired_at: Timestamp,
    /// Runs of a task that have failed since the last that succeeded.
    pub failures: u32,
    /// A task is paused, since this entry.
    pub paused: Option<u64>,
    /// How often it was.
    pub pauses: u32,
    /// When it went on last.
    pub resumed_at: Timestamp,
    /// Of a task that runs once.
    pub(super) row: Row,
    /// Of a run with conditions.
    pub(super) flow: Flow,
}

/// How a record ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// An attempt succeeded.
    Succeeded,
    /// The last attempt did not.
    Failed,
    /// On request.
    Cancelled,
    /// Another run of the task, or another task of its key, was preferred before it had begun.
    Replaced,
    /// A schedule without further fire times.
    Exhausted,
}
