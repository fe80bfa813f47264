//! Tests that a late or absent leader is told apart from the other causes of a wait.

use alloc::string::String;
use alloc::vec::Vec;

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::AuditAction::{
    Pause, PauseCluster, PauseQueue, Resume, ResumeCluster, ResumeQueue,
};
use dtask_core::state::WaitEvent;
use dtask_core::state::view::WaitCode::{
    Backoff, KeyLimit, NoFreeSlot, NoLeader, QueueLimit, RateLimit,
};
use dtask_core::state::view::{TaskStatus, WaitView};

use super::{History, at, every, one_off, reason, spans};
use crate::why::{Claim, Doubt, Select};

/// Each span as `FROM..TO CODE`.
pub(super) fn codes(history: &History) -> Vec<String> {
    let all = spans(&history.ask(Select::Latest));
    all.iter().filter_map(|it| Some(it.split_once(':')?.0.into())).collect()
}

/// A run whose backoff of unknown length begins at second 0, and that is queued at 20.
fn backing_off(rows: impl FnOnce(&mut History)) -> History {
    let mut history = History::new(one_off());
    history.attempt(None, 0, 0, AttemptOutcome::Interrupted);
    rows(&mut history);
    history.success(0, Some(20), 20, 21);
    history
}

#[test]
fn late_wake_is_no_backoff() {
    assert_eq!(codes(&backing_off(|_| {})), ["0..20 backoff", "20..21 running"]);

    let history = backing_off(|it| it.overdue(5, 21));
    assert_eq!(codes(&history), ["0..5 backoff", "5..20 unknown", "20..21 running"]);
    let span = &history.ask(Select::Latest).spans[1];
    assert_eq!(span.possible, [Backoff]);
    assert!(span.message().contains("the leader was behind"), "{}", span.message());
}

#[test]
fn timer_that_outlasts_a_backlog_explains_it() {
    assert_eq!(codes(&backing_off(|it| it.overdue(5, 15))), ["0..20 backoff", "20..21 running"]);
}

#[test]
fn row_of_a_leader_ends_a_backlog() {
    let history = backing_off(|history| {
        history.wait(-90, WaitEvent::Overdue { is_behind: true });
        history.leader(-60, None, -60);
    });
    assert_eq!(codes(&history), ["0..20 backoff", "20..21 running"]);
}

#[test]
fn backlog_continues_across_an_election() {
    let history = backing_off(|history| {
        history.wait(0, WaitEvent::Overdue { is_behind: true });
        history.leader(10, Some(7), 7);
        history.overdue(10, 21);
    });
    let expected = ["0..7 unknown", "7..10 unknown", "10..20 unknown", "20..21 running"];
    assert_eq!(codes(&history), expected);
}

#[test]
fn end_of_a_backlog_shows_it_if_a_gap_hides_its_start() {
    let history = backing_off(|history| {
        history.gap();
        history.act(-1, ResumeCluster, "", "");
        history.wait(21, WaitEvent::Overdue { is_behind: false });
    });
    assert_eq!(codes(&history), ["0..20 unknown", "20..21 running"]);
    assert!(history.ask(Select::Latest).partial);
}

#[test]
fn later_gap_that_hides_the_start_of_a_backlog_does_not_concern_a_run() {
    let mut history = backing_off(|_| {});
    history.gap();
    history.wait(5_000, WaitEvent::Overdue { is_behind: false });
    assert_eq!(codes(&history), ["0..20 backoff", "20..21 running"]);
}

#[test]
fn backlog_whose_end_a_gap_may_hide_is_not_stated_as_a_fact() {
    let mut history = backing_off(|history| {
        history.wait(-90, WaitEvent::Overdue { is_behind: true });
        history.gap();
        history.act(-1, ResumeCluster, "", "");
    });
    let answer = history.ask(Select::Latest);
    assert_eq!(answer.spans[0].claims[0], Claim::Unknown(Doubt::Gap));
    assert!(answer.partial);
    // The next backlog shows that the first had ended.
    history.overdue(100, 110);
    assert_eq!(codes(&history), ["0..20 backoff", "20..21 running"]);
}

#[test]
fn backlogs_during_an_attempt_do_not_use_up_the_rows_of_a_wait() {
    let mut history = retried();
    history.attempts[0].view.finished_at = Some(at(3_000));
    for start in (0..2_000).step_by(10) {
        history.overdue(start, start + 2);
    }
    history.success(0, Some(3_030), 3_030, 3_031);
    assert_eq!(codes(&history), ["0..3000 running", "3000..3030 backoff", "3030..3031 running"]);
}

