//! Answers the queries of a restore from the simulated history database.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dtask_core::id::{RunNumber, Token};
use dtask_core::state::outbox::{AttemptRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::TaskView;
use dtask_core::state::{
    AttemptRange, AuditedChange, ChangedTasks, DurableRun, HistoryPosition, RestoreError,
    RestoreSource, WaitEvent,
};
use dtask_core::time::Timestamp;

use super::HistoryDb;

/// Tasks per page. It is small, so that restores read several pages.
const PAGE: usize = 64;

type Result<T> = std::result::Result<T, RestoreError>;

impl HistoryDb {
    /// How far the database has got, or `None` if no cluster has used it.
    pub fn position(&self) -> Option<HistoryPosition> {
        let token = self.now.attempts.keys().next_back().map_or(0, |token| token.0);
        self.now.cursor.map(|it| HistoryPosition { epoch: it.epoch, through: it.through, token })
    }
}

impl RestoreSource for HistoryDb {
    type Error = RestoreError;

    async fn last_gap(&self) -> Result<u64> {
        Ok(self.gaps().map(|gap| gap.to).max().unwrap_or(0))
    }

    async fn audit(&self, after: u64, since: Timestamp) -> Result<Vec<AuditedChange>> {
        let newer =
            self.audit_entries().filter(|(number, entry)| *number > after || entry.at > since);
        let changes = newer.map(|(number, entry)| AuditedChange {
            number,
            at: entry.at,
            action: Some(entry.action),
            target: entry.target.clone(),
            detail: entry.detail.clone(),
        });
        Ok(changes.collect())
    }

    async fn leaders(&self, after: u64) -> Result<Vec<WaitRow>> {
        let rows = self.now.waits.range(after + 1..);
        let rows = rows.filter(|(_, entry)| matches!(entry.event, WaitEvent::Leader { .. }));
        Ok(rows.map(|(&number, entry)| WaitRow { number, entry: entry.clone() }).collect())
    }

    async fn tasks(&self, id: &str, after: u64) -> Result<ChangedTasks> {
        let rows = self.newest_tasks().filter(|row| row.number > after && *row.view.id > *id);
        let mut rows = Vec::from_iter(rows.take(PAGE).cloned());
        // The real table has no column for this token.
        rows.iter_mut().flat_map(|row| &mut row.view.last_run).for_each(|run| run.token = None);
        Ok(ChangedTasks { next: rows.get(PAGE - 1).map(|last| last.view.id.clone()), rows })
    }

    async fn task(&self, id: &str) -> Result<Option<TaskView>> {
        Ok(self.task(id).map(|row| row.view.clone()))
    }

    async fn incarnations(&self, ids: &[&str]) -> Result<BTreeMap<Box<str>, u64>> {
        let rows = ids.iter().filter_map(|id| self.task(id));
        Ok(rows.map(|row| (row.view.id.clone(), row.view.serial)).collect())
    }

    async fn runs(&self, task: &TaskView, first: RunNumber) -> Result<Vec<RunRow>> {
        Ok(self
            .runs_of(&task.id, task.serial)
            .filter(|row| row.view.run >= first)
            .cloned()
            .collect())
    }

    async fn attempts(
        &self,
        task: &TaskView,
        run: RunNumber,
        range: AttemptRange,
    ) -> Result<Vec<AttemptRow>> {
        let is_selected = |row: &&AttemptRow| match range {
            AttemptRange::Through(last) => row.view.attempt <= last,
            AttemptRange::After { attempt, first_token } => {
                row.view.attempt > attempt && row.view.token >= first_token
            }
        };
        let rows = self.now.attempts.values().rev();
        let own = rows.filter(|row| (row.incarnation, row.run) == (task.serial, run));
        Ok(own.filter(is_selected).cloned().collect())
    }

    async fn attempts_by_token(&self, tokens: Range<Token>) -> Result<Vec<AttemptRow>> {
        Ok(self.now.attempts.range(tokens).map(|(_, row)| row.clone()).collect())
    }

    async fn journals(
        &self,
        runs: &[DurableRun],
        after: u64,
        mut each: impl FnMut(&JournalRow),
    ) -> Result<()> {
        let runs = BTreeSet::from_iter(runs.iter().map(|it| (&it.task_id, it.incarnation, it.run)));
        for (&number, change) in self.now.journal.range(after + 1..) {
            if runs.contains(&(&change.task_id, change.incarnation, change.run)) {
                each(&JournalRow { number, change: change.clone() });
            }
        }
        Ok(())
    }
}
