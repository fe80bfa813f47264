//! Tests of creating and revoking access token grants.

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
fn name_belongs_to_one_token_until_it_is_revoked() {
    let mut rig = Rig::new();
    assert_eq!(rig.one(pass("ci", 1)), Applied::Done);
    assert!(rig.changes.passes);
    // The client lost the reply and resends the request.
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
fn grants_survive_a_snapshot() {
    let mut rig = Rig::new();
    rig.run(&[pass("ci", 1), pass("office", 2)]);
    rig.state.begin_snapshot();
    let step = rig.state.step_snapshot(usize::MAX).expect("digest matches");
    let mut loader = Loader::new();
    loader.push(&step.data).expect("valid snapshot");
    let loaded = loader.finish().expect("valid snapshot");
    assert_eq!(loaded.passes(), rig.state.passes());
    assert_eq!(loaded.digest(), rig.state.digest());
}
