//! Tests of compaction and of snapshot transfers to followers that are behind the log.

use super::cluster::RaftCluster;
use crate::id::NodeId;

fn followers(cluster: &RaftCluster, leader: NodeId) -> (NodeId, NodeId) {
    let mut others = cluster.ids().into_iter().filter(|id| *id != leader);
    (others.next().expect("three nodes"), others.next().expect("three nodes"))
}

#[test]
fn a_follower_beyond_the_log_catches_up_by_snapshot() {
    let (mut cluster, leader) = RaftCluster::with_leader(20, &[1, 2, 3]);
    let (slow, _) = followers(&cluster, leader);
    cluster.crash(slow);
    for i in 0..20 {
        cluster.propose(leader, &alloc::format!("e{i}"));
        cluster.run(5);
    }
    cluster.run(200);
    cluster.snapshot(leader);
    cluster.propose(leader, "tail");
    cluster.run(100);
    cluster.start(slow);
    cluster.run(3_000);
    assert_eq!(cluster.texts(slow), cluster.texts(leader));
    assert_eq!(cluster.member(slow).installed, 1);
    assert!(!cluster.machine(leader).transferring());
    assert!(cluster.machine(leader).progress().iter().all(|peer| peer.alive && !peer.snapshot));
}

#[test]
fn a_crash_after_the_snapshot_was_installed_recovers_from_it() {
    let (mut cluster, leader) = RaftCluster::with_leader(21, &[1, 2, 3]);
    let (slow, _) = followers(&cluster, leader);
    cluster.crash(slow);
    for i in 0..20 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(200);
    cluster.snapshot(leader);
    cluster.start(slow);
    cluster.run(2_000);
    cluster.crash(slow);
    cluster.propose(leader, "while down");
    cluster.run(100);
    cluster.start(slow);
    cluster.run(2_000);
    assert_eq!(cluster.texts(slow), cluster.texts(leader));
}

#[test]
fn compaction_in_the_same_turn_does_not_undo_a_snapshot_install() {
    let (mut cluster, leader) = RaftCluster::with_leader(23, &[1, 2, 3]);
    let (slow, _) = followers(&cluster, leader);
    cluster.propose(leader, "before");
    cluster.run(500);
    cluster.crash(slow);
    for i in 0..20 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(200);
    cluster.snapshot(leader);
    cluster.compacts_at_install = true;
    cluster.start(slow);
    cluster.run(2_000);
    assert_eq!(cluster.member(slow).installed, 1);
    cluster.crash(slow);
    cluster.start(slow);
    cluster.run(2_000);
    assert_eq!(cluster.texts(slow), cluster.texts(leader));
}

#[test]
fn a_follower_that_dies_while_it_receives_is_sent_the_snapshot_again() {
    let (mut cluster, leader) = RaftCluster::with_leader(22, &[1, 2, 3]);
    let (slow, _) = followers(&cluster, leader);
    cluster.crash(slow);
    for i in 0..50 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(200);
    cluster.snapshot(leader);
    cluster.start(slow);
    while cluster.member(slow).shadow.is_none() {
        cluster.run(1);
    }
    assert!(cluster.machine(leader).transferring());
    cluster.crash(slow);
    cluster.machine(leader).unreachable(slow);
    cluster.flush(leader);
    cluster.run(300);
    cluster.start(slow);
    cluster.run(5_000);
    assert_eq!(cluster.texts(slow), cluster.texts(leader));
    assert_eq!(cluster.member(slow).installed, 1);
}

#[test]
fn lost_chunks_are_resent_within_seconds() {
    let (mut cluster, leader) = RaftCluster::with_leader(24, &[1, 2, 3]);
    let (slow, _) = followers(&cluster, leader);
    cluster.crash(slow);
    for i in 0..50 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(200);
    cluster.snapshot(leader);
    cluster.start(slow);
    while cluster.member(slow).shadow.is_none() {
        cluster.run(1);
    }
    // The restart is so quick that the leader's connection does not break, so it is not notified.
    cluster.crash(slow);
    cluster.run(10);
    assert!(cluster.machine(leader).transferring());
    cluster.start(slow);
    cluster.run(4_000);
    assert_eq!(cluster.texts(slow), cluster.texts(leader));
    assert_eq!(cluster.member(slow).installed, 1);
    assert!(!cluster.machine(leader).transferring());
}

#[test]
fn a_node_that_compacted_restarts_from_its_own_snapshot() {
    let (mut cluster, leader) = RaftCluster::with_leader(23, &[1, 2, 3]);
    for i in 0..10 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(200);
    cluster.snapshot(leader);
    assert_eq!(cluster.machine(leader).log_bytes(), 0);
    cluster.run(100);
    cluster.propose(leader, "tail");
    cluster.run(100);
    cluster.crash(leader);
    cluster.start(leader);
    cluster.run(3_000);
    assert_eq!(cluster.texts(leader).len(), 11);
}
