//! Tests that a run which may have been paused does not get the reason of its line.

use alloc::string::String;
use alloc::vec::Vec;

use dtask_core::spec::{AttemptOutcome, Overlap, TaskDraft};
use dtask_core::state::AuditAction::{Pause, PauseQueue, Resume};
use dtask_core::state::view::{PauseView, RunCause, TaskStatus, WaitCode};

use super::{History, at, every, one_off, reason, spans};
use crate::why::{Code, Question, Select, evidence};

const EXPLAINED: &str = "0..30 no_free_slot";
const DOUBTED: &str = "0..30 unknown: history may lack earlier changes to the task; it may have \
                       waited for the task to be resumed";

/// What history has of the time from second -100, when the task is created, to second -50.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Past {
    Recorded,
    Gap,
    Level1,
}

const PASTS: [Past; 3] = [Past::Recorded, Past::Gap, Past::Level1];

/// A task whose line has no free slot from second 0 on.
fn behind_a_busy_line(draft: TaskDraft<'_>, past: Past) -> History {
    let mut history =
        if past == Past::Level1 { History::at_level_1(draft) } else { History::new(draft) };
    history.task.created_at = at(-100);
    if past == Past::Gap {
        history.gap();
    }
    history.leader(-50, None, -50);
    history.leader(-5, None, -5);
    history.line(0, reason(WaitCode::NoFreeSlot));
    history
}

fn cancel(history: &mut History) {
    history.line(30, None);
    history.run(0, Some(30), TaskStatus::Cancelled, "");
}

fn first_span(history: &History) -> String {
    spans(&history.ask(Select::Latest)).remove(0)
}

fn assert_explained(history: &History, past: Past) {
    let first = first_span(history);
    assert!(first.starts_with(EXPLAINED), "{past:?}: {first}");
}

fn assert_explained_only_if_recorded(history: &History, past: Past) {
    if past == Past::Recorded {
        assert_explained(history, past);
    } else {
        assert_eq!(first_span(history), DOUBTED, "{past:?}");
    }
    assert_eq!(history.ask(Select::Latest).partial, past == Past::Gap, "{past:?}");
}

#[test]
fn resume_may_end_a_pause_that_history_lacks() {
    for (draft, past) in PASTS.into_iter().flat_map(|past| [(one_off(), past), (every(60), past)]) {
        let mut history = behind_a_busy_line(draft, past);
        // A resume is also audited if the task was not paused.
        history.act(30, Resume, "report", "");
        history.line(30, None);
        history.success(0, (past != Past::Recorded).then_some(30), 30, 31);
        assert_explained_only_if_recorded(&history, past);
    }
}

#[test]
fn resume_may_end_a_pause_whose_row_has_expired() {
    let mut history = behind_a_busy_line(one_off(), Past::Recorded);
    history.act(30, Resume, "report", "");
    history.line(30, None);
    history.success(0, Some(30), 30, 31);
    for (second, expected) in [(-100, EXPLAINED), (-50, DOUBTED)] {
        let audited_since = Some(at(second));
        let question = Question { audited_since, ..history.question(Select::Latest) };
        let first = spans(&history.try_ask(&question).expect("an answer")).remove(0);
        assert!(first.starts_with(expected), "{second}: {first}");
    }
}

#[test]
fn pause_may_repeat_one_that_history_lacks() {
    for past in PASTS {
        let mut history = behind_a_busy_line(one_off(), past);
        history.act(30, Pause, "report", "");
        history.act(50, Resume, "report", "");
        history.line(50, None);
        history.success(0, Some(50), 50, 51);
        assert_explained_only_if_recorded(&history, past);
    }
}

#[test]
fn cancelled_task_may_have_been_paused() {
    for past in PASTS {
        let mut history = behind_a_busy_line(one_off(), past);
        history.task.finished_at = Some(at(30));
        cancel(&mut history);
        assert_explained_only_if_recorded(&history, past);
    }
}

#[test]
fn cancelled_task_may_have_been_paused_although_it_ran_again() {
    for past in [Past::Gap, Past::Level1] {
        let mut history = behind_a_busy_line(one_off(), past);
        cancel(&mut history);
        let first = history.ask(Select::Latest).run.expect("a run").run;
        history.success(60, Some(60), 60, 61).cause = RunCause::Trigger;
        history.task.finished_at = Some(at(61));
        assert_eq!(spans(&history.ask(Select::Run(first))), [DOUBTED], "{past:?}");
    }
}

