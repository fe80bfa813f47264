//! Serves the rows for `dtask why` from the simulated history database and the reference state, as
//! the server does from its database and memory.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use dtask_core::id::RunNumber;
use dtask_core::spec::durable::EntryKind;
use dtask_core::spec::workflows::steps;
use dtask_core::state::outbox::{AttemptRow, AuditRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{AttemptView, RunView, TaskView};
use dtask_core::state::{AuditAction, JitterKey, JournalAction, OwnPayload, WaitEvent};
use dtask_core::time::Timestamp;
use dtask_explain::why::{
    Answer, ChildQuery, GAPS_MAX, Question, Select, Source, Window, explain, timezone,
};

use crate::check::chain::CommittedLog;
use crate::world::history::{HistoryDb, ready};

/// The rows of one task.
pub(super) struct TaskRows<'a> {
    log: &'a CommittedLog,
    pub(super) history: &'a HistoryDb,
    pub(super) task: TaskView,
    runs: Vec<RunView>,
    attempts: Vec<AttemptView>,
    pub(super) upstreams: Vec<TaskView>,
    pub(super) now: Timestamp,
    /// The database has every committed change.
    pub(super) is_complete: bool,
    is_behind: bool,
    timezone: Box<str>,
    is_cut: Arc<AtomicBool>,
}

impl<'a> TaskRows<'a> {
    /// The rows of a task that only `history` knows, as they are at `now`.
    pub(super) fn replaced(self, task: TaskView, history: &'a HistoryDb, now: Timestamp) -> Self {
        let (timezone, runs, attempts) = (timezone(&task).into(), Vec::new(), Vec::new());
        Self { task, history, now, timezone, runs, attempts, ..self }
    }

    /// Returns `None` for a task that neither memory nor history has in its current state.
    pub(super) fn of(log: &'a CommittedLog, history: &'a HistoryDb, serial: u64) -> Option<Self> {
        let (state, ledger) = (log.state(), log.ledger());
        let view = |id: &str| {
            let live = state.find(id).and_then(|task| state.task_brief(task));
            let stored = || history.task(id).map(|row| row.view.clone());
            live.or_else(|| stored().filter(|it| ledger.s66_task_matches(it, true).is_ok()))
        };
        let task = view(&ledger.record(serial)?.id).filter(|task| task.serial == serial)?;
        let live = state.find(&task.id);
        let is_behind = history.through() < state.changes();
        Some(Self {
            log,
            history,
            runs: live.map(|it| state.run_views(it)).unwrap_or_default(),
            attempts: live.map(|it| state.attempt_briefs(it, |_| false)).unwrap_or_default(),
            upstreams: task.profile.conditions().after.iter().filter_map(|id| view(id)).collect(),
            timezone: timezone(&task).into(),
            task,
            now: state.at(),
            is_complete: !is_behind && history.gaps().next().is_none(),
            is_behind,
            is_cut: Arc::default(),
        })
    }

    /// The audit rows about the task and the latest wait rows of its queue, for a violation.
    pub(super) fn evidence(&self) -> String {
        let audit = self.history.audit_entries().filter(|(_, it)| *it.target == *self.task.id);
        let audit: Vec<_> =
            audit.map(|(n, it)| (n, it.at, it.action, &it.by, &it.detail)).collect();
        let waits = self.history.waits().filter(|(_, entry)| match &entry.event {
            WaitEvent::Line { line, .. } => line.contains(&*self.task.profile.queue),
            WaitEvent::Leader { .. } | WaitEvent::Overdue { .. } => true,
        });
        let waits: Vec<_> = waits.collect();
        let gaps: Vec<_> = self.history.gaps().map(|gap| gap.from..=gap.to).collect();
        format!(
            "audit {audit:?}, waits {:?}, gaps {gaps:?}",
            &waits[waits.len().saturating_sub(12)..]
        )
    }

    pub(super) fn jitter_key(&self) -> JitterKey {
        self.log.state().jitter_key()
    }

