//! Divides the life of a run into its attempts and the waits between them.

use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::{AttemptView, WaitCode};

use super::causes::{Causes, Wait};
use super::facts::RunFacts;
use super::source::{LIVE, Reader, Source};
use super::spans::{absorb_short_gaps, push};
use super::{Code, Span, words};

/// An attempt that is open this much longer than its handler runs is pointed out.
const REPORT_DELAY: Duration = Duration::from_secs(3);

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
