//! S82: if history is complete, so is an answer. This checks its summary and its steps, and that
//! other questions about the same run agree with it.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::id::RunNumber;
use dtask_core::spec::role::{Role, Step};
use dtask_core::spec::{ReasonCode, RecurrenceRule};
use dtask_core::state::view::{RunCause, RunView, TaskStatus, WaitCode};
use dtask_core::time::Timestamp;
use dtask_explain::why::{
    Answer, Claim, Code, Finding, LineClaim, Outline, Paused, Pending, Select, Span, Start,
    Subtask, SubtaskKind,
};

use super::expected::{Life, SAMPLE_GAP, SECOND, span_at};
use super::rows::TaskRows;
use super::{MINUTE_MICROS, ask};
use crate::check::ledger::RecordKind;
use crate::check::{Verdict, hold};
use crate::world::World;

/// One run in this many is also asked about in other ways.
const RUNS_PER_QUESTIONS: u64 = 5;

fn length(span: &Span) -> Duration {
    span.to.since(span.from)
}

impl World {
    /// Checks the answer that `rows` gave last, which is about a run by its number.
    pub(super) fn check_completeness(&self, rows: &TaskRows<'_>, answer: &Answer) -> Verdict {
        // The expected spans do not model suspensions. An edit may have made the task a plain one.
        let ledger = self.chain.ledger();
        let own =
            answer.run.as_ref().and_then(|it| ledger.run_and_serial(rows.task.serial, it.run.0));
        let is_durable = rows.task.profile.conditions().needs.durable
            || own.and_then(|(_, serial)| ledger.record(serial)).is_some_and(|it| it.is_durable());
        let is_whole = rows.is_complete && !answer.partial && !rows.is_cut() && !is_durable;
        let Some(run) = answer.run.as_ref().filter(|_| is_whole) else { return Ok(()) };
        let life = Life::of(rows, run);
        life.s82_spans_say_what_is_known(answer)?;
        check_summary(rows, &life, answer)?;
        if life.attempts.iter().any(|it| it.worker.is_empty()) {
            self.check_steps(rows, &life, answer)?;
        } else {
            check_short_gaps(answer)?;
        }
        let is_rare = run.reason.contains(';');
        if !is_rare && !(rows.task.serial + u64::from(run.run.0)).is_multiple_of(RUNS_PER_QUESTIONS)
        {
            return Ok(());
        }
        check_other_questions(rows, run, answer)?;
        let (start, end) = (life.period.start, life.period.end);
        let times =
            [rows.task.created_at.plus_micros(-1), start, end, end.plus_micros(MINUTE_MICROS)];
        times.into_iter().try_for_each(|at| self.check_finding(rows, at.min(rows.now)))
    }

