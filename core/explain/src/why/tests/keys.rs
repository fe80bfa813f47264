//! Tests that a concurrency key is not named as the cause of a wait that has another.

use alloc::vec::Vec;

use dtask_core::spec::TaskDraft;
use dtask_core::state::AuditAction::{
    Pause, PauseCluster, PauseQueue, Resume, ResumeCluster, ResumeQueue,
};
use dtask_core::state::view::WaitCode::{
    KeyLimit, NoFreeSlot, NoLeader, NoWorkerForLabels, NoWorkerForType, PausedQueue, QueueLimit,
    RateLimit,
};
use dtask_core::state::view::{TaskStatus, WaitView};
use dtask_core::state::{WaitEvent, key_line_name};

use super::{History, at, every, full, one_off, reason, spans};
use crate::why::{Caveat, Claim, Select};

fn with_key(draft: TaskDraft<'_>) -> History {
    History::new(TaskDraft { key: "customer", ..draft })
}

fn codes(history: &History) -> Vec<&'static str> {
    history.ask(Select::Latest).spans.iter().map(|span| span.code.name()).collect()
}

fn wait_behind_key(history: &mut History) {
    history.run(0, None, TaskStatus::Waiting, "");
    let (message, since) = ("".into(), at(0));
    history.task.wait =
        Some(WaitView { code: KeyLimit, message, since, until: None, position: None });
}

/// Adds a run that is due at second 0, is queued 5 ms after second `created` and starts at 30.
fn fired(history: &mut History, created: i64) {
    history.line(created, reason(NoFreeSlot));
    history.line(30, None);
    history.success(0, None, 30, 31);
    history.attempts[0].view.ready_at = Some(at(created).plus_micros(5_000));
}

/// Adds such a run, which a leader that is behind creates at second 10.
fn fired_late(history: &mut History) {
    history.overdue(0, 10);
    fired(history, 10);
}

#[test]
fn scheduled_or_delayed_run_waits_for_an_unsampled_key_if_the_leader_was_on_time() {
    for draft in [every(60), one_off()] {
        let mut history = with_key(draft);
        history.task.created_at = at(-60);
        history.success(0, Some(10), 10, 11);
        assert_eq!(codes(&history), ["key_limit", "running"]);
    }
}

#[test]
fn key_holds_a_run_once_the_leader_has_caught_up() {
    let mut history = with_key(every(60));
    history.overdue(0, 5);
    history.overdue(10, 15);
    history.success(0, Some(20), 20, 21);
    let answer = history.ask(Select::Latest);
    assert_eq!(codes(&history), ["unknown", "key_limit", "running"]);
    assert_eq!((answer.spans[0].to, &answer.spans[0].possible[..]), (at(5), &[KeyLimit][..]));
}

#[test]
fn time_to_create_a_scheduled_run_is_no_wait_for_its_key() {
    let mut history = with_key(every(60));
    fired(&mut history, 0);
    assert_eq!(codes(&history), ["no_free_slot", "running"]);

    let mut history = with_key(every(60));
    history.act(-5, PauseCluster, "", "");
    history.act(10, ResumeCluster, "", "");
    fired(&mut history, 10);
    assert_eq!(codes(&history), ["paused_cluster", "no_free_slot", "running"]);
}

#[test]
fn late_fire_is_no_wait_for_its_key() {
    let mut history = with_key(every(60));
    fired_late(&mut history);
    assert_eq!(codes(&history), ["unknown", "no_free_slot", "running"]);
    assert_eq!(history.ask(Select::Latest).spans[0].possible, [KeyLimit]);
}

#[test]
fn limit_of_the_line_does_not_explain_a_scheduled_run_that_was_outside_it() {
    // The line's `key_limit` is about the keys of other runs.
    for code in [KeyLimit, NoFreeSlot, QueueLimit, RateLimit] {
        let mut history = with_key(every(60));
        history.line(-5, reason(code));
        fired_late(&mut history);
        assert_eq!(codes(&history), ["unknown", "no_free_slot", "running"], "{code:?}");
        assert_eq!(history.ask(Select::Latest).spans[0].possible, [KeyLimit]);
    }
}

