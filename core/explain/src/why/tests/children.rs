//! Tests of the waits of durable runs for children, races and compensations.

use alloc::format;

use dtask_core::spec::durable::EntryKind::{self, Child, Compensation, Event, First, Map};
use dtask_core::spec::{AttemptOutcome, TaskDraft};
use dtask_core::state::JournalAction::{
    Cancelled, Copied, Ending, Failed, Succeeded, Suspended, Waiting,
};
use dtask_core::state::view::{TaskStatus, WaitCode};

use super::durable::durable;
use super::{History, at, full, one_off, spans};
use crate::why::{Code, Question, Select};

impl History {
    /// The history of the child with this number, which is created at `second`.
    fn child(draft: TaskDraft<'_>, number: u32, second: i64) -> Self {
        let mut child = Self::new(draft);
        (child.task.id, child.task.created_at) =
            (format!("report~child.{number}").into(), at(second));
        child
    }

    /// Adds the child with this number, which waits for a slot and then runs for 2 seconds.
    fn add_queued(&mut self, number: u32, (created, opened): (i64, i64)) {
        let mut child = Self::child(one_off(), number, created);
        child.line(-60, full(WaitCode::NoFreeSlot, 1, &[("other", 1)]));
        child.success(created, Some(created), opened, opened + 2);
        self.steps.push(child);
    }

    pub(super) fn start(&mut self, second: i64, name: &str, kind: EntryKind, number: u32) {
        self.record(second, name, Some(kind), Waiting);
        let row = self.journal.last_mut().expect("it was just added");
        row.change.value = format!("report~child.{number}").into();
    }
}

#[test]
fn wait_for_a_map_shows_the_waits_of_its_last_child_and_of_that_childs_child() {
    let mut history = History::new(durable());
    history.record(0, "ship/2", Some(Child), Succeeded);
    history.record(0, "", None, Copied);
    history.attempt(Some(0), 0, 2, AttemptOutcome::Interrupted);
    history.start(2, "ship/0", Child, 1);
    history.start(2, "ship/1", Child, 2);
    history.record(2, "ship", Some(Map), Suspended);
    history.record(10, "ship/1", Some(Child), Succeeded);
    history.record(50, "ship/0", Some(Child), Succeeded);
    history.line(-60, full(WaitCode::NoFreeSlot, 1, &[("other", 1)]));
    history.success(0, Some(50), 60, 61);
    let mut child = History::child(durable(), 1, 2);
    child.attempt(Some(2), 2, 4, AttemptOutcome::Interrupted);
    child.start(4, "label", Child, 3);
    child.record(4, "label", Some(Child), Suspended);
    child.record(46, "label", Some(Child), Succeeded);
    child.success(2, Some(46), 46, 50);
    history.steps.push(child);
    history.add_queued(3, (4, 44));
    let answer = history.ask(Select::Latest);
    assert_eq!(
        spans(&answer)[1..6],
        [
            "2..4 children: it waited for the children of ship, such as the child ship/0",
            "4..44 no_free_slot: child ship/0: child label: 1 of 1 slots taken: other 1",
            "44..46 children: child ship/0: it waited for the child label",
            "46..50 children: it waited for the children of ship, such as the child ship/0",
            "50..60 no_free_slot: 1 of 1 slots taken: other 1",
        ]
    );
    assert_eq!(answer.spans[2].tasks.join(" "), "report~child.1 report~child.3 other");
    let end = "succeeded; child label waited 40s for a free slot; it waited 48s for children";
    assert!(answer.summary.ends_with(end) && !answer.partial, "{answer:?}");
    let summary = history.steps[1].ask(Select::Latest).summary;
    assert!(summary.ends_with("; it descends from task report"), "{summary}");
}

