//! Tests of the spans of a run.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::Ordering;

use dtask_core::id::RunNumber;
use dtask_core::spec::AttemptOutcome::{Failed, Lost, TimedOut};
use dtask_core::spec::{Backoff, Conditions, Overlap, TaskDraft};
use dtask_core::state::AuditAction;
use dtask_core::state::view::{RunCause, TaskStatus, WaitCode, WaitView};

use super::{DAY, History, at, cron, full, one_off, reason, spans, task};
use crate::why::{Answer, Question, ROWS_MAX, SPANS_MAX, Select};

const NIGHTLY: &str = "30 2 * * *";

/// Each span of the latest run as `FROM..TO CODE`.
fn codes(history: &History) -> Vec<String> {
    let spans = spans(&history.ask(Select::Latest));
    spans.iter().filter_map(|span| Some(span.split_once(':')?.0.into())).collect()
}

fn bad_morning() -> History {
    let mut history = History::new(cron(NIGHTLY));
    history.act(-600, AuditAction::PauseQueue, "reports", "db upgrade");
    history.leader(250, Some(0), -30);
    history.act(1_750, AuditAction::ResumeQueue, "reports", "");
    history.line(1_750, full(WaitCode::NoFreeSlot, 8, &[("reindex", 6), ("export", 2)]));
    history.success(0, Some(250), 2_832, 3_016);
    history
}

#[test]
fn late_run_has_a_span_for_each_cause() {
    let answer = bad_morning().ask(Select::At(at(0)));
    assert_eq!(
        answer.summary,
        "run 1, due 2026-12-22 02:30:00 Europe/Paris, started 47m12s late and succeeded"
    );
    let expected = [
        "0..250 no_leader: node 2 took over at 2026-12-22 02:34:10",
        "250..1750 paused_queue: queue reports was paused by ops: \"db upgrade\"",
        "1750..2832 no_free_slot: 8 of 8 slots taken: reindex 6, export 2",
        "2832..3016 running: attempt 1 on w2",
    ];
    assert_eq!(spans(&answer), expected);
    assert_eq!(answer.spans[1].actor.as_deref(), Some("ops"));
    assert_eq!(answer.spans[2].tasks, ["reindex".into(), "export".into()]);
    assert!(!answer.partial);
}

fn confined(history: &History) -> Answer {
    let question = Question { confined: true, ..history.question(Select::Latest) };
    history.try_ask(&question).expect("a valid question")
}

#[test]
fn confined_caller_sees_no_actor_no_other_task_and_no_cluster_note() {
    let mut history = bad_morning();
    history.act(300, AuditAction::PauseCluster, "", "secret");
    history.act(400, AuditAction::ResumeCluster, "", "");
    let (open, hidden) = (history.ask(Select::Latest), confined(&history));
    for word in ["ops", "reindex", "export", "secret"] {
        assert!(format!("{open:?}").contains(word), "{word}");
        assert!(!format!("{hidden:?}").contains(word), "{word}");
    }
    assert_eq!(open.spans.len(), hidden.spans.len());
}

#[test]
fn level_1_shows_attempts_and_possible_pauses_and_nothing_else() {
    let mut history = History::at_level_1(TaskDraft { key: "customer", ..one_off() });
    history.act(100, AuditAction::PauseQueue, "reports", "");
    history.act(200, AuditAction::ResumeQueue, "reports", "");
    history.success(0, None, 300, 310);
    let expected = ["0..100 unknown", "100..200 unknown", "200..300 unknown", "300..310 running"];
    assert_eq!(codes(&history), expected);
    let spans = history.ask(Select::Latest).spans;
    assert_eq!(spans[0].possible, [WaitCode::KeyLimit]);
    assert_eq!(spans[1].possible, [WaitCode::KeyLimit, WaitCode::PausedQueue]);
}

#[test]
fn nothing_is_ruled_out_before_the_level_was_raised() {
    let mut history = History::at_level_1(TaskDraft { key: "customer", ..one_off() });
    history.leader(100, None, 99);
    history.success(0, Some(200), 200, 210);
    assert_eq!(codes(&history), ["0..100 unknown", "100..200 key_limit", "200..210 running"]);
}

