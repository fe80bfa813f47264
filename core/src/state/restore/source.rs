//! Decides which history rows a restore needs, and reads them from a [`RestoreSource`], so that the
//! server and the simulator run the same restore.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use super::audit::AuditedChange;
use super::identity::DurableRun;
use super::tail::UncommittedTail;
use super::{HistoryPosition, Reconciler, WarningKind, revocations};
use crate::id::{RunNumber, Token};
use crate::state::outbox::{AttemptRow, JournalRow, RunRow, TaskRow, WaitRow};
use crate::state::view::TaskView;
use crate::state::{RestoreError, State};
use crate::time::Timestamp;

/// The most task ids, and the most fencing tokens, in one query. It must finish within seconds.
const IDS_PER_QUERY: usize = 256;
const TOKENS_PER_QUERY: usize = 4_096;
/// How long before the backup revocations are checked. It limits how long a deposed leader may have
/// been frozen before it wrote its last entries.
const TAIL_MAX: Duration = Duration::from_secs(86_400);

/// A page of task rows, ordered by id. It can be empty although more pages follow.
#[derive(Debug, Default)]
pub struct ChangedTasks {
    pub rows: Vec<TaskRow>,
    /// The id after which the next page starts, unless this page is the last.
    pub next: Option<Box<str>>,
}

/// Selects attempts of a run, without a scan of the years of attempts that a schedule can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptRange {
    /// The attempts up to this number, newest first.
    Through(u16),
    /// The attempts above this number whose fencing token is at least `first_token`.
    After { attempt: u16, first_token: Token },
}

/// The history database of a lost cluster. A parameter `after` selects the rows with a higher
/// change number. The database has only the latest task of each id.
pub trait RestoreSource {
    type Error: From<RestoreError>;

    /// The highest change number in a gap, or 0. The gaps that restores record do not count.
    fn last_gap(&self) -> impl Future<Output = Result<u64, Self::Error>>;

    /// The audit entries that follow the change `after` or the time `since`, oldest first. Those of
    /// restores are left out, and those of one-off tasks in a bulk action may be.
    fn audit(
        &self,
        after: u64,
        since: Timestamp,
    ) -> impl Future<Output = Result<Vec<AuditedChange>, Self::Error>>;

    /// The first wait rows that record a new or stalled leader.
    fn leaders(&self, after: u64) -> impl Future<Output = Result<Vec<WaitRow>, Self::Error>>;

    /// The next tasks whose ids follow `id`. Their latest runs have no fencing token.
    fn tasks(
        &self,
        id: &str,
        after: u64,
    ) -> impl Future<Output = Result<ChangedTasks, Self::Error>>;

    /// A task, with the fencing token of its latest run.
    fn task(&self, id: &str) -> impl Future<Output = Result<Option<TaskView>, Self::Error>>;

    /// The serials of those of these tasks that have a row.
    fn incarnations(
        &self,
        ids: &[&str],
    ) -> impl Future<Output = Result<BTreeMap<Box<str>, u64>, Self::Error>>;

    /// A task's runs from `first` on, oldest first.
    fn runs(
        &self,
        task: &TaskView,
        first: RunNumber,
    ) -> impl Future<Output = Result<Vec<RunRow>, Self::Error>>;

    /// Some attempts of a run. Their output is not needed.
    fn attempts(
        &self,
        task: &TaskView,
        run: RunNumber,
        range: AttemptRange,
    ) -> impl Future<Output = Result<Vec<AttemptRow>, Self::Error>>;

    /// The attempts of any task that have these fencing tokens.
    fn attempts_by_token(
        &self,
        tokens: Range<Token>,
    ) -> impl Future<Output = Result<Vec<AttemptRow>, Self::Error>>;

    /// Passes the changes to these runs' journals to `each`, oldest first for each run.
    fn journals(
        &self,
        runs: &[DurableRun],
        after: u64,
        each: impl FnMut(&JournalRow),
    ) -> impl Future<Output = Result<(), Self::Error>>;
}

