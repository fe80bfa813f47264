//! Tests of feature levels, with binaries that support other levels than the cluster's (P15.1).

use alloc::vec;
use alloc::vec::Vec;

use super::{KEY, StateFixture, create};
use crate::id::NodeId;
use crate::member::{FeatureLevels, LEVEL_1, LEVEL_2, TEST_LEVEL};
use crate::state::command::entry::EntryBuilder;
use crate::state::snapshot::{SnapshotError, SnapshotLoader};
use crate::state::{Applied, ApplyError, Changes, Command, RaiseLevel, Refusal, State};
use crate::time::Timestamp;

const OLD: FeatureLevels = FeatureLevels { min: LEVEL_1, max: LEVEL_1 };
const NEW: FeatureLevels = FeatureLevels { min: LEVEL_1, max: TEST_LEVEL };

pub(super) fn announce(node: u64, levels: FeatureLevels) -> Command<'static> {
    Command::SetAddresses { node: NodeId(node), grpc: "n:1", http: "", levels }
}

pub(super) fn raise(members: &[u64]) -> Command<'static> {
    let members = members.iter().copied().map(NodeId).collect();
    Command::RaiseLevel(RaiseLevel { to: LEVEL_2, release: "9.9.9", members })
}

fn entry(level: u32, commands: &[Command<'_>]) -> bytes::Bytes {
    let mut builder = EntryBuilder::new(level, Timestamp::from_seconds(2_000));
    for command in commands {
        builder.push(command);
    }
    builder.finish()
}

/// Applies an entry that must halt the node without changing the state.
#[track_caller]
fn halts(state: &mut State, entry: &[u8]) -> ApplyError {
    let before = (state.digest(), state.applied_index());
    let index = state.applied_index() + 1;
    let halted = state.apply(index, entry, &mut Changes::default());
    assert_eq!((state.digest(), state.applied_index()), before);
    halted.expect_err("unsupported entry")
}

#[test]
fn unsupported_frame_version_or_level_halts_the_node() {
    let mut state = State::new(KEY);
    let mut frame = entry(LEVEL_1, &[]).to_vec();
    frame[0] = 9;
    assert_eq!(halts(&mut state, &frame), ApplyError::Frame { index: 1, version: 9 });
    // Only the first 5 bytes matter.
    frame.truncate(5);
    assert_eq!(halts(&mut state, &frame), ApplyError::Frame { index: 1, version: 9 });
    let above = halts(&mut state, &entry(TEST_LEVEL, &[])[..7]);
    assert!(matches!(above, ApplyError::Level { needed: TEST_LEVEL, .. }), "{above}");
}

#[test]
fn level_rises_only_after_every_member_announces_it() {
    let mut rig = StateFixture::on(State::new(KEY).with_levels(NEW));
    let refused = Applied::Refused(Refusal::Stale);
    rig.one(announce(1, NEW));
    assert_eq!(rig.one(raise(&[])), refused, "a cluster has members");
    assert_eq!(rig.one(raise(&[1, 2])), refused, "node 2 has announced nothing");
    rig.one(announce(2, OLD));
    assert_eq!(rig.one(raise(&[1, 2])), refused, "node 2 has an old binary");
    rig.one(announce(2, NEW));
    let late = rig.run(&[Command::Create(create("a")), raise(&[1, 2])]);
    assert_eq!(late[1], Applied::Refused(Refusal::Malformed), "it comes first in its entry");
    assert_eq!((rig.state.level(), rig.one(raise(&[1, 2]))), (LEVEL_1, Applied::Done));
    assert_eq!((rig.state.level(), rig.one(raise(&[1, 2]))), (LEVEL_2, refused));
}

/// A node is downgraded while the raise is in flight (P15.3).
#[test]
fn downgraded_member_refuses_the_raise_or_halts() {
    let begun = |second: &[Command<'_>]| {
        let mut state = State::new(KEY).with_levels(OLD);
        let announced = [announce(1, NEW), announce(2, NEW)];
        let commands: Vec<_> = announced.iter().chain(second).cloned().collect();
        let mut changes = Changes::default();
        state.apply(1, &entry(LEVEL_1, &commands), &mut changes).expect("supported level");
        state
    };
    // The raise is committed first.
    let mut state = begun(&[]);
    let halted = halts(&mut state, &entry(LEVEL_1, &[raise(&[1, 2])]));
    assert!(alloc::format!("{halted}").contains("start DTask 9.9.9 or newer"), "{halted}");
    // The downgraded node's announcement is committed first.
    let mut state = begun(&[announce(2, OLD)]);
    let mut changes = Changes::default();
    state.apply(2, &entry(LEVEL_1, &[raise(&[1, 2])]), &mut changes).expect("it is refused");
    assert_eq!(changes.answers, vec![Applied::Refused(Refusal::Stale)]);
}

#[test]
fn snapshot_of_an_unsupported_level_names_the_release_to_use() {
    let mut rig = StateFixture::on(State::new(KEY).with_levels(NEW));
    rig.one(announce(1, NEW));
    rig.one(raise(&[1]));
    rig.submit("a");
    rig.state.begin_snapshot();
    let data = rig.state.step_snapshot(1 << 20).expect("it is small").data;
    for (levels, words) in
        [(OLD, "or newer"), (FeatureLevels { min: 8, max: 9 }, "after the level")]
    {
        let refused =
            SnapshotLoader::with_levels(levels).push(&data).expect_err("it is another level");
        assert!(matches!(refused, SnapshotError::Level { needed: LEVEL_2, .. }));
        assert!(alloc::format!("{refused}").contains(words), "{refused}");
    }
    let mut loader = SnapshotLoader::with_levels(NEW);
    loader.push(&data).expect("its level is known");
    assert_eq!(loader.finish().expect("valid snapshot").digest(), rig.state.digest());
}
