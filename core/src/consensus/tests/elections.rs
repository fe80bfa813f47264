//! Tests of elections, replication, leadership transfer and linearizable reads.

use raft::eraftpb::MessageType;

use super::cluster::RaftCluster;
use crate::consensus::EnvelopeBody;
use crate::consensus::ProposeError;
use crate::consensus::RaftRole;
use crate::id::NodeId;

#[test]
fn three_nodes_elect_one_leader_and_commit() {
    let (mut cluster, leader) = RaftCluster::with_leader(1, &[1, 2, 3]);
    let (term, index) = cluster.propose(leader, "a");
    cluster.propose(leader, "b");
    cluster.run(300);
    for id in cluster.ids() {
        assert_eq!(cluster.texts(id), ["a", "b"], "node {id}");
        assert_eq!(cluster.machine(id).leader(), Some(leader));
    }
    assert_eq!(cluster.history[&index].0, term);
}

#[test]
fn a_single_node_forms_elects_itself_and_commits() {
    let (mut cluster, leader) = RaftCluster::with_leader(2, &[7]);
    cluster.propose(leader, "a");
    cluster.run(50);
    assert_eq!(cluster.texts(NodeId(7)), ["a"]);
}

#[test]
fn only_the_leader_takes_proposals() {
    let (mut cluster, leader) = RaftCluster::with_leader(3, &[1, 2, 3]);
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        assert_eq!(cluster.machine(id).propose("x".into()), Err(ProposeError::NotLeader));
    }
}

#[test]
fn a_dead_leader_is_replaced_and_rejoins_as_follower() {
    let (mut cluster, first) = RaftCluster::with_leader(4, &[1, 2, 3]);
    cluster.propose(first, "a");
    cluster.run(100);
    cluster.crash(first);
    cluster.run(2_500);
    let second = cluster.run_until_leader(5_000);
    assert_ne!(first, second);
    cluster.propose(second, "b");
    cluster.run(200);
    cluster.start(first);
    cluster.run(1_000);
    assert_eq!(cluster.texts(first), ["a", "b"]);
    assert_eq!(cluster.machine(first).role(), RaftRole::Follower);
}

#[test]
fn an_isolated_leader_steps_down_and_its_tail_is_replaced() {
    let (mut cluster, first) = RaftCluster::with_leader(5, &[1, 2, 3]);
    cluster.propose(first, "kept");
    cluster.run(100);
    cluster.isolate(first);
    let (lost_term, lost_index) = cluster.propose(first, "lost");
    cluster.run(3_000);
    assert_ne!(cluster.machine(first).role(), RaftRole::Leader);
    let second = cluster.run_until_leader(5_000);
    assert_ne!(first, second);
    cluster.propose(second, "new");
    cluster.run(200);
    cluster.heal();
    cluster.run(2_000);
    for id in cluster.ids() {
        assert_eq!(cluster.texts(id), ["kept", "new"], "node {id}");
    }
    // P3.6: the index was applied with another term, so the proposal is known to be lost.
    assert_ne!(cluster.history[&lost_index].0, lost_term);
}

#[test]
fn a_minority_commits_nothing() {
    let (mut cluster, leader) = RaftCluster::with_leader(6, &[1, 2, 3]);
    cluster.run(100);
    cluster.isolate(leader);
    let before = cluster.machine(leader).commit_index();
    cluster.propose(leader, "x");
    cluster.run(400);
    assert_eq!(cluster.machine(leader).commit_index(), before);
}

#[test]
fn leadership_is_transferred_on_request() {
    let (mut cluster, first) = RaftCluster::with_leader(7, &[1, 2, 3]);
    cluster.run(200);
    assert!(cluster.machine(first).transfer_leader(None));
    cluster.flush(first);
    cluster.run(200);
    let second = cluster.run_until_leader(300);
    assert_ne!(first, second);
    assert!(!cluster.machine(first).transfer_leader(None), "a follower has nothing to hand over");
}