impl Reconciler {
    /// Adds all newer rows of `source`, which is at `position`, to the state of a backup. Fails if
    /// `now` is earlier than the backup, or if a row has values that no node writes.
    pub async fn read<S: RestoreSource>(
        source: &S,
        position: HistoryPosition,
        backup: State,
        now: Timestamp,
    ) -> Result<Self, S::Error> {
        let (after, then) = (backup.changes(), backup.at());
        let is_older = position.through < backup.stored();
        let audit = source.audit(after, then.plus_micros(-(TAIL_MAX.as_micros() as i64))).await?;
        // A deposed leader's last entries can reuse change numbers, and have later times.
        let (newer, mut older): (Vec<_>, Vec<_>) =
            audit.into_iter().partition(|it| it.number > after || it.at > then);
        older.retain(|change| revocations::is_missed(&backup, change));

        let mut merge = Self::begin(backup, position, now)?;
        if source.last_gap().await? > after {
            let warning = "the history database has a gap after the backup (see table dtask_gaps): \
                 tasks that finished during the gap will run again, as will the steps that durable \
                 runs recorded, and access tokens revoked during it are valid again";
            merge.warn(WarningKind::ChangesLost.about_cluster(warning));
        }
        if is_older {
            let warning = "the history database is older than the backup: tasks that finished \
                 after the backup will run again, as will the steps that durable runs recorded, \
                 and access tokens revoked after it are valid again";
            merge.warn(WarningKind::ChangesLost.about_cluster(warning));
        }
        for change in &older {
            merge.add_missed_revocation(change);
        }
        for change in newer {
            if let Some(action) = change.action {
                merge.add_audit_entry(change.at, action, &change.target, &change.detail);
            }
        }
        // Tasks follow the audit log, which tells their plans of backfills and new settings.
        let mut next = Some(Box::default());
        while let Some(id) = next.take() {
            let page = source.tasks(&id, after).await?;
            for row in page.rows {
                merge.read_task(source, row).await?;
            }
            next = page.next;
        }
        // The remaining queries depend on which tasks are left unfinished.
        for id in merge.wanted() {
            if let Some(row) = source.task(&id).await? {
                merge.add_lookup(&row);
            }
        }
        merge.find_missing(source).await?;
        source.journals(&merge.durable_runs(), after, |row| merge.add_journal_row(row)).await?;
        Ok(merge)
    }

    /// Adds a task with its runs, and with the attempts of those that may be unfinished.
    async fn read_task<S: RestoreSource>(
        &mut self,
        source: &S,
        row: TaskRow,
    ) -> Result<(), S::Error> {
        let (task, mut runs, mut attempts) = (&row.view, Vec::new(), Vec::new());
        if let Some(first) = self.first_run(task) {
            runs = source.runs(task, first).await?;
            for (run, attempt) in self.unfinished_runs(task, &runs) {
                // Only the latest run is in the task's row. Any other can have attempts that no row
                // of a task or run counts yet.
                let known = (attempt > 0).then_some(AttemptRange::Through(attempt));
                let newer = AttemptRange::After { attempt, first_token: self.first_token };
                for range in known.into_iter().chain((run.0 < task.runs_count).then_some(newer)) {
                    attempts.extend(source.attempts(task, run, range).await?);
                }
            }
        }
        Ok(self.add_task(row, &runs, &attempts)?)
    }

    /// Finds the unfinished tasks of the backup that have lost their rows.
    async fn find_missing<S: RestoreSource>(&mut self, source: &S) -> Result<(), S::Error> {
        loop {
            let expected = self.take_expected(IDS_PER_QUERY);
            if expected.is_empty() {
                return Ok(());
            }
            let found =
                source.incarnations(&Vec::from_iter(expected.keys().map(|id| &**id))).await?;
            for (id, serial) in expected {
                if found.get(&id).is_none_or(|found| *found < serial) {
                    self.add_missing(&id);
                }
            }
        }
    }
}

impl UncommittedTail {
    /// Whether `source` shows that the cluster committed something other than this tail. `state`
    /// includes the tail.
    pub async fn is_contradicted<S: RestoreSource>(
        &self,
        source: &S,
        state: &State,
    ) -> Result<bool, S::Error> {
        let tokens = self.tokens();
        for first in (tokens.start.0..tokens.end.0).step_by(TOKENS_PER_QUERY) {
            let end = tokens.end.min(Token(first + TOKENS_PER_QUERY as u64));
            let rows = source.attempts_by_token(Token(first)..end).await?;
            if rows
                .iter()
                .any(|it| self.is_contradicted_by_attempt(it.view.token, it.view.opened_at))
            {
                return Ok(true);
            }
        }
        let Some(after) = self.after() else { return Ok(false) };
        let mut differs = false;
        let mut compare = |number, at| differs |= self.is_contradicted_by_audit(number, at);
        for change in source.audit(after, Timestamp::MAX).await? {
            compare(change.number, change.at);
        }
        // A leader row has its log entry's time, like an audit entry. Other wait rows do not.
        for row in source.leaders(after).await? {
            compare(row.number, row.entry.at);
        }
        // A journal's row also has that time, and a step changes no other row.
        let runs = Vec::from_iter(state.durable_runs());
        source.journals(&runs, after, |row| compare(row.number, row.change.at)).await?;
        let mut next = Some(Box::default());
        while let Some(id) = next.take().filter(|_| !differs) {
            let page = source.tasks(&id, after).await?;
            differs = page.rows.iter().any(|row| self.is_contradicted_by(row, state));
            next = page.next;
        }
        Ok(differs)
    }
}