#[test]
fn run_that_started_without_a_resume_was_not_paused() {
    for past in PASTS {
        let mut history = behind_a_busy_line(one_off(), past);
        history.line(30, None);
        history.success(0, None, 30, 31);
        assert_explained(&history, past);
    }
}

#[test]
fn schedule_that_fired_was_not_paused() {
    for past in PASTS {
        let mut history = behind_a_busy_line(every(60), past);
        cancel(&mut history);
        assert_explained(&history, past);
    }
}

#[test]
fn schedule_was_not_paused_when_an_earlier_run_started() {
    for past in PASTS {
        let mut history = behind_a_busy_line(every(20), past);
        history.success(-20, Some(-20), -20, -19);
        history.act(30, Pause, "report", "");
        history.act(50, Resume, "report", "");
        history.line(50, None);
        history.success(0, Some(50), 50, 51);
        assert_explained(&history, past);
    }
}

#[test]
fn task_was_not_paused_when_an_earlier_attempt_started() {
    for past in PASTS {
        let mut history = behind_a_busy_line(one_off(), past);
        history.attempt(Some(0), 0, 2, AttemptOutcome::Lost);
        history.attempts[0].view.retry_delay_ms = Some(3_000);
        cancel(&mut history);
        let spans = spans(&history.ask(Select::Latest));
        assert!(spans.iter().any(|it| it.starts_with("5..30 no_free_slot")), "{past:?}: {spans:?}");
    }
}

#[test]
fn paused_queue_holds_a_run_whose_task_may_also_be_paused() {
    let mut history = behind_a_busy_line(one_off(), Past::Gap);
    history.act(0, PauseQueue, "reports", "");
    cancel(&mut history);
    let answer = history.ask(Select::Latest);
    let span = &answer.spans[0];
    let expected = (Code::Wait(WaitCode::PausedQueue), &[WaitCode::PausedTask][..]);
    assert_eq!((span.code, &span.possible[..]), expected, "{answer:?}");
    assert!(answer.partial);
}

#[test]
fn pause_that_no_resume_follows_leaves_the_earlier_reason() {
    for past in PASTS {
        let mut history = behind_a_busy_line(one_off(), past);
        history.act(30, Pause, "report", "");
        history.line(30, None);
        history.run(0, None, TaskStatus::Waiting, "");
        history.task.paused = Some(PauseView { since: at(30), note: "".into() });
        assert_explained(&history, past);

        let mut history = behind_a_busy_line(every(60), past);
        history.act(30, Pause, "report", "");
        history.line(30, None);
        history.run(0, Some(50), TaskStatus::Cancelled, "");
        assert_explained(&history, past);
    }
}

#[test]
fn missed_fire_time_did_not_wait_for_another_that_the_same_resume_ran() {
    for past in [Past::Gap, Past::Level1] {
        let draft = TaskDraft { overlap: Some(Overlap::BufferAll), ..every(20) };
        let mut history = behind_a_busy_line(draft, past);
        history.act(30, Resume, "report", "");
        history.line(30, None);
        history.success(-20, Some(30), 30, 40);
        history.success(0, Some(40), 40, 41);
        let answer = history.ask(Select::Latest);
        let codes = Vec::from_iter(answer.spans.iter().map(|span| span.code.name()));
        assert_eq!(codes, ["unknown", "previous_run", "running"], "{past:?}");
        assert_eq!(answer.spans[0].possible, [WaitCode::PreviousRun, WaitCode::PausedTask]);
    }
}

#[test]
fn run_may_be_paused_after_the_last_pause_row_that_is_read() {
    let mut history = behind_a_busy_line(one_off(), Past::Recorded);
    for _ in 0..=evidence::ROWS {
        history.act(0, Pause, "report", "");
    }
    cancel(&mut history);
    let answer = history.ask(Select::Latest);
    assert_eq!((answer.spans[0].code, answer.partial), (Code::Unknown, true), "{answer:?}");
}
