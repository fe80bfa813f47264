//! The replicated state machine. On a running node it changes only in [`State::apply`]. A restore
//! ([`State::restore`], [`Reconciler`]) changes it offline. It knows nothing of Raft or leadership,
//! and uses no clock or randomness.
//!
//! Tasks and runs are *records* in a slab, identified by slot and serial (creation number). Other
//! rows refer to them by slot or fencing token. Fields marked *derived* are not replicated, and are
//! rebuilt when a snapshot is loaded.

mod apply;
pub mod command;
pub mod consistency;
mod digest;
mod index;
mod level;
pub mod outbox;
mod quota;
mod read;
mod restore;
mod rows;
pub mod snapshot;
#[cfg(test)]
mod tests;
pub mod view;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use self::rows::journal::JournalEntry;
use crate::grant::TokenGrants;
use crate::id::{IndexKey, NodeId};
use crate::member::{FeatureLevels, NodeInfo};
use crate::time::Timestamp;

pub use apply::{
    Applied, ApplyError, Changes, Finished, HistoryPosition, ReconcileReport, Reconciler, Refusal,
    UncommittedTail,
};
pub use command::{
    ArchivedTaskRef, Backfill, Close, Command, Create, Fire, LimitsPatch, MissedFires, Open,
    OriginalRun, Patch, PrincipalRef, RaiseLevel, RequestId, Rerun, RerunKind, Reschedule,
    ResumePoint, SkippedFires, Start, Update,
};
pub use index::keys::{KeyId, KeyWaiters};
pub use index::queues::{ClassId, QueueId};
pub use index::ready::{ReadyClass, ReadyRun};
pub use read::due::{DueBackfill, DueSchedule};
pub use read::lookup::OpenAttempt;
pub use read::queues::{QueueView, TypeView, WorkView};
pub use read::ready::{ReadyCursor, ReadyQueue};
pub use read::retries::{OwnPayload, RunInput};
pub use read::samples::{AttemptEvent, AttemptSample};
pub use read::troubles::{BusySchedule, FailingSchedule, OneOffRun};
pub use read::upcoming::{DuePosition, StoredFire};
pub use restore::RestoreError;
pub use rows::audit_log::{AuditAction, AuditEntry, NO_ACTOR, ScheduleFields};
pub use rows::dedup::{DedupPosition, FinishedTask};
pub use rows::meta::DroppedRows;
pub use rows::settings::{ClusterFault, FaultKind, NotifyWindow, Retention, SettingsRow};
pub use rows::waits::{
    LineDetail, LineReason, SlotHolder, WaitEntry, WaitEvent, key_line_name, line_name,
};

/// The replicated state of a cluster, with its derived indexes.
#[derive(Debug)]
pub struct State {
    key: IndexKey,
    /// The feature levels that this binary supports. Not replicated.
    levels: FeatureLevels,
    meta: rows::meta::Meta,
    slab: index::slab::Slab,
    /// The ids of tasks in memory, and the dedup table.
    ids: index::ids::IdIndex,
    profiles: index::profiles::Profiles,
    /// The ready queues and the indexes of queues and keys. Derived.
    classes: index::ready::Classes,
    /// Waiting runs by due time. Derived.
    timers: index::timers::TimerHeap,
    schedules: rows::schedules::Schedules,
    extras: rows::extras::AllExtras,
    run_conditions: rows::run_conditions::RunConditionsTable,
    /// When each queue or the cluster last resumed, which restarts `queue_timeout`.
    resumed: BTreeMap<Box<str>, Timestamp>,
    /// Fire times up to this time are skipped, after the cluster resumed without catching up.
    skips_through: Option<Timestamp>,
    limits: BTreeMap<Box<str>, rows::limits::QueueLimits>,
    /// Paused queues. The empty name is the whole cluster.
    pauses: BTreeMap<Box<str>, view::PauseView>,
    grants: TokenGrants,
    /// The cluster's settings; `None` until they are first changed.
    settings: Option<Box<SettingsRow>>,
    /// Audit and wait entries by change number, until history has stored them.
    journal: BTreeMap<u64, JournalEntry>,
    attempts: rows::attempts::Attempts,
    instances: rows::instances::Instances,
    /// The addresses and feature levels that each node announced.
    members: BTreeMap<NodeId, NodeInfo>,
    /// The changes that history has not stored yet. Derived.
    outbox: outbox::HistoryOutbox,
    digest: digest::Digest,
    /// Slots touched by the entry that is being applied; empty between entries.
    dirty: Vec<u32>,
    /// The number of unfinished tasks, not counting child runs. Derived.
    live_tasks: u64,
    /// The size of all record bodies, retained payloads and attempt results. Derived.
    held_bytes: u64,
    /// The memory that is held only because history has not stored it. Derived.
    backlog: outbox::BacklogSize,
    /// Set while an entry of release a33e213, which had no namespace quotas, is applied.
    ignores_quotas: bool,
    /// The snapshot in progress. Not replicated.
    walk: Option<Box<snapshot::SnapshotWalk>>,
}

impl State {
    /// An empty state. `key` is drawn once at bootstrap and the same on every node.
    pub fn new(key: IndexKey) -> Self {
        let seed = digest::seed(key);
        Self {
            key,
            levels: FeatureLevels::SUPPORTED,
            meta: rows::meta::Meta::default(),
            slab: index::slab::Slab::default(),
            ids: index::ids::IdIndex::starting_at(0),
            profiles: index::profiles::Profiles::new(seed),
            classes: index::ready::Classes::default(),
            timers: index::timers::TimerHeap::default(),
            schedules: rows::schedules::Schedules::default(),
            extras: BTreeMap::new(),
            run_conditions: rows::run_conditions::RunConditionsTable::default(),
            resumed: BTreeMap::new(),
            skips_through: None,
            limits: BTreeMap::new(),
            pauses: BTreeMap::new(),
            grants: TokenGrants::new(),
            settings: None,
            journal: BTreeMap::new(),
            attempts: rows::attempts::Attempts::default(),
            instances: rows::instances::Instances::default(),
            members: BTreeMap::new(),
            outbox: outbox::HistoryOutbox::after(0),
            digest: digest::Digest::new(seed),
            dirty: Vec::new(),
            live_tasks: 0,
            held_bytes: 0,
            backlog: outbox::BacklogSize::default(),
            ignores_quotas: false,
            walk: None,
        }
    }

    /// Sets the capacity of the dedup table (P8.2). The value is replicated, so call this only on
    /// an empty state, with the same value on every node.
    #[must_use]
    pub const fn with_dedup_capacity(mut self, max: u64) -> Self {
        self.meta.dedup_capacity = max;
        self
    }

    #[must_use]
    pub const fn with_levels(mut self, levels: FeatureLevels) -> Self {
        self.levels = levels;
        self
    }

    pub const fn grants(&self) -> &TokenGrants {
        &self.grants
    }

    pub fn settings(&self) -> Option<&SettingsRow> {
        self.settings.as_deref()
    }

    /// The audit entries after this change number that history has not stored yet.
    pub fn audit_entries_after(&self, number: u64) -> impl Iterator<Item = (u64, &AuditEntry)> {
        self.journal.range(number + 1..).filter_map(|(number, entry)| match entry {
            JournalEntry::Audit(entry) => Some((*number, entry)),
            JournalEntry::Wait(_) => None,
        })
    }

    /// Frees up to `pages` pages of 256 records, and returns whether more remain. This lets a node
    /// drop a replaced state incrementally (P10.2). The state must not be used afterwards.
    pub fn dismantle(&mut self, pages: usize) -> bool {
        self.slab.dismantle(pages)
    }
}
