//! Turns audit rows and leader rows into periods in which a cause applied.

use alloc::format;
use alloc::vec::Vec;

use dtask_core::state::outbox::{AuditRow, WaitRow};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, WaitEvent};
use dtask_core::time::Timestamp;

use super::source::{LIVE, Reader, Rows, Source, Window};
use super::{Question, Span, words};

/// The most rows that are read about leaders, or about the pauses of one target.
pub(super) const ROWS: u32 = 100;

/// A period in which a cause applied, with the change numbers of the rows that began and ended it.
struct Period {
    span: Span,
    changes: (u64, u64),
}

/// The periods in which one kind of cause applied.
pub(super) struct Evidence {
    periods: Vec<Period>,
    /// The times of the rows.
    pub(super) times: Vec<Timestamp>,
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
        let period = self.periods.iter().rfind(|Period { span, changes: (opened, closed) }| {
            (span.from..span.to).contains(&at) && reader.has_changes(*opened, before.min(*closed))
        });
        period.filter(|_| at < self.horizon).map(|period| &period.span)
    }

    /// The times at which the result of [`Self::at`] can change.
    pub(super) fn edges(&self) -> impl Iterator<Item = Timestamp> {
        let periods = self.periods.iter().flat_map(|it| [it.span.from, it.span.to]);
        periods.chain(self.times.iter().copied()).chain([self.horizon])
    }

    /// The periods in which work was overdue because no leader acted.
    pub(super) fn outages(question: &Question<'_>, leaders: &Rows<WaitRow>) -> Self {
        let periods = leaders.rows.iter().filter_map(|row| {
            let WaitEvent::Leader { node, overdue_since, is_stall, .. } = row.entry.event else {
                return None;
            };
            let time = question.time(row.entry.at);
            let message = match is_stall {
                true => format!("the leader, node {node}, could not commit anything until {time}"),
                false => format!("node {node} took over at {time}"),
            };
            let span = Span::wait(WaitCode::NoLeader, message);
            let span = Span { from: overdue_since?, to: row.entry.at, ..span };
            Some(Period { span, changes: (LIVE, LIVE) })
        });
        let times = leaders.rows.iter().map(|row| row.entry.at).collect();
        Self { periods: periods.collect(), times, horizon: leaders.horizon }
    }

    pub(super) async fn cluster_pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        window: Window,
    ) -> Result<Self, S::Error> {
        let actions = [AuditAction::PauseCluster, AuditAction::ResumeCluster];
        let rows = reader.audit("", &actions, window).await?;
        Ok(Self::pauses(reader.question, &rows, actions[0], WaitCode::PausedCluster, "the cluster"))
    }

    pub(super) async fn queue_pauses<S: Source>(
        reader: &mut Reader<'_, S>,
        queue: &str,
        window: Window,
    ) -> Result<Self, S::Error> {
        let actions = [AuditAction::PauseQueue, AuditAction::ResumeQueue];
        let rows = reader.audit(queue, &actions, window).await?;
        let what = format!("queue {}", reader.question.local(queue));
        Ok(Self::pauses(reader.question, &rows, actions[0], WaitCode::PausedQueue, &what))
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
            Self::pauses(question, &rows, actions[0], WaitCode::PausedTask, "the task");
        // The task shows its current pause, also if that has no audit row.
        if let Some(pause) = &question.task.paused {
            let message = format!("the task was paused{}", words::note(&pause.note));
            let span = Span::wait(WaitCode::PausedTask, message);
            let span = Span { from: pause.since, to: Timestamp::MAX, ..span };
            pauses.periods.insert(0, Period { span, changes: (LIVE, LIVE) });
            pauses.times.push(pause.since);
        }
        Ok(pauses)
    }

    /// Each row with the action `pause` begins a period, and the next row ends it.
    fn pauses(
        question: &Question<'_>,
        found: &Rows<AuditRow>,
        pause: AuditAction,
        code: WaitCode,
        what: &str,
    ) -> Self {
        let hides_note = question.confined && code == WaitCode::PausedCluster;
        let pauses = found.rows.iter().enumerate().filter(|(_, row)| row.entry.action == pause);
        let periods = pauses.map(|(index, AuditRow { number, entry })| {
            let next = found.rows.get(index + 1);
            let (to, closed) = next.map_or((Timestamp::MAX, LIVE), |it| (it.entry.at, it.number));
            let note = words::note(if hides_note { "" } else { &entry.detail });
            let message = format!("{what} was paused{}{note}", question.by(&entry.by));
            let actor = question.actor(&entry.by);
            let span = Span { from: entry.at, to, actor, ..Span::wait(code, message) };
            Period { span, changes: (*number, closed) }
        });
        let times = found.rows.iter().map(|row| row.entry.at).collect();
        Self { periods: periods.collect(), times, horizon: found.horizon }
    }
}
