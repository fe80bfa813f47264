//! Divides the life of a run into its attempts and the waits between them.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::{AttemptOutcome, ReasonCode};
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::{AttemptView, RunCause, TaskStatus, WaitCode};
use dtask_core::time::Timestamp;

use super::causes::{Causes, Wait};
use super::journal::Suspensions;
use super::search::{RUNS_AFTER, RUNS_BEFORE, due_time};
use super::source::{LIVE, Reader, Run, Source};
use super::{Code, SPANS_MAX, Span, words};

/// The leader samples waits once a second, so a shorter one has no recorded reason.
pub(super) const RESOLUTION: Duration = Duration::from_secs(1);
/// The longest time between two samples of a leader that keeps up. It has no reason if they differ.
pub(super) const SAMPLE_GAP: Duration = Duration::from_millis(1_250);
/// An unexplained wait that is shorter than this is the usual cost of starting an attempt.
const START_DELAY: Duration = Duration::from_millis(100);
/// An attempt that is open this much longer than its handler runs is pointed out.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// The most runs that are searched for the one that caused an overlap skip.
const OVERLAP_RUNS: u32 = 500;

/// A run with its attempts and its neighbors.
pub(super) struct RunFacts {
    pub(super) run: Run,
    /// Oldest first. Some may be missing.
    pub(super) attempts: Vec<AttemptRow>,
    pub(super) suspensions: Suspensions,
    /// The run has more attempts than were read.
    pub(super) is_cut: bool,
    /// The schedule's other runs with nearby numbers, newest first.
    pub(super) others: Vec<Run>,
    /// When the run was due, or else the earliest time at which it is known to have existed.
    pub(super) start: Timestamp,
    /// When the run finished, or else now.
    pub(super) end: Timestamp,
    /// The run's row is unfinished, but a gap in history may hide its end.
    pub(super) is_stale: bool,
}

impl RunFacts {
    pub(super) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        run: Run,
    ) -> Result<Self, S::Error> {
        let (task, view) = (reader.question.task, &run.view);
        let (mut attempts, mut is_cut) = (Vec::new(), false);
        if view.attempts > 0 {
            let limit = reader.allow(SPANS_MAX as u32);
            attempts = reader.source.attempts(view, limit).await?;
            reader.spend(attempts.len());
            is_cut = attempts.len() >= limit as usize;
            attempts.retain(|row| row.view.attempt <= view.attempts);
        }
        let suspensions = Suspensions::read(reader, view.run, &mut attempts).await?;
        is_cut |= suspensions.is_cut;
        let mut others = Vec::new();
        if task.recurrence.is_some() {
            let overlaps = view.reason_code() == Some(ReasonCode::Overlap);
            let before = if overlaps { OVERLAP_RUNS } else { RUNS_BEFORE };
            let through = view.run.0.saturating_add(RUNS_AFTER).min(task.runs_count);
            others = reader.runs(through, before + RUNS_AFTER).await?;
            others.retain(|other| other.view.run != view.run && !reader.is_stale(other));
        }
        let opened = attempts.iter().map(|row| row.view.opened_at).max();
        let is_over = view.status.is_terminal();
        let last = attempts.last().and_then(|row| row.view.finished_at);
        let end = match view.finished_at {
            Some(end) => end,
            None if is_over => last.unwrap_or(view.scheduled_for),
            None => reader.question.now.max(task.updated_at),
        };
        let end = end.max(opened.unwrap_or(end));
        // A trigger starts a one-off task before its time.
        let first = attempts.first().map(|row| row.view.ready_at.unwrap_or(row.view.opened_at));
        // A manual retry or a backfill has no due time.
        let may_precede_due = view.cause == RunCause::Submit || due_time(view).is_none();
        let queued =
            (may_precede_due && view.status == TaskStatus::Ready).then_some(task.updated_at);
        let due = due_time(view).map(|due| due.max(task.created_at));
        let start = [due, first, queued].into_iter().flatten().fold(end, Timestamp::min);
        let is_stale = !is_over && reader.is_stale(&run);
        reader.partial |= is_stale || attempts.len() < usize::from(view.attempts);
        Ok(Self { run, attempts, suspensions, is_cut, others, start, end, is_stale })
    }

    /// Whether the run certainly went on to wait for a retry after this attempt. Otherwise the time
    /// from the handler's end to the run's end may be only the delay of the worker's report.
    fn waited_after(&self, attempt: &AttemptView) -> bool {
        let run = &self.run.view;
        attempt.attempt < run.attempts
            || self.suspensions.after(attempt).is_some()
            || !run.status.is_terminal() && self.suspensions.ending_at().is_none()
            || attempt.outcome == Some(AttemptOutcome::Lost)
            || run.status == TaskStatus::Cancelled && !attempt.stop_requested
            || run.reason_code() == Some(ReasonCode::QueueTimeout)
    }

    /// When an attempt ended, if that is known. `limit` is when the run next changed.
    fn end_of(&self, attempt: &AttemptView, limit: Timestamp) -> Option<Timestamp> {
        let run = &self.run.view;
        if let Some(suspension) = self.suspensions.after(attempt) {
            return Some(suspension.at.min(limit).max(attempt.opened_at));
        }
        let is_last = attempt.attempt == run.attempts && !self.is_stale;
        let Some(outcome) = attempt.outcome else {
            return (is_last && run.status == TaskStatus::Running).then_some(limit);
        };
        // Only the worker's clock dates the end of an attempt that is retried, and it may be wrong.
        let reported = attempt.finished_at.map(|finished| {
            let took = attempt.started_at.map_or(Duration::ZERO, |started| finished.since(started));
            let earliest = (attempt.opened_at + took).min(limit);
            let is_plausible = (earliest..=limit + RESOLUTION).contains(&finished);
            if is_plausible { finished.min(limit) } else { earliest }
        });
        // A timeout also requests a stop, so a cancel may have come in the wait for the retry.
        let is_prompt = reported.is_some_and(|end| limit.since(end) < RESOLUTION);
        let ends_run = matches!(outcome, AttemptOutcome::Succeeded | AttemptOutcome::Cancelled)
            || is_prompt && !self.waited_after(attempt)
            || run.status == TaskStatus::Failed
                && !matches!(
                    run.reason_code(),
                    Some(ReasonCode::QueueTimeout | ReasonCode::Deadline)
                );
        let has_outcome = run.finished_at.or(self.suspensions.ending_at()).is_some();
        if is_last && ends_run && has_outcome { Some(limit) } else { reported }
    }
}

