//! Passes: whom the doors let in.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::Rig;
use crate::pass::{Pass, Role};
use crate::state::snapshot::Loader;
use crate::state::{Applied, Command, Refusal};
use crate::time::Timestamp;

fn pass(name: &str, token: u8) -> Command<'_> {
    let pass = Pass {
        hash: [token; 32],
        role: Role::Worker,
        kinds: alloc::vec!["resize".into()],
        queues: Vec::new(),
        inside: false,
        made_at: Timestamp::from_seconds(1_000),
        until: None,
    };
    Command::Pass { name, pass: Some(Box::new(pass)) }
}

#[test]
fn a_name_means_one_token_until_it_is_taken_back() {
    let mut rig = Rig::new();
    assert_eq!(rig.one(pass("ci", 1)), Applied::Done);
    assert!(rig.changes.passes);
    // Its caller did not hear the answer, and asks again.
    assert_eq!(rig.one(pass("ci", 1)), Applied::Done);
    assert!(!rig.changes.passes);
    assert_eq!(rig.one(pass("ci", 2)), Applied::Refused(Refusal::IdConflict));
    assert_eq!(rig.one(Command::Pass { name: "ci", pass: None }), Applied::Done);
    assert!(rig.changes.passes && rig.state.passes().is_empty());
    assert_eq!(rig.one(pass("ci", 2)), Applied::Done);
    assert_eq!(rig.state.passes()["ci"].hash, [2; 32]);
    assert_eq!(rig.one(pass("", 3)), Applied::Refused(Refusal::Malformed));
}

#[test]
fn passes_come_through_a_snapshot() {
    let mut rig = Rig::new();
    rig.run(&[pass("ci", 1), pass("office", 2)]);
    rig.state.begin_snapshot();
    let step = rig.state.step_snapshot(usize::MAX).expect("the walk is right");
    let mut loader = Loader::new();
    loader.push(&step.data).expect("it is whole");
    let loaded = loader.finish().expect("it is whole");
    assert_eq!(loaded.passes(), rig.state.passes());
    assert_eq!(loaded.digest(), rig.state.digest());
}
