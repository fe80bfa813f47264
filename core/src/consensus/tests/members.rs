//! Tests of membership changes during crashes and partitions (P13).

use super::cluster::RaftCluster;
use crate::consensus::{MembershipChange, RaftRole};
use crate::id::NodeId;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// A three-node cluster with node 1 as its leader.
fn led_by_one(seed: u64) -> RaftCluster {
    let (mut cluster, mut leader) = RaftCluster::with_leader(seed, &[1, 2, 3]);
    while leader != ONE {
        cluster.machine(leader).transfer_leader(Some(ONE));
        cluster.flush(leader);
        cluster.run(500);
        leader = cluster.run_until_leader(10_000);
    }
    cluster.run(200);
    cluster
}

#[test]
fn learner_catches_up_and_is_promoted() {
    let mut cluster = led_by_one(40);
    cluster.propose(ONE, "before");
    let four = cluster.join(ONE);
    assert_eq!(four, NodeId(4));
    cluster.run(500);
    assert_eq!(cluster.texts(four), ["before"]);
    assert_eq!(cluster.machine(four).role(), RaftRole::Learner);
    cluster.change(ONE, MembershipChange::Promote(four));
    cluster.run(500);
    assert_eq!(cluster.machine(four).role(), RaftRole::Follower);
    // Two founders crash. The third and the new voter are not a majority of four.
    cluster.crash(ONE);
    cluster.crash(TWO);
    cluster.run(5_000);
    assert_eq!(cluster.leader(), None);
    cluster.start(TWO);
    let leader = cluster.run_until_leader(10_000);
    cluster.propose(leader, "after");
    cluster.run(500);
    assert_eq!(cluster.texts(four), ["before", "after"]);
}

/// The newest snapshot does not list a node that joined later, so that node would refuse it.
#[test]
fn new_member_gets_a_snapshot_that_lists_it() {
    let mut cluster = led_by_one(41);
    cluster.propose(ONE, "before");
    cluster.run(200);
    cluster.snapshot(ONE);
    let four = cluster.join(ONE);
    cluster.run(1_000);
    assert_eq!(cluster.members[&four].installed, 0);
    assert!(cluster.machine(ONE).needs_new_snapshot());
    cluster.snapshot(ONE);
    cluster.run(1_000);
    assert_eq!((cluster.members[&four].installed, cluster.texts(four).len()), (1, 1));
    assert!(!cluster.machine(ONE).needs_new_snapshot());
    let members = cluster.machine(ONE).members().clone();
    assert_eq!(*cluster.machine(four).members(), members);
    // The membership is recovered from disk.
    cluster.crash(four);
    cluster.start(four);
    assert_eq!(*cluster.machine(four).members(), members);
}

/// Node 3 is partitioned. Node 4 joins and becomes a voter, 1 is removed and 2 crashes. Two of the
/// three voters are alive, and the newest entries are only on node 4, which node 3 does not know.
#[test]
fn unknown_member_with_the_newest_log_is_elected() {
    let mut cluster = led_by_one(42);
    cluster.run(200);
    cluster.isolate(THREE);
    let four = cluster.join(ONE);
    cluster.isolate(THREE);
    cluster.run(500);
    cluster.change(ONE, MembershipChange::Promote(four));
    cluster.machine(ONE).transfer_leader(Some(TWO));
    cluster.flush(ONE);
    cluster.run(1_000);
    assert_eq!(cluster.leader(), Some(TWO));
    cluster.change(TWO, MembershipChange::Remove(ONE));
    cluster.propose(TWO, "news");
    cluster.run(500);
    cluster.crash(ONE);
    cluster.crash(TWO);
    cluster.heal();
    assert_eq!(cluster.run_until_leader(20_000), four);
    cluster.run(1_000);
    assert_eq!(cluster.texts(THREE), ["news"]);
}

/// If nodes 1, 2 and 4 commit the removal of 4 and only 1 knows that, then 2 and 3 need the vote of
/// 4 when 1 crashes. So 4 is not told to stop until the change is confirmed.
#[test]
fn removed_node_votes_until_removal_is_confirmed() {
    let mut cluster = led_by_one(43);
    let four = cluster.join(ONE);
    cluster.run(500);
    cluster.change(ONE, MembershipChange::Promote(four));
    cluster.run(500);
    cluster.change(ONE, MembershipChange::Remove(four));
    assert!(!cluster.machine(ONE).members().is_confirmed());
    cluster.crash(ONE);
    cluster.run_until_leader(20_000);
    let leader = cluster.leader().expect("it was just seen");
    cluster.run(1_000);
    assert_eq!(cluster.member(four).halted, None);
    cluster.change(leader, MembershipChange::Confirm);
    // Real nodes send such an envelope twice a second.
    let ping = cluster.machine(four).empty_envelope(leader);
    cluster.send(ping);
    cluster.run(100);
    let reason = cluster.member(four).halted.clone().expect("it is notified");
    assert!(reason.contains("node 4 was removed from the cluster"), "{reason}");
    assert!(cluster.leader().is_some());
}

/// Node 1 proposes to remove node 2 and crashes, and node 2 is elected and commits that.
#[test]
fn removed_leader_steps_down() {
    for seed in 0..20 {
        let mut cluster = led_by_one(seed);
        let base_version = cluster.machine(ONE).members().changes;
        let step = crate::consensus::ConfChangeEntry {
            base_version,
            change: MembershipChange::Remove(TWO),
        };
        cluster.machine(ONE).propose_conf_change(step).expect("it leads");
        cluster.flush(ONE);
        cluster.crash(ONE);
        for _ in 0..5_000 {
            cluster.run(1);
            let two = cluster.machine(TWO);
            assert!(two.members().contains(TWO) || two.role() != RaftRole::Leader, "seed {seed}");
        }
        // The two remaining voters are both needed for a quorum.
        cluster.start(ONE);
        cluster.run(5_000);
        let leader = cluster.run_until_leader(20_000);
        if cluster.machine(leader).members().contains(TWO) {
            continue;
        }
        assert_ne!(leader, TWO, "seed {seed}");
        cluster.propose(leader, "on");
        cluster.run(500);
        assert_eq!(cluster.texts(leader), ["on"]);
    }
}