#[test]
fn lack_of_workers_also_holds_a_scheduled_run_outside_its_line() {
    for code in [NoWorkerForType, NoWorkerForLabels] {
        let mut history = with_key(every(60));
        history.line(-5, reason(code));
        fired_late(&mut history);
        assert_eq!(codes(&history), [code.name(), "no_free_slot", "running"]);
        assert_eq!(history.ask(Select::Latest).spans[0].possible, [KeyLimit]);
    }
}

#[test]
fn full_keys_of_other_runs_do_not_explain_a_scheduled_run_that_may_not_have_existed() {
    let late = || {
        let mut history = with_key(every(60));
        history.line(-5, reason(KeyLimit));
        fired_late(&mut history);
        history
    };
    let mut undated = late();
    undated.attempts[0].view.ready_at = None;
    let mut paused = late();
    let id = paused.task.id.clone();
    paused.act(15, Pause, &id, "");
    paused.act(20, Resume, &id, "");
    for history in [undated, paused] {
        let first = &history.ask(Select::Latest).spans[0];
        assert_eq!((first.code.name(), first.to), ("unknown", at(10)));
        assert_eq!(first.possible, [KeyLimit]);
    }
}

#[test]
fn paused_queue_is_named_for_a_scheduled_run_whose_key_was_not_sampled() {
    for is_audited in [false, true] {
        let mut history = with_key(every(60));
        if is_audited {
            history.act(-5, PauseQueue, "reports", "");
            history.act(10, ResumeQueue, "reports", "");
        } else {
            history.line(-5, reason(PausedQueue));
        }
        fired_late(&mut history);
        assert_eq!(codes(&history), ["paused_queue", "no_free_slot", "running"]);
        assert_eq!(history.ask(Select::Latest).spans[0].possible, [KeyLimit]);
    }
}

#[test]
fn scheduled_run_waits_for_a_key_that_the_leader_sampled() {
    for holders in [&[("a", 1)][..], &[]] {
        let mut history = with_key(every(60));
        for (second, reason) in [(-5, Some(full(KeyLimit, 0, holders))), (10, None)] {
            let line = key_line_name("reports", "customer");
            history.wait(second, WaitEvent::Line { line, reason });
        }
        fired_late(&mut history);
        assert_eq!(codes(&history), ["key_limit", "no_free_slot", "running"], "{holders:?}");
    }
}

#[test]
fn summary_names_the_paused_queue_of_a_run_behind_its_key() {
    let mut history = with_key(one_off());
    history.act(-5, PauseQueue, "reports", "");
    wait_behind_key(&mut history);
    let summary = history.ask(Select::Latest).summary;
    assert!(summary.ends_with("is waiting for its queue to be resumed"), "{summary}");
}

#[test]
fn paused_queue_is_named_for_a_run_behind_its_key() {
    let expected = [
        "0..10 paused_queue: queue reports was paused by ops: \"disk\"; it may also have waited \
         for its turn among tasks with its concurrency key",
        "10..20 key_limit: it waited for its turn among tasks with concurrency key customer",
    ];
    for has_started in [false, true] {
        let mut history = with_key(one_off());
        history.act(-5, PauseQueue, "reports", "disk");
        history.act(10, ResumeQueue, "reports", "");
        if has_started {
            history.success(0, Some(20), 20, 30);
        } else {
            wait_behind_key(&mut history);
        }
        let mut question = history.question(Select::Latest);
        question.now = at(if has_started { 40 } else { 20 });
        assert_eq!(spans(&history.try_ask(&question).expect("an answer"))[..2], expected);
    }
}

#[test]
fn sampled_pause_of_the_queue_is_named_for_a_run_behind_its_key() {
    let mut history = with_key(one_off());
    history.line(0, reason(PausedQueue));
    history.line(10, None);
    history.success(0, Some(20), 20, 30);
    assert_eq!(codes(&history), ["paused_queue", "key_limit", "running"]);
}

