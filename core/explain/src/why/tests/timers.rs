//! Tests that a jitter, a backoff, a sleep or a timeout explains only the time until it expired.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dtask_core::spec::AttemptOutcome::{Failed, Interrupted, Lost};
use dtask_core::spec::TaskDraft;
use dtask_core::spec::durable::EntryKind::{self, Event, Timer};
use dtask_core::state::AuditAction::{Pause, Resume, Trigger};
use dtask_core::state::JournalAction::{self, Diverged, Succeeded, Suspended, TimedOut, Waiting};
use dtask_core::state::WaitEvent;
use dtask_core::state::view::{BackoffView, TaskStatus, WaitCode, WaitView};

use super::durable::durable;
use super::overdue::retried;
use super::{DAY, History, at, every, one_off, reason};
use crate::why::{Answer, Claim, Code, Doubt, Question, Select};

/// Each span of a wait as `FROM..TO CODE`, followed by `?CODE` for each possible cause and by its
/// caveat in parentheses.
fn waits_of(answer: &Answer) -> Vec<String> {
    let second = |time: dtask_core::time::Timestamp| time.since(at(0)).as_secs();
    let waits = answer.spans.iter().filter(|it| it.code != Code::Running);
    waits
        .map(|it| {
            let possible =
                String::from_iter(it.possible.iter().map(|it| format!(" ?{}", it.name())));
            let caveat = String::from_iter(it.claims.iter().filter_map(|claim| match claim {
                Claim::Caveat(caveat) => Some(format!(" ({caveat:?})")),
                _ => None,
            }));
            format!("{}..{} {}{possible}{caveat}", second(it.from), second(it.to), it.code.name())
        })
        .collect()
}

/// Adds a last attempt, which starts as it is queued at `second`, and returns the run's waits.
fn waits_until(mut history: History, second: i64) -> Vec<String> {
    history.success(0, Some(second), second, second + 1);
    waits_of(&history.ask(Select::Latest))
}

fn with_key(mut history: History) -> History {
    Arc::make_mut(&mut history.task.profile).key = "customer".into();
    history
}

/// A schedule with a minute of jitter, whose run for second 0 is due at 20.
fn jittered(mut history: History) -> History {
    history.jitter(60, 20);
    history
}

/// A run that fails at second 1, and records that it is due again at 20.
fn due_again() -> History {
    let mut history = retried();
    history.attempts[0].view.backoff = Some(BackoffView { from: at(1), until: at(20) });
    history
}

/// A run that is suspended at second 2 for an entry that is due at 20.
fn suspended(kind: EntryKind) -> History {
    let mut history = History::new(durable());
    history.suspended(0, "entry", kind);
    history.journal[0].change.due = Some(at(20));
    history
}

fn settled(mut history: History, second: i64, action: JournalAction) -> Vec<String> {
    history.record(second, "entry", history.journal[0].change.kind, action);
    waits_until(history, second)
}

#[test]
fn outage_explains_a_scheduled_run_only_after_its_jitter() {
    for level in [History::at_level_3, History::new] {
        let mut history = jittered(level(every(600)));
        history.leader(50, Some(5), 5);
        assert_eq!(waits_until(history, 50), ["0..20 not_due", "20..50 no_leader"]);
    }
}

#[test]
fn late_leader_is_no_jitter_at_any_level() {
    for level in [History::at_level_3, History::new] {
        let history = jittered(level(every(600)));
        assert_eq!(waits_until(history, 50), ["0..20 not_due", "20..50 unknown"]);
    }
}

#[test]
fn jitter_and_backoff_are_told_apart_from_a_key() {
    let history = || with_key(jittered(History::new(every(600))));
    assert_eq!(waits_until(history(), 50), ["0..20 not_due", "20..50 key_limit"]);
    assert_eq!(waits_until(history(), 21), ["0..21 not_due"]);
    assert_eq!(waits_until(with_key(due_again()), 50), ["1..20 backoff", "20..50 key_limit"]);
    assert_eq!(waits_until(with_key(due_again()), 21), ["1..21 backoff"]);
}

#[test]
fn jitter_is_not_computed_if_an_edit_may_have_preceded_a_late_fire() {
    let mut history = jittered(History::new(every(600)));
    history.edit(1, TaskDraft { jitter_ms: Some(90_000), ..every(600) });
    history.leader(80, Some(5), 5);
    assert_eq!(
        waits_until(history, 80).last().expect("a span"),
        "5..80 unknown ?not_due ?no_leader"
    );
}

#[test]
fn outage_explains_a_retry_only_from_its_recorded_time() {
    let mut history = due_again();
    history.leader(50, Some(2), 2);
    assert_eq!(waits_until(history, 50), ["1..20 backoff", "20..50 no_leader"]);
}

