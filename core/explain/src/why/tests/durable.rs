//! Tests of the waits of durable runs.

use alloc::format;
use core::sync::atomic::Ordering;

use bytes::Bytes;
use dtask_core::id::RunNumber;
use dtask_core::spec::AttemptOutcome::{Failed, Interrupted};
use dtask_core::spec::durable::EntryKind::{self, Event, Timer};
use dtask_core::spec::{ConditionsDraft, TaskDraft};
use dtask_core::state::JournalAction::{self, Diverged, Succeeded, Suspended, TimedOut, Waiting};
use dtask_core::state::outbox::JournalRow;
use dtask_core::state::view::{TaskStatus, WaitCode, WaitView};
use dtask_core::state::{AuditAction, JournalChange};

use super::{History, at, full, one_off, reason, spans};
use crate::why::{Code, Question, ROWS_MAX, SPANS_MAX, Select};

pub(super) fn durable() -> TaskDraft<'static> {
    let conditions = ConditionsDraft { durable: true, ..ConditionsDraft::default() };
    TaskDraft { conditions, ..one_off() }
}

impl History {
    /// Adds a change to the journal. The latest attempt makes any change that settles nothing.
    pub(super) fn record(
        &mut self,
        second: i64,
        name: &str,
        kind: Option<EntryKind>,
        action: JournalAction,
    ) {
        let attempt = self.attempts.last().filter(|_| !matches!(action, Succeeded | TimedOut));
        let change = JournalChange {
            identity: Default::default(),
            payload_hash: None,
            at: at(second),
            task_id: self.task.id.clone(),
            incarnation: 7,
            run: RunNumber(1),
            token: attempt.map(|row| row.view.token),
            name: name.into(),
            kind,
            action,
            due: None,
            value: Bytes::new(),
            error_class: Default::default(),
        };
        let number = self.change();
        self.journal.push(JournalRow { number, change });
    }

    /// Adds an attempt that starts as soon as it is ready, and is suspended after 2 seconds.
    pub(super) fn suspended(&mut self, opened: i64, name: &str, kind: EntryKind) {
        self.attempt(Some(opened), opened, opened + 2, Interrupted);
        self.record(opened + 2, name, Some(kind), Waiting);
        self.record(opened + 2, name, Some(kind), Suspended);
    }
}

#[test]
fn suspension_lasts_until_its_entry_is_settled_and_the_run_then_queues() {
    let mut history = History::new(durable());
    history.suspended(0, "pause", Timer);
    history.record(60, "pause", Some(Timer), Succeeded);
    history.suspended(60, "approval#2", Event);
    history.line(90, full(WaitCode::NoFreeSlot, 1, &[("other", 1)]));
    history.record(100, "approval#2", Some(Event), TimedOut);
    history.success(0, Some(100), 120, 121);
    let answer = history.ask(Select::Latest);
    assert_eq!(
        spans(&answer),
        [
            "0..2 running: attempt 1 on w2 was suspended",
            "2..60 sleep: it slept in pause",
            "60..62 running: attempt 2 on w2 was suspended",
            "62..100 event: it waited for the event approval in approval#2, and timed out",
            "100..120 no_free_slot: 1 of 1 slots taken: other 1",
            "120..121 running: attempt 3 on w2",
        ]
    );
    let end = "started on time and succeeded; it slept for 58s and waited 38s for events";
    assert!(answer.summary.ends_with(end) && !answer.partial, "{answer:?}");
}

#[test]
fn sleep_without_a_due_time_may_have_expired_in_an_outage_unless_it_outlasted_it() {
    for (woken, expected) in [(605, &["sleep", "unknown", "sleep"][..]), (700, &["sleep"])] {
        let mut history = History::new(durable());
        history.suspended(0, "pause", Timer);
        history.leader(600, Some(10), 10);
        history.overdue(600, 606);
        history.record(woken, "pause", Some(Timer), Succeeded);
        history.success(0, Some(woken), woken, woken + 1);
        let answer = history.ask(Select::Latest);
        let waits = answer.spans.iter().filter(|it| it.code != Code::Running);
        assert!(waits.map(|it| it.code.name()).eq(expected.iter().copied()), "{answer:?}");
    }
}

#[test]
fn outage_explains_a_sleep_only_from_its_due_time() {
    let mut history = History::new(durable());
    history.suspended(0, "pause", Timer);
    history.journal[0].change.due = Some(at(590));
    history.leader(600, Some(10), 10);
    history.record(600, "pause", Some(Timer), Succeeded);
    history.success(0, Some(600), 600, 601);
    let answer = history.ask(Select::Latest);
    let ends = [1, 2].map(|index| (answer.spans[index].code.name(), answer.spans[index].to));
    assert_eq!(ends, [("sleep", at(590)), ("no_leader", at(600))]);
}

#[test]
fn total_includes_a_sleep_that_a_cancel_cut_short() {
    let mut history = History::new(durable());
    history.suspended(0, "first", Timer);
    history.record(10, "first", Some(Timer), Succeeded);
    history.suspended(10, "second", Timer);
    history.run(0, Some(42), TaskStatus::Cancelled, "");
    let summary = history.ask(Select::Latest).summary;
    assert!(summary.ends_with("was cancelled; it slept for 38s"), "{summary}");
}

#[test]
fn total_counts_once_a_sleep_that_two_attempts_were_suspended_for() {
    let mut history = History::new(durable());
    history.suspended(0, "pause", Timer);
    history.attempt(Some(10), 10, 12, Interrupted);
    history.record(12, "pause", Some(Timer), Suspended);
    history.record(42, "pause", Some(Timer), Succeeded);
    history.success(0, Some(42), 42, 43);
    let summary = history.ask(Select::Latest).summary;
    assert!(summary.ends_with("succeeded; it slept for 38s"), "{summary}");
}

