//! Tests that a pause from feature level 1, which may have ended without a row, is not a cause.

use alloc::vec::Vec;

use dtask_core::spec::{Overlap, TaskDraft};
use dtask_core::state::view::{PauseView, TaskStatus, WaitCode};
use dtask_core::state::{AuditAction, NO_ACTOR, WaitEvent, key_line_name};

use super::{History, at, cron, every, full, one_off, reason, spans};
use crate::why::{Code, Finding, Question, Select};

/// Each kind of pause, with its target and its code.
const PAUSES: [(AuditAction, &str, WaitCode); 3] = [
    (AuditAction::PauseCluster, "", WaitCode::PausedCluster),
    (AuditAction::Pause, "report", WaitCode::PausedTask),
    (AuditAction::PauseQueue, "reports", WaitCode::PausedQueue),
];

/// A one-off task and a pause from second -60, with no leader row before it.
fn paused_at_level_1(action: AuditAction, target: &str) -> History {
    let mut history = History::at_level_1(one_off());
    history.task.created_at = at(-100);
    history.act(-60, action, target, "audit");
    history
}

/// The code, the further possible causes and the actor of the first span.
fn first_cause(history: &History) -> (Code, Vec<WaitCode>, bool) {
    let span = history.ask(Select::Latest).spans.remove(0);
    (span.code, span.possible, span.actor.as_deref() == Some("ops"))
}

#[test]
fn pause_does_not_hide_the_reason_that_the_leader_recorded_later() {
    for (action, target, _) in PAUSES {
        let mut history = paused_at_level_1(action, target);
        history.leader(-30, None, -30);
        history.line(0, reason(WaitCode::NoWorkerForType));
        history.line(30, None);
        history.success(0, None, 30, 31);
        let expected = (Code::Wait(WaitCode::NoWorkerForType), Vec::new(), false);
        assert_eq!(first_cause(&history), expected, "{action:?}");
    }
}

#[test]
fn leader_can_show_that_a_pause_lasted() {
    for (action, target, code) in PAUSES.into_iter().filter(|it| it.2 != WaitCode::PausedTask) {
        let mut history = paused_at_level_1(action, target);
        history.leader(-30, None, -30);
        history.line(0, reason(code));
        history.line(30, None);
        history.success(0, Some(0), 30, 31);
        // Someone else may have resumed it and paused it again.
        assert_eq!(first_cause(&history), (Code::Wait(code), Vec::new(), false));
    }
}

#[test]
fn pause_that_nothing_confirms_is_only_possible() {
    for (action, target, code) in PAUSES {
        let mut history = paused_at_level_1(action, target);
        history.success(0, None, 30, 31);
        assert_eq!(first_cause(&history), (Code::Unknown, alloc::vec![code], false));
    }
    let mut history = paused_at_level_1(AuditAction::PauseQueue, "reports");
    // A resume is also audited if the queue was not paused.
    history.act(20, AuditAction::ResumeQueue, "reports", "");
    history.success(0, None, 30, 31);
    let expected = [
        "0..20 unknown: queue reports was paused by ops: \"audit\"; history may lack the end of \
         that pause; it may have waited for its queue to be resumed",
        "20..30 unknown: history has no wait reasons for this time",
    ];
    assert_eq!(spans(&history.ask(Select::Latest))[..2], expected);
}

#[test]
fn task_shows_that_its_current_pause_lasted() {
    for (since, has_actor) in [(-60, true), (-30, false)] {
        let mut history = paused_at_level_1(AuditAction::Pause, "report");
        history.run(0, None, TaskStatus::Waiting, "");
        history.task.paused = Some(PauseView { since: at(since), note: "audit".into() });
        let expected = (Code::Wait(WaitCode::PausedTask), Vec::new(), has_actor);
        assert_eq!(first_cause(&history), expected);
    }
}

#[test]
fn pause_is_certain_if_an_older_leader_row_precedes_it() {
    for (action, target, code) in PAUSES {
        let mut history = History::at_level_1(one_off());
        history.task.created_at = at(if code == WaitCode::PausedTask { -70 } else { 0 });
        history.leader(-60, None, -60);
        history.act(-60, action, target, "audit");
        history.leader(-40, None, -40);
        history.leader(-30, None, -30);
        history.run(0, Some(30), TaskStatus::Cancelled, "");
        assert_eq!(first_cause(&history), (Code::Wait(code), Vec::new(), true));
    }
}

#[test]
fn restore_can_return_the_cluster_to_level_1() {
    for is_raised in [false, true] {
        let mut history = History::new(one_off());
        history.gap();
        let restores = &[(at(-90), history.changes)];
        if is_raised {
            history.leader(-80, None, -80);
        }
        history.act(-60, AuditAction::PauseQueue, "reports", "");
        history.success(0, None, 30, 31);
        let question = Question { restores, ..history.question(Select::Latest) };
        let answer = history.try_ask(&question).expect("an answer");
        assert_eq!(answer.spans[0].code.name(), if is_raised { "paused_queue" } else { "unknown" });
    }
}

