//! Tests of durable runs: journal writes, waits, events, retries and limits.

mod children;
mod error_classes;
mod level_4;
mod retries;
mod started;

use alloc::boxed::Box;
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::{StateFixture, WORKER, close, create, created, profile, recurring, trigger};
use crate::id::{RecordRef, RunNumber, Token};
use crate::limits;
use crate::member::LEVEL_3;
use crate::spec::durable::EntryKind::{self, Event, Loop, Step, Timer};
use crate::spec::durable::EntryState::{self, Pending, Succeeded, TimedOut};
use crate::spec::durable::{JournalChanges, JournalEntry, JournalWrite, Suspension};
use crate::spec::{AttemptOutcome, Conditions, Overlap, Profile};
use crate::state::view::WaitCode;
use crate::state::{
    Applied, Close, Command, Create, JournalAction, Open, Refusal, RequestId, SendEvent,
};

const DELIVERED: Applied = Applied::EventSent { delivered: true };
const BUFFERED: Applied = Applied::EventSent { delivered: false };

/// A state with one durable task, `a`, whose first attempt is open.
struct Run {
    rig: StateFixture,
    task: RecordRef,
    token: Token,
    sequence: u64,
}

fn durable(set: impl FnOnce(&mut Conditions)) -> Profile {
    let mut conditions = Conditions::default();
    conditions.needs.durable = true;
    set(&mut conditions);
    Profile { conditions: conditions.boxed(), ..profile(1) }
}

fn result(name: &str, kind: EntryKind, value: impl Into<Bytes>) -> JournalEntry {
    JournalEntry::new(name, kind, Succeeded, value.into())
}

fn wait(name: &str, kind: EntryKind, seconds: Option<u64>) -> JournalEntry {
    let after_ms = seconds.map(|seconds| seconds * 1_000);
    JournalEntry { after_ms, ..JournalEntry::new(name, kind, Pending, Bytes::new()) }
}

fn write(token: Token, sequence: u64, entries: Vec<JournalEntry>) -> Command<'static> {
    let changes = JournalChanges { tasks: Vec::new(), forget: None, entries };
    Command::Write(Box::new(JournalWrite { token, sequence, changes }))
}

impl Run {
    fn new() -> Self {
        Self::with(&durable(|_| {}))
    }

    fn with(profile: &Profile) -> Self {
        let mut rig = StateFixture::new().at_level(LEVEL_3);
        let task = created(rig.run_with(profile, &[Command::Create(create("a"))])[0]);
        let token = rig.start(task, 1);
        Self { rig, task, token, sequence: 0 }
    }

    fn change(&mut self, forget: Option<&str>, entries: Vec<JournalEntry>) -> Applied {
        let changes = JournalChanges { tasks: Vec::new(), forget: forget.map(Into::into), entries };
        let write = JournalWrite { token: self.token, sequence: self.sequence + 1, changes };
        let answer = self.rig.one(Command::Write(Box::new(write)));
        self.sequence += u64::from(answer == Applied::Done);
        answer
    }

    fn add(&mut self, entry: JournalEntry) {
        assert_eq!(self.change(None, vec![entry]), Applied::Done);
    }

    fn suspend(&mut self, suspension: Suspension<&str>) {
        let (suspension, error) = (Some(suspension), "DIVERGED: it differs");
        let interrupted = close(self.token, AttemptOutcome::Interrupted);
        self.rig.one(Command::Close(Close { suspension, error, ..interrupted }));
    }

    fn wait_for(&mut self, entry: JournalEntry) {
        self.add(entry.clone());
        self.suspend(Suspension::Awaits(&entry.name));
    }

    fn resume(&mut self) {
        let attempts = self.rig.state.run_of(self.task).expect("it is a run").1.attempts;
        (self.token, self.sequence) = (self.rig.start(self.task, attempts.saturating_add(1)), 0);
    }

    fn event<'a>(&self, name: &'a str, value: &'a [u8]) -> SendEvent<'a> {
        SendEvent { target: self.task, run: None, name, value, if_waiting: false, key: None }
    }

    fn send(&mut self, name: &str, value: &str) -> Applied {
        self.rig.one(Command::SendEvent(self.event(name, value.as_bytes())))
    }

    fn journal(&self) -> Vec<JournalEntry> {
        self.rig.state.journal_of(self.task).expect("it is durable")
    }

    fn state_of(&self, name: &str) -> (EntryState, Bytes) {
        let entry = self.journal().into_iter().find(|it| *it.name == *name).expect("it exists");
        (entry.state, entry.value)
    }

