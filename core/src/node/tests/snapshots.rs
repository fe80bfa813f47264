//! Tests of writing, receiving and installing snapshots.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{TERM, TestNode, VOTERS, config, task};
use crate::api::Request;
use crate::consensus::{EnvelopeBody, SnapshotChunk};
use crate::effect::{Effect, LogEvent};
use crate::id::Ticket;
use crate::node::snapshots::decode;
use crate::node::{Input, start};
use crate::spec::NewTask;
use crate::state::Changes;

/// The state after `index` empty entries, in 2 chunks.
fn snapshot(index: u64) -> [EnvelopeBody; 2] {
    let mut state = start::new_state(&config(), &VOTERS);
    for next in 1..=index {
        state.apply(next, &[], &mut Changes::default()).expect("an empty entry applies");
    }
    state.begin_snapshot();
    let all = state.step_snapshot(usize::MAX).expect("the digest matches");
    assert!(all.done);
    let half = all.data.len() / 2;
    let piece = |offset: usize, data: Bytes, last| {
        EnvelopeBody::Snapshot(SnapshotChunk {
            index,
            term: TERM,
            offset: offset as u64,
            data,
            last,
        })
    };
    [piece(0, all.data.slice(..half), false), piece(half, all.data.slice(half..), true)]
}

#[test]
fn a_snapshot_is_installed_before_the_first_piece_of_the_next_one() {
    let mut follower = TestNode::new();
    for piece in snapshot(5) {
        follower.receive(piece);
    }
    assert!(follower.step(Input::Flush).contains(&Effect::SnapshotFinish { index: 5 }));
    follower.receive_snapshot_message(5);
    // In one turn, the file becomes durable and the leader, which timed out, starts to send a newer
    // snapshot.
    follower.step(Input::SnapshotSaved { index: 5 });
    let [first, rest] = snapshot(9);
    follower.receive(first);
    assert!(follower.log_events(Input::Flush).contains(&LogEvent::SnapshotInstalled { index: 5 }));
    assert_eq!(follower.node.state().applied_index(), 5);
    follower.receive(rest);
    assert!(follower.step(Input::Flush).contains(&Effect::SnapshotFinish { index: 9 }));
}

#[test]
fn a_damaged_snapshot_is_aborted_and_leaves_the_state() {
    let mut follower = TestNode::new();
    let [first, _] = snapshot(5);
    let [_, rest] = snapshot(6);
    let EnvelopeBody::Snapshot(rest) = rest else { panic!("a piece") };
    follower.receive(first);
    follower.receive(EnvelopeBody::Snapshot(SnapshotChunk { index: 5, ..rest }));
    let effects = follower.step(Input::Flush);
    assert!(effects.contains(&Effect::SnapshotAbort { index: 5 }), "{effects:?}");
    assert!(!effects.contains(&Effect::SnapshotFinish { index: 5 }), "{effects:?}");
    assert_eq!(follower.node.state().applied_index(), 0);
}

fn written(effects: &[Effect]) -> Vec<Bytes> {
    let data = |effect: &Effect| {
        if let Effect::SnapshotWrite { data, .. } = effect { Some(data.clone()) } else { None }
    };
    effects.iter().filter_map(data).collect()
}

#[test]
fn snapshot_waits_for_the_disk_and_is_point_in_time() {
    let mut sole = TestNode::leading(|config| config.snapshot_ahead_bytes_max = 40);
    sole.submit(1, "before");
    sole.turns(3);
    let (index, digest) = (sole.node.state().applied_index(), sole.node.state().digest());
    sole.send_request(2, Request::Backup);
    let mut effects = sole.turns(2);
    sole.submit(3, "meanwhile");
    effects.extend(sole.turns(3));
    assert_eq!(written(&effects).concat().len(), 40);
    assert!(!sole.node.snapshots.has_work(), "the snapshot must wait for the disk");
    for bytes in (1..200).map(|pieces| pieces * 40) {
        sole.step(Input::SnapshotWritten { bytes });
        effects.extend(sole.turns(1));
    }
    assert!(effects.contains(&Effect::SnapshotFinish { index }));
    let copy = decode(config().levels, index, written(&effects)).expect("the snapshot is complete");
    assert_eq!(copy.digest(), digest);
    assert!(copy.find("meanwhile").is_none() && sole.node.state().find("meanwhile").is_some());
}

/// Submits `kib` KiB of payloads in one request.
fn submit_payloads(sole: &mut TestNode, round: u64, kib: usize) {
    let tasks = (0..kib / 8).map(|number| NewTask {
        payload: alloc::vec![b'x'; 8 << 10].into(),
        ..task(&alloc::format!("t{round}-{number}"), None)
    });
    sole.send_request(round, Request::Submit(tasks.collect()));
}

#[test]
fn snapshot_is_encoded_four_times_as_fast_as_the_log_grows() {
    const STATE_KIB: usize = 8 << 10;
    const TURN_KIB: usize = 160;
    let mut sole = TestNode::leading(|_| ());
    for round in 0..8 {
        submit_payloads(&mut sole, round, STATE_KIB / 8);
        sole.turns(20);
    }
    let index = sole.node.state().applied_index();
    sole.send_request(8, Request::Backup);
    let (mut effects, mut log_kib) = (sole.turns(2), 0);
    while !effects.contains(&Effect::SnapshotFinish { index }) {
        submit_payloads(&mut sole, 9 + log_kib as u64, TURN_KIB);
        effects.extend(sole.turns(1));
        log_kib += TURN_KIB;
        assert!(log_kib <= STATE_KIB / 4 + 3 * TURN_KIB, "the log has grown by {log_kib} KiB");
    }
    assert!(written(&effects).concat().len() >= STATE_KIB << 10);
}

#[test]
fn burst_of_entries_is_caught_up_in_steps_of_limited_size() {
    let mut sole = TestNode::leading(|_| ());
    for round in 0..6 {
        submit_payloads(&mut sole, round, 1 << 10);
        sole.turns(20);
    }
    sole.send_request(6, Request::Backup);
    let step_kib = |effects: Vec<Effect>| written(&effects).iter().map(|it| it.len() >> 10).max();
    assert!(matches!(step_kib(sole.turns(3)), Some(128..=140)), "a quiet node takes small steps");
    submit_payloads(&mut sole, 7, 2 << 10);
    assert!(matches!(step_kib(sole.turns(8)), Some(512..=1_036)));
}

#[test]
fn backup_goes_to_remaining_clients_once_its_file_is_saved() {
    let copies = |effects: Vec<Effect>| -> Vec<Ticket> {
        let to = |effect| {
            if let Effect::SendBackup { ticket, .. } = effect { Some(ticket) } else { None }
        };
        effects.into_iter().filter_map(to).collect()
    };
    let mut sole = TestNode::leading(|_| ());
    let index = sole.node.state().applied_index();
    sole.send_request(1, Request::Backup);
    sole.send_request(2, Request::Backup);
    assert_eq!(copies(sole.turns(10)), []);
    sole.step(Input::Abandon { ticket: Ticket(1) });
    sole.step(Input::SnapshotSaved { index });
    assert_eq!(copies(sole.turns(1)), [Ticket(2)]);
}
