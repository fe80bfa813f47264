//! Tests that a gap in history leads to no false cause.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dtask_core::spec::durable::EntryKind::{Child, Compensation, Event, First, Map, Timer};
use dtask_core::spec::{AttemptOutcome, Overlap, TaskDraft};
use dtask_core::state::AuditAction;
use dtask_core::state::JournalAction::{Ending, Succeeded, Suspended};
use dtask_core::state::view::{TaskStatus, WaitCode, WaitView};

use super::durable::durable;
use super::{History, at, every, one_off, reason, spans};
use crate::why::{Question, Select};

/// Each span of the latest run at second 100, as `FROM..TO CODE`. The answer must be partial.
fn codes(history: &History) -> Vec<String> {
    let question = Question { now: at(100), ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("a valid question");
    assert!(answer.partial, "{answer:?}");
    spans(&answer).iter().filter_map(|span| Some(span.split_once(':')?.0.into())).collect()
}

/// A durable run whose first attempt ends at second 2. A gap hides the rows before that.
fn after_a_gap() -> History {
    let mut history = History::new(durable());
    history.gap();
    history.leader(-5, None, -5);
    history.attempt(Some(0), 0, 2, AttemptOutcome::Interrupted);
    history
}

/// Other tasks of the line wait from second 12 to 40, and a gap follows.
fn add_busy_line_and_gap(history: &mut History) {
    history.line(12, reason(WaitCode::NoFreeSlot));
    history.line(40, None);
    history.gap();
}

#[test]
fn wait_for_a_child_whose_start_is_lost_is_no_backoff() {
    let mut history = after_a_gap();
    history.record(2, "job", Some(Child), Suspended);
    history.record(30, "job", Some(Child), Succeeded);
    history.success(0, Some(30), 30, 31);
    assert_eq!(codes(&history), ["0..2 running", "2..30 children", "30..31 running"]);
}

#[test]
fn wait_for_a_lost_child_is_no_delayed_result_if_no_attempt_follows() {
    let mut history = after_a_gap();
    history.record(2, "job", Some(Child), Suspended);
    history.record(30, "", None, Ending);
    history.run(0, Some(30), TaskStatus::Failed, "deadline");
    assert_eq!(history.ask(Select::Latest).spans[1].possible, [WaitCode::Children]);
}

#[test]
fn finished_sibling_does_not_end_the_wait_for_a_child_whose_start_is_lost() {
    let mut history = after_a_gap();
    history.start(2, "ship/1", Child, 2);
    history.record(2, "ship", Some(Map), Suspended);
    history.record(10, "ship/1", Some(Child), Succeeded);
    history.run(0, None, TaskStatus::Waiting, "");
    let (code, message) = (WaitCode::Children, "".into());
    history.task.wait = Some(WaitView { code, message, since: at(2), until: None, position: None });
    assert_eq!(codes(&history), ["0..2 running", "2..100 children"]);
    let summary = history.ask(Select::Latest).summary;
    assert!(!summary.contains("8s"), "{summary}");
}

#[test]
fn race_whose_entries_are_lost_may_be_one_of_events() {
    let mut history = after_a_gap();
    history.record(2, "reply", Some(First), Suspended);
    history.run(0, None, TaskStatus::Waiting, "");
    assert_eq!(codes(&history), ["0..2 running", "2..100 unknown"]);
}

#[test]
fn sibling_does_not_end_the_wait_for_a_child_whose_end_is_lost() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Interrupted);
    history.start(2, "ship/0", Child, 1);
    history.start(2, "ship/1", Child, 2);
    history.record(2, "ship", Some(Map), Suspended);
    history.record(10, "ship/1", Some(Child), Succeeded);
    add_busy_line_and_gap(&mut history);
    history.success(0, Some(50), 50, 51);
    assert_eq!(codes(&history), ["0..2 running", "2..50 unknown", "50..51 running"]);
    let answer = history.ask(Select::Latest);
    assert_eq!(answer.spans[1].possible, [WaitCode::Children]);
    assert!(!answer.summary.contains("8s"), "{answer:?}");
}

#[test]
fn ending_whose_start_is_lost_is_not_part_of_the_attempt() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
    history.gap();
    history.start(8, "refund", Compensation, 2);
    history.record(30, "refund", Some(Compensation), Succeeded);
    history.run(0, Some(30), TaskStatus::Failed, "declined");
    assert_eq!(codes(&history), ["0..2 running", "2..30 unknown"]);
}

