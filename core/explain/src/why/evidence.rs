//! Turns audit rows and leader rows into periods in which a cause applied.

use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::state::outbox::{AuditRow, WaitRow};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, WaitEvent};
use dtask_core::time::Timestamp;

use super::source::{LIVE, Reader, Rows, Source, Window};
use super::{Claim, Paused, Question, Span};

/// The most rows that are read about leaders, or about the pauses of one target.
pub(super) const ROWS: u32 = 100;

/// A period in which a cause applied, with the change numbers of the rows that began and ended it.
struct Period {
    span: Span,
    changes: (u64, u64),
    /// This is false for a pause from feature level 1. That level does not audit a resume while
    /// authentication is off, so the pause may have ended at any earlier time.
    is_certain: bool,
}

/// The periods in which one kind of cause applied.
pub(super) struct Evidence {
    periods: Vec<Period>,
    /// The times of the rows.
    pub(super) times: Vec<Timestamp>,
    /// The times of the rows that would end a pause. A resume is audited even without a pause.
    pub(super) resumes: Vec<Timestamp>,
    /// From this time on, rows may not have been read.
    pub(super) horizon: Timestamp,
}

impl Evidence {
    /// The cause at `at`, an instant that precedes the change number `before`. A period counts only
    /// if no gap in history can hide an earlier end.
    pub(super) fn at<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        before: u64,
    ) -> Option<&Span> {
        self.find(reader, at, before, true)
    }

    /// The pause from feature level 1 that held at `at`, unless it ended without a row.
    pub(super) fn doubted_at<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        before: u64,
    ) -> Option<&Span> {
        self.find(reader, at, before, false)
    }

    fn find<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        before: u64,
        is_certain: bool,
    ) -> Option<&Span> {
        let mut periods = self.periods.iter().filter(|it| it.is_certain == is_certain);
        let period = periods.rfind(|Period { span, changes: (opened, closed), .. }| {
            (span.from..span.to).contains(&at) && reader.has_changes(*opened, before.min(*closed))
        });
        period.filter(|_| at < self.horizon).map(|period| &period.span)
    }

    /// The times at which the result of [`Self::at`] can change.
    pub(super) fn edges(&self) -> impl Iterator<Item = Timestamp> {
        let periods = self.periods.iter().flat_map(|it| [it.span.from, it.span.to]);
        periods.chain(self.times.iter().copied()).chain([self.horizon])
    }

    /// The times of all periods, also of those that may have ended earlier.
    pub(super) fn times_covered(&self) -> impl Iterator<Item = Range<Timestamp>> {
        self.periods.iter().map(|it| it.span.from..it.span.to)
    }

    /// The periods in which work was overdue because no leader acted.
    pub(super) fn outages(question: &Question<'_>, leaders: &Rows<WaitRow>) -> Self {
        let periods = leaders.rows.iter().filter_map(|row| {
            let WaitEvent::Leader { node, overdue_since, is_stall, .. } = row.entry.event else {
                return None;
            };
            let time = question.time(row.entry.at).into();
            let span = Span::wait(WaitCode::NoLeader, Claim::Leader { node, time, is_stall });
            let span = Span { from: overdue_since?, to: row.entry.at, ..span };
            Some(Period { span, changes: (LIVE, LIVE), is_certain: true })
        });
        let times = leaders.rows.iter().map(|row| row.entry.at).collect();
        Self { periods: periods.collect(), times, resumes: Vec::new(), horizon: leaders.horizon }
    }

    pub(super) async fn cluster_pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        window: Window,
    ) -> Result<Self, S::Error> {
        let actions = [AuditAction::PauseCluster, AuditAction::ResumeCluster];
        let rows = reader.audit("", &actions, window).await?;
        Self::pauses(reader, &rows, actions[0], WaitCode::PausedCluster, &Paused::Cluster).await
    }

    pub(super) async fn queue_pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        queue: &str,
        window: Window,
    ) -> Result<Self, S::Error> {
        let actions = [AuditAction::PauseQueue, AuditAction::ResumeQueue];
        let rows = reader.audit(queue, &actions, window).await?;
        let what = Paused::Queue(reader.question.local(queue).into());
        Self::pauses(reader, &rows, actions[0], WaitCode::PausedQueue, &what).await
    }

    pub(super) async fn task_pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        window: Window,
    ) -> Result<Self, S::Error> {
        let question = reader.question;
        // A trigger resumes a one-off task, but not a schedule.
        let actions = [AuditAction::Pause, AuditAction::Resume, AuditAction::Trigger];
        let actions = &actions[..if question.task.recurrence.is_some() { 2 } else { 3 }];
        let rows = reader.task_audit(actions, window).await?;
        let mut pauses =
            Self::pauses(reader, &rows, actions[0], WaitCode::PausedTask, &Paused::Task).await?;
        // The task shows its current pause, also if that has no audit row.
        if let Some(pause) = &question.task.paused {
            for period in &mut pauses.periods {
                period.is_certain |= pause.since <= period.span.from;
            }
            let claim = Claim::Pause { of: Paused::Task, by: None, note: pause.note.clone() };
            let span = Span::wait(WaitCode::PausedTask, claim);
            let span = Span { from: pause.since, to: Timestamp::MAX, ..span };
            pauses.periods.insert(0, Period { span, changes: (LIVE, LIVE), is_certain: true });
            pauses.times.push(pause.since);
        }
        Ok(pauses)
    }

    /// Each row with the action `pause` begins a period, and the next row ends it.
    async fn pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        found: &Rows<AuditRow>,
        pause: AuditAction,
        code: WaitCode,
        what: &Paused,
    ) -> Result<Self, S::Error> {
        let question = reader.question;
        let hides_note = question.confined && code == WaitCode::PausedCluster;
        let pauses = found.rows.iter().enumerate().filter(|(_, row)| row.entry.action == pause);
        // A pause can be older than the leader rows that have been read so far.
        if let Some((_, row)) = pauses.clone().find(|(_, row)| reader.may_be_of_level_1(row)) {
            reader.leaders(Window { from: row.entry.at, to: row.entry.at, limit: 1 }).await?;
        }
        let periods = pauses.map(|(index, row @ AuditRow { number, entry })| {
            let next = found.rows.get(index + 1);
            let (to, closed) = next.map_or((Timestamp::MAX, LIVE), |it| (it.entry.at, it.number));
            let note = if hides_note { "".into() } else { entry.detail.clone() };
            let actor = question.actor(&entry.by);
            let claim = Claim::Pause { of: what.clone(), by: actor.clone(), note };
            let span = Span { from: entry.at, to, actor, ..Span::wait(code, claim) };
            Period { span, changes: (*number, closed), is_certain: !reader.may_be_of_level_1(row) }
        });
        let times = found.rows.iter().map(|row| row.entry.at).collect();
        let resumes = found.rows.iter().filter(|row| row.entry.action != pause);
        let resumes = resumes.map(|row| row.entry.at).collect();
        Ok(Self { periods: periods.collect(), times, resumes, horizon: found.horizon })
    }
}