#[test]
fn retry_without_a_recorded_time_became_due_at_an_unknown_time_of_an_outage() {
    let mut history = retried();
    history.leader(900, Some(2), 2);
    history.success(0, Some(900), 900, 901);
    let answer = history.ask(Select::Latest);
    let expected =
        ["1..6 backoff", "6..11 unknown ?backoff ?no_leader", "11..900 no_leader (LongerBackoff)"];
    assert_eq!(waits_of(&answer), expected);
    assert!(matches!(
        answer.spans[2].claims[..2],
        [Claim::Leader { .. }, Claim::Unknown(Doubt::DueTime)]
    ));
}

#[test]
fn late_result_can_have_extended_an_exact_delay_into_an_outage() {
    let mut history = retried();
    history.attempts[0].view.retry_delay_ms = Some(60_000);
    history.leader(120, Some(70), 70);
    let waits = waits_until(history, 120);
    assert_eq!(waits.last().expect("a span"), "70..120 no_leader (LongerBackoff)");
}

#[test]
fn lost_attempt_cannot_have_asked_for_a_longer_backoff() {
    let mut history = retried();
    history.attempts[0].view.outcome = Some(Lost);
    history.leader(900, Some(2), 2);
    assert_eq!(waits_until(history, 900).last().expect("a span"), "11..900 no_leader");
}

#[test]
fn outage_explains_a_retry_past_its_policy_although_the_run_then_waits_for_its_key() {
    let mut history = with_key(retried());
    history.leader(100, Some(2), 2);
    let waits = waits_until(history, 130);
    assert!(waits.contains(&"11..100 no_leader (LongerBackoff)".into()), "{waits:?}");
}