    /// A workflow shows the waits that its steps show themselves, and names the longest.
    fn check_steps(&self, rows: &TaskRows<'_>, life: &Life<'_>, answer: &Answer) -> Verdict {
        let (mut waits, mut totals) = (Vec::new(), BTreeMap::<_, Duration>::new());
        for id in rows.step_ids(life.run.run) {
            let Some(step) = rows.step_rows(&id) else { continue };
            let (own, name) = (ask(&step, Select::Run(RunNumber(1)))?, Role::of(&id).step());
            let Some((run, Step { name, .. })) = own.run.as_ref().zip(name) else { return Ok(()) };
            let life @ Life { attempts, period, .. } = &Life::of(&step, run);
            if own.partial
                || life.is_eventful()
                || waits.len() + own.spans.len() > 90
                || step.task.runs_count > 1
                || attempts.iter().any(|it| it.worker.is_empty())
            {
                return Ok(());
            }
            let is_prompt = run.finished_at.is_some()
                && matches!(&attempts[..], [only] if only.opened_at.since(period.start) < SECOND);
            let spans = own.spans.iter().filter(|it| it.code != Code::Running);
            let waited: Duration = spans.clone().map(length).sum();
            for span in spans.filter(|_| waited >= SECOND && !is_prompt) {
                *totals.entry((name.to_owned(), span.code.name())).or_default() += length(span);
                let via = vec![Subtask { kind: SubtaskKind::Step, name: name.into() }];
                let tasks = [id.clone()].into_iter().chain(span.tasks.clone()).collect();
                waits.push((
                    (span.code != Code::Unknown, waited),
                    Span { via, tasks, ..span.clone() },
                ));
            }
        }
        let (id, longest) = (&rows.task.id, totals.values().max());
        let mut named = totals.iter().filter(|(_, waited)| Some(*waited) == longest);
        let is_right = match &answer.outline.slowest {
            Some(slowest) => named.any(|((name, _), _)| **name == *slowest.name),
            None => longest.is_none(),
        };
        hold!("S82", is_right, "{id}: the steps waited {totals:?}: {answer:?}");
        for shown in answer.spans.iter().filter(|it| !it.via.is_empty()) {
            let is_part = waits.iter().any(|(_, it)| {
                let is_long =
                    length(shown) >= SAMPLE_GAP && it.from <= shown.from && shown.to <= it.to;
                it == shown || is_long && *it == Span { from: it.from, to: it.to, ..shown.clone() }
            });
            hold!("S82", is_part, "{id}: {shown:?} is none of {waits:?}");
        }
        let [attempt] = &life.attempts[..] else { return Ok(()) };
        let running = attempt.opened_at..=life.end_of(attempt).unwrap_or(attempt.opened_at);
        for (rank, wait) in
            waits.iter().filter(|it| running.contains(&it.1.from) && running.contains(&it.1.to))
        {
            // A known cause comes first, and then the step that waited longest.
            let rivals =
                waits.iter().filter(|it| it.0 >= *rank && it.1 != *wait && it.1.to > wait.from);
            let until = rivals.map(|it| it.1.from).fold(wait.to, Timestamp::min);
            let is_due = until == wait.to || until.since(wait.from) >= SAMPLE_GAP;
            let shown = span_at(answer, wait.from)
                .filter(|it| (&it.via, &it.claims) == (&wait.via, &wait.claims) && it.to >= until);
            hold!("S82", !is_due || shown.is_some(), "{id}: {wait:?} is missing from {answer:?}");
        }
        Ok(())
    }

