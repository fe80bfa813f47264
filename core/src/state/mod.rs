//! What all nodes agree on. Changes in one place, [`State::apply`], but for what a cluster begins with
//! that is restored from a backup ([`State::begin_again`], [`Recall`]).
//!
//! Records (tasks and runs) live in a paged slab and are named by (slot, serial); everything else
//! hangs on them by slot or token. Replicated: records and their bodies, schedules, attempts,
//! instances, addresses, ended ids, counters. Derived, and rebuilt when a snapshot is loaded: the
//! id index, free slots, ready lists, timers, the outbox, counts. This module knows neither raft
//! nor leadership, reads no clock and draws no chance.

mod apply;
pub mod audit;
pub mod command;
mod digest;
mod index;
mod level;
pub mod outbox;
mod read;
mod reborn;
mod rows;
pub mod snapshot;
#[cfg(test)]
mod tests;
pub mod view;
mod weights;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::{IndexKey, NodeId};
use crate::member::{Levels, Member};
use crate::pass::Passes;
use crate::time::Timestamp;

pub use apply::{
    Applied, ApplyError, Changes, Finished, Recall, Recalled, Refusal, Survivor, Tail,
};
pub use command::{
    Backfill, Becomes, By, Close, Command, Create, Fire, Missed, NewLimits, Onward, Open, Original,
    Passed, Past, RaiseLevel, RequestId, Rerun, Reschedule, Start, Update, Wish,
};
pub use index::keys::{Behind, KeyId};
pub use index::queues::{ClassId, QueueId};
pub use index::ready::{ReadyClass, ReadyRun};
pub use read::due::{DueHand, DueSchedule};
pub use read::lines::{Line, Rest};
pub use read::lookup::OpenAttempt;
pub use read::queues::{QueueView, TypeView, WorkView};
pub use read::retries::{OwnPayload, RunInput};
pub use read::samples::{AttemptEvent, AttemptSample};
pub use read::troubles::{BusySchedule, FailingSchedule, OneOffRun};
pub use read::upcoming::{Moment, StoredFire};
pub use reborn::RebornError;
pub use rows::acts::{Act, Verb};
pub use rows::ended::EndedTask;
pub use rows::meta::Dropped;
pub use rows::settings::{Fault, FaultKind, Retention, SettingsRow, Window};

/// The replicated state of one raft group.
#[derive(Debug)]
pub struct State {
    key: IndexKey,
    /// What this program knows: local, never replicated.
    levels: Levels,
    meta: rows::meta::Meta,
    slab: index::slab::Slab,
    /// Tasks in memory and ended ids.
    ids: index::ids::Ids,
    profiles: index::profiles::Profiles,
    /// Derived.
    classes: index::ready::Classes,
    /// Derived.
    timers: index::timers::Timers,
    schedules: rows::schedules::Schedules,
    /// Of tasks that were changed or paused.
    extras: rows::extras::AllExtras,
    /// Of runs with conditions or steps.
    courses: rows::course::Courses,
    /// When queues, or the cluster, went on after a pause: a `queue_timeout` begins anew there.
    resumed: BTreeMap<Box<str>, Timestamp>,
    /// When the cluster last went on without what it had missed: no fire time up to then runs.
    skips_through: Option<Timestamp>,
    /// Of queues that do not let everything start.
    limits: BTreeMap<Box<str>, rows::limits::Limits>,
    /// Queues that start nothing; the empty name is the whole cluster.
    pauses: BTreeMap<Box<str>, view::PauseView>,
    /// Whom the doors of all nodes let in.
    passes: Passes,
    /// The cluster's settings; `None` until they are first changed.
    settings: Option<Box<SettingsRow>>,
    /// What callers did, by change number, until history has it.
    acts: BTreeMap<u64, rows::acts::Act>,
    attempts: rows::attempts::Attempts,
    instances: rows::instances::Instances,
    /// What the nodes say of themselves.
    members: BTreeMap<NodeId, Member>,
    /// Derived.
    outbox: outbox::HistoryOutbox,
    digest: digest::Digest,
    /// Slots touched by the entry that is being applied; empty between entries.
    dirty: Vec<u32>,
    /// Tasks (not runs) that are not terminal. Derived.
    live_tasks: u64,
    /// Bytes of bodies and of closed attempts. Derived.
    held_bytes: u64,
    /// What waits in memory for history alone. Derived.
    pinned: outbox::Pinned,
    /// Set while an entry of release a33e213, which had no namespace quotas, is applied.
    ignores_quotas: bool,
    /// A running snapshot walk: local, never replicated.
    walk: Option<Box<snapshot::Walk>>,
}

impl State {
    /// An empty state. `key` is drawn once at bootstrap and the same on every node.
    pub fn new(key: IndexKey) -> Self {
        let seed = digest::seed(key);
        Self {
            key,
            levels: Levels::OWN,
            meta: rows::meta::Meta::default(),
            slab: index::slab::Slab::default(),
            ids: index::ids::Ids::starting_at(0),
            profiles: index::profiles::Profiles::new(seed),
            classes: index::ready::Classes::default(),
            timers: index::timers::Timers::default(),
            schedules: rows::schedules::Schedules::default(),
            extras: BTreeMap::new(),
            courses: rows::course::Courses::default(),
            resumed: BTreeMap::new(),
            skips_through: None,
            limits: BTreeMap::new(),
            pauses: BTreeMap::new(),
            passes: Passes::new(),
            settings: None,
            acts: BTreeMap::new(),
            attempts: rows::attempts::Attempts::default(),
            instances: rows::instances::Instances::default(),
            members: BTreeMap::new(),
            outbox: outbox::HistoryOutbox::after(0),
            digest: digest::Digest::new(seed),
            dirty: Vec::new(),
            live_tasks: 0,
            held_bytes: 0,
            pinned: outbox::Pinned::default(),
            ignores_quotas: false,
            walk: None,
        }
    }

    /// Keeps at most so many ended ids (P8.2). For a state that is still empty, and the same on
    /// every node: it is agreed from then on.
    #[must_use]
    pub const fn keeping_ended_ids(mut self, most: u64) -> Self {
        self.meta.ended_max = most;
        self
    }

    /// The same, in a program that knows these feature levels.
    #[must_use]
    pub const fn knowing(mut self, levels: Levels) -> Self {
        self.levels = levels;
        self
    }

    /// Whom the doors of all nodes let in.
    pub const fn passes(&self) -> &Passes {
        &self.passes
    }

    /// The cluster's settings, if they were ever changed.
    pub fn settings(&self) -> Option<&SettingsRow> {
        self.settings.as_deref()
    }

    /// What callers did after this change number, as far as history does not have it.
    pub fn acts_after(&self, number: u64) -> impl Iterator<Item = (u64, &Act)> {
        self.acts.range(number + 1..).map(|(number, act)| (*number, act))
    }

    /// Frees up to `pages` pages of 256 records and tells whether more remain: a state that was
    /// replaced is thrown away in slices (P10.2). It must not be used for anything else then.
    pub fn dismantle(&mut self, pages: usize) -> bool {
        self.slab.dismantle(pages)
    }
}
