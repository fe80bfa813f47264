//! Tests of one-off tasks and their attempts.

use super::{KEY, StateFixture, WORKER, close, create, created, profile, trigger};
use crate::id::{InstanceId, RecordRef, Serial, Slot, Token};
use crate::limits;
use crate::member::FeatureLevels;
use crate::spec::{AttemptOutcome, Backoff, Profile, RetryPolicy, StopReason};
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{Applied, Command, Create, Open, Refusal, Start, State};
use crate::time::Timestamp;

fn status(rig: &StateFixture, task: RecordRef) -> TaskStatus {
    rig.state.task_view(task).expect("it is in memory").status
}

#[test]
fn task_runs_and_leaves_memory_once_stored() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    assert_eq!(status(&rig, task), TaskStatus::Ready);
    let token = rig.start(task, 1);
    let assignment = rig.state.assignment(task, token).expect("it runs");
    assert_eq!((&*assignment.task_id, &*assignment.kind, assignment.attempt), ("a", "exec", 1));
    assert_eq!(&assignment.payload[..], b"payload");
    let answer = rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(answer, Applied::Closed { target: task, token, retried: false });
    assert_eq!(status(&rig, task), TaskStatus::Succeeded);
    rig.store_all();
    assert!(!rig.state.contains(task));
    assert_eq!(rig.state.find("a"), None);
    assert_eq!(rig.state.records(), 0);
    assert_eq!(rig.state.held_bytes(), 0);
    let ended = rig.state.finished_task("a").expect("its id stays reserved");
    assert_eq!((ended.serial, ended.status), (task.serial.0, TaskStatus::Succeeded));
}

#[test]
fn create_opens_at_once_on_a_known_instance() {
    let mut rig = StateFixture::new();
    let open = Some(WORKER);
    let answer = rig.one(Command::Create(Create { open, ..create("a") }));
    let Applied::Created { task, opened: Some(token) } = answer else { panic!("{answer:?}") };
    assert_eq!(rig.changes.opened, [(token, task, WORKER)]);
    let open = Some(InstanceId(1));
    let answer = rig.one(Command::Create(Create { open, ..create("b") }));
    assert!(matches!(answer, Applied::Created { opened: None, .. }), "{answer:?}");
}

#[test]
fn repeated_submit_is_deduplicated_before_and_after_the_task_finishes() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let repeat = Command::Create(create("a"));
    let other = Command::Create(Create { payload: b"other", ..create("a") });
    let conflict = Applied::Refused(Refusal::IdConflict);
    assert_eq!(rig.one(repeat.clone()), Applied::Repeated { live: Some(task) });
    assert_eq!(rig.one(other.clone()), conflict);
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.one(repeat.clone()), Applied::Repeated { live: Some(task) });
    rig.store_all();
    assert_eq!(rig.one(repeat), Applied::Repeated { live: None });
    assert_eq!(rig.one(other), conflict);
}

#[test]
fn any_spec_difference_is_an_id_conflict() {
    let mut rig = StateFixture::new();
    rig.submit("a");
    let variants = [
        Create { name: "n", ..create("a") },
        Create { priority: 6, ..create("a") },
        Create { start: Start::At(Timestamp::from_seconds(5_000)), ..create("a") },
        Create { start: super::recurring(crate::spec::Overlap::Skip, None), ..create("a") },
    ];
    for variant in variants {
        let answer = rig.one(Command::Create(variant.clone()));
        assert_eq!(answer, Applied::Refused(Refusal::IdConflict), "{variant:?}");
    }
    let answers = rig.run_with(&profile(4), &[Command::Create(create("a"))]);
    assert_eq!(answers, [Applied::Refused(Refusal::IdConflict)]);
}

#[test]
fn id_is_free_again_after_the_dedup_window() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    rig.one(Command::Cancel { target: task, key: None });
    rig.store_all();
    rig.advance(3_600);
    assert_eq!(rig.state.finished_task("a"), None);
    assert!(rig.submit("a").serial > task.serial);
}