    /// A question about a time finds the run that was due or unfinished then, or else the reason
    /// that the task and its timetable give.
    fn check_finding(&self, rows: &TaskRows<'_>, at: Timestamp) -> Verdict {
        // An answer reads only the runs near the time, which are at least 20 on each side.
        let (task, runs) = (&rows.task, rows.runs_through(u32::MAX, 120));
        let has_manual = runs.iter().any(|it| it.cause != RunCause::Schedule);
        if runs.len() as u32 != task.runs_count || runs.len() > if has_manual { 20 } else { 100 } {
            return Ok(());
        }
        let answer = ask(rows, Select::At(at))?;
        let start = at.plus_micros(-at.as_micros().rem_euclid(MINUTE_MICROS));
        let minute = start..start.plus_micros(MINUTE_MICROS);
        let due = |it: &RunView| {
            (!matches!(it.cause, RunCause::Retry | RunCause::Backfill)).then_some(it.scheduled_for)
        };
        let fires = || runs.iter().filter(|it| it.cause == RunCause::Schedule);
        if !fires().is_sorted_by(|later, earlier| later.scheduled_for > earlier.scheduled_for) {
            return Ok(());
        }
        let times = || runs.iter().filter_map(due).filter(|it| minute.contains(it));
        let closest = times().filter(|it| *it <= at).max().or_else(|| times().min());
        // A skipped run also stands for the fire times that were missed with it.
        let skipped = fires().find(|it| it.scheduled_for <= at).filter(|it| {
            it.status == TaskStatus::Skipped
                && it.reason.contains(';')
                && it.finished_at >= Some(start)
        });
        let unfinished = runs.iter().rev().filter(|it| {
            [due(it), it.started_at].iter().flatten().any(|time| *time <= at)
                && it.finished_at.is_none_or(|end| end > at)
                && at >= task.created_at
        });
        let unfinished = unfinished.min_by_key(|it| it.status == TaskStatus::Skipped);
        let is_over = task.finished_at.is_some_and(|end| end <= at);
        let timetable = match self.chain.ledger().record(task.serial).map(|it| &it.kind) {
            Some(RecordKind::Recurring { timetable: Some(it), recurrence, .. })
                if task.revision == 1 && !recurrence.details.from_finish =>
            {
                match recurrence.rule {
                    RecurrenceRule::Cron { .. } => Some((it, start, recurrence.details.starts_at)),
                    RecurrenceRule::Every { start: begins, .. } => {
                        begins.map(|at| (it, at, begins))
                    }
                }
            }
            _ => None,
        };
        let fire = || {
            timetable.map(|(it, begins, _)| {
                let after = start.max(begins).plus_micros(-1).max(task.created_at);
                it.next_after(after).filter(|fire| minute.contains(fire))
            })
        };
        let (found, finding) = (answer.run.as_ref(), answer.finding);
        let is_skip = answer.outline.skipped_with.is_some();
        let is_right = match (closest, unfinished) {
            (Some(due), _) if due <= at => {
                found.is_some_and(|it| it.scheduled_for == due) && !is_skip
            }
            _ if is_skip => skipped.is_some() && found == skipped,
            _ if skipped.is_some_and(|it| it.finished_at >= Some(at))
                && fire().flatten().is_some_and(|fire| fire <= at)
                && !is_over =>
            {
                false
            }
            (Some(due), _) => found.is_some_and(|it| it.scheduled_for == due),
            (None, Some(run)) => found.is_some_and(|it| it.run == run.run),
            _ if at < task.created_at => finding == Finding::NotCreated,
            _ if is_over => finding == Finding::Ended,
            _ if task.recurrence.is_none() => finding == Finding::NoFireTime,
            _ if fire() == Some(None) => {
                let ends_at = task.recurrence.as_ref().and_then(|it| it.details.ends_at);
                match finding {
                    _ if timetable.is_some_and(|it| it.2 > Some(at)) => {
                        finding == Finding::NotStarted
                    }
                    _ if ends_at.is_some_and(|end| end < at) => finding == Finding::Ended,
                    Finding::NoFireTime | Finding::ExcludedDate | Finding::DstGap => true,
                    _ => false,
                }
            }
            _ => !matches!(finding, Finding::Run | Finding::NotCreated | Finding::Expired),
        };
        hold!("S82", is_right, "at {at}: {answer:?}; {task:?}; {runs:?}");
        Ok(())
    }
}

