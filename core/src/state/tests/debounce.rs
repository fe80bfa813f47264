//! Tests of debounce: one-off tasks with the same concurrency key replace each other.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::{StateFixture, WORKER, create, created, profile, trigger};
use crate::id::RecordRef;
use crate::member::{LEVEL_2, LEVEL_3};
use crate::spec::{AttemptOutcome, Debounce, Profile};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Command, Create, LimitsPatch, Open, Patch, Refusal, Start, Update};
use crate::time::Timestamp;

const LATEST: Option<Debounce> = Some(Debounce::BufferLatest { postpone_max_ms: None });
const WITHIN_A_MINUTE: Option<Debounce> =
    Some(Debounce::BufferLatest { postpone_max_ms: Some(60_000) });

impl StateFixture {
    /// Submits a task with the key `customer` that is due in 30 s.
    fn submit_debounced(&mut self, id: &str, debounce: Option<Debounce>) -> RecordRef {
        let start = Start::At(self.at.plus_micros(30_000_000));
        let profile = Profile { key: "customer".into(), debounce, ..profile(3) };
        created(self.run_with(&profile, &[Command::Create(Create { start, ..create(id) })])[0])
    }

    /// The status, skip reason and due time in seconds of a task.
    fn debounce_status(&self, task: RecordRef) -> (TaskStatus, String, Option<i64>) {
        let view = self.state.task_view(task).expect("history has none of it");
        let due = view.next_run_at.map(|due| due.as_micros() / 1_000_000);
        (view.status, view.last_run.map(|run| run.reason.into()).unwrap_or_default(), due)
    }

    fn waits_until(&self, task: RecordRef, second: i64) -> bool {
        self.debounce_status(task) == (TaskStatus::Waiting, "".into(), Some(second))
    }

    fn is_replaced(&self, task: RecordRef) -> bool {
        self.debounce_status(task) == (TaskStatus::Skipped, "replaced".into(), None)
    }

    /// Replaces the state with a copy loaded from a snapshot.
    fn reload(&mut self) {
        let mut loader = SnapshotLoader::new();
        self.state.begin_snapshot();
        while self.state.is_snapshotting() {
            let step = self.state.step_snapshot(1_000).expect("digest matches");
            loader.push(&step.data).expect("valid snapshot");
        }
        self.state = loader.finish().expect("it is the same");
        self.state.check_consistency().expect("it is consistent");
    }
}

#[test]
fn each_new_task_replaces_the_waiting_one() {
    let mut rig = StateFixture::new();
    let first = rig.submit_debounced("a", LATEST);
    rig.advance(20);
    let second = rig.submit_debounced("b", LATEST);
    assert!(rig.is_replaced(first));
    assert!(rig.waits_until(second, 1_050), "its own wait begins");
    rig.reload();
    // A task is also replaced after it is due and queued.
    rig.advance(30);
    let third = rig.submit_debounced("c", LATEST);
    assert!(rig.is_replaced(second) && rig.waits_until(third, 1_080));
    // A started task continues, and the next one waits for it.
    rig.advance(30);
    let token = rig.start(third, 1);
    let fourth = rig.submit_debounced("d", LATEST);
    rig.advance(30);
    assert_eq!(rig.ready_len(), 0);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!((rig.ready_len(), rig.debounce_status(fourth).0), (1, TaskStatus::Ready));
}

#[test]
fn burst_is_delayed_at_most_by_postpone_max() {
    let mut rig = StateFixture::new();
    let first = rig.submit_debounced("a", WITHIN_A_MINUTE);
    rig.advance(20);
    let second = rig.submit_debounced("b", WITHIN_A_MINUTE);
    rig.reload();
    rig.advance(20);
    let third = rig.submit_debounced("c", WITHIN_A_MINUTE);
    assert!(rig.is_replaced(first) && rig.is_replaced(second));
    assert!(rig.waits_until(third, 1_060), "a minute after the first");
    // After the maximum delay the task is not replaced, and the next one starts a new burst.
    rig.advance(20);
    let fourth = rig.submit_debounced("d", WITHIN_A_MINUTE);
    rig.reload();
    let fifth = rig.submit_debounced("e", WITHIN_A_MINUTE);
    assert_eq!(rig.debounce_status(third).0, TaskStatus::Ready);
    assert!(rig.is_replaced(fourth) && rig.waits_until(fifth, 1_090));
}