#[test]
fn resend_is_refused_after_early_dedup_eviction() {
    let mut rig = StateFixture::on(State::new(KEY).with_dedup_capacity(2));
    let again = |id| Command::Create(Create { is_resend: true, ..create(id) });
    let forgotten = Applied::Refused(Refusal::Forgotten);
    // Nothing was evicted, so an unknown id was never accepted.
    created(rig.one(again("a")));
    for id in ["b", "c"] {
        rig.submit(id);
    }
    for id in ["a", "b", "c"] {
        let target = rig.state.find(id).expect("task exists");
        rig.one(Command::Cancel { target, key: None });
        rig.store_all();
        rig.advance(10);
    }
    assert_eq!(rig.one(again("a")), forgotten);
    assert_eq!(rig.one(again("never")), forgotten, "the table cannot tell");
    assert_eq!(rig.one(again("b")), Applied::Repeated { live: None });
    // A submit that is not marked as a resend is accepted.
    rig.submit("new");
    // The evicted ids are now outside their window.
    rig.advance(3_600);
    created(rig.one(again("a")));
}

#[test]
fn failed_attempt_backs_off_until_retries_are_exhausted() {
    let mut rig = StateFixture::new();
    let answers = rig.run_with(&profile(2), &[Command::Create(create("a"))]);
    let task = created(answers[0]);
    for attempt in 1..=2 {
        let token = rig.start(task, attempt);
        let answer = rig.end(token, AttemptOutcome::Failed);
        assert!(matches!(answer, Applied::Closed { retried: true, .. }), "{answer:?}");
        let wait = rig.state.task_view(task).expect("task exists").wait.expect("it waits");
        assert_eq!(wait.code, WaitCode::Backoff);
        assert_eq!(wait.until, Some(rig.at.plus_micros(10_000_000)));
        rig.advance(9);
        assert_eq!(status(&rig, task), TaskStatus::Waiting);
        rig.advance(1);
        assert_eq!(status(&rig, task), TaskStatus::Ready);
    }
    let token = rig.start(task, 3);
    let answer = rig.end(token, AttemptOutcome::Lost);
    assert!(matches!(answer, Applied::Closed { retried: false, .. }), "{answer:?}");
    let view = rig.state.task_view(task).expect("history does not have it");
    assert_eq!(view.status, TaskStatus::Failed);
    assert_eq!(&*view.last_run.expect("it ran").reason, "the worker was lost");
    assert_eq!(rig.state.attempt_views(task).len(), 3);
}

#[test]
fn exponential_backoff_doubles_with_jitter_up_to_the_maximum() {
    let retry = RetryPolicy {
        backoff: Backoff::Exponential,
        backoff_base_ms: 1_000,
        backoff_max_ms: 5_000,
        ..profile(9).retry
    };
    let mut rig = StateFixture::new();
    let profile = Profile { retry, ..profile(9) };
    let task = created(rig.run_with(&profile, &[Command::Create(create("a"))])[0]);
    for (attempt, full) in [(1, 1_000_i64), (2, 2_000), (3, 4_000), (4, 5_000), (5, 5_000)] {
        let token = rig.start(task, attempt);
        rig.end(token, AttemptOutcome::TimedOut);
        let until = rig.state.next_wake().expect("it waits");
        let waited = until.as_micros() - rig.at.as_micros();
        assert!((full * 500..=full * 1_000).contains(&waited), "{waited} of {full} ms");
        rig.advance(5);
    }
}

#[test]
fn unknown_outcome_is_told_to_every_later_attempt() {
    use AttemptOutcome::{Failed, Interrupted, Lost, TimedOut};
    let started = Some(Timestamp::from_seconds(1));
    for (outcome, started_at, again_after_ms, is_unknown) in [
        (Lost, None, None, true),
        (TimedOut, started, None, true),
        (Interrupted, started, None, true),
        (Interrupted, None, None, false),
        (Interrupted, started, Some(0), false),
        (Failed, started, None, false),
    ] {
        let mut rig = StateFixture::new().at_level(crate::member::LEVEL_5);
        let task = created(rig.run_with(&profile(9), &[Command::Create(create("a"))])[0]);
        let token = rig.start(task, 1);
        let report = crate::state::Close { started_at, again_after_ms, ..close(token, outcome) };
        rig.one(Command::Close(report));
        for attempt in [2, 3] {
            rig.advance(3_600);
            let token = rig.start(task, attempt);
            let given = rig.state.assignment(task, token).expect("it is open");
            assert_eq!(given.follows_unknown_outcome, is_unknown, "{outcome:?} {started_at:?}");
            rig.end(token, Failed);
        }
    }
}