#[test]
fn backlogs_past_the_limit_of_rows_make_the_answer_partial() {
    let mut history = History::new(one_off());
    history.attempt(None, 0, 0, AttemptOutcome::Interrupted);
    for start in (0..2_000).step_by(10) {
        history.overdue(start, start + 2);
    }
    history.success(0, Some(2_000), 2_000, 2_001);
    let expected = ["0..990 backoff", "990..992 unknown", "992..2000 unknown"];
    assert_eq!(codes(&history)[..3], expected);
    assert!(history.ask(Select::Latest).partial);
}

pub(super) fn retried() -> History {
    let mut history = History::new(one_off());
    let retry = &mut alloc::sync::Arc::make_mut(&mut history.task.profile).retry;
    (retry.backoff_base_ms, retry.backoff_max_ms) = (10_000, 600_000);
    history.attempt(None, 0, 1, AttemptOutcome::Failed);
    history
}

#[test]
fn late_retry_is_no_backoff_once_its_shortest_delay_has_passed() {
    let mut history = retried();
    history.overdue(2, 31);
    history.success(0, Some(30), 30, 31);
    let expected = ["0..1 running", "1..6 backoff", "6..30 unknown", "30..31 running"];
    assert_eq!(codes(&history), expected);
    assert_eq!(history.ask(Select::Latest).spans[2].possible, [Backoff]);
}

#[test]
fn current_backoff_lasts_until_its_time() {
    let mut history = retried();
    history.wait(2, WaitEvent::Overdue { is_behind: true });
    history.run(0, None, TaskStatus::Waiting, "");
    let (message, since, until) = ("".into(), at(1), Some(at(20)));
    history.task.wait = Some(WaitView { code: Backoff, message, since, until, position: None });
    assert_eq!(codes(&history), ["0..1 running", "1..20 backoff", "20..17280000 unknown"]);
}

#[test]
fn limit_of_the_line_does_not_explain_a_run_that_the_leader_may_not_have_queued() {
    for code in [NoFreeSlot, QueueLimit, RateLimit] {
        let mut history = History::new(every(60));
        history.line(-5, reason(code));
        history.overdue(0, 10);
        history.run(0, Some(30), TaskStatus::Cancelled, "");
        history.line(40, None);
        assert_eq!(codes(&history), ["0..10 unknown", &alloc::format!("10..30 {}", code.name())]);
    }
}

#[test]
fn backlog_does_not_concern_a_run_that_was_queued_at_once() {
    let mut history = History::new(one_off());
    history.line(-5, reason(NoFreeSlot));
    history.overdue(0, 10);
    history.run(0, Some(30), TaskStatus::Cancelled, "");
    history.line(40, None);
    assert_eq!(codes(&history), ["0..30 no_free_slot"]);
}

#[test]
fn outage_does_not_explain_a_timer_that_outlasts_it() {
    let history = backing_off(|it| it.leader(10, Some(5), 5));
    assert_eq!(codes(&history), ["0..20 backoff", "20..21 running"]);
}

#[test]
fn outage_does_not_explain_a_pause_that_outlasts_it() {
    let pauses = [
        (Pause, Resume, "report", "paused_task"),
        (PauseQueue, ResumeQueue, "reports", "paused_queue"),
        (PauseCluster, ResumeCluster, "", "paused_cluster"),
    ];
    for (pause, resume, target, code) in pauses {
        let mut history = History::new(one_off());
        history.act(0, pause, target, "");
        history.leader(10, Some(5), 5);
        history.act(20, resume, target, "");
        history.success(0, Some(if pause == Pause { 20 } else { 0 }), 20, 21);
        assert_eq!(codes(&history), [&alloc::format!("0..20 {code}"), "20..21 running"]);
    }
}

#[test]
fn outage_that_delays_the_report_of_a_failure_is_no_backoff() {
    let mut history = retried();
    history.leader(60, Some(1), 0);
    history.success(0, Some(70), 70, 71);
    let expected = ["0..1 running", "1..60 no_leader", "60..70 backoff", "70..71 running"];
    assert_eq!(codes(&history), expected);
}

#[test]
fn retry_with_a_key_may_have_waited_for_an_outage_that_it_outlasted() {
    let mut history = retried();
    alloc::sync::Arc::make_mut(&mut history.task.profile).key = "customer".into();
    history.leader(11, Some(8), 8);
    history.success(0, Some(70), 70, 71);
    let answer = history.ask(Select::Latest);
    let span = answer.spans.iter().find(|it| it.from == at(8)).expect("a span of the outage");
    assert_eq!((span.to, &span.possible[..]), (at(11), &[Backoff, KeyLimit, NoLeader][..]));
}