#[test]
fn race_names_its_winner_and_an_open_wait_names_an_unfinished_child() {
    let mut history = History::new(durable());
    for (start, race, winner) in [(0, "a", ("a/job", Child)), (10, "b", ("b/stop", Event))] {
        history.attempt(Some(start), start, start + 2, AttemptOutcome::Interrupted);
        history.start(start + 2, &format!("{race}/job"), Child, 1);
        history.start(start + 2, &format!("{race}/slow"), Child, 2);
        if winner.1 == Event {
            history.record(start + 2, winner.0, Some(Event), Waiting);
        }
        history.record(start + 2, race, Some(First), Suspended);
        history.record(start + 10, winner.0, Some(winner.1), Succeeded);
        history.record(start + 10, race, Some(First), Succeeded);
        history.record(start + 10, &format!("{race}/slow"), Some(Child), Cancelled);
    }
    history.attempt(Some(20), 20, 22, AttemptOutcome::Interrupted);
    history.start(22, "m/0", Child, 3);
    history.start(22, "m/1", Child, 4);
    history.record(22, "m", Some(Map), Suspended);
    history.record(25, "m/1", Some(Child), Succeeded);
    history.run(0, None, TaskStatus::Waiting, "");
    let question = Question { now: at(30), ..history.question(Select::Latest) };
    let spans = spans(&history.try_ask(&question).expect("a valid question"));
    assert_eq!(
        [&spans[1], &spans[3], &spans[5]],
        [
            "2..10 children: it waited for the race a, which the child a/job won",
            "12..20 event: it waited for the race b, which the event stop won",
            "22..30 children: it waited for the children of m, such as the child m/0",
        ]
    );
}

#[test]
fn ending_is_not_part_of_the_last_attempt() {
    for has_gap in [false, true] {
        let mut history = History::new(durable());
        history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
        history.start(1, "job", Child, 1);
        history.record(2, "", None, Ending);
        history.record(8, "job", Some(Child), Cancelled);
        history.start(8, "refund", Compensation, 2);
        history.record(30, "refund", Some(Compensation), Failed);
        if has_gap {
            history.gap();
        }
        history.run(0, Some(30), TaskStatus::Failed, "compensation failed: refund; declined");
        history.add_queued(2, (8, 28));
        let answer = history.ask(Select::Latest);
        let expected = [
            "0..2 running: attempt 1 on w2 failed",
            "2..8 children: it was ending, and waited for its children, such as the child job",
            "8..28 no_free_slot: compensation refund: 1 of 1 slots taken: other 1",
            "28..30 compensating: it waited for the compensation refund, which did not succeed",
        ];
        match has_gap {
            true => assert!(answer.partial && answer.spans[2].code == Code::Unknown, "{answer:?}"),
            false => assert_eq!(spans(&answer), expected),
        }
    }
}

#[test]
fn compensation_that_starts_late_is_no_wait_for_children() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
    history.record(2, "", None, Ending);
    history.start(8, "refund", Compensation, 1);
    history.record(30, "refund", Some(Compensation), Failed);
    history.run(0, Some(30), TaskStatus::Failed, "compensation failed: refund; declined");
    let span = &history.ask(Select::Latest).spans[1];
    assert_eq!((span.from, span.to, span.code), (at(2), at(8), Code::Unknown));
}

#[test]
fn ending_is_unknown_if_a_gap_after_the_runs_row_may_hide_its_end() {
    let mut history = History::new(durable());
    history.attempt(Some(0), 0, 2, AttemptOutcome::Failed);
    history.start(1, "job", Child, 1);
    history.record(2, "", None, Ending);
    history.run(0, None, TaskStatus::Waiting, "");
    let last = |history: &History| history.ask(Select::Latest).spans.pop().map(|span| span.code);
    assert_eq!(last(&history), Some(Code::Wait(WaitCode::Children)));
    history.gap();
    assert_eq!(last(&history), Some(Code::Unknown));
}

#[test]
fn answer_is_partial_if_it_cannot_explain_every_child() {
    for (calls, is_partial) in [(20, false), (21, true)] {
        let mut history = History::new(durable());
        for call in 0..calls {
            let (start, name) = (i64::from(call) * 10, format!("call{call}"));
            history.attempt(Some(start), start, start + 2, AttemptOutcome::Interrupted);
            history.start(start + 2, &name, Child, call);
            history.record(start + 2, &name, Some(Child), Suspended);
            history.record(start + 10, &name, Some(Child), Succeeded);
        }
        let end = i64::from(calls) * 10;
        history.success(0, Some(end), end, end + 1);
        assert_eq!(history.ask(Select::Latest).partial, is_partial);
    }
}