#[test]
fn interrupted_attempt_uses_no_retry() {
    let mut rig = StateFixture::new();
    let task = created(rig.run_with(&profile(0), &[Command::Create(create("a"))])[0]);
    for attempt in 1..=4 {
        let token = rig.start(task, attempt);
        rig.end(token, AttemptOutcome::Interrupted);
        rig.advance(60);
        assert_eq!(status(&rig, task), TaskStatus::Ready);
    }
    let token = rig.start(task, 5);
    rig.end(token, AttemptOutcome::Failed);
    assert_eq!(status(&rig, task), TaskStatus::Failed);
}

#[test]
fn non_retryable_failure_is_permanent() {
    let mut rig = StateFixture::new();
    for (id, exit_code, retryable) in [("a", Some(99), true), ("b", Some(1), false)] {
        let task = rig.submit(id);
        let token = rig.start(task, 1);
        let failed = close(token, AttemptOutcome::Failed);
        rig.one(Command::Close(crate::state::Close { exit_code, retryable, ..failed }));
        assert_eq!(status(&rig, task), TaskStatus::Failed);
    }
}

#[test]
fn stale_fencing_token_changes_nothing() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let first = rig.start(task, 1);
    rig.end(first, AttemptOutcome::Lost);
    rig.advance(10);
    let second = rig.start(task, 2);
    assert!(second > first);
    let (changes, stale) = (rig.state.changes(), Applied::Refused(Refusal::StaleToken));
    assert_eq!(rig.end(first, AttemptOutcome::Succeeded), stale);
    assert_eq!(rig.end(Token(77), AttemptOutcome::Succeeded), stale);
    assert_eq!(rig.one(Command::TimeOut { token: first, target: task }), stale);
    assert_eq!(rig.state.changes(), changes);
    assert_eq!(status(&rig, task), TaskStatus::Running);
}

#[test]
fn open_is_refused_after_the_state_has_changed() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let open = |attempt, instance| Command::Open(Open { target: task, attempt, instance });
    assert_eq!(rig.one(open(2, WORKER)), Applied::Refused(Refusal::Stale));
    let unknown = Applied::Refused(Refusal::UnknownInstance);
    assert_eq!(rig.one(open(1, InstanceId(1))), unknown);
    let other = RecordRef { slot: task.slot, serial: Serial(99) };
    let foreign = Command::Open(Open { target: other, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(foreign), Applied::Refused(Refusal::NotFound));
    rig.start(task, 1);
    assert_eq!(rig.one(open(2, WORKER)), Applied::Refused(Refusal::Stale));
}

#[test]
fn waiting_task_is_cancelled_immediately() {
    let mut rig = StateFixture::new();
    let start = Start::At(Timestamp::from_seconds(2_000));
    let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
    assert_eq!(rig.state.next_due(), Some(Timestamp::from_seconds(2_000)));
    assert_eq!(rig.one(Command::Cancel { target: task, key: None }), Applied::Done);
    assert_eq!(rig.changes.finished.len(), 1);
    assert_eq!(rig.state.next_due(), None);
    let again = rig.one(Command::Cancel { target: task, key: None });
    assert_eq!(again, Applied::Refused(Refusal::Terminal));
    rig.advance(2_000);
    assert_eq!(status(&rig, task), TaskStatus::Cancelled);
}

#[test]
fn cancelled_task_runs_until_the_worker_reports() {
    for (outcome, expected) in [
        (AttemptOutcome::Succeeded, TaskStatus::Succeeded),
        (AttemptOutcome::Cancelled, TaskStatus::Cancelled),
        (AttemptOutcome::Failed, TaskStatus::Cancelled),
        (AttemptOutcome::Lost, TaskStatus::Cancelled),
        (AttemptOutcome::Interrupted, TaskStatus::Cancelled),
    ] {
        let mut rig = StateFixture::new();
        let task = rig.submit("a");
        let token = rig.start(task, 1);
        let stopping = Applied::Stopping { target: task, token };
        assert_eq!(rig.one(Command::Cancel { target: task, key: None }), stopping);
        assert_eq!(rig.changes.stops, [(token, WORKER, StopReason::Cancelled)]);
        assert_eq!(status(&rig, task), TaskStatus::Running);
        assert_eq!(rig.one(Command::Cancel { target: task, key: None }), stopping);
        assert!(rig.changes.stops.is_empty());
        rig.end(token, outcome);
        assert_eq!(status(&rig, task), expected, "{outcome:?}");
    }
}

