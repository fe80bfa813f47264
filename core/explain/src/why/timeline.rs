//! Divides the life of a run into its attempts and the waits between them.

use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::{AttemptView, WaitCode};

use super::causes::{Causes, Wait};
use super::facts::RunFacts;
use super::source::{Reader, Source};
use super::spans::{absorb_short_gaps, push};
use super::{AttemptEnd, Claim, Code, Doubt, Span};

/// An attempt that is open this much longer than its handler runs is pointed out.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The spans from the run's start to its end.
pub(super) async fn of_run<S: Source>(
    reader: &mut Reader<'_, S>,
    facts: &RunFacts,
) -> Result<Vec<Span>, S::Error> {
    let mut causes = Causes::read(reader, facts).await?;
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
        let suspension = previous.and_then(|it| facts.suspensions.after(it));
        let may_be_ending = facts.may_lack_ending && next.is_none() && suspension.is_none();
        if is_dated
            && previous.is_some_and(|it| may_be_ending && follows || !facts.waited_after(it))
        {
            let span = if facts.may_lack_ending {
                reader.partial |= from < to;
                Span::unknown(Doubt::Gap)
            } else {
                let possible = alloc::vec![WaitCode::Backoff];
                Span { possible, ..Span::unknown(Doubt::DelayedResult) }
            };
            push(&mut spans, Span { from, to, ..span });
        } else if is_dated && follows && (next.is_some() || !facts.is_stale) {
            let wait = Wait { from, to, previous, suspension, next };
            causes.explain(reader, &wait, &mut spans).await?;
        } else {
            let is_cut = facts.is_cut && next.is_none();
            let doubt = if is_cut { Doubt::TooManyAttempts } else { Doubt::AttemptsMissing };
            push(&mut spans, Span { from, to, ..Span::unknown(doubt) });
        }
        let Some(attempt) = next.map(|row| &row.view) else { break };
        let following = facts.attempts.get(index + 1).map(|row| &row.view);
        let limit = following.map_or(end, |it| it.ready_at.unwrap_or(it.opened_at)).max(to);
        let ended = facts.end_of(attempt, limit);
        (from, previous, is_dated) = (ended.unwrap_or(to), Some(attempt), ended.is_some());
        push(&mut spans, Span { from: to, to: from, ..running(facts, attempt, from.since(to)) });
    }
    absorb_short_gaps(&mut spans);
    for span in facts.suspensions.ending(reader, facts.end, facts.last_change()) {
        // A short wait before the ending may have been dropped.
        let from = spans.last().map_or(facts.start, |last| last.to);
        push(&mut spans, Span { from, ..span });
    }
    Ok(spans)
}

/// Describes an attempt that was open for `open`.
fn running(facts: &RunFacts, attempt: &AttemptView, open: Duration) -> Span {
    let end = match (attempt.outcome, facts.suspensions.after(attempt)) {
        (None, _) => AttemptEnd::Open,
        (Some(AttemptOutcome::Interrupted), Some(it)) if it.code == WaitCode::Diverged => {
            AttemptEnd::Diverged
        }
        (Some(AttemptOutcome::Interrupted), Some(_)) => AttemptEnd::Suspended,
        // A wait that ends before its attempt does leaves no row of a suspension.
        (Some(AttemptOutcome::Interrupted), None) if facts.suspensions.is_durable => {
            AttemptEnd::Continued
        }
        (Some(outcome), _) => AttemptEnd::Outcome(outcome),
    };
    let own = Claim::Attempt { number: attempt.attempt, worker: attempt.worker.clone(), end };
    let took = attempt.started_at.zip(attempt.finished_at).map(|(from, to)| to.since(from));
    let took = took.filter(|took| {
        attempt.outcome != Some(AttemptOutcome::Lost) && *took + REPORT_DELAY < open
    });
    Span::new(Code::Running, [own].into_iter().chain(took.map(Claim::HandlerTook)))
}