#[test]
fn paused_run_does_not_get_the_reason_of_its_line() {
    let mut history = History::new(one_off());
    history.act(0, AuditAction::Pause, "report", "");
    add_busy_line_and_gap(&mut history);
    history.act(50, AuditAction::Resume, "report", "");
    history.success(0, Some(50), 50, 51);
    assert_eq!(codes(&history), ["0..50 unknown", "50..51 running"]);
}

#[test]
fn run_behind_one_whose_end_is_lost_does_not_get_the_reason_of_its_line() {
    let mut history = History::new(TaskDraft { overlap: Some(Overlap::BufferOne), ..every(60) });
    history.run(-60, None, TaskStatus::Running, "");
    add_busy_line_and_gap(&mut history);
    history.success(0, Some(50), 50, 51);
    assert_eq!(codes(&history), ["0..50 unknown", "50..51 running"]);
    assert_eq!(history.ask(Select::Latest).spans[0].possible, [WaitCode::PreviousRun]);
}

#[test]
fn run_whose_end_is_lost_does_not_hold_one_long_after_the_gap() {
    let mut history = History::new(every(60));
    history.run(-120, None, TaskStatus::Running, "");
    history.gap();
    history.success(-60, Some(-60), -60, -59);
    history.success(0, Some(5), 5, 6);
    let answer = history.ask(Select::Latest);
    assert!(!format!("{:?}", answer.spans).contains("PreviousRun"), "{answer:?}");
}

#[test]
fn lost_ending_after_a_lost_attempt_is_no_backoff() {
    let mut history = History::new(TaskDraft { conditions: durable().conditions, ..every(600) });
    history.attempt(Some(0), 0, 2, AttemptOutcome::Lost);
    history.attempts[0].view.retry_delay_ms = Some(10_000);
    history.gap();
    history.run(0, Some(30), TaskStatus::Failed, "lost");
    assert_eq!(codes(&history), ["0..2 running", "2..30 unknown"]);
}

#[test]
fn finished_sibling_does_not_end_the_wait_of_a_run_that_was_then_cancelled() {
    let mut history = after_a_gap();
    history.start(2, "ship/1", Child, 2);
    history.record(2, "ship", Some(Map), Suspended);
    history.record(10, "ship/1", Some(Child), Succeeded);
    history.record(40, "", None, Ending);
    history.start(40, "refund", Compensation, 3);
    history.record(45, "refund", Some(Compensation), Succeeded);
    history.run(0, Some(45), TaskStatus::Cancelled, "");
    assert_eq!(totals(&history), ["compensated for 5s"]);
}

#[test]
fn undecided_race_with_a_child_may_also_have_an_event_whose_start_is_lost() {
    let mut history = after_a_gap();
    history.start(2, "reply/job", Child, 1);
    history.record(2, "reply", Some(First), Suspended);
    history.run(0, None, TaskStatus::Waiting, "");
    assert_eq!(codes(&history), ["0..2 running", "2..100 unknown"]);
}

#[test]
fn delayed_compensation_is_no_wait_for_children() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
    history.record(2, "", None, Ending);
    history.start(4, "refund", Compensation, 1);
    history.record(9, "refund", Some(Compensation), Succeeded);
    history.run(0, Some(9), TaskStatus::Failed, "declined");
    assert_eq!(totals(&history), ["compensated for 5s"]);
}

#[test]
fn current_compensation_does_not_stand_for_a_lost_wait_for_children() {
    for is_suspended in [false, true] {
        let mut history = History::new(durable());
        history.suspended(0, "pause", Timer);
        history.journal.retain(|_| is_suspended);
        history.gap();
        history.run(0, None, TaskStatus::Waiting, "");
        history.attempts[0].number = u64::MAX;
        let (code, message, since) = (WaitCode::Compensating, "".into(), at(10));
        history.task.wait = Some(WaitView { code, message, since, until: None, position: None });
        assert_eq!(codes(&history), ["0..2 running", "2..100 unknown"]);
    }
}

#[test]
fn lost_wait_for_children_before_a_cancel_is_not_part_of_the_attempt() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Succeeded);
    history.gap();
    history.record(20, "", None, Ending);
    history.start(20, "refund", Compensation, 2);
    history.record(30, "refund", Some(Compensation), Succeeded);
    history.run(0, Some(30), TaskStatus::Cancelled, "");
    assert_eq!(codes(&history), ["0..2 running", "2..20 unknown", "20..30 compensating"]);
}

