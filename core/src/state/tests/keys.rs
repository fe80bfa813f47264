//! Tests of concurrency keys.

use alloc::vec::Vec;

use super::{StateFixture, WORKER, create, created, profile};
use crate::id::RecordRef;
use crate::spec::{AttemptOutcome, Profile};
use crate::state::keys;
use crate::state::view::{TaskStatus, WaitCode};
use crate::state::{Applied, Command, Create, LimitsPatch, Open, Patch, Refusal};

impl StateFixture {
    pub(super) fn submit_keyed(
        &mut self,
        (key, kind): (&str, &str),
        id: &str,
        priority: u8,
    ) -> RecordRef {
        let profile = Profile { key: key.into(), kind: kind.into(), ..profile(3) };
        let create = Create { priority, ..create(id) };
        created(self.run_with(&profile, &[Command::Create(create)])[0])
    }

    pub(super) fn queued(&self) -> Vec<RecordRef> {
        let classes = self.state.ready_classes();
        classes.flat_map(|class| self.state.ready(class.class)).map(|run| run.target).collect()
    }
}

fn per_key(per_key: Patch<u32>) -> Command<'static> {
    Command::Limit { queue: "default", new: LimitsPatch { per_key, ..LimitsPatch::default() } }
}

#[test]
fn key_with_many_tasks_takes_one_queue_position() {
    let mut rig = StateFixture::new();
    let many: Vec<_> = ["a", "b", "c"].map(|id| rig.submit_keyed(("big", "exec"), id, 5)).into();
    let small = rig.submit_keyed(("small", "exec"), "d", 5);
    assert_eq!(rig.queued(), [many[0], small]);
    // While one run of the key is running, the others are not queued.
    let token = rig.start(many[0], 1);
    assert_eq!(rig.queued(), [small]);
    let wait = rig.state.task_view(many[1]).and_then(|view| view.wait).expect("it waits");
    assert_eq!(wait.code, WaitCode::KeyLimit);
    assert!(wait.message.contains("key big") && wait.message.contains(" a is"), "{wait:?}");
    // The next run goes to the back of the queue, whatever the outcome of the first.
    rig.end(token, AttemptOutcome::Failed);
    assert_eq!(rig.queued(), [small, many[1]]);
}

#[test]
fn unserved_type_does_not_block_its_key() {
    let mut rig = StateFixture::new();
    let odd = rig.submit_keyed(("k", "odd"), "a", 5);
    let next = rig.submit_keyed(("k", "exec"), "b", 5);
    assert_eq!(rig.queued().len(), 2);
    let token = rig.start(next, 1);
    let open = || Command::Open(Open { target: odd, attempt: 1, instance: WORKER });
    assert_eq!(rig.one(open()), Applied::Refused(Refusal::Paused), "the key is full");
    let view = rig.state.task_view(odd).expect("it waits");
    let code = view.wait.map(|wait| wait.code);
    assert_eq!((view.status, code), (TaskStatus::Ready, Some(WaitCode::KeyLimit)));
    rig.end(token, AttemptOutcome::Succeeded);
    assert!(matches!(rig.one(open()), Applied::Opened { .. }));
}

#[test]
fn queued_run_keeps_its_position_while_its_key_is_busy() {
    let mut rig = StateFixture::new();
    let old = rig.submit_keyed(("k", "other"), "a", 5);
    let late = rig.submit_keyed(("", "other"), "b", 5);
    for id in ["c", "d"] {
        let short = rig.submit_keyed(("k", "exec"), id, 5);
        let token = rig.start(short, 1);
        rig.end(token, AttemptOutcome::Succeeded);
    }
    assert_eq!(rig.queued(), [old, late]);
}

#[test]
fn preassigned_task_does_not_overtake_its_key() {
    let mut rig = StateFixture::new();
    let first = rig.submit_keyed(("k", "exec"), "a", 1);
    let profile = Profile { key: "k".into(), ..profile(3) };
    let create = Create { open: Some(WORKER), ..create("b") };
    let next = created(rig.run_with(&profile, &[Command::Create(create)])[0]);
    assert_eq!(rig.queued(), [next, first]);
}

#[test]
fn higher_key_limit_starts_several_runs_in_one_entry() {
    let mut rig = StateFixture::new();
    rig.one(per_key(Patch::Set(2)));
    let [a, b, c] = ["a", "b", "c"].map(|id| rig.submit_keyed(("k", "exec"), id, 5));
    let open = |target| Command::Open(Open { target, attempt: 1, instance: WORKER });
    let answers = rig.run(&[open(a), open(b), open(c)]);
    assert!(matches!(answers[1], Applied::Opened { .. }), "{answers:?}");
    assert_eq!(answers[2], Applied::Refused(Refusal::Stale));
    // Without a limit, keys only start round-robin.
    rig.one(per_key(Patch::Clear));
    assert_eq!(rig.queued(), [c]);
    // Lowering the limit stops no attempt, and no new one starts.
    rig.one(per_key(Patch::Set(1)));
    assert_eq!((rig.queued(), rig.state.attempts_running()), ([c].into(), 2));
    assert_eq!(rig.one(open(c)), Applied::Refused(Refusal::Paused));
}

#[test]
fn raising_the_limit_touches_only_keys_with_open_attempts() {
    let mut rig = StateFixture::new();
    let [a, ..] = ["a", "b", "c"].map(|key| rig.submit_keyed((key, "exec"), key, 5));
    rig.start(a, 1);
    let queue = rig.state.classes.queues.find("default").expect("it has tasks");
    keys::touch_keys(&mut rig.state, queue, false);
    assert_eq!(rig.state.classes.keys.take_touched().len(), 1);
}

#[test]
fn cancel_and_pause_promote_the_next_run() {
    let mut rig = StateFixture::new();
    let [a, b, c] = ["a", "b", "c"].map(|id| rig.submit_keyed(("k", "exec"), id, 5));
    rig.one(Command::Cancel { target: a, key: None });
    assert_eq!(rig.queued(), [b]);
    rig.one(Command::Pause { target: b, note: "" });
    assert_eq!(rig.queued(), [c]);
    rig.one(Command::Resume { target: b, resume_point: None });
    assert_eq!(rig.queued(), [c], "the run waits for its key");
    assert_eq!(rig.state.task_view(b).expect("task exists").status, TaskStatus::Waiting);
}

#[test]
fn higher_priority_goes_first_within_a_key_without_displacing_others() {
    let mut rig = StateFixture::new();
    let import = rig.submit_keyed(("k", "exec"), "a", 1);
    let other = rig.submit_keyed(("", "exec"), "b", 1);
    let urgent = rig.submit_keyed(("k", "exec"), "c", 9);
    assert_eq!(rig.queued(), [urgent, import, other]);
    let token = rig.start(urgent, 1);
    let next = rig.submit_keyed(("k", "exec"), "d", 9);
    rig.end(token, AttemptOutcome::Succeeded);
    assert_eq!(rig.queued(), [next, import, other]);
}