    /// The wait reason, and the seconds until it ends.
    fn waits(&self) -> Option<(WaitCode, Option<u64>)> {
        let wait = self.rig.state.task_brief(self.task)?.wait?;
        Some((wait.code, wait.until.map(|until| until.since(self.rig.at).as_secs())))
    }
}

#[test]
fn sleeping_run_keeps_its_journal_and_wakes_on_time() {
    let mut run = Run::new();
    run.add(result("charge", Step, "7"));
    run.wait_for(wait("pause", Timer, Some(60)));
    run.rig.store_all();
    run.rig.restart();
    run.rig.advance(59);
    assert_eq!(run.waits(), Some((WaitCode::Sleep, Some(1))));
    run.rig.advance(1);
    run.resume();
    let given = run.rig.state.assignment(run.task, run.token).expect("it is open").journal;
    assert_eq!(given, Some(vec![result("charge", Step, "7"), result("pause", Timer, "")]));
    run.rig.end(run.token, AttemptOutcome::Succeeded);
    assert_eq!(run.journal(), []);
}

#[test]
fn repeated_write_changes_nothing_and_a_stale_one_is_refused() {
    let mut run = Run::new();
    run.add(wait("pause", Timer, Some(60)));
    run.rig.advance(30);
    let again = write(run.token, 1, vec![wait("pause", Timer, Some(60))]);
    assert_eq!(run.rig.one(again), Applied::Repeated { live: None });
    let malformed = Applied::Refused(Refusal::Malformed);
    assert_eq!(run.rig.one(write(run.token, 3, vec![result("x", Step, "")])), malformed);
    assert_eq!(run.change(None, vec![result("x", Step, ""), result("pause", Step, "")]), malformed);
    run.suspend(Suspension::Awaits("pause"));
    assert_eq!(run.waits(), Some((WaitCode::Sleep, Some(30))));
    assert_eq!(
        run.change(None, vec![result("x", Step, "")]),
        Applied::Refused(Refusal::StaleToken)
    );
    assert_eq!(run.journal().len(), 1);
}

#[test]
fn early_events_are_taken_oldest_first() {
    let mut run = Run::new();
    for (name, value) in [("vote", "1"), ("other", "x"), ("vote", "2")] {
        assert_eq!(run.send(name, value), BUFFERED);
    }
    run.rig.restart();
    for (name, value) in [("vote", "1"), ("poll/3/vote#2", "2")] {
        run.add(wait(name, Event, Some(0)));
        assert_eq!(run.state_of(name), (Succeeded, value.into()));
    }
    run.add(wait("vote#3", Event, Some(0)));
    assert_eq!(run.state_of("vote#3").0, TimedOut);
}

#[test]
fn event_between_the_write_and_the_suspension_wakes_the_run() {
    let mut run = Run::new();
    run.add(wait("approval", Event, None));
    assert_eq!(run.send("approval", "yes"), DELIVERED);
    run.suspend(Suspension::Awaits("approval"));
    assert_eq!(run.rig.status("a"), "ready");
}

#[test]
fn event_after_the_timeout_is_not_delivered_even_before_the_alarm_has_run() {
    let mut run = Run::new();
    run.wait_for(wait("approval", Event, Some(10)));
    assert_eq!(run.waits(), Some((WaitCode::Event, Some(10))));
    run.rig.at = run.rig.at.plus_micros(10_000_000);
    let late = run.event("approval", b"yes");
    let strict = Command::SendEvent(SendEvent { if_waiting: true, ..late });
    let answers = run.rig.run(&[strict, Command::SendEvent(late)]);
    assert_eq!(answers, [Applied::Refused(Refusal::NotWaiting), BUFFERED]);
    assert_eq!((run.state_of("approval").0, &*run.rig.status("a")), (TimedOut, "ready"));
}

#[test]
fn only_an_idempotency_key_deduplicates_an_event() {
    let mut run = Run::new();
    let key = Some(RequestId { request: "k", content: 1, is_resend: false });
    let keyed = Command::SendEvent(SendEvent { key, ..run.event("vote", b"1") });
    assert_eq!(run.rig.one(keyed.clone()), BUFFERED);
    assert_eq!(run.rig.one(keyed.clone()), Applied::Repeated { live: None });
    assert_eq!([run.send("vote", "1"), run.send("vote", "1")], [BUFFERED; 2]);
    run.rig.end(run.token, AttemptOutcome::Succeeded);
    assert_eq!(run.send("vote", "1"), Applied::Refused(Refusal::Terminal));
    assert_eq!(run.rig.one(keyed), Applied::Repeated { live: None });
}

