//! Tests of children, races, compensations and the ending rule.

use super::*;
use crate::spec::durable::EntryKind::{Child, First, Undo};
use crate::spec::durable::EntryState::{Cancelled, Failed, Oversized};
use crate::spec::durable::child;
use crate::spec::role::{self, Role};
use crate::spec::workflows::steps::StepTask;

pub(super) fn task_entry(name: &str, kind: EntryKind) -> JournalEntry {
    let state = if kind == Undo { Succeeded } else { Pending };
    JournalEntry::new(name, kind, state, Bytes::copy_from_slice(name.as_bytes()))
}

fn changes_with(profile: Profile, entries: Vec<JournalEntry>) -> JournalChanges {
    let task = StepTask { priority: 5, profile, payload: Bytes::new(), reused_result: None };
    JournalChanges { forget: None, entries, tasks: vec![child::encode_with_payload(&task, b"")] }
}

impl Run {
    fn write_tasks(&mut self, profile: Profile, entries: Vec<JournalEntry>) -> Applied {
        let changes = changes_with(profile, entries);
        let write = JournalWrite { token: self.token, sequence: self.sequence + 1, changes };
        let answer = self.rig.one(Command::Write(Box::new(write)));
        self.sequence += u64::from(answer == Applied::Done);
        answer
    }

    /// Writes entries whose tasks have no retries, and returns the tasks that this creates.
    pub(super) fn spawn(&mut self, entries: Vec<JournalEntry>) -> Vec<RecordRef> {
        assert_eq!(self.write_tasks(profile(0), entries), Applied::Done);
        self.rig.changes.spawned.clone()
    }

    /// Runs a task once. `text` is its result and its error.
    pub(super) fn complete(&mut self, task: RecordRef, outcome: AttemptOutcome, text: &str) {
        let ended = close(self.rig.start(task, 1), outcome);
        self.rig.one(Command::Close(Close { output: text.as_bytes(), error: text, ..ended }));
    }

    pub(super) fn fail(&mut self) {
        let ended = close(self.token, AttemptOutcome::Failed);
        self.rig.one(Command::Close(Close { retryable: false, error: "broken", ..ended }));
    }

    /// The task that the last entry has created, after checking its payload.
    pub(super) fn spawned(&self, payload: &str) -> RecordRef {
        let [task] = self.rig.changes.spawned[..] else { panic!("not exactly 1 task") };
        assert_eq!(self.rig.state.task_view(task).expect("it exists").payload, payload.as_bytes());
        task
    }

    fn cancel(&mut self, target: RecordRef) {
        self.rig.one(Command::Cancel { target, key: None });
    }

    fn status_of(&self, task: RecordRef) -> alloc::string::String {
        self.rig.status(self.rig.state.id_of(task).expect("it exists"))
    }
}

#[test]
fn map_resumes_its_parent_after_the_last_child_with_copies_of_the_outcomes() {
    let mut run = Run::new();
    let tasks = run.spawn(vec![task_entry("m/0", Child), task_entry("m/1", Child)]);
    let failed = Box::<str>::from(run.rig.state.id_of(tasks[1]).expect("it exists"));
    assert!(Role::of(&failed) == Role::Child && role::root_of(&failed) == "a");
    run.suspend(Suspension::Awaits("m"));
    run.complete(tasks[1], AttemptOutcome::Failed, "declined");
    let retry = run.rig.one(trigger(tasks[1], None));
    assert_eq!(retry, Applied::Refused(Refusal::IsStep));
    run.rig.store_all();
    run.rig.restart();
    assert_eq!(run.waits(), Some((WaitCode::Children, None)));
    run.complete(tasks[0], AttemptOutcome::Succeeded, "7");
    run.rig.store_all();
    run.resume();
    assert_eq!(run.state_of("m/0"), (Succeeded, "7".into()));
    assert_eq!(run.state_of("m/1"), (Failed, format!("{failed}\ndeclined").into()));
}

#[test]
fn resent_write_creates_no_second_child() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("c", Child)]);
    run.sequence -= 1;
    let again = run.write_tasks(profile(0), vec![task_entry("c", Child)]);
    assert_eq!((again, run.rig.ready_len()), (Applied::Repeated { live: None }, 1));
}