#[test]
fn run_timeout_requests_one_stop_and_is_retried() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let ask = Command::TimeOut { token, target: task };
    rig.one(ask.clone());
    assert_eq!(rig.changes.stops, [(token, WORKER, StopReason::TimedOut)]);
    rig.one(ask);
    assert!(rig.changes.stops.is_empty());
    assert_eq!(rig.state.open_attempt(token).expect("it runs").stop, Some(StopReason::TimedOut));
    rig.end(token, AttemptOutcome::TimedOut);
    assert_eq!(status(&rig, task), TaskStatus::Waiting);
}

#[test]
fn ready_runs_are_ordered_by_priority_then_age() {
    let mut rig = StateFixture::new();
    let (a, b, c) = (rig.submit("a"), rig.submit("b"), rig.submit("c"));
    let high = created(rig.one(Command::Create(Create { priority: 9, ..create("h") })));
    let token = rig.start(a, 1);
    rig.end(token, AttemptOutcome::Interrupted);
    rig.one(Command::Cancel { target: b, key: None });
    let classes: alloc::vec::Vec<_> = rig.state.ready_classes().collect();
    assert_eq!(classes.len(), 1);
    assert_eq!((classes[0].queue, classes[0].kind, classes[0].len), ("default", "exec", 3));
    let order: alloc::vec::Vec<_> = rig.state.ready(classes[0].class).map(|r| r.target).collect();
    assert_eq!(order, [high, c, a]);
}

#[test]
fn trigger_starts_a_waiting_task_now() {
    let mut rig = StateFixture::new();
    let start = Start::At(Timestamp::from_seconds(9_000));
    let task = created(rig.one(Command::Create(Create { start, ..create("a") })));
    let answer = rig.one(trigger(task, Some(WORKER)));
    let Applied::Fired { run, opened: Some(token) } = answer else { panic!("{answer:?}") };
    assert_eq!(run, Some(task));
    let running = rig.one(trigger(task, None));
    assert_eq!(running, Applied::Refused(Refusal::Running));
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.state.task_view(task).map(|view| view.runs_count), Some(1));
}

#[test]
fn oversized_result_fails_permanently_and_keeps_the_log_tail() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let output = alloc::vec![1; limits::RESULT_BYTES_MAX + 1];
    let tail = alloc::vec![2; limits::OUTPUT_TAIL_BYTES_MAX + 5];
    let done = close(token, AttemptOutcome::Succeeded);
    rig.one(Command::Close(crate::state::Close { output: &output, tail: &tail, ..done }));
    assert_eq!(status(&rig, task), TaskStatus::Failed);
    let attempt = &rig.state.attempt_views(task)[0];
    assert_eq!(attempt.outcome, Some(AttemptOutcome::Failed));
    assert!(attempt.error.starts_with("RESULT_TOO_LARGE"), "{}", attempt.error);
    assert_eq!((attempt.output.len(), attempt.tail.len()), (0, limits::OUTPUT_TAIL_BYTES_MAX));
}

#[test]
fn replicated_time_never_decreases_and_later_entries_wake_the_rest() {
    let mut rig = StateFixture::new();
    let due = Timestamp::from_seconds(1_010);
    let ids: alloc::vec::Vec<_> = (0..1_001).map(|n| alloc::format!("t{n}")).collect();
    let start = || Start::At(due);
    let commands: alloc::vec::Vec<_> =
        ids.iter().map(|id| Command::Create(Create { start: start(), ..create(id) })).collect();
    rig.run(&commands);
    rig.at = due;
    rig.run(&[]);
    assert_eq!(rig.ready_len(), 1_000);
    rig.at = Timestamp::from_seconds(1);
    rig.run(&[]);
    assert_eq!(rig.state.at(), due);
    assert_eq!(rig.ready_len(), 1_001);
    assert_eq!(rig.state.next_due(), None);
}

