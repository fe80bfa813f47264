//! Tests of the names and numbers in spans, and of the waits of a workflow's steps.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dtask_core::spec::AttemptOutcome::Failed;
use dtask_core::spec::{Conditions, TaskDraft, WorkerRequirements};
use dtask_core::state::view::WaitCode::{KeyLimit, NoFreeSlot, NoLeader, QueueLimit};
use dtask_core::state::view::{TaskStatus, WaitCode};
use dtask_core::state::{AuditAction, LineDetail, LineReason, WaitEvent, key_line_name};

use super::{History, at, full, one_off, reason, spans};
use crate::why::{Code, Question, Select};

/// The message of a run that waited 20 s for one reason.
fn message(mut history: History, reason: LineReason) -> String {
    history.line(-60, reason);
    history.success(0, Some(0), 20, 30);
    history.ask(Select::Latest).spans.remove(0).message()
}

#[test]
fn rows_of_level_2_give_no_names_and_no_numbers() {
    for (code, expected) in [
        (NoFreeSlot, "every matching worker was busy, reserved or not responding"),
        (QueueLimit, "queue reports was at its concurrency limit"),
    ] {
        let old = LineReason { detail: None, ..full(code, 1, &[("finished", 1)]) };
        assert_eq!(message(History::new(one_off()), old), expected);
    }
}

#[test]
fn reason_of_level_2_is_not_believed_just_before_the_next_one() {
    let mut history = History::new(one_off());
    history.line(0, LineReason::new(QueueLimit));
    history.line(10, LineReason::new(NoFreeSlot));
    history.success(0, Some(0), 20, 30);
    let spans = history.ask(Select::Latest).spans;
    assert!(spans[0].to < at(8) && spans[1].code == Code::Unknown, "{spans:?}");
}

#[test]
fn each_holder_is_named_for_its_own_time() {
    let mut history = History::new(one_off());
    for (second, holders) in
        [(-20, &[("a", 1)][..]), (-9, &[("b", 1)]), (9, &[]), (10, &[("c", 1)])]
    {
        history.line(second, full(QueueLimit, 1, holders));
    }
    history.success(0, Some(0), 20, 30);
    let expected = [
        "0..9 queue_limit: queue reports was at its concurrency limit of 1: b 1",
        "9..20 queue_limit: queue reports was at its concurrency limit of 1: c 1",
    ];
    assert_eq!(spans(&history.ask(Select::Latest))[..2], expected);
}

#[test]
fn open_row_is_not_believed_for_a_wait_that_began_after_its_last_certain_sample() {
    let mut history = History::new(one_off());
    history.line(-60, full(QueueLimit, 1, &[("a", 1)]));
    history.run(0, None, TaskStatus::Ready, "");
    for (now, expected) in [(2, Code::Unknown), (4, Code::Wait(QueueLimit))] {
        let question = Question { now: at(now), ..history.question(Select::Latest) };
        let answer = history.try_ask(&question).expect("a valid question");
        assert_eq!(Vec::from_iter(answer.spans.iter().map(|it| it.code)), [expected]);
    }
}

#[test]
fn limit_does_not_outlast_the_leader_that_saw_it() {
    let mut history = History::new(one_off());
    history.line(0, full(QueueLimit, 1, &[("a", 1)]));
    history.leader(100, None, 40);
    history.success(0, Some(0), 100, 110);
    let answer = history.ask(Select::Latest);
    assert!(answer.spans[0].to < at(38), "{answer:?}");
    let rest = &answer.spans[1];
    assert_eq!((rest.code, &rest.possible[..]), (Code::Unknown, &[QueueLimit, NoLeader][..]));
}

#[test]
fn reserved_slots_silent_workers_and_higher_priorities_are_named() {
    let (silent, reserved_for) = (["w1".into()].into(), Some("train".into()));
    let detail = Some(LineDetail { silent, reserved_for, priority: 7 });
    let reason = LineReason { used: 1, detail, ..full(NoFreeSlot, 4, &[("a", 1)]) };
    let expected = "no matching worker had room for it: a 1; free slots were reserved for task \
                    train; worker w1 was not responding";
    for (priority, end) in [(7, ""), (6, "; runs with priority 7 were ahead of it")] {
        let mut history = History::new(one_off());
        history.task.priority = priority;
        assert_eq!(message(history, reason.clone()), [expected, end].concat());
    }
}

#[test]
fn missing_label_is_named() {
    let mut history = History::new(one_off());
    let needs = WorkerRequirements { require: ["gpu=a100".into()].into(), ..Default::default() };
    Arc::make_mut(&mut history.task.profile).conditions =
        Some(Conditions { needs, ..Conditions::default() }.into());
    assert!(message(history, reason(WaitCode::NoWorkerForLabels)).ends_with("had gpu=a100"));
}

#[test]
fn key_is_named_with_its_holder() {
    let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
    for (second, reason) in [(0, Some(full(KeyLimit, 0, &[("a", 1)]))), (10, None)] {
        history
            .wait(second, WaitEvent::Line { line: key_line_name("reports", "customer"), reason });
    }
    history.success(0, Some(20), 20, 30);
    let expected = [
        "0..10 key_limit: concurrency key customer was at its limit: a 1",
        "10..20 key_limit: it waited for its turn among tasks with concurrency key customer",
    ];
    assert_eq!(spans(&history.ask(Select::Latest))[..2], expected);
}