#[test]
fn buffer_one_keeps_the_first_task() {
    let mut rig = StateFixture::new();
    let one = Some(Debounce::BufferOne);
    let (first, second) = (rig.submit_debounced("a", one), rig.submit_debounced("b", one));
    assert!(rig.waits_until(first, 1_030));
    assert_eq!(rig.debounce_status(second), (TaskStatus::Skipped, "overlap".into(), None));
    // Once the first task has started, a new one is accepted.
    rig.advance(30);
    rig.start(first, 1);
    let third = rig.submit_debounced("c", one);
    assert!(rig.waits_until(third, 1_060));
}

#[test]
fn tasks_with_another_policy_or_key_are_not_replaced() {
    let mut rig = StateFixture::new();
    let others = [("a", None), ("b", Some(Debounce::BufferOne))];
    let others = others.map(|(id, debounce)| rig.submit_debounced(id, debounce));
    let elsewhere = Profile { key: "another".into(), debounce: LATEST, ..profile(3) };
    let start = Start::At(Timestamp::from_seconds(1_030));
    let far = rig.run_with(&elsewhere, &[Command::Create(Create { start, ..create("c") })])[0];
    rig.submit_debounced("d", LATEST);
    for task in others.into_iter().chain([created(far)]) {
        assert!(rig.waits_until(task, 1_030));
    }
}

#[test]
fn repeated_submit_replaces_nothing() {
    let mut rig = StateFixture::new();
    let start = Start::At(Timestamp::from_seconds(1_030));
    let profile = Profile { key: "customer".into(), debounce: WITHIN_A_MINUTE, ..profile(3) };
    let submit = |rig: &mut StateFixture, id| {
        let start = start.clone();
        rig.run_with(&profile, &[Command::Create(Create { start, ..create(id) })])[0]
    };
    let first = created(submit(&mut rig, "a"));
    let second = created(submit(&mut rig, "b"));
    assert_eq!(submit(&mut rig, "a"), Applied::Repeated { live: Some(first) });
    assert!(rig.is_replaced(first) && rig.waits_until(second, 1_030));
    rig.store_all();
    assert_eq!(submit(&mut rig, "a"), Applied::Repeated { live: None });
    assert!(rig.waits_until(second, 1_030));
}

#[test]
fn triggered_or_edited_task_is_not_replaced() {
    let mut rig = StateFixture::new();
    let asked = rig.submit_debounced("a", LATEST);
    rig.one(trigger(asked, None));
    let next = rig.submit_debounced("b", LATEST);
    assert_eq!(rig.debounce_status(asked).0, TaskStatus::Ready);
    // The edit keeps the debounce policy.
    let profile = Profile { key: "customer".into(), debounce: LATEST, ..profile(1) };
    let update = Update {
        target: next,
        revision: 1,
        name: "",
        payload: b"mended",
        profile: 0,
        priority: 5,
        start: Start::At(rig.at.plus_micros(30_000_000)),
        skipped: None,
    };
    rig.run_with(&profile, &[Command::Update(Box::new(update))]);
    rig.reload();
    let later = rig.submit_debounced("c", LATEST);
    assert!(rig.waits_until(next, 1_030) && rig.waits_until(later, 1_030));
    rig.submit_debounced("d", LATEST);
    assert!(rig.is_replaced(later) && rig.waits_until(next, 1_030));
}