#[test]
fn parent_that_returns_first_keeps_its_result_and_finishes_after_its_child() {
    let mut run = Run::new();
    let task = run.spawn(vec![task_entry("u", Undo), task_entry("c", Child)])[0];
    run.rig
        .one(Command::Close(Close { output: b"7", ..close(run.token, AttemptOutcome::Succeeded) }));
    run.rig.store_all();
    run.rig.restart();
    assert_eq!((&*run.rig.status("a"), run.waits()), ("waiting", Some((WaitCode::Children, None))));
    assert_eq!(run.send("late", ""), Applied::Refused(Refusal::NoUnfinishedRun));
    assert_eq!(run.rig.one(trigger(run.task, None)), Applied::Refused(Refusal::Running));
    run.complete(task, AttemptOutcome::Failed, "ignored");
    assert_eq!((&*run.rig.status("a"), run.rig.ready_len()), ("succeeded", 0));
    assert_eq!(run.rig.state.attempt_views(run.task)[0].output, "7");
}

#[test]
fn failure_cancels_children_and_then_compensates_newest_first() {
    let mut run = Run::new();
    run.spawn(vec![task_entry("l/1/refund", Undo)]);
    assert_eq!(run.change(Some("l"), vec![result("l", Loop, "")]), Applied::Done);
    let entries = [("release", Undo), ("running", Child), ("queued", Child)];
    let tasks = run.spawn(entries.map(|(name, kind)| task_entry(name, kind)).into());
    let running = run.rig.start(tasks[0], 1);
    run.fail();
    assert_eq!((run.rig.changes.stops.len(), &*run.status_of(tasks[1])), (1, "cancelled"));
    assert_eq!((run.rig.ready_len(), run.waits()), (0, Some((WaitCode::Children, None))));
    run.rig.end(running, AttemptOutcome::Cancelled);
    let release = run.spawned("release");
    // Neither a cancel, a pause nor a restart interrupts the compensations.
    run.cancel(run.task);
    run.rig.one(Command::Pause { target: run.task, note: "" });
    run.rig.store_all();
    run.rig.restart();
    assert_eq!((run.rig.ready_len(), run.waits()), (1, Some((WaitCode::Compensating, None))));
    run.complete(release, AttemptOutcome::Failed, "gone");
    run.complete(run.spawned("l/1/refund"), AttemptOutcome::Succeeded, "");
    assert_eq!(run.rig.status("a"), "failed compensation failed: release; broken");
    let mut view = run.rig.state.task_view(run.task).and_then(|it| it.last_run).expect("it ran");
    view.reason = view.reason.replace("broken", "replaced").into();
    assert_eq!(view.reason_code(), Some(crate::spec::ReasonCode::Replaced));
}

#[test]
fn name_of_a_failed_compensation_does_not_end_the_names_in_the_reason_from_level_4() {
    for (level, names) in [(3, "refund; card;"), (4, "refund%3B card%3B")] {
        let mut run = Run::new();
        run.rig = run.rig.at_level(level);
        // The last `;` would end them if ` and more` followed it.
        run.spawn(vec![task_entry("refund; card;", Undo)]);
        run.fail();
        run.complete(run.spawned("refund; card;"), AttemptOutcome::Failed, "gone");
        assert_eq!(
            run.rig.status("a"),
            alloc::format!("failed compensation failed: {names}; broken")
        );
    }
}

#[test]
fn cancel_and_deadline_compensate_even_if_the_function_has_returned() {
    for (has_returned, is_cancel) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut run = Run::with(&durable(|it| it.deadline_ms = Some(60_000)));
        let task = run.spawn(vec![task_entry("u", Undo), task_entry("c", Child)])[0];
        match has_returned {
            true => drop(run.rig.end(run.token, AttemptOutcome::Succeeded)),
            false => run.suspend(Suspension::Awaits("c")),
        }
        if is_cancel {
            run.cancel(run.task)
        } else {
            run.rig.advance(60)
        }
        let undo = run.spawned("u");
        run.rig.advance(600);
        assert_eq!(run.status_of(task), "cancelled");
        run.complete(undo, AttemptOutcome::Succeeded, "");
        assert_eq!(run.rig.status("a"), if is_cancel { "cancelled" } else { "failed deadline" });
    }
}