#[test]
fn rate_and_order_of_a_key_are_told_apart() {
    let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
    let rate = Some(dtask_core::spec::Rate { starts: 5, period_ms: 60_000 });
    let own = history.task.id.clone();
    for (second, rate, first) in [(0, None, Some("a".into())), (10, rate, Some(own))] {
        let detail = Some(LineDetail { reserved_for: first, ..LineDetail::default() });
        let reason = Some(LineReason { rate, detail, ..LineReason::new(KeyLimit) });
        let line = key_line_name("reports", "customer");
        history.wait(second, WaitEvent::Line { line, reason });
    }
    history.wait(20, WaitEvent::Line { line: key_line_name("reports", "customer"), reason: None });
    history.success(0, Some(20), 20, 30);
    let expected = [
        "0..10 key_limit: runs of concurrency key customer start in order, and task a was ahead of it",
        "10..20 key_limit: concurrency key customer was at its rate limit of 5/1m",
    ];
    assert_eq!(spans(&history.ask(Select::Latest))[..2], expected);
}

/// A run that was cancelled after 60 s behind its key, which had another reason every 10 s.
fn cancelled_behind_its_key() -> History {
    let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
    let own = history.task.id.clone();
    let rate = Some(dtask_core::spec::Rate { starts: 5, period_ms: 60_000 });
    let paced = |rate, reserved_for| {
        let detail = Some(LineDetail { reserved_for, ..LineDetail::default() });
        Some(LineReason { rate, detail, ..LineReason::new(KeyLimit) })
    };
    let reasons = [
        Some(full(KeyLimit, 0, &[("a", 1)])),
        paced(None, Some("b".into())),
        paced(rate, None),
        paced(None, Some(own)),
        paced(None, None),
        None,
    ];
    for (second, reason) in (0..).step_by(10).zip(reasons) {
        let line = key_line_name("reports", "customer");
        history.wait(second, WaitEvent::Line { line, reason });
    }
    history.run(0, Some(60), TaskStatus::Cancelled, "");
    history
}

#[test]
fn closed_key_explains_a_run_that_never_started() {
    let answer = cancelled_behind_its_key().ask(Select::Latest);
    let expected = [
        "0..10 key_limit: concurrency key customer was at its limit: a 1",
        "10..20 key_limit: runs of concurrency key customer start in order, and task b was ahead of it",
        "20..30 key_limit: concurrency key customer was at its rate limit of 5/1m",
    ];
    assert_eq!(spans(&answer)[..3], expected);
    // The key may have been open to this run, with the others waiting for it.
    let [rest] = &answer.spans[3..] else { panic!("{answer:?}") };
    assert_eq!((rest.code, &rest.possible[..]), (Code::Unknown, &[KeyLimit][..]));
}

#[test]
fn closed_key_has_no_names_for_a_confined_caller() {
    let history = cancelled_behind_its_key();
    let question = Question { confined: true, ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("an answer");
    let expected =
        "0..20 key_limit: it waited for its turn among tasks with concurrency key customer";
    assert_eq!(spans(&answer)[0], expected);
}

#[test]
fn unread_rows_of_a_key_count_only_if_they_could_explain_a_wait() {
    for has_started in [false, true] {
        let mut history = History::new(TaskDraft { key: "customer", ..one_off() });
        for second in 0..300 {
            let reason = Some(full(KeyLimit, 0, &[("a", 1)]));
            let line = key_line_name("reports", "customer");
            history.wait(second, WaitEvent::Line { line, reason });
        }
        if has_started {
            history.success(0, Some(399), 400, 410);
        } else {
            history.run(0, Some(400), TaskStatus::Cancelled, "");
        }
        let answer = history.ask(Select::Latest);
        assert_eq!(answer.partial, !has_started, "{answer:?}");
    }
}

#[test]
fn time_between_a_stopped_attempt_and_a_cancel_is_unknown() {
    let mut history = History::new(one_off());
    history.attempt(None, 0, 10, Failed);
    history.attempts[0].view.stop_requested = true;
    history.run(0, Some(35), TaskStatus::Cancelled, "");
    let spans = history.ask(Select::Latest).spans;
    assert_eq!((spans[0].to, spans[1].code), (at(10), Code::Unknown));
}

#[test]
fn workflow_shows_the_waits_of_its_steps() {
    let mut step = History::new(one_off());
    (step.task.id, step.task.created_at) = ("report~1~load".into(), at(5));
    step.act(-60, AuditAction::PauseQueue, "reports", "");
    step.act(43, AuditAction::ResumeQueue, "reports", "");
    step.success(5, Some(5), 43, 50);
    let mut history = History::new(one_off());
    history.success(0, None, 0, 50);
    history.attempts[0].view.worker = Box::default();
    history.steps.push(step);
    let answer = history.ask(Select::Latest);
    let expected = [
        "0..5 running: attempt 1",
        "5..43 paused_queue: step load: queue reports was paused by ops",
        "43..50 running: attempt 1",
    ];
    assert_eq!(spans(&answer), expected);
    assert_eq!(answer.spans[1].tasks, ["report~1~load".into()]);
    let end = "UTC, succeeded; step load waited 38s for its queue to be resumed";
    assert!(answer.summary.ends_with(end), "{}", answer.summary);
}

#[test]
fn too_many_spans_lose_their_details_first() {
    let mut history = History::new(one_off());
    for number in 0..300 {
        history.line(number * 10, full(QueueLimit, 1, &[(&alloc::format!("t{number}"), 1)]));
    }
    history.success(0, Some(0), 3_000, 3_010);
    let expected = "0..3000 queue_limit: it waited for its queue's concurrency limit";
    assert_eq!(spans(&history.ask(Select::Latest))[0], expected);
}
