//! Writes the one-line summary of a run.

use alloc::format;
use alloc::string::String;

use dtask_core::spec::text::format_duration_ms;
use dtask_core::spec::{ReasonCode, RecurrenceRule};
use dtask_core::state::view::{RunCause, TaskStatus, WaitCode};
use dtask_core::stored_text;
use dtask_core::time::Timestamp;

use super::causes::may_block;
use super::facts::RunFacts;
use super::spans::RESOLUTION;
use super::subtasks::WaitTotals;
use super::{Code, Question, Span, words};

/// `last` is the run's last span.
pub(super) fn of_run(
    question: &Question<'_>,
    facts: &RunFacts,
    last: Option<&Span>,
    subtasks: &WaitTotals,
) -> String {
    let step = subtasks.summary();
    let run = &facts.run.view;
    let time = question.zoned(run.scheduled_for);
    let origin = match (run.cause, run.retry_of) {
        (RunCause::Submit | RunCause::Schedule, _) => format!("due {time}"),
        (RunCause::Trigger, _) | (RunCause::Retry, None) => format!("triggered {time}"),
        (RunCause::Retry, Some(original)) => format!("a retry of run {original}"),
        (RunCause::Backfill, _) => format!("a backfill of {time}"),
    };
    let first = facts.attempts.first().map(|row| &row.view).filter(|it| it.attempt == 1);
    let started = match first.map(|attempt| attempt.opened_at) {
        Some(at) if matches!(run.cause, RunCause::Retry | RunCause::Backfill) => {
            format!("started at {} and ", question.zoned(at))
        }
        Some(at) if at < run.scheduled_for => "started early and ".into(),
        Some(at) if at.since(facts.start) < RESOLUTION && !step.is_empty() => String::new(),
        Some(at) if at.since(facts.start) < RESOLUTION => "started on time and ".into(),
        Some(at) => format!("started {} late and ", words::between(facts.start, at)),
        None => String::new(),
    };
    let has_all_attempts = facts.attempts.len() == usize::from(run.attempts);
    let waits = if has_all_attempts { facts.suspensions.summary() } else { String::new() };
    format!("run {}, {origin}, {started}{}{step}{waits}", run.run, outcome(question, facts, last))
}

fn outcome(question: &Question<'_>, facts: &RunFacts, last: Option<&Span>) -> String {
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
    match run.status {
        _ if facts.is_stale => "may have ended in a gap in history".into(),
        TaskStatus::Succeeded => format!("succeeded{attempts}"),
        TaskStatus::Failed => format!("failed{attempts}{reason}"),
        TaskStatus::Cancelled => format!("was cancelled{attempts}"),
        TaskStatus::Skipped => skipped(question, facts),
        TaskStatus::Running => "is running".into(),
        TaskStatus::Waiting if run.attempts == 0 && run.scheduled_for > facts.end => {
            "is not due yet".into()
        }
        TaskStatus::Waiting | TaskStatus::Ready => {
            // The task's wait reason is about this run only if it has no other unfinished one.
            let is_only = facts.others.iter().all(|other| other.view.finished_at.is_some());
            let wait = question.task.wait.as_ref().filter(|_| is_only);
            // A task has the reason `no_free_slot` whenever a matching worker is connected.
            let reason = wait.map(|wait| wait.code).filter(|code| *code != WaitCode::NoFreeSlot);
            match (reason, last.map(|span| span.code)) {
                (Some(code), _) | (None, Some(Code::Wait(code))) => {
                    waiting(question, facts, code, wait.and_then(|wait| wait.until))
                }
                (None, Some(Code::Running | Code::Unknown) | None) => "is waiting".into(),
            }
        }
    }
}

/// What an unfinished run waits for. `until` is when that wait ends at the latest.
fn waiting(
    question: &Question<'_>,
    facts: &RunFacts,
    code: WaitCode,
    until: Option<Timestamp>,
) -> String {
    let until = until.map(|at| format!(" until {}", question.zoned(at))).unwrap_or_default();
    match (code, facts.suspensions.awaited(facts.run.view.token)) {
        (WaitCode::Sleep, Some(name)) => format!("is sleeping in {name}{until}"),
        (WaitCode::Sleep, None) => format!("is sleeping{until}"),
        (WaitCode::Event, Some(name)) => format!("is waiting for the event {name}{until}"),
        (WaitCode::Event, None) => format!("is waiting for an event{until}"),
        _ => format!("is waiting for {}", words::cause(code)),
    }
}

fn skipped(question: &Question<'_>, facts: &RunFacts) -> String {
    let run = &facts.run.view;
    let (code, more) = ReasonCode::split(&run.reason);
    let why: String = match (run.reason_code(), run.cause) {
        (Some(ReasonCode::Overlap), RunCause::Submit) => {
            "a task with the same key was already waiting".into()
        }
        (Some(ReasonCode::Replaced), RunCause::Submit) => {
            "a later task with the same key replaced it".into()
        }
        (Some(ReasonCode::Overlap), _) => overlap(question, facts),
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

/// Names the run that was unfinished when the overlap policy skipped this one. That is decided
/// when the run is created, which can be long after its fire time.
fn overlap(question: &Question<'_>, facts: &RunFacts) -> String {
    let earlier = facts.others.iter().map(|it| &it.view).filter(|it| it.run < facts.run.view.run);
    let blockers = earlier.filter(|other| may_block(other, facts.end));
    // A manual run may have been exempt from the policy.
    let Some(blocker) = blockers.max_by_key(|it| (it.cause == RunCause::Schedule, it.run)) else {
        return "an earlier run had not ended".into();
    };
    let started = |at: &Timestamp| *at <= facts.end && blocker.attempts == 1;
    let took = match (blocker.started_at.filter(started), blocker.finished_at) {
        (Some(start), Some(end)) => format!("; it took {}", words::between(start, end)),
        (Some(start), None) => format!("; it has run for {}", words::between(start, question.now)),
        (None, _) => String::new(),
    };
    let task = question.task;
    let is_current = task.spec_changed_at().is_some_and(|changed| changed <= facts.start);
    let period = match task.recurrence.as_ref().map(|it| &it.rule) {
        Some(RecurrenceRule::Every { period_ms, .. }) if is_current && !took.is_empty() => {
            format!(", and the period is {}", format_duration_ms(*period_ms))
        }
        Some(RecurrenceRule::Every { .. } | RecurrenceRule::Cron { .. }) | None => String::new(),
    };
    format!("run {} had not ended{took}{period}", blocker.run)
}
