//! Tests of unique keys.

use alloc::format;
use alloc::vec::Vec;

use super::{StateFixture, create, created, edit, profile, trigger};
use crate::id::RecordRef;
use crate::member::LEVEL_3;
use crate::spec::{AttemptOutcome, Conditions, Profile};
use crate::state::snapshot::SnapshotLoader;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Command, Create, Refusal};

fn unique(key: &str, unique_for_ms: Option<u64>) -> Profile {
    let conditions = Conditions { unique: Some(key.into()), unique_for_ms, ..Default::default() };
    Profile { conditions: conditions.boxed(), ..profile(0) }
}

impl StateFixture {
    fn submit_with(&mut self, id: &str, profile: &Profile) -> Applied {
        self.run_with(profile, &[Command::Create(create(id))])[0]
    }

    /// The id of the other task that answers a submit.
    fn holder_for(&mut self, id: &str, profile: &Profile) -> Option<&str> {
        let Applied::Duplicate { answer } = self.submit_with(id, profile) else { return None };
        Some(&self.state.duplicate_of(answer).expect("the answer is kept").task)
    }

    fn run_to_end(&mut self, task: RecordRef, outcome: AttemptOutcome) {
        let token = self.start(task, 1);
        self.end(token, outcome);
    }
}

#[test]
fn key_is_free_again_however_its_task_ended() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("/photos", None));
    let endings: [fn(&mut StateFixture, RecordRef); 5] = [
        |rig, task| rig.run_to_end(task, AttemptOutcome::Succeeded),
        |rig, task| rig.run_to_end(task, AttemptOutcome::Lost),
        |rig, task| rig.run_to_end(task, AttemptOutcome::TimedOut),
        |rig, target| assert_eq!(rig.one(Command::Cancel { target, key: None }), Applied::Done),
        |rig, target| assert_eq!(rig.one(Command::Delete { target, cancel: false }), Applied::Done),
    ];
    for (round, end) in endings.into_iter().enumerate() {
        let id = format!("first{round}");
        let task = created(rig.submit_with(&id, &scan));
        rig.restart();
        assert_eq!(rig.holder_for(&format!("second{round}"), &scan), Some(&*id));
        end(&mut rig, task);
    }
}

#[test]
fn key_belongs_to_a_namespace_and_a_type_but_not_to_a_queue() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("k", None));
    created(rig.submit_with("a", &scan));
    created(rig.submit_with("b", &Profile { kind: "other".into(), ..scan.clone() }));
    created(rig.submit_with("shop/c", &Profile { queue: "shop/q".into(), ..scan.clone() }));
    created(rig.submit_with("d", &unique("K", None)));
    assert_eq!(rig.holder_for("e", &Profile { queue: "slow".into(), ..scan }), Some("a"));
}

#[test]
fn resend_gets_its_first_answer_after_the_holder_has_left_memory() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("k", None));
    let first = created(rig.submit_with("a", &scan));
    assert_eq!(rig.holder_for("b", &scan), Some("a"));
    rig.run_to_end(first, AttemptOutcome::Succeeded);
    rig.store_all();
    created(rig.submit_with("c", &scan));
    rig.restart();
    assert_eq!(rig.holder_for("b", &scan), Some("a"));
    assert_eq!(rig.submit_with("a", &scan), Applied::Repeated { live: None });
    rig.advance(3_600);
    assert!(rig.state.claims.rows().is_empty());
}

#[test]
fn unique_for_keeps_the_key_until_it_expires_or_the_task_is_deleted() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("k", Some(600_000)));
    let first = created(rig.submit_with("a", &scan));
    rig.run_to_end(first, AttemptOutcome::Failed);
    rig.store_all();
    rig.advance(599);
    let Applied::Duplicate { answer } = rig.submit_with("b", &scan) else { panic!("not kept") };
    assert_eq!(rig.state.duplicate_of(answer).map(|it| it.status), Some(TaskStatus::Failed));
    rig.advance(1);
    let target = created(rig.submit_with("c", &scan));
    rig.advance(700);
    assert_eq!(rig.holder_for("d", &scan), Some("c"), "an unfinished task keeps its key");
    rig.run_to_end(target, AttemptOutcome::Succeeded);
    let target = created(rig.submit_with("e", &scan));
    rig.one(Command::Delete { target, cancel: false });
    created(rig.submit_with("f", &scan));
}

#[test]
fn rerun_and_edit_cannot_give_a_key_two_tasks() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("k", None));
    let first = created(rig.submit_with("a", &scan));
    rig.run_to_end(first, AttemptOutcome::Failed);
    let second = created(rig.submit_with("b", &scan));
    assert_eq!(rig.one(trigger(first, None)), Applied::Refused(Refusal::UniqueKeyHeld));
    let plain = rig.submit("c");
    let update = Command::Update(edit(&rig, plain, create("c")).into());
    assert_eq!(rig.run_with(&scan, &[update]), [Applied::Refused(Refusal::UniqueKeyChanged)]);
    rig.run_to_end(second, AttemptOutcome::Succeeded);
    assert!(matches!(rig.one(trigger(first, None)), Applied::Fired { .. }));
    assert_eq!(rig.holder_for("d", &scan), Some("a"));
}

#[test]
fn submit_is_not_answered_with_a_task_that_is_being_cancelled() {
    let (mut rig, scan) = (StateFixture::new().at_level(LEVEL_3), unique("k", None));
    let target = created(rig.submit_with("a", &scan));
    let token = rig.start(target, 1);
    rig.one(Command::Cancel { target, key: None });
    assert_eq!(rig.submit_with("b", &scan), Applied::Refused(Refusal::UniqueKeyHeld));
    rig.end(token, AttemptOutcome::Cancelled);
    created(rig.submit_with("b", &scan));
}

#[test]
fn finished_tasks_leave_nothing_of_their_keys() {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    for key in (0..2_000).map(|number| format!("k{number}")) {
        let target = created(rig.run_unchecked(&unique(&key, None), Command::Create(create(&key))));
        rig.run_unchecked(&profile(0), Command::Cancel { target, key: None });
    }
    rig.store_all();
    let (records, claims) = (&rig.state.records, rig.state.claims.rows());
    assert_eq!((records.unique_len(), records.profiles().len(), claims.len()), (0, 0, 0));
}

#[test]
fn snapshot_shows_the_claims_of_its_start_while_they_change() {
    let mut rig = StateFixture::new().at_level(LEVEL_3);
    let submit = |rig: &mut StateFixture, number: u32| {
        let (id, scan) = (format!("t{number}"), unique(&format!("k{}", number / 2), Some(40_000)));
        rig.run_with(&scan, &[Command::Create(Create { payload: b"", ..create(&id) })]);
        rig.advance(1);
    };
    (0..40).for_each(|number| submit(&mut rig, number));
    let expected: Vec<_> = rig.state.claims.rows().clone().into_iter().collect();
    let mut loader = SnapshotLoader::new();
    rig.state.begin_snapshot();
    for number in 40.. {
        let step = rig.state.step_snapshot(200).expect("the digest matches");
        loader.push(&step.data).expect("the stream is valid");
        if step.done {
            break;
        }
        submit(&mut rig, number);
    }
    let loaded = loader.finish().expect("the stream is complete");
    assert_eq!(Vec::from_iter(loaded.claims.rows().clone()), expected);
}
