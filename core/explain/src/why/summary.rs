//! Writes the one-line summary of a run.

use alloc::format;
use alloc::string::String;

use dtask_core::spec::text::format_duration_ms;
use dtask_core::spec::{ReasonCode, RecurrenceRule};
use dtask_core::state::view::{RunCause, TaskStatus, WaitCode, WaitView};
use dtask_core::stored_text;

use super::causes::may_block;
use super::facts::RunFacts;
use super::spans::RESOLUTION;
use super::subtasks::WaitTotals;
use super::{Blocker, Code, Outline, Pending, Question, Span, Start, words};

/// Fills in `outline`, and words it. `last` is the run's last span.
pub(super) fn of_run(
    question: &Question<'_>,
    facts: &RunFacts,
    last: Option<&Span>,
    subtasks: &WaitTotals,
    outline: &mut Outline,
) -> String {
    let (slowest, step) = subtasks.slowest().unzip();
    outline.slowest = slowest;
    outline.start = start(facts);
    outline.pending = pending(question, facts, last);
    outline.blocker = blocker(question, facts);
    let run = &facts.run.view;
    let time = question.zoned(run.scheduled_for);
    let origin = match (run.cause, run.retry_of) {
        (RunCause::Submit | RunCause::Schedule, _) => format!("due {time}"),
        (RunCause::Trigger, _) | (RunCause::Retry, None) => format!("triggered {time}"),
        (RunCause::Retry, Some(original)) => format!("a retry of run {original}"),
        (RunCause::Backfill, _) => format!("a backfill of {time}"),
    };
    let started = match outline.start {
        Some(Start::At(at)) => format!("started at {} and ", question.zoned(at)),
        Some(Start::Early) => "started early and ".into(),
        Some(Start::OnTime) if step.is_none() => "started on time and ".into(),
        Some(Start::Late(by)) => format!("started {} late and ", words::duration(by)),
        Some(Start::OnTime) | None => String::new(),
    };
    let (outcome, step) = (outcome(question, facts, outline), step.unwrap_or_default());
    format!("run {}, {origin}, {started}{outcome}{step}", run.run)
}

fn start(facts: &RunFacts) -> Option<Start> {
    let run = &facts.run.view;
    let at = facts.attempts.first().filter(|row| row.view.attempt == 1)?.view.opened_at;
    Some(match at.since(facts.start) {
        _ if matches!(run.cause, RunCause::Retry | RunCause::Backfill) => Start::At(at),
        _ if at < run.scheduled_for => Start::Early,
        delay if delay < RESOLUTION => Start::OnTime,
        delay => Start::Late(delay),
    })
}

fn pending(question: &Question<'_>, facts: &RunFacts, last: Option<&Span>) -> Option<Pending> {
    let run = &facts.run.view;
    match run.status {
        _ if facts.is_stale => Some(Pending::MayHaveEnded),
        TaskStatus::Waiting if run.attempts == 0 && run.scheduled_for > facts.end => {
            Some(Pending::NotDue)
        }
        TaskStatus::Waiting | TaskStatus::Ready => {
            // A task has the reason `no_free_slot` whenever a matching worker is connected.
            let reason = own_wait(question, facts).map(|wait| wait.code);
            let reason = reason.filter(|code| *code != WaitCode::NoFreeSlot);
            Some(Pending::Waiting(match last.map(|span| span.code) {
                // The task's own reason omits the pause of a queue that it has not yet entered.
                Some(Code::Wait(code @ WaitCode::PausedQueue))
                    if reason == Some(WaitCode::KeyLimit) =>
                {
                    Some(code)
                }
                Some(Code::Wait(code)) => reason.or(Some(code)),
                Some(Code::Running | Code::Unknown) | None => reason,
            }))
        }
        _ => None,
    }
}

/// The task's wait reason, which is about this run only if it has no other unfinished one.
fn own_wait<'q>(question: &Question<'q>, facts: &RunFacts) -> Option<&'q WaitView> {
    let is_only = facts.others.iter().all(|other| other.view.finished_at.is_some());
    question.task.wait.as_ref().filter(|_| is_only)
}

fn outcome(question: &Question<'_>, facts: &RunFacts, outline: &Outline) -> String {
    let run = &facts.run.view;
    let attempts = match run.attempts {
        0 => " before it started".into(),
        1 => String::new(),
        // Most attempts of a durable run follow a wait, and are not retries.
        _ if facts.suspensions.is_durable => String::new(),
        attempts => format!(" after {attempts} attempts"),
    };
    // A failed run's reason is otherwise the handler's error, which may span many lines.
    let reason = match run.reason_code() {
        Some(ReasonCode::QueueTimeout) => ": it waited for longer than its `queue_timeout`",
        Some(ReasonCode::Deadline) => ": it reached its `deadline`",
        Some(ReasonCode::Upstream) => ": an upstream task did not succeed",
        _ => "",
    };
    match (outline.pending, run.status) {
        (Some(Pending::MayHaveEnded), _) => "may have ended in a gap in history".into(),
        (Some(Pending::NotDue), _) => "is not due yet".into(),
        (Some(Pending::Waiting(Some(code))), _) => waiting(question, facts, code),
        (_, TaskStatus::Waiting | TaskStatus::Ready) => "is waiting".into(),
        (_, TaskStatus::Succeeded) => format!("succeeded{attempts}"),
        (_, TaskStatus::Failed) => format!("failed{attempts}{reason}"),
        (_, TaskStatus::Cancelled) => format!("was cancelled{attempts}"),
        (_, TaskStatus::Skipped) => skipped(facts, outline.blocker),
        (_, TaskStatus::Running) => "is running".into(),
    }
}