#[test]
fn current_sleep_needs_no_rows() {
    let mut history = after_a_gap();
    history.attempts[0].number = u64::MAX;
    history.gap();
    history.run(0, None, TaskStatus::Waiting, "");
    let (code, message) = (WaitCode::Sleep, "".into());
    history.task.wait = Some(WaitView { code, message, since: at(2), until: None, position: None });
    let question = Question { now: at(100), ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("a valid question");
    assert!(spans(&answer)[1].starts_with("2..100 sleep"), "{answer:?}");
}

#[test]
fn lost_ending_is_not_part_of_an_attempt_that_is_still_in_memory() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
    history.attempts[0].number = u64::MAX;
    history.gap();
    history.run(0, Some(30), TaskStatus::Failed, "declined");
    assert_eq!(codes(&history), ["0..2 running", "2..30 unknown"]);
}

/// A run with two waits of each kind, and then two compensations.
fn run_with_every_wait() -> History {
    let mut history = History::new(durable());
    let waits = [("a", Timer), ("b", Event), ("c", Timer), ("d", Event)];
    for (opened, (name, kind)) in (0..).step_by(10).zip(waits) {
        history.suspended(opened, name, kind);
        history.record(opened + 10, name, Some(kind), Succeeded);
    }
    for (opened, name, id) in [(40, "e", 1), (50, "f", 2)] {
        history.attempt(Some(opened), opened, opened + 2, AttemptOutcome::Interrupted);
        history.start(opened + 2, name, Child, id);
        history.record(opened + 2, name, Some(Child), Suspended);
        history.record(opened + 10, name, Some(Child), Succeeded);
    }
    history.attempt(Some(60), 60, 62, AttemptOutcome::Failed);
    history.record(62, "", None, Ending);
    for (start, name, id) in [(62, "g", 3), (70, "h", 4)] {
        history.start(start, name, Compensation, id);
        history.record(start + 8, name, Some(Compensation), Succeeded);
    }
    history.run(0, Some(78), TaskStatus::Failed, "declined");
    history
}

/// The parts of the summary that state a total of waits.
fn totals(history: &History) -> Vec<String> {
    let summary = history.ask(Select::Latest).summary;
    let totals = summary.split_once("; it ").map(|(_, totals)| totals.split(" and "));
    totals.into_iter().flatten().map(String::from).collect()
}

#[test]
fn total_of_waits_is_right_or_absent_after_any_gap() {
    let whole = run_with_every_wait();
    let right = totals(&whole);
    assert_eq!(
        right,
        [
            "slept for 16s",
            "waited 16s for events",
            "waited 16s for children",
            "compensated for 16s"
        ]
    );
    for gap in (2..whole.changes).flat_map(|from| (from..whole.changes).map(move |to| from..=to)) {
        let mut history = run_with_every_wait();
        history.journal.retain(|row| !gap.contains(&row.number));
        history.gaps.push(gap.clone());
        let shown = totals(&history);
        assert!(shown.iter().all(|total| right.contains(total)), "{gap:?}: {shown:?}");
    }
}

#[test]
fn gaps_before_and_after_a_run_leave_its_total() {
    let mut history = History::new(durable());
    history.gap();
    history.suspended(0, "pause", Timer);
    history.record(60, "pause", Some(Timer), Succeeded);
    history.success(0, Some(60), 60, 61);
    history.task.last_run = history.runs.pop().map(|row| row.view);
    history.gap();
    assert_eq!(totals(&history), ["slept for 58s"]);
}

#[test]
fn leader_shows_a_pause_whose_audit_row_precedes_a_gap() {
    use AuditAction::{PauseCluster, PauseQueue, ResumeCluster, ResumeQueue};
    for (code, target, pause, resume) in [
        (WaitCode::PausedQueue, "reports", PauseQueue, ResumeQueue),
        (WaitCode::PausedCluster, "", PauseCluster, ResumeCluster),
    ] {
        // The gap can also hide the start of a pause that followed a resume.
        for earlier in [pause, resume] {
            let mut history = History::new(one_off());
            history.act(-60, earlier, target, "");
            history.gap();
            history.leader(-50, None, -50);
            history.line(0, reason(code));
            history.act(20, resume, target, "");
            history.line(22, None);
            history.success(0, Some(0), 30, 31);
            history.gap();
            let answer = history.ask(Select::Latest);
            let spans = answer.spans.iter().map(|span| (span.code.name(), span.to));
            let expected = [(code.name(), at(20)), ("unknown", at(30)), ("running", at(31))];
            assert_eq!(Vec::from_iter(spans), expected, "{earlier:?}");
        }
    }
}