#[test]
fn new_leader_ends_the_reason_of_a_line() {
    let mut history = History::new(one_off());
    history.line(0, reason(WaitCode::NoWorkerForType));
    history.leader(100, None, 40);
    history.success(0, Some(0), 200, 210);
    let expected = [
        "0..37 no_worker_for_type",
        "37..100 no_worker_for_type",
        "100..200 unknown",
        "200..210 running",
    ];
    assert_eq!(codes(&history), expected);
    assert_eq!(history.ask(Select::Latest).spans[1].possible, [WaitCode::NoLeader]);
}

#[test]
fn reason_does_not_extend_over_a_gap() {
    let mut history = History::new(one_off());
    history.line(0, reason(WaitCode::NoWorkerForType));
    history.line(50, reason(WaitCode::NoFreeSlot));
    history.gap();
    history.line(100, reason(WaitCode::QueueLimit));
    history.success(0, Some(0), 200, 210);
    history.gap();
    let expected =
        ["0..50 no_worker_for_type", "50..100 unknown", "100..200 queue_limit", "200..210 running"];
    assert_eq!(codes(&history), expected);
    assert!(history.ask(Select::Latest).partial);
}

#[test]
fn unfinished_row_before_a_gap_is_not_believed() {
    let mut history = History::new(cron(NIGHTLY));
    history.line(0, reason(WaitCode::NoFreeSlot));
    history.run(0, None, TaskStatus::Ready, "");
    history.gap();
    let answer = history.ask(Select::Latest);
    assert!(answer.partial && answer.summary.ends_with("may have ended in a gap in history"));
    assert_eq!(codes(&history), ["0..17280000 unknown"]);
}

#[test]
fn run_waited_in_the_line_of_its_spec_at_that_time() {
    let mut history = History::new(cron(NIGHTLY));
    history.line(0, reason(WaitCode::NoWorkerForType));
    history.edit(100, TaskDraft { queue: "fast", ..cron(NIGHTLY) });
    history.line(100, reason(WaitCode::NoFreeSlot));
    history.success(0, Some(100), 200, 210);
    history.edit(DAY, TaskDraft { queue: "other", ..cron(NIGHTLY) });
    let expected = ["0..100 no_worker_for_type", "100..200 no_free_slot", "200..210 running"];
    assert_eq!(codes(&history), expected);
}

#[test]
fn retry_waits_for_its_backoff_and_then_in_its_line() {
    let mut history = History::new(one_off());
    history.attempt(None, 0, 10, Failed);
    history.line(30, reason(WaitCode::NoWorkerForType));
    history.success(0, Some(40), 60, 70);
    let answer = history.ask(Select::Latest);
    assert!(answer.summary.ends_with("started on time and succeeded after 2 attempts"));
    let expected = [
        "0..10 running: attempt 1 on w2 failed",
        "10..40 backoff: it waited to retry after attempt 1",
        "40..60 no_worker_for_type: no worker was accepting type exec in queue reports",
        "60..70 running: attempt 2 on w2",
    ];
    assert_eq!(spans(&answer), expected);
    history.attempts.remove(0);
    assert_eq!(codes(&history), ["0..60 unknown", "60..70 running"]);
    assert!(history.ask(Select::Latest).partial);
}

#[test]
fn several_possible_holds_are_all_named() {
    let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
    let retry = &mut Arc::make_mut(&mut history.task.profile).retry;
    (retry.backoff, retry.backoff_base_ms, retry.backoff_max_ms) = (Backoff::Fixed, 20_000, 50_000);
    history.attempt(None, 0, 10, Failed);
    history.success(0, Some(100), 100, 110);
    assert_eq!(codes(&history)[1..3], ["10..30 backoff", "30..100 unknown"]);
    let possible = &history.ask(Select::Latest).spans[2].possible;
    assert_eq!(*possible, [WaitCode::Backoff, WaitCode::KeyLimit]);
}

