//! Tests of which messages and elections must wait for an fsync.

use alloc::vec::Vec;

use raft::eraftpb::MessageType as Kind;

use super::cluster::RaftCluster;
use crate::consensus::RaftRole;
use crate::consensus::{Envelope, EnvelopeBody, RaftMessage, Turn};
use crate::id::NodeId;

fn messages(sends: &[Envelope]) -> Vec<(NodeId, RaftMessage)> {
    sends
        .iter()
        .flat_map(|envelope| match &envelope.body {
            EnvelopeBody::Raft(messages) => {
                messages.iter().map(|message| (envelope.to, message.clone())).collect()
            }
            _ => Vec::new(),
        })
        .collect()
}

fn acknowledges(turn: &Turn, index: u64) -> bool {
    messages(&turn.sends).iter().any(|(_, message)| {
        message.kind == Kind::MsgAppendResponse as u8 && !message.reject && message.index >= index
    })
}

/// Proposes `text` and intercepts the leader's append. Returns its recipient, the envelope and the
/// entry's index.
fn append_of(cluster: &mut RaftCluster, leader: NodeId, text: &str) -> (NodeId, Envelope, u64) {
    cluster.keep_sent = true;
    cluster.sent.clear();
    cluster.isolate(leader);
    let (_, index) = cluster.propose(leader, text);
    let envelope = cluster
        .sent
        .iter()
        .find(|envelope| {
            messages(core::slice::from_ref(*envelope))
                .iter()
                .any(|(_, message)| message.entries.iter().any(|entry| entry.index == index))
        })
        .cloned()
        .expect("a leader appends before its own fsync");
    (envelope.to, envelope, index)
}

fn drain(cluster: &mut RaftCluster, id: NodeId) -> Turn {
    let now = cluster.clock();
    let mut turn = Turn::default();
    cluster.machine(id).drain(now, &mut turn);
    turn
}

#[test]
fn an_acknowledgement_waits_for_its_own_fsync() {
    let (mut cluster, leader) = RaftCluster::with_leader(40, &[1, 2, 3]);
    cluster.run(200);
    let (to, envelope, index) = append_of(&mut cluster, leader, "a");
    let now = cluster.clock();
    cluster.machine(to).step_peer(now, envelope);
    let turn = drain(&mut cluster, to);
    let n = turn.persists.last().expect("the entry is written").n;
    assert!(!acknowledges(&turn, index));
    cluster.machine(to).persisted(now, n);
    assert!(acknowledges(&drain(&mut cluster, to), index));
}

#[test]
fn a_repeated_append_is_not_acknowledged_during_the_fsync_of_its_first_copy() {
    // P3.2: the second copy yields a Ready that writes nothing, with an acknowledgement in it.
    let (mut cluster, leader) = RaftCluster::with_leader(41, &[1, 2, 3]);
    cluster.run(200);
    let (to, envelope, index) = append_of(&mut cluster, leader, "a");
    let now = cluster.clock();
    cluster.machine(to).step_peer(now, envelope.clone());
    let first = drain(&mut cluster, to);
    cluster.machine(to).step_peer(now, envelope);
    let second = drain(&mut cluster, to);
    assert!(second.persists.is_empty());
    assert!(!acknowledges(&second, index));
    let n = first.persists.last().expect("written").n;
    cluster.machine(to).persisted(now, n);
    assert!(acknowledges(&drain(&mut cluster, to), index));
}

#[test]
fn entries_truncated_by_the_next_leader_are_not_acknowledged() {
    let (mut cluster, leader) = RaftCluster::with_leader(48, &[1, 2, 3]);
    cluster.run(200);
    let (to, append, index) = append_of(&mut cluster, leader, "a");
    let term = cluster.machine(leader).term();
    let mut cut = append.clone();
    let next = cluster.ids().into_iter().find(|id| ![leader, to].contains(id));
    cut.from.0 = next.expect("three nodes");
    cut.from.1 = cluster.member(cut.from.0).incarnation;
    let EnvelopeBody::Raft(messages_of_cut) = &mut cut.body else { panic!("an append") };
    for message in messages_of_cut {
        message.term = term + 1;
        for entry in &mut message.entries {
            entry.term = term + 1;
        }
    }
    let now = cluster.clock();
    cluster.machine(to).step_peer(now, append);
    cluster.machine(to).step_peer(now, cut);
    let n = drain(&mut cluster, to).persists.last().expect("the second is written").n;
    cluster.machine(to).persisted(now, n);
    let sends = drain(&mut cluster, to).sends;
    let acknowledged: Vec<(u64, u64)> = messages(&sends)
        .iter()
        .filter(|(_, message)| message.kind == Kind::MsgAppendResponse as u8 && !message.reject)
        .map(|(_, message)| (message.term, message.index))
        .collect();
    assert_eq!(acknowledged, [(term + 1, index)]);
}

#[test]
fn vote_is_durable_before_it_is_granted_or_requested() {
    let mut cluster = RaftCluster::new(42, &[1, 2, 3]);
    for id in cluster.ids() {
        cluster.member(id).fsync_micros = 30_000;
    }
    cluster.keep_sent = true;
    cluster.run_until_leader(20_000);
    let votes = [Kind::MsgRequestVote as u8, Kind::MsgRequestVoteResponse as u8];
    let mut seen = 0;
    // The test cluster checks each message against its sender's durable state (`check_durability`).
    for (_, message) in messages(&cluster.sent) {
        seen += usize::from(votes.contains(&message.kind));
    }
    assert!(seen >= 3);
}