#[test]
fn event_needs_exactly_one_unfinished_durable_run() {
    let mut run = Run::new();
    let start = recurring(Overlap::Allow, Some(run.rig.at.plus_micros(60_000_000)));
    let schedule = Command::Create(Create { start, ..create("s") });
    run.task = created(run.rig.run_with(&durable(|_| {}), &[schedule])[0]);
    assert_eq!(run.send("go", ""), Applied::Refused(Refusal::NoUnfinishedRun));
    run.rig.one(trigger(run.task, None));
    assert_eq!(run.send("go", ""), BUFFERED);
    run.rig.one(trigger(run.task, None));
    assert_eq!(run.send("go", ""), Applied::Refused(Refusal::SeveralRuns));
    let second = SendEvent { run: Some(RunNumber(2)), ..run.event("go", b"") };
    assert_eq!(run.rig.one(Command::SendEvent(second)), BUFFERED);
    run.task = run.rig.submit("plain");
    assert_eq!(run.send("go", ""), Applied::Refused(Refusal::NotDurable));
}

#[test]
fn paused_run_does_not_resume_but_its_timer_continues() {
    let mut run = Run::new();
    run.wait_for(wait("pause", Timer, Some(10)));
    run.rig.one(Command::Pause { target: run.task, note: "" });
    run.rig.advance(10);
    assert_eq!(run.state_of("pause").0, Succeeded);
    assert_eq!(run.waits(), Some((WaitCode::PausedTask, None)));
    run.rig.one(Command::Resume { target: run.task, resume_point: None });
    assert_eq!(run.rig.status("a"), "ready");
}

#[test]
fn wait_counts_for_the_deadline_but_not_for_the_queue_timeout() {
    let limited = |it: &mut Conditions| {
        (it.deadline_ms, it.queue_timeout_ms) = (Some(100_000), Some(5_000));
    };
    let mut run = Run::with(&durable(limited));
    run.wait_for(wait("approval", Event, None));
    // A trigger does not end the wait either.
    run.rig.one(trigger(run.task, None));
    run.rig.advance(99);
    assert_eq!(run.waits(), Some((WaitCode::Event, None)));
    run.rig.advance(1);
    assert_eq!((&*run.rig.status("a"), run.journal()), ("failed deadline", vec![]));
}

#[test]
fn waiting_run_releases_its_key_and_is_ended_only_by_a_cancel() {
    let keyed = Profile { key: "customer".into(), ..durable(|_| {}) };
    let mut run = Run::with(&keyed);
    run.rig.run_with(&keyed, &[Command::Create(create("b"))]);
    assert_eq!(run.rig.ready_len(), 0);
    run.wait_for(wait("approval", Event, None));
    assert_eq!(run.rig.ready_len(), 1);
    let delete = Command::Delete { target: run.task, cancel: false };
    assert_eq!(run.rig.one(delete), Applied::Refused(Refusal::Running));
    run.rig.one(Command::Cancel { target: run.task, key: None });
    assert_eq!(run.rig.status("a"), "cancelled");
}

#[test]
fn each_new_entry_resets_the_count_of_failures() {
    let mut run = Run::new();
    for step in 0..3 {
        run.add(result(&format!("step{step}"), Step, ""));
        run.rig.end(run.token, AttemptOutcome::Failed);
        run.rig.advance(10);
        run.resume();
    }
    run.rig.end(run.token, AttemptOutcome::Failed);
    assert!(run.rig.status("a").starts_with("failed"));
}

#[test]
fn diverged_run_backs_off_without_using_a_retry() {
    let mut run = Run::new();
    run.add(result("charge", Step, ""));
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        run.suspend(Suspension::Diverged);
        run.rig.restart();
        assert_eq!(run.waits(), Some((WaitCode::Diverged, Some(seconds))));
        let troubled = Vec::from_iter(run.rig.state.troubled_journals().map(|it| it.diverged));
        assert_eq!(troubled, ["DIVERGED: it differs"]);
        run.rig.advance(seconds as i64);
        run.resume();
    }
    run.add(result("ship", Step, ""));
    assert_eq!(run.rig.state.troubled_journals().count(), 0);
}

#[test]
fn loop_continues_without_delay_after_attempt_numbers_saturate() {
    let mut run = Run::new();
    let profile = durable(|_| {});
    for number in 1..=66_000_u64 {
        let name = format!("tick/{number}/pause");
        let changes = JournalChanges {
            tasks: Vec::new(),
            forget: Some("tick".into()),
            entries: vec![wait(&name, Timer, Some(1))],
        };
        let write = JournalWrite { token: run.token, sequence: 1, changes };
        run.rig.run_unchecked(&profile, Command::Write(Box::new(write)));
        let suspension = Some(Suspension::Awaits(&*name));
        let suspend = Close { suspension, ..close(run.token, AttemptOutcome::Interrupted) };
        run.rig.run_unchecked(&profile, Command::Close(suspend));
        run.rig.at = run.rig.at.plus_micros(1_000_000);
        let through = run.rig.state.changes();
        run.rig.run_unchecked(&profile, Command::HistoryStored { epoch: 5, through });
        let attempt = u16::try_from(number + 1).unwrap_or(u16::MAX);
        let open = Command::Open(Open { target: run.task, attempt, instance: WORKER });
        let Applied::Opened { token, .. } = run.rig.run_unchecked(&profile, open) else {
            panic!("the run is not queued after wait {number}");
        };
        run.token = token;
    }
    assert_eq!((run.journal().len(), run.rig.state.troubled_journals().count()), (1, 0));
    run.rig.advance(1);
}