#[test]
fn healthy_followers_stay_alive_across_quorum_checks() {
    let (mut cluster, leader) = RaftCluster::with_leader(7, &[1, 2, 3]);
    cluster.run(200);
    for millis in 0..2_000 {
        cluster.run(1);
        let peers = cluster.machine(leader).progress();
        assert_eq!(peers.iter().filter(|peer| peer.alive).count(), 2, "after {millis} ms");
    }
}

#[test]
fn leadership_is_not_transferred_to_a_silent_follower() {
    let (mut cluster, leader) = RaftCluster::with_leader(7, &[1, 2, 3]);
    cluster.run(200);
    let peers = cluster.machine(leader).progress();
    let (silent, healthy) = (peers[0].id, peers[1].id);
    cluster.crash(silent);
    cluster.run(700);
    assert!(cluster.machine(leader).transfer_leader(None));
    cluster.flush(leader);
    cluster.run(200);
    assert_eq!(cluster.leader(), Some(healthy));
}

#[test]
fn a_read_is_confirmed_on_leader_and_follower() {
    let (mut cluster, leader) = RaftCluster::with_leader(8, &[1, 2, 3]);
    let (_, index) = cluster.propose(leader, "a");
    cluster.run(100);
    for id in cluster.ids() {
        let read = cluster.machine(id).read().expect("formed");
        cluster.flush(id);
        cluster.run(50);
        assert!(cluster.member(id).reads[&read] >= index, "node {id}");
    }
}

#[test]
fn isolated_leader_confirms_no_read_until_it_reconnects() {
    let (mut cluster, leader) = RaftCluster::with_leader(9, &[1, 2, 3]);
    cluster.run(100);
    cluster.isolate(leader);
    let read = cluster.machine(leader).read().expect("formed");
    cluster.flush(leader);
    cluster.run(3_000);
    assert!(!cluster.member(leader).reads.contains_key(&read));
    let other = cluster.run_until_leader(5_000);
    let (_, index) = cluster.propose(other, "later");
    cluster.run(100);
    cluster.heal();
    cluster.run(2_000);
    // The retry with a fresh context is answered by the new leader, and not with a stale index.
    assert!(cluster.member(leader).reads[&read] >= index);
}

#[test]
fn duplicated_request_does_not_confirm_a_later_read() {
    let (mut cluster, leader) = RaftCluster::with_leader(9, &[1, 2, 3]);
    let follower = NodeId(leader.0 % 3 + 1);
    cluster.keep_sent = true;
    let early = cluster.machine(follower).read().expect("formed");
    cluster.flush(follower);
    cluster.run(50);
    assert!(cluster.member(follower).reads.contains_key(&early));
    let mut copies = core::mem::take(&mut cluster.sent);
    copies.retain(|envelope| envelope.to == leader);
    let request = MessageType::MsgReadIndex as u8;
    assert!(copies.iter().any(|envelope| {
        matches!(&envelope.body, EnvelopeBody::Raft(all) if all.iter().any(|it| it.kind == request))
    }));

    // The other nodes may now elect a leader and accept writes.
    cluster.isolate(leader);
    let read = cluster.machine(leader).read().expect("formed");
    cluster.flush(leader);
    for envelope in copies {
        let now = cluster.clock();
        cluster.machine(leader).step_peer(now, envelope);
        cluster.flush(leader);
    }
    assert!(!cluster.member(leader).reads.contains_key(&read));
}

#[test]
fn silently_dropped_read_is_retried() {
    let mut cluster = RaftCluster::new(10, &[1, 2, 3]);
    // The cluster is bootstrapped but has no leader, so raft-rs silently drops the request.
    while cluster.machine(NodeId(1)).read().is_none() {
        cluster.run(10);
    }
    cluster.flush(NodeId(1));
    assert!(cluster.leader().is_none());
    cluster.run_until_leader(10_000);
    cluster.run(500);
    assert!(!cluster.member(NodeId(1)).reads.is_empty());
}