/// What an unfinished run waits for, and when that wait ends at the latest.
fn waiting(question: &Question<'_>, facts: &RunFacts, code: WaitCode) -> String {
    let until = own_wait(question, facts).and_then(|wait| wait.until);
    let until = until.map(|at| format!(" until {}", question.zoned(at))).unwrap_or_default();
    match (code, facts.suspensions.awaited(facts.run.view.token)) {
        (WaitCode::Sleep, Some(name)) => format!("is sleeping in {name}{until}"),
        (WaitCode::Sleep, None) => format!("is sleeping{until}"),
        (WaitCode::Event, Some(name)) => format!("is waiting for the event {name}{until}"),
        (WaitCode::Event, None) => format!("is waiting for an event{until}"),
        _ => format!("is waiting for {}", words::cause(code)),
    }
}

fn skipped(facts: &RunFacts, blocker: Option<Blocker>) -> String {
    let run = &facts.run.view;
    let (code, more) = ReasonCode::split(&run.reason);
    let why: String = match (run.reason_code(), run.cause) {
        (Some(ReasonCode::Overlap), RunCause::Submit) => {
            "a task with the same key was already waiting".into()
        }
        (Some(ReasonCode::Replaced), RunCause::Submit) => {
            "a later task with the same key replaced it".into()
        }
        (Some(ReasonCode::Overlap), _) => overlap(blocker),
        (Some(ReasonCode::Replaced), _) => "a later run replaced it before it started".into(),
        (Some(ReasonCode::Misfire), _) => {
            format!("the scheduler reached it {} late", words::between(facts.start, facts.end))
        }
        (Some(ReasonCode::Paused), _) => "the task or the cluster was paused".into(),
        (Some(ReasonCode::Edited), _) => {
            "the rule was edited before the scheduler reached it".into()
        }
        (Some(ReasonCode::Closed), _) => {
            let closure = code.strip_prefix("closed by ").unwrap_or(code);
            return format!("was skipped (closed): {closure}{}", more.replace("missed", "closed"));
        }
        (Some(ReasonCode::Upstream), _) => "an upstream task did not succeed".into(),
        (Some(ReasonCode::NotNeeded), _) => "it runs only if an upstream task fails".into(),
        _ => return format!("was skipped: {}", stored_text::display(&run.reason)),
    };
    format!("was skipped ({code}): {why}{more}")
}

/// The run that was unfinished when the overlap policy skipped this one. That is decided when the
/// run is created, which can be long after its fire time.
fn blocker(question: &Question<'_>, facts: &RunFacts) -> Option<Blocker> {
    let (task, run) = (question.task, &facts.run.view);
    if run.reason_code() != Some(ReasonCode::Overlap) || run.status != TaskStatus::Skipped {
        return None;
    }
    let earlier = facts.others.iter().map(|it| &it.view).filter(|it| it.run < run.run);
    let blockers = earlier.filter(|other| may_block(other, facts.end));
    // A manual run may have been exempt from the policy.
    let found = blockers.max_by_key(|it| (it.cause == RunCause::Schedule, it.run))?;
    let started = found.started_at.filter(|at| *at <= facts.end && found.attempts == 1);
    let took = started.map(|start| found.finished_at.unwrap_or(question.now).since(start));
    let is_current = task.spec_changed_at().is_some_and(|changed| changed <= facts.start);
    let period_ms = match task.recurrence.as_ref().map(|it| &it.rule) {
        Some(RecurrenceRule::Every { period_ms, .. }) if is_current => took.and(Some(*period_ms)),
        Some(RecurrenceRule::Every { .. } | RecurrenceRule::Cron { .. }) | None => None,
    };
    Some(Blocker { run: found.run, took, has_finished: found.finished_at.is_some(), period_ms })
}

fn overlap(blocker: Option<Blocker>) -> String {
    let Some(Blocker { run, took, has_finished, period_ms }) = blocker else {
        return "an earlier run had not ended".into();
    };
    let verb = if has_finished { "took" } else { "has run for" };
    let took = took.map(|it| format!("; it {verb} {}", words::duration(it)));
    let period = period_ms.map(|it| format!(", and the period is {}", format_duration_ms(it)));
    format!("run {run} had not ended{}{}", took.unwrap_or_default(), period.unwrap_or_default())
}
