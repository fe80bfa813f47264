//! Tests of cluster bootstrap and of the checks on a message's sender (P4.1).

use super::cluster::RaftCluster;

use crate::consensus::Recovered;
use crate::consensus::{Envelope, EnvelopeBody, Turn};
use crate::id::{GroupId, Incarnation, NodeId};
use alloc::vec::Vec;

#[test]
fn only_introductions_are_sent_before_founders_are_durable() {
    let mut cluster = RaftCluster::new(30, &[1, 2, 3]);
    cluster.keep_sent = true;
    cluster.member(NodeId(1)).fsync_micros = 200_000;
    cluster.run(150);
    let own = |envelope: &&Envelope| envelope.from.0 == NodeId(1);
    let raft = |envelope: &Envelope| matches!(envelope.body, EnvelopeBody::Raft(_));
    assert!(cluster.sent.iter().filter(own).count() > 0);
    assert!(!cluster.sent.iter().filter(own).any(raft));
    assert_eq!(cluster.machine(NodeId(1)).cluster_id(), None);
    cluster.run_until_leader(10_000);
    cluster.run(500);
    let id = cluster.machine(NodeId(1)).cluster_id();
    assert!(id.is_some());
    for node in cluster.ids() {
        assert_eq!(cluster.machine(node).cluster_id(), id);
    }
}

#[test]
fn a_cluster_does_not_form_while_a_voter_is_missing() {
    let mut cluster = RaftCluster::new(31, &[1, 2, 3]);
    cluster.isolate(NodeId(3));
    cluster.run(5_000);
    assert!(cluster.machine(NodeId(1)).cluster_id().is_none());
    cluster.heal();
    cluster.run_until_leader(10_000);
}

#[test]
fn a_node_whose_directory_was_emptied_halts_with_the_remedy() {
    let (mut cluster, leader) = RaftCluster::with_leader(32, &[1, 2, 3]);
    let emptied = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    cluster.crash(emptied);
    cluster.member(emptied).durable = Recovered::default();
    cluster.member(emptied).incarnation = Incarnation(9_999);
    cluster.keep_sent = true;
    cluster.start(emptied);
    cluster.run(2_000);
    let reason = cluster.member(emptied).halted.clone().expect("it halts");
    assert!(reason.contains("a different data directory. Mount the original"), "{reason}");
    let spoke = |envelope: &Envelope| {
        envelope.from.0 == emptied && !matches!(envelope.body, EnvelopeBody::Introduce { .. })
    };
    assert!(!cluster.sent.iter().any(spoke), "it never votes");
    cluster.propose(leader, "on");
    cluster.run(200);
    assert_eq!(cluster.texts(leader), ["on"]);
}

/// Replies are addressed by id, so the real member receives the rejection of a duplicate.
#[test]
fn member_keeps_running_when_a_duplicate_of_it_is_rejected() {
    let (mut cluster, leader) = RaftCluster::with_leader(35, &[1, 2, 3]);
    let member = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    cluster.keep_sent = true;
    cluster.run(150);
    let heartbeat = cluster.sent.iter().find(|it| it.from.0 == leader && it.to == member);
    let reject = EnvelopeBody::Reject { reason: "it has another data directory".into() };
    let answer = Envelope { body: reject, ..heartbeat.cloned().expect("a heartbeat") };
    let now = cluster.clock();
    cluster.machine(member).step_peer(now, answer);
    let mut turn = Turn::default();
    cluster.machine(member).drain(now, &mut turn);
    let text = Vec::from_iter(turn.warnings.iter().map(|(_, line)| &**line)).join("\n");
    assert!(text.contains(&alloc::format!("in contact with another node {member}")), "{text}");
    assert!(turn.halt.is_none());
}

#[test]
fn envelopes_with_wrong_cluster_incarnation_or_recipient_are_dropped() {
    let (mut cluster, leader) = RaftCluster::with_leader(33, &[1, 2, 3]);
    cluster.keep_sent = true;
    cluster.run(150);
    let genuine = cluster
        .sent
        .iter()
        .find(|envelope| {
            envelope.from.0 == leader && matches!(envelope.body, EnvelopeBody::Raft(_))
        })
        .cloned()
        .expect("a heartbeat");
    let to = genuine.to;
    let commit = cluster.machine(to).commit_index();
    let now = cluster.clock();
    let raise = |envelope: &mut Envelope| {
        if let EnvelopeBody::Raft(messages) = &mut envelope.body {
            messages[0].term += 50;
        }
    };
    let term = cluster.machine(to).term();
    for spoil in [
        |e: &mut Envelope| e.group = GroupId(9),
        |e: &mut Envelope| e.cluster = None,
        |e: &mut Envelope| e.from.1 = Incarnation(1),
        |e: &mut Envelope| e.from.0 = NodeId(0),
        |e: &mut Envelope| e.to = NodeId(77),
    ] {
        let mut envelope = genuine.clone();
        raise(&mut envelope);
        spoil(&mut envelope);
        cluster.machine(to).step_peer(now, envelope);
        assert_eq!(cluster.machine(to).term(), term);
    }
    assert_eq!(cluster.machine(to).commit_index(), commit);
    // The same message from the right sender is accepted.
    let mut envelope = genuine;
    raise(&mut envelope);
    cluster.machine(to).step_peer(now, envelope);
    assert_eq!(cluster.machine(to).term(), term + 50);
}

#[test]
fn a_restarted_node_resumes_without_introductions() {
    let (mut cluster, leader) = RaftCluster::with_leader(34, &[1, 2, 3]);
    cluster.run(200);
    cluster.crash(leader);
    cluster.start(leader);
    assert!(cluster.machine(leader).cluster_id().is_some());
}