/// The spans from the run's start to its end.
pub(super) async fn of_run<S: Source>(
    reader: &mut Reader<'_, S>,
    facts: &RunFacts,
) -> Result<Vec<Span>, S::Error> {
    let causes = Causes::read(reader, facts).await?;
    let mut spans = Vec::new();
    let (mut from, mut previous): (_, Option<&AttemptView>) = (facts.start, None);
    let mut is_dated = true;
    // No attempt follows the start of an ending.
    let end = facts.suspensions.ending_at().map_or(facts.end, |at| at.min(facts.end));
    for index in 0..=facts.attempts.len() {
        let next = facts.attempts.get(index);
        let to = next.map_or(end, |row| row.view.opened_at).max(from);
        let number = next.map_or(facts.run.view.attempts, |row| row.view.attempt.saturating_sub(1));
        let follows = previous.map_or(0, |attempt| attempt.attempt) == number;
        if is_dated && previous.is_some_and(|it| !facts.waited_after(it)) {
            let message = "the attempt's result was delayed, or the run waited to retry";
            let possible = alloc::vec![WaitCode::Backoff];
            push(&mut spans, Span { from, to, possible, ..Span::new(Code::Unknown, message) });
        } else if is_dated && follows && (next.is_some() || !facts.is_stale) {
            let suspension = previous.and_then(|it| facts.suspensions.after(it));
            causes.explain(reader, &Wait { from, to, previous, suspension, next }, &mut spans);
        } else {
            let message = match facts.is_cut && next.is_none() {
                true => "the run has more attempts than one answer can read",
                false => "history lacks the attempts of this time",
            };
            push(&mut spans, Span { from, to, ..Span::new(Code::Unknown, message) });
        }
        let Some(attempt) = next.map(|row| &row.view) else { break };
        let following = facts.attempts.get(index + 1).map(|row| &row.view);
        let limit = following.map_or(end, |it| it.ready_at.unwrap_or(it.opened_at)).max(to);
        let ended = facts.end_of(attempt, limit);
        (from, previous, is_dated) = (ended.unwrap_or(to), Some(attempt), ended.is_some());
        push(&mut spans, Span { from: to, to: from, ..running(facts, attempt, from.since(to)) });
    }
    absorb_short_gaps(&mut spans);
    // The run's row bounds the search for gaps only if it shows the end.
    let before = if facts.is_stale { LIVE } else { facts.run.change };
    for span in facts.suspensions.ending(reader, facts.end, before) {
        // A short wait before the ending may have been dropped.
        let from = spans.last().map_or(facts.start, |last| last.to);
        push(&mut spans, Span { from, ..span });
    }
    Ok(spans)
}