#[test]
fn cancel_of_many_children_takes_several_entries() {
    let mut run = Run::new();
    for batch in 0..2 {
        run.spawn((0..600).map(|item| task_entry(&format!("m/{batch}{item}"), Child)).collect());
    }
    run.suspend(Suspension::Awaits("m"));
    run.cancel(run.task);
    assert_eq!((&*run.rig.status("a"), run.rig.ready_len()), ("waiting", 200));
    run.rig.advance(0);
    assert_eq!((&*run.rig.status("a"), run.rig.ready_len()), ("cancelled", 0));
}

fn race(seconds: Option<u64>) -> Vec<JournalEntry> {
    let events = ["r/yes", "r/no"].map(|name| wait(name, Event, None));
    [wait("r", First, seconds), task_entry("r/c", Child)].into_iter().chain(events).collect()
}

#[test]
fn oldest_event_wins_a_race_and_the_others_stay_buffered() {
    let mut run = Run::new();
    assert_eq!([run.send("no", "1"), run.send("yes", "2")], [BUFFERED, BUFFERED]);
    run.spawn(race(None));
    assert_eq!(run.state_of("r"), (Succeeded, "no".into()));
    assert_eq!([run.state_of("r/yes").0, run.state_of("r/c").0], [Cancelled, Cancelled]);
    run.add(wait("yes", Event, None));
    assert_eq!(run.state_of("yes"), (Succeeded, "2".into()));
}

#[test]
fn race_is_decided_without_waiting_for_its_losers_but_its_loop_waits() {
    let mut run = Run::new();
    let task = run.spawn(race(None))[0];
    let loser = run.rig.start(task, 1);
    run.suspend(Suspension::Awaits("r"));
    assert_eq!([run.send("yes", ""), run.send("no", "")], [DELIVERED, BUFFERED]);
    run.resume();
    assert_eq!(run.change(Some("r"), vec![]), Applied::Refused(Refusal::Malformed));
    run.rig.end(loser, AttemptOutcome::Succeeded);
    assert_eq!(run.state_of("r"), (Succeeded, "yes".into()));
}

#[test]
fn race_has_no_winner_after_its_timeout_even_before_its_alarm() {
    for is_event in [false, true] {
        let mut run = Run::new();
        let task = run.spawn(race(Some(60)))[0];
        let late = close(run.rig.start(task, 1), AttemptOutcome::Succeeded);
        run.suspend(Suspension::Awaits("r"));
        run.rig.at = run.rig.at.plus_micros(60_000_000);
        match is_event {
            true => assert_eq!(run.send("yes", ""), BUFFERED),
            false => drop(run.rig.one(Command::Close(late))),
        }
        assert_eq!((run.state_of("r").0, run.waits()), (TimedOut, None));
    }
}

#[test]
fn full_journal_marks_a_result_as_oversized_and_cuts_an_error_short() {
    let mut run = Run::new();
    let tasks = run.spawn(vec![task_entry("c", Child), task_entry("d", Child)]);
    for name in ["x", "y", "z"] {
        run.add(result(name, Step, vec![0; limits::STEP_RESULT_BYTES_MAX - 40]));
    }
    run.complete(tasks[0], AttemptOutcome::Succeeded, &"é".repeat(100));
    run.complete(tasks[1], AttemptOutcome::Failed, &"é".repeat(100));
    assert_eq!(run.state_of("c"), (Oversized, Bytes::new()));
    let (state, value) = run.state_of("d");
    assert!(state == Failed && crate::spec::durable::child_failure(&value).1.starts_with('é'));
    let bytes: usize = run.journal().iter().map(JournalEntry::size_bytes).sum();
    assert!(bytes <= limits::JOURNAL_BYTES_MAX);
}