#[test]
fn no_election_begins_while_entries_are_in_mid_fsync() {
    // P3.4: raft-rs panics when it becomes leader with entries that are not persisted.
    let (mut cluster, leader) = RaftCluster::with_leader(43, &[1, 2, 3]);
    cluster.run(200);
    let (to, envelope, _) = append_of(&mut cluster, leader, "a");
    let start = cluster.clock();
    cluster.machine(to).step_peer(start, envelope);
    let n = drain(&mut cluster, to).persists.last().expect("written").n;
    let mut now = start;
    for _ in 0..200 {
        now.mono = now.mono + crate::limits::TICK;
        cluster.machine(to).wake(now);
    }
    assert_eq!(cluster.machine(to).role(), RaftRole::Follower, "ten seconds of a slow disk");
    cluster.machine(to).persisted(now, n);
    now.mono = now.mono + crate::limits::TICK;
    cluster.machine(to).wake(now);
    assert_eq!(cluster.machine(to).role(), RaftRole::Candidate, "then at once");
}

#[test]
fn leadership_transfer_waits_for_fsync() {
    let (mut cluster, leader) = RaftCluster::with_leader(44, &[1, 2, 3]);
    cluster.run(200);
    let (to, append, _) = append_of(&mut cluster, leader, "a");
    let now = cluster.clock();
    let mut order = append.clone();
    let term = cluster.machine(leader).term();
    let kind = Kind::MsgTimeoutNow as u8;
    order.body = EnvelopeBody::Raft([RaftMessage { kind, term, ..RaftMessage::default() }].into());
    cluster.machine(to).step_peer(now, append);
    let n = drain(&mut cluster, to).persists.last().expect("written").n;
    cluster.machine(to).step_peer(now, order);
    assert_eq!(cluster.machine(to).role(), RaftRole::Follower);
    cluster.machine(to).persisted(now, n);
    assert_eq!(cluster.machine(to).role(), RaftRole::Candidate);
}

#[test]
fn deposed_leader_tells_nobody_to_campaign_after_its_fsync() {
    let (mut cluster, leader) = RaftCluster::with_leader(49, &[1, 2, 3]);
    cluster.run(200);
    cluster.keep_sent = true;
    cluster.run(200);
    let mut deposing =
        cluster.sent.iter().rfind(|it| it.to == leader).cloned().expect("a response");
    let (now, term) = (cluster.clock(), cluster.machine(leader).term() + 1);
    let kind = Kind::MsgHeartbeat as u8;
    deposing.body =
        EnvelopeBody::Raft([RaftMessage { kind, term, ..RaftMessage::default() }].into());
    assert!(cluster.machine(leader).transfer_leader(None));
    cluster.machine(leader).step_peer(now, deposing);
    let turn = drain(&mut cluster, leader);
    assert_eq!(messages(&turn.sends), []);
    cluster.machine(leader).persisted(now, turn.persists.last().expect("the term is written").n);
    let sent = messages(&drain(&mut cluster, leader).sends);
    let kinds: Vec<u8> = sent.iter().map(|(_, message)| message.kind).collect();
    assert_eq!(kinds, [Kind::MsgHeartbeatResponse as u8]);
}

#[test]
fn election_timeout_is_deterministic_after_every_call() {
    let (mut cluster, first) = RaftCluster::with_leader(45, &[1, 2, 3]);
    for round in 0..20 {
        cluster.run(70);
        if round == 5 {
            cluster.isolate(first);
        }
        if round == 12 {
            cluster.heal();
        }
        for id in cluster.ids() {
            let group = cluster.machine(id).group().expect("formed");
            let imposed = group.deterministic_timeout();
            assert_eq!(group.raw.raft.randomized_election_timeout(), imposed);
        }
    }
}

#[test]
fn a_commit_alone_writes_nothing() {
    let (mut cluster, leader) = RaftCluster::with_leader(46, &[1, 2, 3]);
    cluster.run(300);
    cluster.propose(leader, "a");
    let before = cluster.trace.len();
    cluster.run(100);
    let persists =
        cluster.trace[before..].iter().filter(|line| line.contains("persists: [Persist"));
    // One record per follower. The commit index is written with later records.
    assert_eq!(persists.count(), 2);
}

#[test]
fn a_heartbeat_that_proves_a_lost_tail_halts_the_node() {
    let (mut cluster, leader) = RaftCluster::with_leader(47, &[1, 2, 3]);
    for i in 0..5 {
        cluster.propose(leader, &alloc::format!("e{i}"));
    }
    cluster.run(300);
    let victim = cluster.ids().into_iter().find(|id| *id != leader).expect("three nodes");
    cluster.crash(victim);
    let durable = &mut cluster.member(victim).durable;
    durable.entries.truncate(2);
    durable.hard_state.commit = durable.hard_state.commit.min(2);
    cluster.start(victim);
    cluster.run(1_000);
    let reason = cluster.member(victim).halted.clone().expect("it halts instead of panicking");
    assert!(reason.contains("lost acknowledged log entries"), "{reason}");
}
