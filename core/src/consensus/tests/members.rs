//! Who belongs to the cluster, changed while nodes die and hear nothing (P13).

use super::cluster::Cluster;
use crate::consensus::{Amendment, Role};
use crate::id::NodeId;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);
const THREE: NodeId = NodeId(3);

/// Three nodes, of which the first leads.
fn led_by_one(seed: u64) -> Cluster {
    let (mut cluster, mut leader) = Cluster::led(seed, &[1, 2, 3]);
    while leader != ONE {
        cluster.machine(leader).transfer_leader(Some(ONE));
        cluster.flush(leader);
        cluster.run(500);
        leader = cluster.run_until_led(10_000);
    }
    cluster.run(200);
    cluster
}

#[test]
fn a_newcomer_learns_everything_and_then_votes() {
    let mut cluster = led_by_one(40);
    cluster.propose(ONE, "before");
    let four = cluster.join(ONE);
    assert_eq!(four, NodeId(4));
    cluster.run(500);
    assert_eq!(cluster.texts(four), ["before"]);
    assert_eq!(cluster.machine(four).role(), Role::Learner);
    cluster.change(ONE, Amendment::Promote(four));
    cluster.run(500);
    assert_eq!(cluster.machine(four).role(), Role::Follower);
    // Two of the old ones die: the other one and the newcomer are no majority of four.
    cluster.crash(ONE);
    cluster.crash(TWO);
    cluster.run(5_000);
    assert_eq!(cluster.leader(), None);
    cluster.start(TWO);
    let leader = cluster.run_until_led(10_000);
    cluster.propose(leader, "after");
    cluster.run(500);
    assert_eq!(cluster.texts(four), ["before", "after"]);
}

/// The newest snapshot does not name whoever joined after it was taken: he would refuse it.
#[test]
fn a_newcomer_is_sent_a_snapshot_that_names_it() {
    let mut cluster = led_by_one(41);
    cluster.propose(ONE, "before");
    cluster.run(200);
    cluster.snapshot(ONE);
    let four = cluster.join(ONE);
    cluster.run(1_000);
    assert_eq!(cluster.members[&four].installed, 0);
    assert!(cluster.machine(ONE).lacks_snapshot());
    cluster.snapshot(ONE);
    cluster.run(1_000);
    assert_eq!((cluster.members[&four].installed, cluster.texts(four).len()), (1, 1));
    assert!(!cluster.machine(ONE).lacks_snapshot());
    let members = cluster.machine(ONE).members().clone();
    assert_eq!(*cluster.machine(four).members(), members);
    // It is read back from its disk.
    cluster.crash(four);
    cluster.start(four);
    assert_eq!(*cluster.machine(four).members(), members);
}

/// 3 is cut off; 4 joins and votes; 1 is removed and 2 dies. Of the three that vote two live, and only 4
/// has the newest entries, of which 3 has never heard.
#[test]
fn a_stranger_with_the_newest_log_is_elected() {
    let mut cluster = led_by_one(42);
    cluster.run(200);
    cluster.isolate(THREE);
    let four = cluster.join(ONE);
    cluster.isolate(THREE);
    cluster.run(500);
    cluster.change(ONE, Amendment::Promote(four));
    cluster.machine(ONE).transfer_leader(Some(TWO));
    cluster.flush(ONE);
    cluster.run(1_000);
    assert_eq!(cluster.leader(), Some(TWO));
    cluster.change(TWO, Amendment::Remove(ONE));
    cluster.propose(TWO, "news");
    cluster.run(500);
    cluster.crash(ONE);
    cluster.crash(TWO);
    cluster.heal();
    assert_eq!(cluster.run_until_led(20_000), four);
    cluster.run(1_000);
    assert_eq!(cluster.texts(THREE), ["news"]);
}

/// Where the entry that removes 4 is agreed by 1, 2 and 4 and nobody but 1 knows it, 2 and 3 need the vote
/// of 4 when 1 dies: until the change is confirmed it is not sent away.
#[test]
fn a_removed_node_votes_until_nobody_needs_it() {
    let mut cluster = led_by_one(43);
    let four = cluster.join(ONE);
    cluster.run(500);
    cluster.change(ONE, Amendment::Promote(four));
    cluster.run(500);
    cluster.change(ONE, Amendment::Remove(four));
    assert!(!cluster.machine(ONE).members().is_confirmed());
    cluster.crash(ONE);
    cluster.run_until_led(20_000);
    let leader = cluster.leader().expect("it was just seen");
    cluster.run(1_000);
    assert_eq!(cluster.member(four).halted, None);
    cluster.change(leader, Amendment::Confirm);
    // As nodes do twice a second.
    let knock = cluster.machine(four).empty_envelope(leader);
    cluster.send(knock);
    cluster.run(100);
    let said = cluster.member(four).halted.clone().expect("it is told");
    assert!(said.contains("node 4 was removed from the cluster"), "{said}");
    assert!(cluster.leader().is_some());
}

/// 1 proposes to remove 2 and dies, and 2 is elected to commit that.
#[test]
fn a_leader_that_is_removed_leads_no_more() {
    for seed in 0..20 {
        let mut cluster = led_by_one(seed);
        let on = cluster.machine(ONE).members().changes;
        let step = crate::consensus::Step { on, change: Amendment::Remove(TWO) };
        cluster.machine(ONE).propose_step(step).expect("it leads");
        cluster.flush(ONE);
        cluster.crash(ONE);
        for _ in 0..5_000 {
            cluster.run(1);
            let two = cluster.machine(TWO);
            assert!(two.members().has(TWO) || two.role() != Role::Leader, "seed {seed}");
        }
        // The two that are left need each other.
        cluster.start(ONE);
        cluster.run(5_000);
        let leader = cluster.run_until_led(20_000);
        if cluster.machine(leader).members().has(TWO) {
            continue;
        }
        assert_ne!(leader, TWO, "seed {seed}");
        cluster.propose(leader, "on");
        cluster.run(500);
        assert_eq!(cluster.texts(leader), ["on"]);
    }
}
