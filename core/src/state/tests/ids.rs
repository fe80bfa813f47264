//! Tests of reusing a deleted task's id, and of resent submits for it (P8.2).

use alloc::vec::Vec;

use super::{StateFixture, create, created};
use crate::spec::AttemptOutcome;
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Command, Create, Refusal, State};

fn delete(rig: &mut StateFixture, id: &str) {
    let target = rig.state.find(id).expect("it is in memory");
    let answer = rig.one(Command::Delete { target, cancel: true });
    assert!(matches!(answer, Applied::Done | Applied::Stopping { .. }), "{answer:?}");
}

fn resend(id: &str) -> Command<'_> {
    Command::Create(Create { is_resend: true, ..create(id) })
}

fn other(id: &str) -> Command<'_> {
    Command::Create(Create { payload: b"mended", ..create(id) })
}

#[test]
fn deleted_id_is_reusable_before_and_after_archiving() {
    for stored in [false, true] {
        let mut rig = StateFixture::new();
        let first = rig.submit("a");
        delete(&mut rig, "a");
        if stored {
            rig.store_all();
        }
        let second = rig.submit("a");
        assert!(second.serial > first.serial, "another task");
        assert_eq!(rig.state.find("a"), Some(second));
        assert!(!rig.state.is_deleted("a"));
        delete(&mut rig, "a");
        let third = created(rig.one(other("a")));
        assert_eq!(rig.state.find("a"), Some(third), "also another specification");
        rig.store_all();
        assert_eq!((rig.state.find("a"), rig.state.records()), (Some(third), 1));
    }
}

#[test]
fn resent_submit_of_a_deleted_task_is_refused() {
    for stored in [false, true] {
        let mut rig = StateFixture::new();
        rig.submit("a");
        delete(&mut rig, "a");
        if stored {
            rig.store_all();
        }
        assert_eq!(rig.one(resend("a")), Applied::Refused(Refusal::Deleted));
        assert_eq!(rig.state.find("a"), None);
        // The same holds after another task has taken the id.
        let second = created(rig.one(other("a")));
        assert_eq!(rig.one(resend("a")), Applied::Refused(Refusal::Deleted));
        assert_eq!(rig.one(Command::Create(create("a"))), Applied::Refused(Refusal::IdConflict));
        assert_eq!(rig.state.find("a"), Some(second));
    }
}

#[test]
fn deleted_task_is_hidden_once_it_has_stopped() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let refused = rig.one(Command::Delete { target: task, cancel: false });
    assert_eq!(refused, Applied::Refused(Refusal::Running));
    delete(&mut rig, "a");
    assert_eq!((rig.state.find("a"), rig.state.is_deleted("a")), (Some(task), false));
    rig.end(token, AttemptOutcome::Cancelled);
    assert_eq!((rig.state.find("a"), rig.state.is_deleted("a")), (None, true));
    let gone = rig.one(Command::Delete { target: task, cancel: false });
    assert_eq!(gone, Applied::Refused(Refusal::NotFound));
    rig.store_all();
    assert!(rig.state.finished_task("a").expect("reserved").deleted);
    assert!(rig.state.is_deleted("a"));
}

#[test]
fn deleted_task_releases_its_id_while_it_is_stopping() {
    let mut rig = StateFixture::new();
    let first = rig.submit("a");
    let token = rig.start(first, 1);
    delete(&mut rig, "a");
    assert_eq!(rig.state.find("a"), Some(first), "it stops");
    let second = rig.submit("a");
    let listed = |state: &State| {
        let mut tasks = Vec::new();
        state.walk_tasks(0, 100, |task| {
            tasks.push(task);
            true
        });
        tasks
    };
    assert_eq!(listed(&rig.state), [second], "an id is listed once");
    rig.end(token, AttemptOutcome::Cancelled);
    let status = |task| rig.state.task_view(task).map(|view| view.status);
    assert_eq!(status(first), Some(TaskStatus::Cancelled));
    assert_eq!(status(second), Some(TaskStatus::Ready));
    rig.store_all();
    assert_eq!(rig.state.find("a"), Some(second));
    assert_eq!(rig.state.finished_task("a").map(|ended| ended.deleted), Some(true));
}

#[test]
fn snapshot_keeps_the_owner_of_a_reused_id() {
    let mut rig = StateFixture::new();
    rig.submit("a");
    delete(&mut rig, "a");
    let second = rig.submit("a");
    rig.state.begin_snapshot();
    let mut loader = SnapshotLoader::new();
    loop {
        let step = rig.state.step_snapshot(1_000).expect("valid state");
        loader.push(&step.data).expect("it can be read");
        if step.done {
            break;
        }
    }
    let copy = loader.finish().expect("valid snapshot");
    copy.check_consistency().expect("the state is consistent");
    assert_eq!((copy.find("a"), copy.digest()), (Some(second), rig.state.digest()));
}