#[test]
fn time_to_queue_a_delayed_run_is_no_wait_for_its_key() {
    for (queued, expected) in
        [(0, &["no_free_slot", "running"][..]), (10, &["unknown", "no_free_slot", "running"])]
    {
        let mut history = with_key(one_off());
        history.task.created_at = at(-60);
        history.overdue(0, queued);
        fired(&mut history, queued);
        assert_eq!(codes(&history), expected);
    }
}

#[test]
fn run_behind_a_queued_run_of_its_key_mentions_why_that_one_waits() {
    for code in [NoWorkerForType, NoWorkerForLabels, NoFreeSlot, QueueLimit, RateLimit] {
        for has_started in [false, true] {
            let mut history = with_key(one_off());
            history.line(-5, reason(code));
            if has_started {
                history.line(20, None);
                history.success(0, Some(20), 20, 30);
            } else {
                wait_behind_key(&mut history);
            }
            let first = &history.ask(Select::Latest).spans[0];
            assert_eq!((first.code.name(), &first.possible[..]), ("key_limit", &[code][..]));
        }
    }
}

#[test]
fn time_in_which_an_idle_leader_failed_is_no_wait_for_the_key() {
    for is_key_full in [false, true] {
        let mut history = with_key(one_off());
        if is_key_full {
            let line = key_line_name("reports", "customer");
            history.wait(0, WaitEvent::Line { line, reason: Some(full(KeyLimit, 0, &[("a", 1)])) });
        } else {
            history.line(0, reason(NoFreeSlot));
        }
        history.leader(30, None, 10);
        history.success(0, Some(30), 30, 40);
        assert_eq!(codes(&history), ["key_limit", "unknown", "running"]);
        assert_eq!(history.ask(Select::Latest).spans[1].possible, [KeyLimit, NoLeader]);
    }
}

#[test]
fn key_explains_the_time_of_an_idle_leader_if_its_holder_outlasts_the_takeover() {
    let cases = [
        ("a", 60, &["key_limit", "running"][..]),
        ("b", 60, &["key_limit", "unknown", "key_limit", "running"]),
        ("a", 31, &["key_limit", "unknown", "key_limit", "running"]),
    ];
    for (holder, released_at, expected) in cases {
        let mut history = with_key(one_off());
        let held = |holder: Option<&str>| WaitEvent::Line {
            line: key_line_name("reports", "customer"),
            reason: holder.map(|task| full(KeyLimit, 0, &[(task, 1)])),
        };
        history.wait(0, held(Some("a")));
        history.leader(30, None, 10);
        history.wait(30, held(Some(holder)));
        history.wait(released_at, held(None));
        history.success(0, Some(released_at), released_at, 70);
        let mut found = codes(&history);
        found.dedup();
        let spans = history.ask(Select::Latest).spans;
        let has_caveat = spans[1].claims.contains(&Claim::Caveat(Caveat::AbsentLeader));
        assert_eq!(has_caveat, !expected.contains(&"unknown"));
        assert_eq!(found, expected, "{holder} until {released_at}");
    }
}

#[test]
fn later_pause_gives_no_limit_of_the_line_to_a_run_that_was_outside_it() {
    let mut history = with_key(every(60));
    history.line(-5, reason(NoFreeSlot));
    fired_late(&mut history);
    let id = history.task.id.clone();
    history.act(15, Pause, &id, "");
    history.act(20, Resume, &id, "");
    assert_eq!(codes(&history), ["unknown", "no_free_slot", "running"]);
}

#[test]
fn run_behind_one_without_workers_mentions_that_the_leader_may_have_failed() {
    let mut history = with_key(one_off());
    history.line(0, reason(NoWorkerForType));
    history.leader(30, None, 10);
    history.success(0, Some(30), 30, 40);
    assert_eq!(history.ask(Select::Latest).spans[1].possible, [NoWorkerForType, NoLeader]);
}
