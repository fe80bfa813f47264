//! S82: checks the answers in `examples.txt`, whose histories a random cluster rarely writes.

use dtask_core::id::{NodeId, RunNumber};
use dtask_core::spec::AttemptOutcome::{Failed, Succeeded};
use dtask_core::spec::{NewTask, Profile, Schedule, TaskDraft};
use dtask_core::state::outbox::{AuditRow, HistoryBatch, HistoryGap, WaitRow};
use dtask_core::state::view::{RunCause, TaskStatus, TaskView};
use dtask_core::state::{
    AuditAction, AuditEntry, LineReason, ScheduleFields, WaitEntry, WaitEvent,
};
use dtask_core::time::Timestamp;
use dtask_explain::why::{Answer, Select};

use super::rows::TaskRows;
use crate::check::chain::CommittedLog;
use crate::check::{Verdict, hold};
use crate::world::history::HistoryDb;

const START: Timestamp = Timestamp::from_seconds(20_000 * 86_400);

/// The rows of a real cluster supply the fields that an example leaves out.
pub(in crate::world) fn s82_examples_hold(log: &CommittedLog, real: &HistoryDb) -> Verdict {
    let rows = real.runs().next().cloned().zip(real.attempts().next().cloned());
    let (mut run, mut attempt) = rows.expect("a schedule has run");
    // The real attempt's times are far from those of the examples.
    attempt.view.backoff = None;
    let rows = || TaskRows::of(log, real, run.incarnation).expect("history has the schedule");
    let (mut task, mut db, mut tries) = (rows().task, HistoryDb::default(), 0);
    (task.last_run, task.finished_at, task.next_run_at, task.wait) = (None, None, None, None);
    let lines =
        include_str!("examples.txt").lines().filter(|it| it.starts_with(char::is_alphabetic));
    let all = lines.flat_map(|it| it.split("; ")).map(|it| it.split_once(" x").unwrap_or((it, "")));
    let all = all.flat_map(|(text, n)| (0..n.parse().unwrap_or(1)).map(move |nth| (text, nth)));
    for ((statement, nth), number) in all.zip(1..) {
        let (command, wanted) = statement.split_once(" => ").unwrap_or((statement, ""));
        let (words, mut batch) = (Vec::from_iter(command.split(' ')), HistoryBatch::default());
        let micros = |it: f64| START.plus_micros((it * 1e6) as i64 + i64::from(nth) * 10_000_000);
        let times = [1, 2, 3].map(|place| words.get(place)?.parse().ok().map(micros));
        let (at, has) = (times[0].unwrap_or(START), |word| words.contains(&word));
        let action = AuditAction::ALL.iter().find(|it| it.0 == words[0]).map(|it| it.1);
        let edited = |task: &TaskView| fields(task).filter(|_| has("update")).map(Box::new);
        let (before, mut event, dropped) = (edited(&task), None, Default::default());
        match words[0] {
            "task" | "update" => {
                let (cron, queue) = (command.split('"').nth(1), if has("b") { "b" } else { "a" });
                let mut draft = TaskDraft { id: "t", kind: "k", queue, cron, ..Default::default() };
                draft.timezone = has("Paris").then_some("Europe/Paris");
                draft.every_ms = has("every").then_some(20_000);
                let NewTask { profile, schedule, .. } = draft.check().expect("the task is valid");
                let rule = if let Schedule::Recurring(it) = schedule { Some(*it) } else { None };
                (task.profile, task.recurrence) = (profile.into(), rule);
                (task.revision, task.edited_at) = (task.revision + 1, Some(at));
                if has("task") {
                    (task.revision, task.runs_count, db) = (1, 0, HistoryDb::default());
                    (task.created_at, task.updated_at, task.edited_at) = (at, at, None);
                }
            }
            "leader" => {
                let (node, overdue_since, last_active_at, is_stall) = (NodeId(1), None, at, false);
                event = Some(WaitEvent::Leader { node, overdue_since, last_active_at, is_stall });
            }
            "line" => {
                let codes = LineReason::CODES.into_iter().filter(|it| has(it.name()));
                let (limit, detail) = (nth + 1, Some(Default::default()));
                let code = codes.cycle().nth(nth as usize);
                let reason = code.map(|it| LineReason { limit, detail, ..LineReason::new(it) });
                let line = format!("{}:k", task.profile.queue).into();
                event = Some(WaitEvent::Line { line, reason });
            }
            "gap" => batch.gap = Some(HistoryGap { from: number, to: number, dropped }),
            "attempt" => {
                let (it, next) = (&mut attempt.view, RunNumber(task.runs_count + 1));
                (attempt.number, attempt.incarnation, tries) = (number, task.serial, tries + 1);
                (it.token.0, it.run, it.attempt, it.worker) = (number, next, tries, "w".into());
                [it.ready_at, it.started_at, it.finished_at] = times;
                let outcome = if has("failed") { Failed } else { Succeeded };
                (it.opened_at, it.outcome) = (times[1].unwrap_or(at), Some(outcome));
                batch.attempts.push(attempt.clone());
            }
            "run" => {
                let it = &mut run.view;
                (run.number, task.runs_count) = (number, task.runs_count + 1);
                let end = if tries == 0 { TaskStatus::Cancelled } else { TaskStatus::Succeeded };
                let own = (times[1].map_or(TaskStatus::Waiting, |_| end), "".into());
                let missed = has("missed").then(|| (TaskStatus::Skipped, "misfire; 3 more".into()));
                (it.status, it.reason) = missed.unwrap_or(own);
                let cause = fields(&task).map_or(RunCause::Submit, |_| RunCause::Schedule);
                it.cause = if has("backfill") { RunCause::Backfill } else { cause };
                (it.run.0, it.attempts, tries) = (task.runs_count, tries, 0);
                (it.scheduled_for, it.started_at, it.finished_at) = (at, None, times[1]);
                batch.runs.push(run.clone());
            }
            "at" | "why" => {
                let select = if has("at") { Select::At(at) } else { Select::Latest };
                let now = times[usize::from(has("at"))].unwrap_or_else(|| micros(1e5));
                let answer = super::ask(&rows().replaced(task.clone(), &db, now), select)?;
                let text = fields_of(&answer);
                let is_true = |it: &str| text.contains(it.trim_matches('!')) != it.starts_with('!');
                hold!("S82", wanted.split(" & ").all(is_true), "`{statement}` gives {text}");
            }
            _ => assert!(action.is_some(), "`{statement}` is not a statement"),
        }
        let (by, target, detail, after) = ("ops".into(), task.id.clone(), "".into(), edited(&task));
        let row = action.map(|action| AuditEntry {
            at,
            by,
            action,
            target,
            detail,
            before,
            after,
            bulk: None,
        });
        batch.audit_entries.extend(row.map(|entry| AuditRow { number, entry }));
        batch.waits.extend(event.map(|event| WaitRow { number, entry: WaitEntry { at, event } }));
        let batch = if has("lost") { HistoryBatch::default() } else { batch };
        db.open(batch.cluster, 0).and_then(|_| db.store(&batch)).expect("the cursor stays at 0");
    }
    Ok(())
}

/// The fields of an answer, without its wording.
fn fields_of(answer: &Answer) -> String {
    let Answer { outline, finding, run, spans, partial, .. } = answer;
    let starts = spans.iter().map(|it| (it.from.since(START).as_secs_f64(), it.code.name()));
    let starts = Vec::from_iter(starts.map(|(at, code)| format!("{at} {code}"))).join(" ");
    let claims = Vec::from_iter(spans.iter().flat_map(|it| &it.claims));
    let run = run.as_ref().map_or(0, |it| it.run.0);
    format!("[{starts}] {finding:?} run={run} partial={partial} {claims:?} {outline:?}")
}

fn fields(task: &TaskView) -> Option<ScheduleFields> {
    let TaskView { serial: incarnation, revision, priority, .. } = *task;
    let Profile { kind, queue, key, .. } = (*task.profile).clone();
    let (needs, recurrence) = (Default::default(), task.recurrence.clone()?);
    Some(ScheduleFields { incarnation, revision, kind, queue, key, priority, needs, recurrence })
}