#[test]
fn key_limit_of_a_line_applies_to_a_retry_only_once_it_is_in_the_line() {
    let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
    let retry = &mut Arc::make_mut(&mut history.task.profile).retry;
    (retry.backoff_base_ms, retry.backoff_max_ms) = (0, 0);
    history.line(5, reason(WaitCode::KeyLimit));
    history.attempt(None, 0, 10, Failed);
    history.act(50, AuditAction::Pause, &history.task.id.clone(), "");
    history.act(60, AuditAction::Resume, &history.task.id.clone(), "");
    history.success(0, Some(60), 100, 110);
    assert_eq!(
        codes(&history)[1..4],
        ["10..50 unknown", "50..60 paused_task", "60..100 key_limit"]
    );
}

#[test]
fn attempt_that_was_stopped_for_its_timeout_does_not_last_until_a_later_cancel() {
    for outcome in [Failed, TimedOut, Lost] {
        for (cancelled, expected) in [(10, 1), (50, 2)] {
            let mut history = History::new(one_off());
            history.attempt(None, 0, 10, outcome);
            history.attempts[0].view.stop_requested = true;
            history.run(0, Some(cancelled), TaskStatus::Cancelled, "");
            let codes = codes(&history);
            assert_eq!((&*codes[0], codes.len().min(2)), ("0..10 running", expected));
        }
    }
}

#[test]
fn schedule_waits_for_its_jitter_or_its_previous_run() {
    let draft = TaskDraft { overlap: Some(Overlap::BufferAll), ..cron(NIGHTLY) };
    let mut history = History::new(draft);
    history.jitter(60, 20);
    history.success(0, Some(20), 20, DAY + 300);
    assert_eq!(codes(&history), ["0..20 not_due", "20..86700 running"]);
    history.success(DAY, Some(DAY + 300), DAY + 300, DAY + 310);
    let expected = "86400..86700 previous_run: run 1 had not ended";
    assert_eq!(spans(&history.ask(Select::Latest))[0], expected);
}

#[test]
fn task_waits_for_the_upstream_tasks_that_are_unfinished() {
    let mut history = History::at_level_1(one_off());
    let conditions = Conditions { after: ["a".into(), "b".into()].into(), ..Conditions::default() };
    Arc::make_mut(&mut history.task.profile).conditions = Some(conditions.into());
    for (id, end) in [("a", 50), ("b", 90)] {
        let mut upstream = task(TaskDraft { id, ..one_off() });
        (upstream.serial, upstream.runs_count, upstream.finished_at) = (1, 1, Some(at(end)));
        history.upstreams.push(upstream);
    }
    history.success(0, None, 90, 100);
    let expected = ["0..50 dependency: it waited for a, b", "50..90 dependency: it waited for b"];
    assert_eq!(spans(&history.ask(Select::Latest))[..2], expected);
    assert_eq!(spans(&confined(&history))[0], "0..90 dependency: it waited for an upstream task");
}

#[test]
fn trigger_ends_the_pause_of_a_one_off_task() {
    let mut history = History::new(one_off());
    history.line(0, reason(WaitCode::NoWorkerForType));
    history.act(10, AuditAction::Pause, "report", "");
    history.act(20, AuditAction::Trigger, "report", "");
    history.run(0, Some(30), TaskStatus::Failed, "queue_timeout");
    let expected = ["0..10 no_worker_for_type", "10..20 paused_task", "20..30 no_worker_for_type"];
    assert_eq!(codes(&history), expected);
    let end = "failed before it started: it waited for longer than its `queue_timeout`";
    assert!(history.ask(Select::Latest).summary.ends_with(end));
}