#[test]
fn paused_task_is_replaced_and_cancelled_task_is_ignored() {
    let mut rig = StateFixture::new();
    let paused = rig.submit_debounced("a", LATEST);
    rig.one(Command::Pause { target: paused, note: "" });
    rig.advance(30);
    let next = rig.submit_debounced("b", LATEST);
    assert!(rig.is_replaced(paused));
    rig.one(Command::Cancel { target: next, key: None });
    let last = rig.submit_debounced("c", LATEST);
    assert_eq!(rig.debounce_status(next).0, TaskStatus::Cancelled);
    assert!(rig.waits_until(last, 1_060));
}

#[test]
fn replaced_task_can_be_rerun() {
    let mut rig = StateFixture::new();
    let first = rig.submit_debounced("a", LATEST);
    let second = rig.submit_debounced("b", LATEST);
    let Applied::Fired { run: Some(run), .. } = rig.one(trigger(first, None)) else {
        panic!("it has ended, and gets a further run");
    };
    // The rerun does not take part in debounce.
    rig.submit_debounced("c", LATEST);
    assert!(rig.is_replaced(second));
    let open = Command::Open(Open { target: run, attempt: 1, instance: WORKER });
    assert!(matches!(rig.one(open), Applied::Opened { .. }));
    let runs: Vec<_> = rig.state.run_views(first).into_iter().map(|run| run.status).collect();
    assert!(runs.contains(&TaskStatus::Running), "{runs:?}");
}

#[test]
fn older_task_is_not_retried_after_a_newer_one_has_started() {
    use AttemptOutcome::{Failed, Interrupted, Lost, TimedOut};
    for (level, policy) in
        [(LEVEL_2, LATEST), (LEVEL_3, LATEST), (LEVEL_3, Some(Debounce::BufferOne))]
    {
        for outcome in [Failed, TimedOut, Lost, Interrupted] {
            let mut rig = StateFixture::new().at_level(level);
            let old = rig.submit_debounced("old", policy);
            rig.one(trigger(old, None));
            let token = rig.start(old, 1);
            // Another priority lets the new task overtake a retry that is already queued.
            let profile = Profile { key: "customer".into(), debounce: policy, ..profile(3) };
            let submit = Command::Create(Create { priority: 9, ..create("new") });
            let new = created(rig.run_with(&profile, &[submit])[0]);
            rig.end(token, outcome);
            rig.reload();
            assert!(!rig.is_replaced(old), "the new task may still be cancelled");
            rig.start(new, 1);
            assert_eq!(rig.is_replaced(old), level == LEVEL_3, "{policy:?} {outcome:?}");
        }
    }
}

#[test]
fn start_replaces_overtaken_tasks_but_not_triggered_ones_or_other_policies() {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let triggered = rig.submit_debounced("triggered", LATEST);
    rig.one(trigger(triggered, None));
    let other = rig.submit_debounced("other", Some(Debounce::BufferOne));
    let overdue = ["a", "b"].map(|id| {
        let task = rig.submit_debounced(id, WITHIN_A_MINUTE);
        rig.advance(60);
        task
    });
    let profile = Profile { key: "customer".into(), debounce: LATEST, ..profile(3) };
    let submit = Command::Create(Create { priority: 9, ..create("new") });
    let new = created(rig.run_with(&profile, &[submit])[0]);
    rig.start(new, 1);
    assert_eq!(overdue.map(|task| rig.is_replaced(task)), [true, true]);
    assert!([triggered, other].iter().all(|task| !rig.debounce_status(*task).0.is_terminal()));
}

#[test]
fn debounced_task_runs_alone_whatever_the_limit_per_key() {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let new = LimitsPatch { per_key: Patch::Clear, ..LimitsPatch::default() };
    rig.one(Command::Limit { queue: "default", new });
    let old = rig.submit_debounced("old", LATEST);
    rig.advance(30);
    let token = rig.start(old, 1);
    let new = rig.submit_debounced("new", LATEST);
    rig.advance(30);
    rig.reload();
    let open = Command::Open(Open { target: new, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open), Applied::Refused(Refusal::Stale));
    rig.end(token, AttemptOutcome::Succeeded);
    rig.start(new, 1);
}