/// The summary says exactly what is true of the run.
fn check_summary(rows: &TaskRows<'_>, life: &Life<'_>, answer: &Answer) -> Verdict {
    let (run, end, id) = (life.run, life.period.end, &rows.task.id);
    let Outline { start, pending, blocker, .. } = answer.outline;
    let expected = life.attempts.first().map(|it| match it.opened_at.since(life.period.start) {
        _ if matches!(run.cause, RunCause::Retry | RunCause::Backfill) => Start::At(it.opened_at),
        _ if it.opened_at < run.scheduled_for => Start::Early,
        delay if delay < SECOND => Start::OnTime,
        delay => Start::Late(delay),
    });
    hold!("S82", start == expected, "{id}: the start is {expected:?}: {answer:?}");

    let is_waiting = matches!(run.status, TaskStatus::Waiting | TaskStatus::Ready);
    let is_ahead =
        run.status == TaskStatus::Waiting && run.attempts == 0 && run.scheduled_for > end;
    let has_cause = answer.spans.last().is_some_and(|it| matches!(it.code, Code::Wait(_)));
    let is_only = life.others.iter().all(|it| it.finished_at.is_some());
    let is_held =
        is_only && rows.task.wait.as_ref().is_some_and(|it| it.code != WaitCode::NoFreeSlot);
    let is_right = match pending {
        None => !is_waiting,
        Some(Pending::MayHaveEnded) => false,
        Some(Pending::NotDue) => is_ahead,
        Some(Pending::Waiting(code)) => {
            is_waiting && !is_ahead && code.is_some() == (has_cause || is_held)
        }
    };
    hold!("S82", is_right, "{id} is not {pending:?}: {answer:?}");

    let mut open = life.unfinished_at(end).filter(|it| it.run < run.run);
    if run.reason_code() == Some(ReasonCode::Overlap)
        && (run.status, run.cause) == (TaskStatus::Skipped, RunCause::Schedule)
        && let Some(other) = open.find(|it| it.cause == RunCause::Schedule)
    {
        let is_timed = other.attempts == 1 && other.started_at.is_some_and(|at| at <= end);
        let is_current = rows.task.spec_changed_at().is_some_and(|at| at <= life.period.start);
        let period_ms = match rows.task.recurrence.as_ref().map(|it| &it.rule) {
            Some(RecurrenceRule::Every { period_ms, .. }) if is_timed && is_current => {
                Some(*period_ms)
            }
            _ => None,
        };
        let found = blocker.map(|it| (it.run, it.took.is_some(), it.period_ms));
        let is_right = found == Some((other.run, is_timed, period_ms));
        hold!("S82", is_right, "{id} was skipped for {other:?}: {answer:?}");
    }
    Ok(())
}

/// A short unexplained wait counts toward the wait next to it, unless that is a pause that ended.
fn check_short_gaps(answer: &Answer) -> Verdict {
    use WaitCode::{PausedCluster, PausedQueue, PausedTask};
    for (index, pair) in answer.spans.windows(2).enumerate() {
        let before = answer.spans[..index].last().map_or(Code::Running, |it| it.code);
        let is_alone = pair[1].code == Code::Running
            && length(&pair[0]) >= SECOND / 10
            && matches!(
                before,
                Code::Running | Code::Wait(PausedTask | PausedQueue | PausedCluster)
            );
        let is_short = pair[0].code == Code::Unknown && length(&pair[0]) < SAMPLE_GAP;
        hold!("S82", !is_short || is_alone, "span {index} is too short: {answer:?}");
    }
    Ok(())
}

/// The latest run has the same spans, a restricted caller sees no names, and a question about the
/// future or about a run that never existed is refused.
fn check_other_questions(rows: &TaskRows<'_>, run: &RunView, answer: &Answer) -> Verdict {
    let task = &rows.task;
    let wrong = [0, task.runs_count + 1].map(|run| Select::Run(RunNumber(run)));
    let mut wrong = wrong.into_iter().chain([Select::At(rows.now.plus_micros(1))]);
    hold!("S82", wrong.all(|it| rows.ask(it, false).is_none()), "{} answers too much", task.id);
    let confined = rows.ask(Select::Run(run.run), true);
    let is_discreet = confined.iter().flat_map(|it| &it.spans).all(|it| {
        it.actor.is_none()
            && it.tasks.iter().all(|id| id.starts_with(&*task.id))
            && it.claims.iter().all(|claim| match claim {
                Claim::Line(LineClaim::SilentWorker(_)) => false,
                Claim::Pause { of, by, note } => {
                    by.is_none() && (*of != Paused::Cluster || note.is_empty())
                }
                _ => true,
            })
    });
    hold!("S82", is_discreet, "a restricted caller sees {confined:?}");
    if run.run.0 == task.runs_count {
        let latest = ask(rows, Select::Latest)?;
        let is_idle =
            task.recurrence.is_some() && (task.finished_at.is_some() || task.paused.is_some());
        let is_same = latest.spans == answer.spans
            && latest.outline == Outline { is_idle, ..answer.outline.clone() };
        hold!("S82", is_same, "{}: the latest run is {latest:?}, not {answer:?}", task.id);
    }
    Ok(())
}