#[test]
fn election_after_a_restore_casts_no_doubt_on_the_time_before_it() {
    let mut history = History::new(every(60));
    history.task.created_at = at(-100);
    history.leader(-95, None, -95);
    history.gap();
    let restores = &[(at(-90), history.changes)];
    history.leader(-80, None, -80);
    history.success(-60, None, -60, -59);
    history.leader(-30, None, -30);
    history.line(0, reason(WaitCode::NoFreeSlot));
    history.act(10, AuditAction::Pause, "report", "");
    history.act(20, AuditAction::Resume, "report", "");
    history.line(30, None);
    history.success(0, Some(20), 30, 31);
    let question = Question { restores, ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("an answer");
    assert_eq!(answer.spans[0].code.name(), "no_free_slot");
}

#[test]
fn pause_without_an_actor_is_from_a_later_level() {
    for (action, target, code) in PAUSES {
        let mut history = paused_at_level_1(action, target);
        history.audit[0].entry.by = NO_ACTOR.into();
        history.run(0, Some(30), TaskStatus::Cancelled, "");
        assert_eq!(first_cause(&history), (Code::Wait(code), Vec::new(), false));
    }
}

#[test]
fn pause_may_explain_a_missing_run() {
    for (action, target, what) in
        [(AuditAction::PauseCluster, "", "cluster"), (AuditAction::Pause, "report", "task")]
    {
        let mut history = History::at_level_1(cron("30 2 * * *"));
        history.act(-60, action, target, "");
        let answer = history.ask(Select::At(at(0)));
        let summary = alloc::format!(
            "unknown: the rule has the fire time 2026-12-22 02:30:00 Europe/Paris, but history has \
             no run; at 2026-12-22 02:29:00 Europe/Paris, the {what} was paused by ops, and \
             history may lack the end of that pause"
        );
        assert_eq!((answer.finding, answer.summary), (Finding::Unknown, summary));
    }
}

/// A cluster that was paused at level 1, with or without a row, and is resumed at second 30.
fn resumed_after_the_raise(draft: TaskDraft<'_>, has_row: bool) -> History {
    let mut history = History::at_level_1(draft);
    history.task.created_at = at(-45);
    if has_row {
        history.act(-60, AuditAction::PauseCluster, "", "");
    }
    history.leader(-50, None, -50);
    history.act(30, AuditAction::ResumeCluster, "", "");
    history
}

#[test]
fn fire_time_that_a_paused_cluster_missed_did_not_wait_for_its_key() {
    for has_row in [false, true] {
        let mut history =
            resumed_after_the_raise(TaskDraft { key: "customer", ..every(60) }, has_row);
        history.success(0, Some(30), 30, 31);
        let possible = [WaitCode::KeyLimit, WaitCode::PausedCluster][..=has_row.into()].to_vec();
        assert_eq!(first_cause(&history), (Code::Unknown, possible, false));
    }
}

#[test]
fn leader_can_show_the_pause_in_which_a_fire_time_was_missed() {
    for (key, has_row) in [("", false), ("", true), ("customer", false), ("customer", true)] {
        let mut history = resumed_after_the_raise(TaskDraft { key, ..every(60) }, has_row);
        history.line(-40, reason(WaitCode::PausedCluster));
        let reason = Some(full(WaitCode::KeyLimit, 1, &[("other", 1)]));
        history.wait(-40, WaitEvent::Line { line: key_line_name("reports", "customer"), reason });
        history.line(30, None);
        history.success(0, Some(30), 30, 31);
        assert_eq!(first_cause(&history).0, Code::Wait(WaitCode::PausedCluster), "{key} {has_row}");
    }
}

#[test]
fn resume_of_the_cluster_casts_no_doubt_on_a_run_that_existed() {
    let mut history = resumed_after_the_raise(TaskDraft { key: "customer", ..one_off() }, false);
    let line = key_line_name("reports", "customer");
    history.wait(0, WaitEvent::Line { line, reason: Some(reason(WaitCode::KeyLimit)) });
    history.line(0, reason(WaitCode::NoFreeSlot));
    history.line(40, None);
    history.success(0, Some(40), 40, 41);
    assert_eq!(first_cause(&history), (Code::Wait(WaitCode::KeyLimit), Vec::new(), false));
}

#[test]
fn fire_time_that_a_paused_cluster_missed_did_not_wait_for_another() {
    for has_row in [false, true] {
        let draft = TaskDraft { overlap: Some(Overlap::BufferAll), ..every(20) };
        let mut history = resumed_after_the_raise(draft, has_row);
        history.success(-20, Some(30), 30, 40);
        history.success(0, Some(40), 40, 41);
        let answer = history.ask(Select::Latest);
        let codes = Vec::from_iter(answer.spans.iter().map(|span| span.code.name()));
        assert_eq!(codes, ["unknown", "previous_run", "running"], "{has_row}");
    }
}