#[test]
fn waiting_run_is_explained_until_now_also_without_a_database() {
    let mut history = History::at_level_1(TaskDraft { key: "customer", ..one_off() });
    history.task.last_run = Some(history.run(0, None, TaskStatus::Waiting, "").clone());
    history.runs.clear();
    let (code, message) = (WaitCode::KeyLimit, "task other is ahead".into());
    history.task.wait = Some(WaitView { code, message, since: at(0), until: None, position: None });
    let question = Question { now: at(50), incomplete: true, ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("a valid question");
    assert!(
        answer.summary.ends_with("is waiting for its turn among tasks with its concurrency key")
    );
    let span = "0..50 key_limit: it waited for its turn among tasks with concurrency key customer";
    assert_eq!((spans(&answer), answer.partial), ([span.into()].into(), true));
}

#[test]
fn running_attempt_lasts_until_now() {
    let mut history = History::new(one_off());
    history.attempt(None, 0, 0, Failed);
    history.attempts[0].view.outcome = None;
    history.run(0, None, TaskStatus::Running, "");
    assert_eq!(codes(&history), ["0..17280000 running"]);
}

#[test]
fn manual_retry_does_not_count_the_time_since_its_fire_time() {
    let mut history = History::new(cron(NIGHTLY));
    history.run(0, Some(1), TaskStatus::Cancelled, "");
    history.line(DAY, reason(WaitCode::NoFreeSlot));
    let run = history.success(0, Some(DAY), DAY + 5, DAY + 9);
    (run.cause, run.retry_of) = (RunCause::Retry, Some(RunNumber(1)));
    assert_eq!(codes(&history), ["86400..86405 no_free_slot", "86405..86409 running"]);
}

#[test]
fn limits_on_spans_and_rows_make_the_answer_partial() {
    for seconds_per_code in [1, 2_000] {
        let mut history = History::new(one_off());
        for second in 0..5_000 {
            let codes = [WaitCode::NoFreeSlot, WaitCode::QueueLimit];
            history.line(second, reason(codes[(second / seconds_per_code % 2) as usize]));
        }
        history.success(0, Some(0), 5_000, 5_010);
        let answer = history.ask(Select::Latest);
        assert!(answer.partial && history.rows_read.load(Ordering::Relaxed) <= ROWS_MAX as usize);
        assert_eq!(answer.spans.len(), if seconds_per_code == 1 { SPANS_MAX } else { 3 });
        assert_eq!(answer.spans.last().map(|span| span.to), Some(at(5_010)));
    }
}

#[test]
fn sample_of_a_pause_counts_only_if_the_pause_has_no_audit_row() {
    let mut history = History::new(one_off());
    history.line(0, reason(WaitCode::PausedQueue));
    history.act(50, AuditAction::ResumeQueue, "reports", "");
    history.success(0, Some(0), 52, 60);
    assert_eq!(codes(&history), ["0..50 paused_queue", "50..52 unknown", "52..60 running"]);
}

#[test]
fn finished_run_without_an_end_time_ends_with_its_attempt() {
    let mut history = History::at_level_1(one_off());
    history.success(0, None, 0, 10).finished_at = None;
    assert_eq!(codes(&history), ["0..10 running"]);
    assert_eq!(history.ask(Select::At(at(600))).run, None);
}

#[test]
fn unstarted_run_is_not_blamed_where_a_pause_may_be_unrecorded() {
    let draft = TaskDraft { overlap: Some(Overlap::BufferAll), ..cron(NIGHTLY) };
    let mut history = History::at_level_1(draft);
    history.success(-DAY, None, 100, 300);
    history.success(0, None, 300, 310);
    assert_eq!(codes(&history), ["0..100 unknown", "100..300 previous_run", "300..310 running"]);
}

#[test]
fn unstarted_run_is_not_blamed_after_a_gap_that_may_hide_a_pause() {
    let mut history =
        History::new(TaskDraft { overlap: Some(Overlap::BufferAll), ..cron(NIGHTLY) });
    history.gap();
    history.leader(50, None, 50);
    history.success(-DAY, None, 100, 300);
    history.success(0, None, 300, 310);
    let mut blamed = codes(&history);
    blamed.retain(|span| span.ends_with("previous_run"));
    assert_eq!(blamed, ["100..300 previous_run"]);
}

#[test]
fn queued_backfill_has_spans() {
    let mut history = History::new(cron(NIGHTLY));
    history.line(0, reason(WaitCode::NoFreeSlot));
    history.run(-DAY, None, TaskStatus::Ready, "").cause = RunCause::Backfill;
    assert_eq!(codes(&history), ["0..17280000 no_free_slot"]);
}
