//! The replicated state machine. On a running node it changes only in [`State::apply`]. A restore
//! ([`State::restore`], [`Reconciler`]) changes it offline. It knows nothing of Raft or leadership,
//! and uses no clock or randomness.
//!
//! Tasks and runs are *records* in a slab, identified by slot and serial (creation number). Other
//! rows refer to them by slot or fencing token. Fields marked *derived* are not replicated, and are
//! rebuilt when a snapshot is loaded.
//!
//! # The kernel
//!
//! The kernel has what every task needs, and all formats, including those of features:
//!
//! - `command`: the commands in log entries, and their encoding.
//! - `apply`: the dispatch of commands, and the lifecycle of tasks, runs and attempts.
//! - `rows`: the replicated rows, and their encoding.
//! - `tables`: the owners of those rows, which keep the digest and a running snapshot correct.
//! - `index`: the containers, and the derived indexes such as timers and ready queues.
//! - `outbox`: the changes that history has not stored yet.
//! - `snapshot`: the format of snapshots, and their loader.
//! - `replay`: the rules of old feature levels, which only old log entries meet.
//! - `read` and `view`: queries, and the types that they return.
//!
//! # Features
//!
//! Each feature has one module, whose comment explains it and whose exports are its interface:
//!
//! - `schedules`: fire times, triggers, the overlap policy and backfills.
//! - `calendars`: the calendars that schedules name.
//! - `workflows`: upstream tasks, and the steps of workflows.
//! - `durable`: the journals, children and compensations of durable functions.
//! - `keys`: concurrency keys, their rates, debounce and unique keys.
//! - `notifications` and `hooks`: the tasks that report an event or follow a run.
//! - `access`: access tokens, authorization and the audit log.
//! - `restore`: the offline merge of a backup with history. The kernel never calls it.
//!
//! A feature is a set of free functions over [`State`]. The kernel calls them by name, as in
//! `keys::promote_touched_keys(self)`, so each step of the lifecycle shows which features take
//! part. **The order of these calls is stored behaviour**: it assigns serials, change numbers and
//! queue positions, and every release must compute the same state from the same log.
//!
//! A feature reaches the kernel through `State`'s methods, such as `edit`, `admit` and `finish`,
//! and through the tables in its fields. Queries that code outside this module needs remain methods
//! of `State`, in the feature's folder.

mod access;
mod apply;
mod calendars;
mod changes;
pub mod command;
pub mod consistency;
mod digest;
mod durable;
mod entry_profiles;
mod hooks;
mod index;
mod keys;
mod level;
mod notifications;
pub mod outbox;
mod outcome;
mod quota;
mod read;
mod replay;
mod restore;
mod rows;
mod schedules;
pub mod snapshot;
mod tables;
#[cfg(test)]
mod tests;
pub mod view;
mod workflows;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use self::rows::appended::AppendedRow;
use crate::grant::TokenGrants;
use crate::id::IndexKey;
use crate::member::FeatureLevels;