#[test]
fn ninth_generation_is_refused_and_a_cancel_reaches_the_eighth() {
    let mut run = Run::new();
    let root = run.task;
    for _ in 0..limits::CHILD_DEPTH_MAX {
        assert_eq!(run.write_tasks(durable(|_| {}), vec![task_entry("c", Child)]), Applied::Done);
        let task = run.spawned("c");
        run.suspend(Suspension::Awaits("c"));
        run.task = task;
        run.resume();
    }
    let deeper = changes_with(profile(0), vec![task_entry("c", Child)]);
    let error = run.rig.state.tasks_of_write(run.token, &deeper).expect_err("it is too deep");
    assert!(error.message.contains("`c`: children can be nested only 8 levels"), "{error:?}");
    assert_eq!(run.write_tasks(profile(0), deeper.entries), Applied::Refused(Refusal::Malformed));
    run.cancel(root);
    assert_eq!(run.rig.status("a"), "waiting");
    run.rig.end(run.token, AttemptOutcome::Cancelled);
    assert_eq!(run.rig.status("a"), "cancelled");
}

#[test]
fn child_is_in_the_namespace_of_its_parent_and_cannot_leave_it() {
    let encoded = |queue: &str| {
        changes_with(Profile { queue: queue.into(), ..profile(0) }, vec![]).tasks.remove(0)
    };
    let queue_of = |queue| child::read(&encoded(queue), "shop/a").map(|it| it.profile.queue);
    assert_eq!(queue_of("mail"), Ok("shop/mail".into()));
    assert_eq!(
        queue_of("bank/mail"),
        Err("queue: bank/mail is not in the task's namespace".into())
    );
}

#[test]
fn task_that_is_compensating_does_not_answer_for_its_unique_key() {
    let unique = durable(|it| it.unique = Some("k".into()));
    let mut run = Run::with(&unique);
    run.spawn(vec![task_entry("refund", Undo)]);
    run.fail();
    let answer = run.rig.run_with(&unique, &[Command::Create(create("b"))])[0];
    assert_eq!(answer, Applied::Refused(Refusal::UniqueKeyHeld));
}

#[test]
fn attempt_that_an_ending_keeps_is_not_part_of_the_history_backlog() {
    let mut run = Run::new();
    let child = run.spawn(vec![task_entry("c", Child)])[0];
    let ended = close(run.token, AttemptOutcome::Succeeded);
    run.rig.one(Command::Close(Close { output: &[b'x'; 1_000], ..ended }));
    run.rig.store_all();
    run.rig.restart();
    assert_eq!(run.rig.state.outbox_bytes(), 0);
    run.complete(child, AttemptOutcome::Succeeded, "");
    assert!(run.rig.state.outbox_bytes() > 1_000);
}

/// Fails the run of a paused schedule while a manual run waits for it. Also returns the compensation.
fn compensate_during_a_pause(level: u32) -> (Run, RecordRef) {
    let mut run = Run::new();
    if level > LEVEL_3 {
        run.rig = run.rig.at_level(level);
    }
    let start = recurring(Overlap::BufferAll, Some(run.rig.at.plus_micros(60_000_000)));
    let schedule = Command::Create(Create { start, ..create("s") });
    run.task = created(run.rig.run_with(&durable(|_| {}), &[schedule])[0]);
    run.rig.advance(60);
    let fired = run.rig.one(crate::state::tests::pauses::fire(run.task, 1));
    let Applied::Fired { run: Some(first), .. } = fired else { panic!("{fired:?}") };
    run.token = run.rig.start(first, 1);
    run.spawn(vec![task_entry("refund", Undo)]);
    run.rig.one(Command::Pause { target: run.task, note: "" });
    run.rig.one(trigger(run.task, None));
    run.fail();
    let refund = run.spawned("refund");
    run.rig.restart();
    (run, refund)
}

#[test]
fn manual_run_does_not_wait_for_the_ending_of_a_paused_run() {
    let (run, _) = compensate_during_a_pause(crate::member::LEVEL_4);
    assert_eq!((run.rig.ready_len(), run.waits()), (2, None));
}

#[test]
fn run_that_level_3_leaves_behind_an_ending_has_a_reason_and_a_consistent_state() {
    let (mut run, refund) = compensate_during_a_pause(LEVEL_3);
    assert_eq!(run.waits(), Some((WaitCode::PreviousRun, None)));
    run.complete(refund, AttemptOutcome::Succeeded, "");
    assert_eq!((run.rig.ready_len(), run.waits()), (1, None));
}