#[test]
fn pause_shows_during_a_sleep_and_a_failure_still_backs_off() {
    let mut history = History::new(durable());
    history.suspended(0, "pause", Timer);
    history.act(10, AuditAction::Pause, "report", "");
    history.act(20, AuditAction::Resume, "report", "");
    history.record(60, "pause", Some(Timer), Succeeded);
    history.attempt(Some(60), 60, 62, Failed);
    history.success(0, Some(70), 70, 71);
    assert_eq!(
        spans(&history.ask(Select::Latest))[1..6],
        [
            "2..10 sleep: it slept in pause",
            "10..20 paused_task: the task was paused by ops",
            "20..60 sleep: it slept in pause",
            "60..62 running: attempt 2 on w2 failed",
            "62..70 backoff: it waited to retry after attempt 2",
        ]
    );
}

#[test]
fn wait_is_explained_after_an_edit_has_made_the_task_plain() {
    let mut history = History::new(durable());
    history.suspended(0, "pause", Timer);
    history.edit(10, one_off());
    history.record(60, "pause", Some(Timer), Succeeded);
    history.success(0, Some(60), 60, 61);
    assert_eq!(spans(&history.ask(Select::Latest))[1], "2..60 sleep: it slept in pause");
}

#[test]
fn open_wait_is_named_in_the_summary() {
    let mut history = History::new(durable());
    history.suspended(0, "month/3/approval", Event);
    history.run(0, None, TaskStatus::Waiting, "");
    let (code, message, until) = (WaitCode::Event, "".into(), Some(at(600)));
    history.task.wait = Some(WaitView { code, message, since: at(2), until, position: None });
    let question = Question { now: at(30), ..history.question(Select::Latest) };
    let answer = history.try_ask(&question).expect("a valid question");
    let end = "is waiting for the event approval until 2026-12-22 01:40:00 UTC";
    assert!(answer.summary.ends_with(end), "{}", answer.summary);
    let wait = "2..30 event: it waited for the event approval in month/3/approval";
    assert_eq!(spans(&answer)[1], wait);
}

#[test]
fn divergence_shows_its_error() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, Interrupted);
    history.attempts[0].view.error = "DIVERGED: the code skips `charge`".into();
    history.record(2, "", None, Diverged);
    history.success(0, Some(10), 10, 11);
    assert_eq!(
        spans(&history.ask(Select::Latest))[..2],
        [
            "0..2 running: attempt 1 on w2 diverged from the journal",
            "2..10 diverged: it waited for code that matches its journal: DIVERGED: the code \
             skips `charge`",
        ]
    );
}

#[test]
fn wait_is_unknown_if_a_gap_may_hide_its_start_or_end() {
    for has_start in [false, true] {
        let mut history = History::new(durable());
        history.suspended(0, "pause", Timer);
        history.journal.retain(|_| has_start);
        history.gap();
        history.success(0, Some(60), 60, 61);
        let answer = history.ask(Select::Latest);
        let wait = &answer.spans[1];
        assert!(wait.code == Code::Unknown && wait.possible.contains(&WaitCode::Sleep), "{wait:?}");
        assert!(answer.partial);
    }
}

#[test]
fn loop_whose_spans_fit_is_explained_whole_with_10_rows_per_wait() {
    let mut history = History::new(durable());
    for month in 0..99 {
        let name = format!("month/{month}/pause");
        history.suspended(month * 10, &name, Timer);
        for _ in 0..7 {
            history.record(month * 10 + 2, "early", Some(Event), Succeeded);
        }
        history.record(month * 10 + 10, &name, Some(Timer), Succeeded);
    }
    history.success(0, Some(990), 990, 991);
    let answer = history.ask(Select::Latest);
    assert_eq!((answer.partial, answer.spans.len()), (false, 199));
}

#[test]
fn long_loop_stays_within_the_limits() {
    // With many waits that do not suspend, the journal reaches its limit before the attempts do.
    for unsuspended in [0, 20] {
        let mut history = History::new(durable());
        for month in 0..1_000 {
            let name = format!("month/{month}/pause");
            history.suspended(month * 10, &name, Timer);
            for _ in 0..unsuspended {
                history.record(month * 10 + 2, "early", Some(Event), Succeeded);
            }
            history.record(month * 10 + 10, &name, Some(Timer), Succeeded);
        }
        history.success(0, Some(10_000), 10_000, 10_001);
        let answer = history.ask(Select::Latest);
        assert!(answer.partial && answer.spans.len() <= SPANS_MAX);
        assert!(history.rows_read.load(Ordering::Relaxed) <= ROWS_MAX as usize);
        assert!(answer.summary.ends_with("and succeeded"), "{}", answer.summary);
        let (last, known) = answer.spans.split_last().expect("it has spans");
        assert_eq!((last.code, last.to), (Code::Unknown, at(10_001)));
        let expected = [Code::Running, Code::Wait(WaitCode::Sleep)].into_iter().cycle();
        assert!(known.len() > 40 && known.iter().zip(expected).all(|(it, code)| it.code == code));
    }
}

#[test]
fn worker_without_support_for_durable_tasks_is_pointed_out() {
    let mut history = History::new(durable());
    history.line(-60, reason(WaitCode::NoWorkerForLabels));
    history.success(0, Some(0), 20, 30);
    let message = history.ask(Select::Latest).spans.remove(0).message();
    assert!(message.ends_with("had support for durable tasks"), "{message}");
}