pub use crate::grant::NO_ACTOR;
pub use calendars::{CalendarUse, CalendarUser};
pub use changes::{ApplyError, Changes, Finished};
pub use command::durable::copy::{copy_has_entries, copy_has_results, copy_keeps_keys};
pub use command::{
    ArchivedTaskRef, Backfill, CalendarStep, Close, Command, Create, Fire, LimitsPatch,
    MissedFires, Open, OriginalRun, Patch, PrincipalRef, RaiseLevel, RequestId, Rerun, RerunKind,
    Reschedule, ResumePoint, SendEvent, SetCalendar, SkippedFires, Start, Update,
};
pub use durable::TroubledJournal;
pub use durable::{CopyError, JournalCopy, RepeatedWork};
pub use durable::{CopyTarget, Repeat};
pub use index::keys::{KeyId, KeyWaiters};
pub use index::queues::{ClassId, QueueId};
pub(crate) use index::ready::PRIORITIES;
pub use index::ready::{ReadyClass, ReadyRun};
pub use outcome::{Applied, Refusal};
pub use read::due::{DueBackfill, DueSchedule};
pub use read::lookup::OpenAttempt;
pub use read::queues::{QueueView, TypeView, WorkView};
pub use read::ready::{ReadyCursor, ReadyQueue};
pub use read::retries::{OwnPayload, RunInput};
pub use read::samples::{AttemptEvent, AttemptSample};
pub use read::troubles::{BusySchedule, FailingSchedule, OneOffRun};
pub use read::upcoming::{DuePosition, StoredFire};
pub use restore::{
    AttemptRange, AuditedChange, ChangedTasks, DurableRun, HistoryPosition, ReconcileReport,
    Reconciler, RestoreError, RestoreSource, RestoreWarning, UncommittedTail, WarningKind,
};
pub use rows::attempt_details::ProgressRef;
pub use rows::audit_log::{AuditAction, AuditEntry, BulkPart, ScheduleFields};
pub use rows::claims::Claim;
pub use rows::dedup::{DedupPosition, FinishedTask};
pub use rows::durable::changes::{JournalAction, JournalChange};
pub use rows::meta::DroppedRows;
pub use rows::settings::{ClusterFault, FaultKind, NotifyWindow, Retention, SettingsRow};
pub use rows::troubles::{QueueTrouble, TroubleKey, TroubleNotice, TroubleRow};
pub use rows::waits::{
    LineDetail, LineReason, OVERDUE_LINE, SlotHolder, WaitEntry, WaitEvent, key_line_name,
    line_name,
};
pub use schedules::JitterKey;

/// The replicated state of a cluster, with its derived indexes.
#[derive(Debug)]
pub struct State {
    key: IndexKey,
    /// The feature levels that this binary supports. Not replicated.
    levels: FeatureLevels,
    meta: rows::meta::Meta,
    /// Tasks and runs. [`Self::edit`] changes them.
    records: tables::Records,
    attempts: tables::Attempts,
    /// The ids of tasks in memory, and the dedup table.
    ids: tables::IdIndex,
    claims: tables::Claims,
    key_rates: tables::KeyRates,
    appended: tables::AppendedRows,
    cluster: tables::ClusterTables,
    /// The ready queues and the indexes of queues and keys. Derived.
    classes: index::ready::Classes,
    /// The changes that history has not stored yet. Derived.
    outbox: outbox::HistoryOutbox,
    /// Set while an entry of release a33e213, which had no namespace quotas, is applied.
    ignores_quotas: bool,
    /// Not replicated.
    walk: tables::RunningSnapshot,
}

impl State {
    /// An empty state. `key` is drawn once at bootstrap and the same on every node.
    pub fn new(key: IndexKey) -> Self {
        Self {
            key,
            levels: FeatureLevels::SUPPORTED,
            meta: rows::meta::Meta::default(),
            records: tables::Records::new(key),
            attempts: tables::Attempts::new(key),
            ids: tables::IdIndex::starting_at(key, 0),
            claims: tables::Claims::new(key),
            key_rates: tables::KeyRates::new(key),
            appended: tables::AppendedRows::new(key),
            cluster: tables::ClusterTables::new(key),
            classes: index::ready::Classes::default(),
            outbox: outbox::HistoryOutbox::after(0),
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

    pub fn grants(&self) -> &TokenGrants {
        &self.cluster.grants
    }

    pub fn settings(&self) -> Option<&SettingsRow> {
        self.cluster.settings.get(&()).map(Box::as_ref)
    }

    /// The troubles whose start has been notified, and whose end has not.
    pub fn open_troubles(&self) -> &BTreeMap<TroubleKey, TroubleRow> {
        &self.cluster.troubles
    }

    /// The audit entries after this change number that history has not stored yet.
    pub fn audit_entries_after(&self, number: u64) -> impl Iterator<Item = (u64, &AuditEntry)> {
        self.appended.entries().range(number + 1..).filter_map(|(number, entry)| match entry {
            AppendedRow::Audit(entry) => Some((*number, entry)),
            AppendedRow::Wait(_) | AppendedRow::Journal(_) => None,
        })
    }

    /// Frees up to `pages` pages of 256 records, and returns whether more remain. This lets a node
    /// drop a replaced state incrementally (P10.2). The state must not be used afterwards.
    pub fn dismantle(&mut self, pages: usize) -> bool {
        self.records.dismantle(pages)
    }
}