    /// Whether a query for the latest answer has reached its limit of rows.
    pub(super) fn is_cut(&self) -> bool {
        self.is_cut.load(Relaxed)
    }

    /// Asks a question. Returns `None` if it is refused.
    pub(super) fn ask(&self, select: Select, confined: bool) -> Option<Answer> {
        let question = Question {
            task: &self.task,
            select,
            now: self.now,
            retained_since: None,
            audited_since: None,
            restores: &[],
            jitter_key: self.jitter_key(),
            incomplete: self.is_behind,
            confined,
            namespace: "",
            timezone: &self.timezone,
        };
        self.is_cut.store(false, Relaxed);
        ready(explain(self, &question)).ok()
    }

    /// The runs up to a number, newest first.
    pub(super) fn runs_through(&self, through: u32, limit: u32) -> Vec<RunView> {
        let rows = ready(Source::runs(self, RunNumber(through), limit)).unwrap_or_default();
        let last = self.task.last_run.clone().filter(|it| it.run.0 <= through);
        let earlier = rows.into_iter().map(|row| row.view);
        last.into_iter().chain(earlier.filter(|it| it.run.0 < self.task.runs_count)).collect()
    }

    pub(super) fn attempts_of(&self, run: &RunView) -> Vec<AttemptView> {
        let rows = ready(Source::attempts(self, run, run.attempts.into())).unwrap_or_default();
        rows.into_iter().map(|row| row.view).collect()
    }

    pub(super) fn step_ids(&self, run: RunNumber) -> Vec<Box<str>> {
        ready(self.steps(run)).unwrap_or_default()
    }

    pub(super) fn step_rows(&self, id: &str) -> Option<Self> {
        let rows = Self::of(self.log, self.history, self.log.ledger().find(id)?.0)?;
        Some(Self { timezone: self.timezone.clone(), is_cut: self.is_cut.clone(), ..rows })
    }

    /// All changes to a run's journal, oldest first.
    fn whole_journal(&self, run: RunNumber) -> impl Iterator<Item = JournalRow> {
        let all = self.history.journal().chain(self.log.state().journal_changes_after(0));
        let own = all.filter(|(_, row)| (row.incarnation, row.run) == (self.task.serial, run));
        let rows = BTreeMap::from_iter(own).into_iter();
        rows.map(|(number, change)| JournalRow { number, change: change.clone() })
    }

    /// The indexes of the rows that a window selects, among rows with these times and kinds.
    fn select<K: Ord>(&self, mut rows: Vec<(Timestamp, usize, K)>, window: Window) -> Vec<usize> {
        rows.sort();
        let (mut before, mut inside, mut after) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        for (at, index, kind) in rows {
            if at < window.from {
                before.insert(kind, index);
            } else if at > window.to {
                after.entry(kind).or_insert(index);
            } else if inside.len() < window.limit as usize {
                inside.push(index);
            }
        }
        self.is_cut.fetch_or(inside.len() == window.limit as usize, Relaxed);
        before.into_values().chain(inside).chain(after.into_values()).collect()
    }
}