#[test]
fn forgetting_removes_only_the_loops_entries_and_keeps_events() {
    let mut run = Run::new();
    for name in ["month/1/bill", "month#2/1/bill", "month0", "month."] {
        run.add(result(name, Step, ""));
    }
    run.send("stop", "now");
    assert_eq!(run.change(Some("month"), vec![result("month/2", Loop, "2")]), Applied::Done);
    run.add(wait("month/2/stop", Event, None));
    let names = Vec::from_iter(run.journal().into_iter().map(|it| it.name.into_string()));
    assert_eq!(names, ["month#2/1/bill", "month.", "month/2", "month/2/stop", "month0"]);
    assert_eq!(run.state_of("month/2/stop"), (Succeeded, "now".into()));
}

#[test]
fn full_journal_refuses_a_write_and_survives_a_snapshot() {
    let mut run = Run::new();
    let largest = Bytes::from(vec![7; limits::STEP_RESULT_BYTES_MAX]);
    for name in ["loop/1/a", "b"] {
        run.add(result(name, Step, largest.clone()));
    }
    let third = vec![result("c", Step, largest.clone())];
    assert_eq!(run.change(None, third.clone()), Applied::Refused(Refusal::JournalFull));
    assert!(run.rig.state.troubled_journals().any(|it| it.is_long));
    assert_eq!(run.change(Some("loop"), third), Applied::Done);
    run.add(result("d", Step, largest.slice(100..)));
    // Events have their own limit.
    let event = Command::SendEvent(run.event("e", &largest[..limits::EVENT_BYTES_MAX]));
    let answers = run.rig.run(&vec![event; 16]);
    assert_eq!(answers[14..], [BUFFERED, Applied::Refused(Refusal::EventsFull)]);
    assert_eq!(
        run.change(None, vec![wait("e", Event, None)]),
        Applied::Refused(Refusal::JournalFull)
    );
    let before = run.journal();
    run.rig.restart();
    assert!(run.journal() == before);
}

#[test]
fn run_buffers_a_limited_number_of_events() {
    let mut run = Run::new();
    let answers = run.rig.run(&vec![Command::SendEvent(run.event("e", b"")); 1_000]);
    assert_eq!(answers, [BUFFERED; limits::BUFFERED_EVENTS_MAX]);
    assert_eq!(run.send("e", ""), Applied::Refused(Refusal::EventsFull));
    run.add(wait("e", Event, None));
    assert_eq!(run.send("e", ""), BUFFERED);
}

#[test]
fn history_gets_each_change_once_and_in_order() {
    use JournalAction as Action;
    let mut run = Run::new();
    run.add(result("charge", Step, "7"));
    run.wait_for(wait("approval", Event, Some(5)));
    run.send("approval", "yes");
    run.rig.restart();
    let batch = run.rig.state.history_batch(run.rig.state.stored(), 100).expect("it has changes");
    let rows = batch.journal.iter().map(|row| &row.change);
    let rows = Vec::from_iter(rows.map(|it| (&*it.name, it.action, it.token, &*it.value)));
    let token = Some(run.token);
    let expected: [(_, _, _, &[u8]); 4] = [
        ("charge", Action::Succeeded, token, b"7"),
        ("approval", Action::Waiting, token, b""),
        ("approval", Action::Suspended, token, b""),
        ("approval", Action::Succeeded, None, b"yes"),
    ];
    assert_eq!(rows, expected);
}

#[test]
fn journal_commands_are_refused_below_level_3() {
    let mut rig = StateFixture::new().at_level(LEVEL_3 - 1);
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let event = Run::new().event("e", b"");
    let suspension = Some(Suspension::Diverged);
    let suspend = Close { suspension, ..close(token, AttemptOutcome::Interrupted) };
    let commands = [write(token, 1, vec![]), Command::SendEvent(event), Command::Close(suspend)];
    assert_eq!(rig.run(&commands), [Applied::Refused(Refusal::Malformed); 3]);
}