#[test]
fn recorded_time_of_a_retry_does_not_hold_across_a_restore() {
    let mut history = with_key(due_again());
    history.leader(10, None, 10);
    history.success(0, Some(50), 50, 51);
    let question = Question { restores: &[(at(10), 3)], ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("a valid question");
    assert!(waits_of(&answer).iter().all(|it| !it.contains(" key_limit")), "{answer:?}");
}

#[test]
fn outage_explains_a_divergence_only_from_its_recorded_time() {
    let mut history = History::new(durable());
    history.attempt(None, 0, 1, Interrupted);
    history.attempts[0].view.backoff = Some(BackoffView { from: at(1), until: at(20) });
    history.record(1, "", None, Diverged);
    history.leader(50, Some(2), 2);
    assert_eq!(waits_until(history, 50), ["1..20 diverged", "20..50 no_leader"]);
}

#[test]
fn outage_explains_a_wait_for_an_event_only_after_its_timeout() {
    let mut history = suspended(Event);
    history.leader(50, Some(5), 5);
    assert_eq!(settled(history, 50, TimedOut), ["2..20 event", "20..50 no_leader"]);
}

#[test]
fn run_that_awaits_two_sleeps_may_have_been_due_from_the_end_of_the_shorter() {
    let mut history = History::new(durable());
    history.attempt(None, 0, 2, Interrupted);
    for (name, due) in [("entry", 40), ("short", 20)] {
        history.record(2, name, Some(Timer), Waiting);
        history.journal.last_mut().expect("it was just added").change.due = Some(at(due));
    }
    history.record(2, "entry", Some(Timer), Suspended);
    history.leader(50, Some(5), 5);
    let expected = ["2..20 sleep", "20..40 unknown ?sleep ?no_leader", "40..50 no_leader"];
    assert_eq!(settled(history, 50, Succeeded), expected);
}

#[test]
fn outage_does_not_explain_a_paused_run_before_its_backoff_ends() {
    let mut history = due_again();
    history.act(3, Pause, "report", "");
    history.leader(15, Some(5), 5);
    history.act(15, Resume, "report", "");
    assert_eq!(waits_until(history, 20), ["1..3 backoff", "3..15 paused_task", "15..20 backoff"]);
}

#[test]
fn outage_may_explain_a_retry_that_a_trigger_made_due() {
    let mut history = with_key(due_again());
    history.act(3, Trigger, "report", "");
    history.leader(15, Some(5), 5);
    assert_eq!(
        waits_until(history, 15).last().expect("a span"),
        "5..15 unknown ?backoff ?no_leader"
    );
}

#[test]
fn result_that_was_committed_late_is_no_backoff() {
    for (overdue, expected) in [(None, "1..600 unknown ?no_leader"), (Some(1), "1..600 no_leader")]
    {
        let mut history = retried();
        history.attempts[0].view.backoff = Some(BackoffView { from: at(600), until: at(605) });
        history.leader(600, overdue, 0);
        assert_eq!(waits_until(history, 605), [expected, "600..605 backoff"]);
    }
}

#[test]
fn interrupted_attempt_has_no_backoff_however_late_its_result_is() {
    for committed in [2, 30] {
        let mut history = History::new(one_off());
        history.attempt(None, 0, 1, Interrupted);
        let (from, until) = (at(committed), at(committed));
        history.attempts[0].view.backoff = Some(BackoffView { from, until });
        assert_eq!(waits_until(history, committed), [format!("1..{committed} unknown")]);
    }
}

#[test]
fn worker_clock_that_is_ahead_does_not_move_a_recorded_backoff_behind_an_outage() {
    let mut history = due_again();
    history.attempts[0].view.finished_at = Some(at(3));
    history.leader(50, Some(5), 1);
    assert_eq!(waits_until(history, 50), ["3..20 backoff", "20..50 no_leader"]);
}

#[test]
fn hold_that_ends_with_an_outage_stays_a_possible_cause() {
    let mut history = suspended(Event);
    history.leader(15, Some(5), 5);
    assert_eq!(settled(history, 15, Succeeded), ["2..5 event", "5..15 no_leader ?event"]);

    let mut history = History::new(one_off());
    history.act(0, Pause, "report", "");
    history.leader(15, Some(5), 5);
    history.act(15, Resume, "report", "");
    assert_eq!(waits_until(history, 15), ["0..5 paused_task", "5..15 no_leader ?paused_task"]);
}

#[test]
fn late_leader_is_no_sleep() {
    assert_eq!(settled(suspended(Timer), 21, Succeeded), ["2..21 sleep"]);
    let mut history = suspended(Timer);
    history.overdue(20, 50);
    history.record(50, "entry", Some(Timer), Succeeded);
    history.success(0, Some(50), 50, 51);
    let answer = history.ask(Select::Latest);
    assert_eq!(waits_of(&answer), ["2..20 sleep", "20..50 unknown"]);
    assert_eq!(answer.spans[2].claims, [Claim::Unknown(Doubt::Overdue)]);
    assert!(answer.summary.ends_with("it slept for 18s"), "{}", answer.summary);
}

/// A history at level 3 that rises to level 4 at `second`.
fn raised_at(second: i64, draft: TaskDraft) -> History {
    let mut history = History::at_level_3(draft);
    history.wait(second, WaitEvent::Overdue { is_behind: false });
    history
}

#[test]
fn late_leader_is_a_caveat_until_backlogs_are_recorded() {
    for (second, caveat) in [(-DAY, ""), (DAY, " (LateLeader)")] {
        let keyed = waits_until(with_key(raised_at(second, every(600))), 30);
        assert_eq!(keyed, [format!("0..30 key_limit{caveat}")]);

        let mut history = History::at_level_3(every(600));
        history.line(-2 * DAY, reason(WaitCode::NoFreeSlot));
        history.wait(second.min(35), WaitEvent::Overdue { is_behind: false });
        history.run(0, Some(30), TaskStatus::Cancelled, "");
        history.line(40, None);
        let never_started = waits_of(&history.ask(Select::Latest));
        assert_eq!(never_started, [format!("0..30 no_free_slot{caveat}")]);
    }
}

#[test]
fn caveat_of_a_late_leader_ends_when_the_level_rises() {
    let waits = waits_until(with_key(raised_at(10, every(600))), 30);
    assert_eq!(waits, ["0..10 key_limit (LateLeader)", "10..30 key_limit"]);
}

#[test]
fn late_result_is_a_caveat_until_backoffs_are_recorded() {
    for (second, caveat) in [(-DAY, ""), (DAY, " (LateResult)")] {
        let failed = || {
            let mut history = raised_at(second, one_off());
            history.attempt(None, 0, 1, Failed);
            history.attempts[0].view.retry_delay_ms = Some(10_000);
            history
        };
        assert_eq!(waits_until(failed(), 11), ["1..11 backoff"]);
        assert_eq!(waits_until(failed(), 30)[0], format!("1..11 backoff{caveat}"));

        let mut history = failed();
        history.run(0, None, TaskStatus::Waiting, "");
        let (code, message, until) = (WaitCode::Backoff, "".into(), Some(at(30)));
        history.task.wait = Some(WaitView { code, message, since: at(20), until, position: None });
        let current = waits_of(&history.ask(Select::Latest));
        assert!(current[0].ends_with(&format!(" backoff{caveat}")), "{current:?}");
    }
}

#[test]
fn caveat_is_only_in_the_message() {
    let mut history = raised_at(DAY, one_off());
    history.attempt(None, 0, 1, Failed);
    history.success(0, Some(30), 30, 31);
    let span = &history.ask(Select::Latest).spans[1];
    assert_eq!((span.code, &span.possible[..]), (Code::Wait(WaitCode::Backoff), &[][..]));
    let expected = "it waited to retry after attempt 1; history does not show whether a slow \
        worker or a busy leader caused part of this wait";
    assert_eq!(span.message(), expected);
}
