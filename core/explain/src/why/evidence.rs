//! Turns audit rows and wait rows into periods in which a cause applied.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dtask_core::seeded_bugs::Bug;
use dtask_core::state::outbox::{AuditRow, WaitRow};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{AuditAction, LineReason, WaitEvent};
use dtask_core::time::Timestamp;

use super::source::{LIVE, Reader, Rows, Source, Window};
use super::specs::Spec;
use super::{Question, Span, words};

/// The most rows that are read about leaders, or about the pauses of one target.
pub(super) const ROWS: u32 = 100;
/// The most rows that are read about one line.
const LINE_ROWS: u32 = 500;
/// A line's reason gets a caveat if the leader may have been gone for longer than this.
const SILENCE_MICROS: i64 = 3_000_000;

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

    /// The reasons that the leader recorded for the line of a spec.
    pub(super) async fn line<S: Source>(
        reader: &mut Reader<'_, S>,
        spec: &Spec<'_>,
        leaders: &Rows<WaitRow>,
        window: Window,
    ) -> Result<Self, S::Error> {
        let found = reader.waits(&spec.line, Window { limit: LINE_ROWS, ..window }).await?;
        let mut periods = Vec::new();
        for (index, row) in found.rows.iter().enumerate() {
            let WaitEvent::Line { reason: Some(reason), .. } = &row.entry.event else { continue };
            // A new leader does not know which rows are open, so its own row ends them all.
            let leader = leaders.rows.iter().find(|leader| leader.number > row.number);
            let leader = leader.filter(|_| !Bug::WaitRowSurvivesElection.is_on());
            let end =
                found.rows.get(index + 1).into_iter().chain(leader).min_by_key(|it| it.number);
            let (to, closed) = end.map_or((Timestamp::MAX, LIVE), |it| (it.entry.at, it.number));
            let mut span =
                Span { from: row.entry.at, to, ..describe(reader.question, spec, reason) };
            // The leader renews holders only every few minutes, so they may have finished since.
            if !span.tasks.is_empty() && window.from.since(span.from).as_secs() > 0 {
                span.message += &format!(" (as of {})", reader.question.time(span.from));
                span.tasks.clear();
            }
            let changes = (row.number, closed);
            periods.push(Period { span: span.clone(), changes });
            // An idle leader writes nothing, so the time at which it failed is unknown.
            if let Some(WaitEvent::Leader { last_active_at, .. }) = end.map(|it| &it.entry.event)
                && last_active_at.plus_micros(SILENCE_MICROS) < to
            {
                let from = span.from.max(*last_active_at);
                let possible = alloc::vec![WaitCode::NoLeader];
                periods.push(Period { span: Span { from, possible, ..span }, changes });
            }
        }
        Ok(Self { periods, times: Vec::new(), horizon: found.horizon.min(leaders.horizon) })
    }
}

fn describe(question: &Question<'_>, spec: &Spec<'_>, reason: &LineReason) -> Span {
    let LineReason { code, used, limit, rate, holders } = reason;
    let (queue, kind) = (question.local(spec.queue), spec.kind);
    let holders = holders.iter().filter_map(|it| Some((question.task_name(&it.task)?, it.slots)));
    let (tasks, held): (Vec<_>, Vec<String>) =
        holders.map(|(task, slots)| (task.clone(), format!("{task} {slots}"))).unzip();
    let held = if held.is_empty() { String::new() } else { format!(": {}", held.join(", ")) };
    let message = match (code, rate) {
        (WaitCode::NoFreeSlot, _) => format!("{used} of {limit} slots taken{held}"),
        (WaitCode::QueueLimit, _) => {
            format!("queue {queue} was at its concurrency limit of {limit}{held}")
        }
        (WaitCode::RateLimit, Some(rate)) => {
            format!("queue {queue} was at its rate limit of {rate}")
        }
        (WaitCode::NoWorkerForType, _) => {
            format!("no worker was accepting type {kind} in queue {queue}")
        }
        (WaitCode::NoWorkerForLabels, _) => {
            format!("no worker for type {kind} in queue {queue} had the required labels or slots")
        }
        (WaitCode::PausedQueue, _) => format!("queue {queue} was paused"),
        (code, _) => format!("it waited for {}", words::cause(*code)),
    };
    Span { tasks, ..Span::wait(*code, message) }
}
