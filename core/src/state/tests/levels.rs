//! Tests of feature levels, with binaries that support other levels than the cluster's (P15.1).

use alloc::vec;
use alloc::vec::Vec;

use super::{KEY, Rig, create};
use crate::id::NodeId;
use crate::member::{FIRST, Levels, REHEARSAL, SECOND};
use crate::state::command::entry::EntryBuilder;
use crate::state::snapshot::{Loader, SnapshotError};
use crate::state::{Applied, ApplyError, Changes, Command, RaiseLevel, Refusal, State};
use crate::time::Timestamp;

const OLD: Levels = Levels { from: FIRST, to: FIRST };
const NEW: Levels = Levels { from: FIRST, to: REHEARSAL };

pub(super) fn announce(node: u64, levels: Levels) -> Command<'static> {
    Command::SetAddresses { node: NodeId(node), grpc: "n:1", http: "", levels }
}

pub(super) fn raise(members: &[u64]) -> Command<'static> {
    let members = members.iter().copied().map(NodeId).collect();
    Command::RaiseLevel(RaiseLevel { to: SECOND, release: "9.9.9", members })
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
    let mut frame = entry(FIRST, &[]).to_vec();
    frame[0] = 9;
    assert_eq!(halts(&mut state, &frame), ApplyError::Frame { index: 1, version: 9 });
    // Only the first 5 bytes matter.
    frame.truncate(5);
    assert_eq!(halts(&mut state, &frame), ApplyError::Frame { index: 1, version: 9 });
    let above = halts(&mut state, &entry(REHEARSAL, &[])[..7]);
    assert!(matches!(above, ApplyError::Level { needed: REHEARSAL, .. }), "{above}");
}

#[test]
fn level_rises_only_after_every_member_announces_it() {
    let mut rig = Rig::on(State::new(KEY).knowing(NEW));
    let refused = Applied::Refused(Refusal::Stale);
    rig.one(announce(1, NEW));
    assert_eq!(rig.one(raise(&[])), refused, "a cluster has members");
    assert_eq!(rig.one(raise(&[1, 2])), refused, "node 2 has announced nothing");
    rig.one(announce(2, OLD));
    assert_eq!(rig.one(raise(&[1, 2])), refused, "node 2 has an old binary");
    rig.one(announce(2, NEW));
    let late = rig.run(&[Command::Create(create("a")), raise(&[1, 2])]);
    assert_eq!(late[1], Applied::Refused(Refusal::Malformed), "it comes first in its entry");
    assert_eq!((rig.state.level(), rig.one(raise(&[1, 2]))), (FIRST, Applied::Done));
    assert_eq!((rig.state.level(), rig.one(raise(&[1, 2]))), (SECOND, refused));
}

/// A node is downgraded while the raise is in flight (P15.3).
#[test]
fn downgraded_member_refuses_the_raise_or_halts() {
    let begun = |second: &[Command<'_>]| {
        let mut state = State::new(KEY).knowing(OLD);
        let announced = [announce(1, NEW), announce(2, NEW)];
        let commands: Vec<_> = announced.iter().chain(second).cloned().collect();
        let mut changes = Changes::default();
        state.apply(1, &entry(FIRST, &commands), &mut changes).expect("supported level");
        state
    };
    // The raise is committed first.
    let mut state = begun(&[]);
    let halted = halts(&mut state, &entry(FIRST, &[raise(&[1, 2])]));
    assert!(alloc::format!("{halted}").contains("start DTask 9.9.9 or newer"), "{halted}");
    // The downgraded node's announcement is committed first.
    let mut state = begun(&[announce(2, OLD)]);
    let mut changes = Changes::default();
    state.apply(2, &entry(FIRST, &[raise(&[1, 2])]), &mut changes).expect("it is refused");
    assert_eq!(changes.answers, vec![Applied::Refused(Refusal::Stale)]);
}

#[test]
fn snapshot_of_an_unsupported_level_names_the_release_to_use() {
    let mut rig = Rig::on(State::new(KEY).knowing(NEW));
    rig.one(announce(1, NEW));
    rig.one(raise(&[1]));
    rig.submit("a");
    rig.state.begin_snapshot();
    let data = rig.state.step_snapshot(1 << 20).expect("it is small").data;
    for (levels, words) in [(OLD, "or newer"), (Levels { from: 8, to: 9 }, "after the level")] {
        let refused = Loader::knowing(levels).push(&data).expect_err("it is another level");
        assert!(matches!(refused, SnapshotError::Level { needed: SECOND, .. }));
        assert!(alloc::format!("{refused}").contains(words), "{refused}");
    }
    let mut loader = Loader::knowing(NEW);
    loader.push(&data).expect("its level is known");
    assert_eq!(loader.finish().expect("valid snapshot").digest(), rig.state.digest());
}