impl Source for TaskRows<'_> {
    type Error = Infallible;

    async fn runs(&self, through: RunNumber, limit: u32) -> Result<Vec<RunRow>, Infallible> {
        let stored = self.history.runs_of(&self.task.id, self.task.serial);
        let live = self.runs.iter().map(|view| (view.run, (u64::MAX, view)));
        let all = stored.map(|row| (row.view.run, (row.number, &row.view))).chain(live);
        let all: BTreeMap<_, _> = all.filter(|(run, _)| *run <= through).collect();
        let rows = all.into_values().rev().take(limit as usize).map(|(number, view)| RunRow {
            number,
            task_id: self.task.id.clone(),
            incarnation: self.task.serial,
            queue: Box::default(),
            kind: Box::default(),
            view: view.clone(),
            payload: OwnPayload::Unrecorded,
        });
        Ok(rows.collect())
    }

    async fn attempts(&self, run: &RunView, limit: u32) -> Result<Vec<AttemptRow>, Infallible> {
        let stored = self.history.attempts().filter(|row| row.incarnation == self.task.serial);
        let live = self.attempts.iter().map(|view| (view.token, (u64::MAX, view)));
        let all = stored.map(|row| (row.view.token, (row.number, &row.view))).chain(live);
        let all: BTreeMap<_, _> = all.filter(|(_, (_, view))| view.run == run.run).collect();
        let rows = all.into_values().take(limit as usize).map(|(number, view)| AttemptRow {
            number,
            task_id: self.task.id.clone(),
            incarnation: self.task.serial,
            run: run.run,
            queue: Box::default(),
            view: view.clone(),
        });
        Ok(rows.collect())
    }

    async fn journal(&self, run: RunNumber, limit: u32) -> Result<Vec<JournalRow>, Infallible> {
        use EntryKind::{Compensation, Event, First, Timer};
        // The server's query selects the same rows.
        let waits = self.whole_journal(run).filter(|JournalRow { change, .. }| {
            matches!(change.kind, None | Some(Timer | Event | First | Compensation))
                || change.action == JournalAction::Suspended
        });
        Ok(waits.take(limit as usize).collect())
    }

    async fn child(&self, query: ChildQuery<'_>) -> Result<Vec<JournalRow>, Infallible> {
        Ok(query.select(self.whole_journal(query.run).collect()))
    }

    async fn creation(&self) -> Result<Option<JournalRow>, Infallible> {
        let mut all = self.history.journal().chain(self.log.state().journal_changes_after(0));
        let row =
            all.find(|(_, row)| row.action == JournalAction::Waiting && row.value == *self.task.id);
        Ok(row.map(|(number, change)| JournalRow { number, change: change.clone() }))
    }

    async fn waits(&self, line: &str, window: Window) -> Result<Vec<WaitRow>, Infallible> {
        let rows = self.history.waits().filter(|(_, entry)| entry.event.line() == line);
        let rows: Vec<_> = rows.collect();
        let keys = rows.iter().enumerate().map(|(index, (_, entry))| (entry.at, index, ()));
        let row = |index: usize| WaitRow { number: rows[index].0, entry: rows[index].1.clone() };
        Ok(self.select(keys.collect(), window).into_iter().map(row).collect())
    }

    async fn audit(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: Window,
    ) -> Result<Vec<AuditRow>, Infallible> {
        let rows = self.history.audit_entries();
        let rows = rows.filter(|(_, it)| actions.contains(&it.action) && *it.target == *target);
        let rows: Vec<_> = rows.collect();
        let keys = rows.iter().enumerate().map(|(index, (_, it))| (it.at, index, it.action as u8));
        let row = |index: usize| AuditRow { number: rows[index].0, entry: rows[index].1.clone() };
        Ok(self.select(keys.collect(), window).into_iter().map(row).collect())
    }

    async fn gaps(&self) -> Result<Vec<RangeInclusive<u64>>, Infallible> {
        let gaps: Vec<_> = self.history.gaps().map(|gap| gap.from..=gap.to).collect();
        Ok(gaps.into_iter().rev().take(GAPS_MAX as usize).collect())
    }

    async fn upstream(&self, id: &str) -> Result<Option<TaskView>, Infallible> {
        Ok(self.upstreams.iter().find(|task| *task.id == *id).cloned())
    }

    async fn steps(&self, run: RunNumber) -> Result<Vec<Box<str>>, Infallible> {
        let ledger = self.log.ledger();
        let token = ledger.run_and_serial(self.task.serial, run.0).and_then(|(run, _)| run.token);
        let Some(token) = token else { return Ok(Vec::new()) };
        let prefix = steps::id_of(&self.task.id, token, "");
        Ok(ledger
            .ids_from(&prefix)
            .take_while(|id| id.starts_with(&*prefix))
            .map(Box::from)
            .collect())
    }

    async fn step(&self, id: &str) -> Result<Option<(TaskView, Self)>, Infallible> {
        Ok(self.step_rows(id).map(|rows| (rows.task.clone(), rows)))
    }
}
