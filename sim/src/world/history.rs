//! The simulated history database: its rows, and a cursor that each transaction moves by
//! compare-and-set. It can be backed up, restored and lost. `database` models the connections to
//! it.

mod restore_source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, HistoryGap, RunRow, TaskRow};
use dtask_core::state::{AuditEntry, JournalChange, WaitEntry};

use crate::check::gaps::RolledBack;

/// The cursor row, which records how far history is stored (P9.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SimCursor {
    /// The cluster that owns the database.
    pub cluster: ClusterId,
    /// Identifies this database among those that have replaced each other.
    pub epoch: u64,
    /// The number of the last stored change.
    pub through: u64,
}

/// Why a transaction did not commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aborted {
    /// The cursor is elsewhere, because of another leader or a repeat after a lost acknowledgment.
    Cursor,
    /// The database belongs to another cluster or epoch.
    Foreign,
}

/// The contents of the database or of a backup.
#[derive(Clone, Debug, Default)]
struct Tables {
    cursor: Option<SimCursor>,
    tasks: BTreeMap<(Box<str>, u64), TaskRow>,
    runs: BTreeMap<(Box<str>, u64, u32), RunRow>,
    attempts: BTreeMap<Token, AttemptRow>,
    gaps: BTreeMap<u64, HistoryGap>,
    audit: BTreeMap<u64, AuditEntry>,
    waits: BTreeMap<u64, WaitEntry>,
    journal: BTreeMap<u64, JournalChange>,
    /// The ids whose rows [`HistoryDb::sweep`] has deleted.
    swept: Vec<Box<str>>,
}

/// The history database, with its latest backup.
#[derive(Debug, Default)]
pub struct HistoryDb {
    now: Tables,
    backup: Option<Box<Tables>>,
    undone: RolledBack,
    lost: u64,
    /// The database is unavailable before this true time.
    pub down_until: u64,
}

impl HistoryDb {
    /// Returns the cursor row, which is created if it is missing.
    pub fn open(&mut self, cluster: ClusterId, epoch: u64) -> Result<SimCursor, Aborted> {
        let cursor = *self.now.cursor.get_or_insert(SimCursor { cluster, epoch, through: 0 });
        if cursor.cluster == cluster { Ok(cursor) } else { Err(Aborted::Foreign) }
    }

    /// Executes one transaction: first the compare-and-set, then the rows.
    pub fn store(&mut self, batch: &HistoryBatch) -> Result<SimCursor, Aborted> {
        let Some(cursor) = &mut self.now.cursor else { return Err(Aborted::Foreign) };
        if (cursor.cluster, cursor.epoch) != (batch.cluster, batch.epoch) {
            return Err(Aborted::Foreign);
        }
        if cursor.through != batch.after {
            return Err(Aborted::Cursor);
        }
        cursor.through = batch.through;
        let cursor = *cursor;
        let tables = &mut self.now;
        if let Some(gap) = batch.gap {
            tables.gaps.insert(gap.from, gap);
        }
        // An earlier change never replaces a row, because a deposed leader may write last.
        for row in &batch.tasks {
            let key = (row.view.id.clone(), row.view.serial);
            upsert(&mut tables.tasks, key, row, |row| row.number);
        }
        for row in &batch.runs {
            let key = (row.task_id.clone(), row.incarnation, row.view.run.0);
            upsert(&mut tables.runs, key, row, |row| row.number);
        }
        for row in &batch.attempts {
            upsert(&mut tables.attempts, row.view.token, row, |row| row.number);
        }
        for row in &batch.audit_entries {
            tables.audit.entry(row.number).or_insert_with(|| row.entry.clone());
        }
        for row in &batch.journal {
            tables.journal.entry(row.number).or_insert_with(|| row.change.clone());
        }
        for row in &batch.waits {
            tables.waits.entry(row.number).or_insert_with(|| row.entry.clone());
        }
        Ok(cursor)
    }

    /// All audit entries, ordered by change number.
    pub fn audit_entries(&self) -> impl Iterator<Item = (u64, &AuditEntry)> {
        self.now.audit.iter().map(|(number, entry)| (*number, entry))
    }

    /// All wait entries, ordered by change number.
    pub fn waits(&self) -> impl Iterator<Item = (u64, &WaitEntry)> {
        self.now.waits.iter().map(|(number, entry)| (*number, entry))
    }

    /// All changes to journals, ordered by change number.
    pub fn journal(&self) -> impl Iterator<Item = (u64, &JournalChange)> {
        self.now.journal.iter().map(|(number, change)| (*number, change))
    }

    /// The audit entry with this change number.
    pub fn audit_entry(&self, number: u64) -> Option<&AuditEntry> {
        self.now.audit.get(&number)
    }

    /// The audit entries after a change, oldest first.
    pub fn audit_entries_after(&self, number: u64) -> impl Iterator<Item = &AuditEntry> {
        self.now.audit.range(number + 1..).map(|(_, entry)| entry)
    }