/// At most [`SPANS_MAX`] spans. If there are more, they lose their details before any is left out.
pub(super) fn limited<S: Source>(reader: &mut Reader<'_, S>, mut spans: Vec<Span>) -> Vec<Span> {
    if spans.len() > SPANS_MAX {
        for span in core::mem::take(&mut spans) {
            match (spans.last_mut(), span.code) {
                (Some(last), Code::Wait(code)) if last.code == span.code => {
                    let message = format!("it waited for {}", words::cause(code));
                    last.possible.extend(span.possible);
                    last.possible.sort_unstable();
                    last.possible.dedup();
                    (last.to, last.message, last.actor) = (span.to, message, None);
                    last.tasks.clear();
                }
                _ => spans.push(span),
            }
        }
    }
    if let Some(to) = spans.last().map(|span| span.to).filter(|_| spans.len() > SPANS_MAX) {
        let message = format!("an answer has at most {SPANS_MAX} spans");
        let from = spans[SPANS_MAX - 1].from;
        spans.truncate(SPANS_MAX - 1);
        spans.push(Span { from, to, ..Span::new(Code::Unknown, message) });
        reader.partial = true;
    }
    spans
}

/// Describes an attempt that was open for `open`.
fn running(facts: &RunFacts, attempt: &AttemptView, open: Duration) -> Span {
    let place = match &*attempt.worker {
        "" => "".into(),
        worker => format!(" on {worker}"),
    };
    let outcome = match attempt.outcome {
        None | Some(AttemptOutcome::Succeeded) => "",
        Some(AttemptOutcome::Failed) => " failed",
        Some(AttemptOutcome::TimedOut) => " timed out",
        Some(AttemptOutcome::Lost) => " was lost",
        Some(AttemptOutcome::Cancelled) => " was cancelled",
        Some(AttemptOutcome::Interrupted) => match facts.suspensions.after(attempt) {
            Some(it) if it.code == WaitCode::Diverged => " diverged from the journal",
            Some(_) => " was suspended",
            // A wait that ends before its attempt does leaves no row of a suspension.
            None if facts.suspensions.is_durable => " ended, and the run continued",
            None => " was interrupted",
        },
    };
    let mut message = format!("attempt {}{place}{outcome}", attempt.attempt);
    if let Some((started, finished)) = attempt.started_at.zip(attempt.finished_at)
        && attempt.outcome != Some(AttemptOutcome::Lost)
        && finished.since(started) + REPORT_DELAY < open
    {
        let took = words::between(started, finished);
        message += &format!("; the handler took only {took}, and its start or result was delayed");
    }
    Span::new(Code::Running, message)
}

/// Appends a span that is not empty, or extends the last one if only their times differ.
pub(super) fn push(spans: &mut Vec<Span>, span: Span) {
    match spans.last_mut() {
        _ if span.from >= span.to => {}
        Some(last) if *last == (Span { from: last.from, to: last.to, ..span.clone() }) => {
            last.to = span.to;
        }
        Some(_) | None => spans.push(span),
    }
}

/// Adds each unknown span that lies between two samples to a wait next to it, but never to a pause
/// or a suspension that has ended, because its end is exact. Drops it if it is the only span. The
/// sample in which the holders changed likewise counts toward the next holders.
fn absorb_short_gaps(spans: &mut Vec<Span>) {
    let is_extensible = |span: &Span| match span.code {
        Code::Wait(WaitCode::PausedTask | WaitCode::PausedQueue | WaitCode::PausedCluster) => false,
        Code::Wait(WaitCode::Sleep | WaitCode::Event | WaitCode::Children) => false,
        Code::Wait(_) | Code::Unknown => true,
        Code::Running => false,
    };
    let mut rest = core::mem::take(spans).into_iter().peekable();
    while let Some(span) = rest.next() {
        let length = span.to.since(span.from);
        match (rest.peek_mut(), spans.last_mut()) {
            _ if length >= SAMPLE_GAP => push(spans, span),
            (Some(next), _)
                if next.code == span.code && span.tasks.is_empty() && !next.tasks.is_empty() =>
            {
                next.from = span.from;
            }
            _ if span.code != Code::Unknown => push(spans, span),
            (Some(next), _) if next.code != Code::Running => next.from = span.from,
            // No start follows that would show that the last reason lasted.
            (None, Some(_)) if length >= START_DELAY => push(spans, span),
            (_, Some(last)) if is_extensible(last) => last.to = span.to,
            (Some(next), _) if length < START_DELAY => next.from = span.from,
            (None, None) if length < RESOLUTION => {}
            _ => push(spans, span),
        }
    }
}
