//! Reads history rows within the row limit, and tracks which periods they describe completely.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use dtask_core::id::RunNumber;
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::durable::{EntryKind, is_below};
use dtask_core::state::outbox::{AttemptRow, AuditRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{RunCause, RunView, TaskView};
use dtask_core::state::{AuditAction, JournalAction, NO_ACTOR};
use dtask_core::time::Timestamp;

use super::{Outline, Question, ROWS_MAX};

/// The most gaps that [`Source::gaps`] returns.
pub const GAPS_MAX: u32 = 100;
/// The change number of a row that comes from memory.
pub(super) const LIVE: u64 = u64::MAX;
/// The most rows that a query returns from outside its window: 2 for each of 3 audit actions.
const OUTSIDE_ROWS: u32 = 6;

/// A query by time. It returns, oldest first: the last row before `from`, the first `limit` rows
/// from `from` to `to` inclusive, and the first row after `to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub from: Timestamp,
    pub to: Timestamp,
    pub limit: u32,
}

/// Selects the child or compensation that a durable run waited for the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChildQuery<'a> {
    pub run: RunNumber,
    /// Only the entry with this name and those below it count. If it is empty, all do.
    pub scope: &'a str,
    /// Only rows with a lower change number count.
    pub before: u64,
    /// Selects the last one that was settled by this time, or else the newest pending one.
    pub settled_by: Option<Timestamp>,
}

impl ChildQuery<'_> {
    /// Answers the query from all rows of the run, oldest first.
    pub fn select(&self, mut rows: Vec<JournalRow>) -> Vec<JournalRow> {
        rows.retain(|JournalRow { number, change }| {
            matches!(change.kind, Some(EntryKind::Child | EntryKind::Compensation))
                && change.action != JournalAction::Suspended
                && *number < self.before
                && (["", &change.name].contains(&self.scope) || is_below(&change.name, self.scope))
        });
        let latest = BTreeMap::from_iter(rows.iter().map(|row| (&row.change.name, row)));
        let is_wanted = |row: &&JournalRow| match (row.change.action, self.settled_by) {
            (JournalAction::Waiting, by) => by.is_none(),
            (_, by) => Some(row.change.at) <= by,
        };
        let last = latest.into_values().filter(is_wanted).max_by_key(|row| row.number);
        let own = rows
            .iter()
            .rev()
            .filter(|row| last.is_some_and(|it| it.change.name == row.change.name));
        own.take(1 + usize::from(self.settled_by.is_some())).cloned().collect()
    }
}

/// The rows from which a question is answered. Runs and attempts are those of the question's task.
/// A row from memory replaces the stored one and has the change number `u64::MAX`.
pub trait Source: Sized + Send + Sync {
    type Error;

    /// The runs numbered `through` or lower, newest first.
    fn runs(
        &self,
        through: RunNumber,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<RunRow>, Self::Error>> + Send;

    /// The attempts of a run, oldest first.
    fn attempts(
        &self,
        run: &RunView,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<AttemptRow>, Self::Error>> + Send;

    /// The first `limit` changes to the journal of a durable run, oldest first. Values are not
    /// needed. Leave out the rows of steps, loops, children, maps and undos, except suspensions, or
    /// they use up the limit. A source without durable tasks has none.
    fn journal(
        &self,
        _run: RunNumber,
        _limit: u32,
    ) -> impl Future<Output = Result<Vec<JournalRow>, Self::Error>> + Send {
        async { Ok(Vec::new()) }
    }

    /// The row that settled the selected child, if any, and then the row that started it, with its
    /// value. The default needs a [`Self::journal`] that leaves out nothing.
    fn child(
        &self,
        query: ChildQuery<'_>,
    ) -> impl Future<Output = Result<Vec<JournalRow>, Self::Error>> + Send {
        async move { Ok(query.select(self.journal(query.run, u32::MAX).await?)) }
    }

    /// The row of another task's journal that started this child or compensation, if it is found.
    fn creation(&self) -> impl Future<Output = Result<Option<JournalRow>, Self::Error>> + Send {
        async { Ok(None) }
    }

    /// The wait rows of a line, or those of leaders for the empty name.
    fn waits(
        &self,
        line: &str,
        window: Window,
    ) -> impl Future<Output = Result<Vec<WaitRow>, Self::Error>> + Send;

    /// The audit rows of a target. The rows before and after the window are per action.
    fn audit(
        &self,
        target: &str,
        actions: &[AuditAction],
        window: Window,
    ) -> impl Future<Output = Result<Vec<AuditRow>, Self::Error>> + Send;

    /// The cluster's current calendars, or `None` if this source cannot read them.
    fn calendars(&self) -> impl Future<Output = Result<Option<Calendars>, Self::Error>> + Send {
        async { Ok(None) }
    }

    /// The newest [`GAPS_MAX`] ranges of change numbers that history lacks.
    fn gaps(&self) -> impl Future<Output = Result<Vec<RangeInclusive<u64>>, Self::Error>> + Send;

    /// Another task, by its qualified id.
    fn upstream(
        &self,
        id: &str,
    ) -> impl Future<Output = Result<Option<TaskView>, Self::Error>> + Send;

    /// The qualified ids of the tasks that were created for the steps of a workflow's run.
    fn steps(
        &self,
        run: RunNumber,
    ) -> impl Future<Output = Result<Vec<Box<str>>, Self::Error>> + Send;

    /// The task of a step, child or compensation, and the source of its rows.
    fn step(
        &self,
        id: &str,
    ) -> impl Future<Output = Result<Option<(TaskView, Self)>, Self::Error>> + Send;
}

/// A run, with the number of its latest change.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub(super) change: u64,
    pub(super) view: RunView,
}

/// The result of a [`Window`] query, ordered by change number.
pub(super) struct Rows<T> {
    pub(super) rows: Vec<T>,
    /// Rows from this time on may have been cut off by the limit.
    pub(super) horizon: Timestamp,
}

/// A [`Source`] with a budget of rows.
pub(super) struct Reader<'a, S> {
    pub(super) source: &'a S,
    pub(super) question: &'a Question<'a>,
    pub(super) partial: bool,
    /// What the summary says so far.
    pub(super) outline: Outline,
    rows_left: u32,
    gaps: Vec<RangeInclusive<u64>>,
    /// The times and change numbers of the rows read so far, which date the gaps.
    marks: Vec<(Timestamp, u64)>,
    /// The time and change number of the oldest leader row read, by the number of restores before
    /// it. Level 1 writes no such rows, and only a restore before 0.5.0 returned to it.
    recorded_since: BTreeMap<usize, (Timestamp, u64)>,
}