#[test]
fn empty_raft_entry_wakes_due_runs() {
    let mut rig = StateFixture::new();
    let due = rig.at.plus_micros(1);
    let ids: alloc::vec::Vec<_> = (0..1_001).map(|n| alloc::format!("t{n}")).collect();
    let commands: alloc::vec::Vec<_> = ids
        .iter()
        .map(|id| Command::Create(Create { start: Start::At(due), ..create(id) }))
        .collect();
    rig.run(&commands);
    rig.advance(1);
    rig.apply(&[]);
    assert_eq!(rig.ready_len(), 1_001);
}

#[test]
fn undecodable_entry_is_refused_and_counts_as_applied() {
    let mut rig = StateFixture::new();
    rig.apply(&[1, 1, 0, 0, 0, 9, 9]);
    assert_eq!(rig.state.applied_index(), rig.index);
    assert!(rig.changes.answers.is_empty());
}

#[test]
fn retired_instance_is_removed_with_its_last_attempt() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let retire = Command::RetireInstance { instance: WORKER };
    assert_eq!(rig.one(retire.clone()), Applied::Refused(Refusal::Running));
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.one(retire.clone()), Applied::Done);
    assert_eq!(rig.state.instance(WORKER), None);
    assert_eq!(&*rig.state.attempt_views(task)[0].worker, "w1");
    rig.store_all();
    assert_eq!(rig.one(retire), Applied::Refused(Refusal::UnknownInstance));
}

#[test]
fn addresses_are_replaced() {
    let mut rig = StateFixture::new();
    let node = crate::id::NodeId(1);
    let levels = FeatureLevels::SUPPORTED;
    rig.one(Command::SetAddresses { node, grpc: "a:1", http: "a:2", levels });
    rig.one(Command::SetAddresses { node, grpc: "b:1", http: "b:2", levels });
    assert_eq!(rig.state.addresses(node), Some(("b:1", "b:2")));
}

#[test]
fn commands_on_missing_targets_are_refused() {
    let mut rig = StateFixture::new();
    let target = RecordRef { slot: Slot(u32::MAX), serial: Serial(0) };
    for command in [
        Command::Cancel { target, key: None },
        trigger(target, None),
        Command::Delete { target, cancel: true },
    ] {
        assert_eq!(rig.one(command), Applied::Refused(Refusal::NotFound));
    }
    let unknown = Command::Create(Create { profile: 9, ..create("a") });
    assert_eq!(rig.one(unknown), Applied::Refused(Refusal::Malformed));
}

#[test]
fn ten_thousand_timers_wake_in_order_and_cancelled_ones_never() {
    let mut rig = StateFixture::new();
    let mut draw = crate::rng::Rng::new(4);
    let mut tasks = alloc::vec::Vec::new();
    for first in (0..10_000).step_by(1_000) {
        let ids: alloc::vec::Vec<_> =
            (first..first + 1_000).map(|n| alloc::format!("{n}")).collect();
        let commands: alloc::vec::Vec<_> = ids
            .iter()
            .map(|id| {
                let due = Timestamp::from_seconds(2_000 + draw.below(500) as i64);
                Command::Create(Create { start: Start::At(due), ..create(id) })
            })
            .collect();
        tasks.extend(rig.run(&commands).into_iter().map(created));
    }
    let cancels = |at: usize| Command::Cancel { target: tasks[at], key: None };
    for part in (0..10_000).step_by(3).collect::<alloc::vec::Vec<_>>().chunks(1_000) {
        let cancels: alloc::vec::Vec<_> = part.iter().map(|&at| cancels(at)).collect();
        rig.run(&cancels);
    }
    let due = |rig: &StateFixture, task| {
        let view = rig.state.task_view(task).expect("nothing was stored");
        (view.at.expect("it has a time"), task.serial)
    };
    rig.advance(5_000);
    while rig.state.next_wake().is_some() {
        rig.run(&[]);
    }
    let class = rig.state.ready_classes().next().expect("all of one class").class;
    let woken: alloc::vec::Vec<_> =
        rig.state.ready(class).map(|run| due(&rig, run.target)).collect();
    assert_eq!(woken.len(), 10_000 - 3_334);
    assert!(woken.is_sorted());
    assert_eq!(rig.state.next_wake(), None);
}