    /// A database with the same rows and no backup.
    pub fn copy(&self) -> Self {
        Self { now: self.now.clone(), ..Self::default() }
    }

    /// Deletes the rows of the tasks that finished after change `after`, as a retention would.
    pub fn sweep(&mut self, after: u64) {
        let stored = after + 1..=self.through();
        let is_due = |row: &&TaskRow| row.view.status.is_terminal() && stored.contains(&row.number);
        let ids: Vec<_> = self.newest_tasks().filter(is_due).map(|it| it.view.id.clone()).collect();
        let is_kept = |id| ids.binary_search(&id).is_err();
        self.now.tasks.retain(|(id, _), _| is_kept(id.clone()));
        self.now.runs.retain(|(id, ..), _| is_kept(id.clone()));
        self.now.attempts.retain(|_, row| is_kept(row.task_id.clone()));
        self.now.journal.retain(|_, row| is_kept(row.task_id.clone()));
        self.now.swept = ids;
    }

    /// The ids whose rows [`Self::sweep`] has deleted.
    pub fn swept(&self) -> &[Box<str>] {
        &self.now.swept
    }

    /// The owning cluster and the epoch.
    pub fn claim(&self) -> Option<(ClusterId, u64)> {
        self.now.cursor.map(|cursor| (cursor.cluster, cursor.epoch))
    }

    /// The number of the last stored change.
    pub fn through(&self) -> u64 {
        self.now.cursor.map_or(0, |cursor| cursor.through)
    }

    pub fn back_up(&mut self) {
        if self.now.cursor.is_some() {
            self.backup = Some(Box::new(self.now.clone()));
        }
    }

    /// Restores the backup, if there is one. Returns how many changes that undoes.
    pub fn restore(&mut self) -> Option<u64> {
        let was = self.through();
        self.now = Tables::clone(self.backup.as_deref()?);
        self.undone.restored(was, self.through());
        Some(was - self.through())
    }

    /// Makes a restored cluster the owner.
    pub fn set_owner(&mut self, cluster: ClusterId) {
        self.now.cursor = self.now.cursor.map(|cursor| SimCursor { cluster, ..cursor });
    }

    /// Replaces the database and its backup by an empty one, which the next cluster to connect
    /// owns.
    pub fn lose(&mut self) {
        self.undone.restored(self.through(), 0);
        (self.now, self.backup) = (Tables::default(), None);
        self.lost += 1;
    }

    /// How many databases were lost before this one.
    pub const fn lost(&self) -> u64 {
        self.lost
    }

    /// The changes that restores have undone.
    pub const fn undone(&self) -> &RolledBack {
        &self.undone
    }

    /// The ranges of changes that the database records as permanently missing.
    pub fn gaps(&self) -> impl Iterator<Item = &HistoryGap> {
        self.now.gaps.values()
    }

    /// The latest task with this id.
    pub fn task(&self, id: &str) -> Option<&TaskRow> {
        self.now.tasks.range((id.into(), 0)..=(id.into(), u64::MAX)).next_back().map(|(_, row)| row)
    }

    pub fn incarnation(&self, id: &str, serial: u64) -> Option<&TaskRow> {
        self.now.tasks.get(&(id.into(), serial))
    }

    /// All task rows, ordered by id and serial.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskRow> {
        self.now.tasks.values()
    }

    pub fn run(&self, (id, serial, run): (&str, u64, RunNumber)) -> Option<&RunRow> {
        self.now.runs.get(&(id.into(), serial, run.0))
    }

    /// The latest task of each id, which is all that the SQL schema keeps.
    pub fn newest_tasks(&self) -> impl Iterator<Item = &TaskRow> {
        let next = self.tasks().skip(1).map(|row| Some(&row.view.id)).chain([None]);
        self.tasks().zip(next).filter(|(row, next)| *next != Some(&row.view.id)).map(|(row, _)| row)
    }

    pub fn runs_of(&self, id: &str, serial: u64) -> impl Iterator<Item = &RunRow> {
        self.now
            .runs
            .range((id.into(), serial, 0)..=(id.into(), serial, u32::MAX))
            .map(|(_, row)| row)
    }

    pub fn runs(&self) -> impl Iterator<Item = &RunRow> {
        self.now.runs.values()
    }

    pub fn attempt(&self, token: Token) -> Option<&AttemptRow> {
        self.now.attempts.get(&token)
    }

    /// All attempt rows, ordered by fencing token.
    pub fn attempts(&self) -> impl Iterator<Item = &AttemptRow> {
        self.now.attempts.values()
    }
}

/// The result of a function that reads the simulated database, which never has to wait.
pub fn ready<T>(query: impl Future<Output = T>) -> T {
    match std::pin::pin!(query).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the simulated database answers at once"),
    }
}

/// Upserts a row, unless the stored one is from a later change.
fn upsert<K: Ord, R: Clone>(rows: &mut BTreeMap<K, R>, key: K, row: &R, number: fn(&R) -> u64) {
    if rows.get(&key).is_none_or(|held| number(held) <= number(row)) {
        rows.insert(key, row.clone());
    }
}