impl<'a, S: Source> Reader<'a, S> {
    pub(super) async fn new(source: &'a S, question: &'a Question<'a>) -> Result<Self, S::Error> {
        let mut gaps = source.gaps().await?;
        let rows_left = ROWS_MAX.saturating_sub(gaps.len() as u32);
        if gaps.len() >= GAPS_MAX as usize {
            gaps.extend(gaps.iter().map(|gap| *gap.start()).min().map(|oldest| 0..=oldest));
        }
        gaps.extend(question.incomplete.then_some(LIVE - 1..=LIVE - 1));
        let (partial, marks) = (question.incomplete, Vec::new());
        let (outline, recorded_since) = (Outline::default(), BTreeMap::new());
        Ok(Self { source, question, partial, outline, rows_left, gaps, marks, recorded_since })
    }

    /// A reader for a step, with the rest of the budget. Pass it to [`Self::rejoin`] afterwards.
    pub(super) fn fork<'s>(&self, source: &'s S, question: &'s Question<'s>) -> Reader<'s, S> {
        let Self { partial, rows_left, .. } = *self;
        let recorded_since = self.recorded_since.clone();
        let (outline, gaps, marks) = (Outline::default(), self.gaps.clone(), self.marks.clone());
        Reader { source, question, partial, outline, rows_left, gaps, marks, recorded_since }
    }

    pub(super) fn rejoin(&mut self, step: &Reader<'_, S>) {
        (self.partial, self.rows_left) = (step.partial, step.rows_left);
    }

    /// Counts rows against the budget.
    pub(super) fn spend(&mut self, rows: usize) {
        self.rows_left = self.rows_left.saturating_sub(rows as u32);
    }

    /// How many of `wanted` rows the budget allows.
    pub(super) fn allow(&mut self, wanted: u32) -> u32 {
        let allowed = wanted.min(self.rows_left.saturating_sub(OUTSIDE_ROWS));
        self.partial |= allowed == 0;
        allowed
    }

    /// The runs numbered `through` or lower, newest first.
    pub(super) async fn runs(&mut self, through: u32, limit: u32) -> Result<Vec<Run>, S::Error> {
        let rows = match self.allow(limit) {
            0 => Vec::new(),
            limit => self.source.runs(RunNumber(through), limit).await?,
        };
        self.spend(rows.len());
        let mut runs: Vec<Run> =
            rows.into_iter().map(|row| Run { change: row.number, view: row.view }).collect();
        // A one-off task has no run row, and a schedule's latest row may not be stored yet.
        if let Some(last) = self.question.task.last_run.as_ref().filter(|it| it.run.0 <= through)
            && runs.first().is_none_or(|newest| newest.view != *last)
        {
            runs.retain(|run| run.view.run < last.run);
            runs.insert(0, Run { change: LIVE, view: last.clone() });
        }
        // The first run of a one-off task gets its row only when the task runs again.
        let dated = runs.iter().filter(|it| it.change != LIVE && it.view.cause != RunCause::Submit);
        self.marks.extend(dated.filter_map(|run| Some((run.view.finished_at?, run.change))));
        Ok(runs)
    }

    /// The wait rows of a line, or those of leaders for the empty name.
    pub(super) async fn waits(
        &mut self,
        line: &str,
        window: Window,
    ) -> Result<Rows<WaitRow>, S::Error> {
        let window = Window { limit: self.allow(window.limit), ..window };
        let rows =
            if window.limit == 0 { Vec::new() } else { self.source.waits(line, window).await? };
        Ok(self.receive(rows, window, |row| (row.entry.at, row.number)))
    }

    /// The rows that record a new or stalled leader.
    pub(super) async fn leaders(&mut self, window: Window) -> Result<Rows<WaitRow>, S::Error> {
        let found = self.waits("", window).await?;
        for row in &found.rows {
            let mark = (row.entry.at, row.number);
            self.marks.push(mark);
            let oldest =
                self.recorded_since.entry(self.restores_before(row.number)).or_insert(mark);
            *oldest = mark.min(*oldest);
        }
        Ok(found)
    }

    /// The audit rows of a queue, or of the cluster for the empty name.
    pub(super) async fn audit(
        &mut self,
        target: &str,
        actions: &[AuditAction],
        window: Window,
    ) -> Result<Rows<AuditRow>, S::Error> {
        let window = Window { limit: self.allow(window.limit), ..window };
        let rows = match window.limit {
            0 => Vec::new(),
            _ => self.source.audit(target, actions, window).await?,
        };
        self.marks.extend(rows.iter().map(|row| (row.entry.at, row.number)));
        Ok(self.receive(rows, window, |row| (row.entry.at, row.number)))
    }

    /// The audit rows of the task, without those of earlier tasks with its id.
    pub(super) async fn task_audit(
        &mut self,
        actions: &[AuditAction],
        window: Window,
    ) -> Result<Rows<AuditRow>, S::Error> {
        let task = self.question.task;
        let mut found = self.audit(&task.id, actions, window).await?;
        found.rows.retain(|row| {
            row.entry.at >= task.created_at
                && row.entry.before.as_ref().is_none_or(|it| it.incarnation == task.serial)
        });
        Ok(found)
    }

    fn receive<T>(
        &mut self,
        mut rows: Vec<T>,
        window: Window,
        key: fn(&T) -> (Timestamp, u64),
    ) -> Rows<T> {
        self.spend(rows.len());
        rows.sort_by_key(|row| key(row).1);
        let inside = rows.iter().map(|row| key(row).0);
        let inside = inside.filter(|at| (window.from..=window.to).contains(at));
        let horizon = match inside.clone().count() >= window.limit as usize {
            true => inside.max().unwrap_or(window.from),
            false => Timestamp::MAX,
        };
        Rows { rows, horizon }
    }

    /// Whether history has every change between the numbers `after` and `before`.
    pub(super) fn has_changes(&self, after: u64, before: u64) -> bool {
        !self.gaps.iter().any(|gap| *gap.end() > after && *gap.start() < before)
    }

    /// Whether history has every change from the time `at` to the number `before`.
    pub(super) fn has_changes_since(&self, at: Timestamp, before: u64) -> bool {
        let earlier = self.marks.iter().filter(|(time, _)| *time <= at);
        self.has_changes(earlier.map(|(_, change)| *change).max().unwrap_or(0), before)
    }

    /// Whether the cluster recorded waits, pauses and edits at `at`, and the audit rows have not
    /// expired. Call [`Self::leaders`] first.
    pub(super) fn is_recorded(&self, at: Timestamp) -> bool {
        let restores = self.question.restores.iter().filter(|(time, _)| *time <= at).count();
        self.recorded_since.get(&restores).is_some_and(|(since, _)| *since <= at)
            && self.question.audited_since.is_none_or(|since| since <= at)
    }

    /// Whether the row may be from feature level 1, which audits only authenticated requests. Call
    /// [`Self::leaders`] first, with a window that begins no later than the row.
    pub(super) fn may_be_of_level_1(&self, row: &AuditRow) -> bool {
        let oldest = self.recorded_since.get(&self.restores_before(row.number));
        *row.entry.by != *NO_ACTOR && oldest.is_none_or(|(_, change)| row.number < *change)
    }

    fn restores_before(&self, change: u64) -> usize {
        self.question.restores.iter().filter(|(_, restore)| *restore < change).count()
    }

    /// Whether a run's row lacks an end that the run may have had. A gap can hide it, and the first
    /// release did not store it for every run.
    pub(super) fn is_stale(&self, run: &Run) -> bool {
        run.view.finished_at.is_none()
            && (run.view.status.is_terminal() || !self.has_changes(run.change, LIVE))
    }
}
