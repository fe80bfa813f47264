//! A model checker for one membership change (S23, L10). It explores every state of two to four
//! real Raft instances that one change, its confirmation, one crash and one election can reach.
//!
//! Each link is FIFO, but links interleave freely and a message may never arrive. A crashed node
//! loses its incoming messages and stays down for any time. Disks sync at once, since the simulator
//! covers slow ones.

mod states;

extern crate std;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::states::{ModelNode, ModelNodes, NodeAction};
use super::cluster::RaftCluster;
use super::member::RaftNode;
use crate::consensus::membership::quorum;
use crate::consensus::{Membership, MembershipChange};
use crate::id::{Incarnation, NodeId};

/// One global state of the cluster, as ids interned by [`ModelNodes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct GlobalState {
    nodes: Vec<u32>,
    /// Messages in flight, sorted by link and then by age.
    in_flight: Vec<u32>,
    crashed: bool,
    /// An election may still be started.
    elects: bool,
}

struct ModelChecker {
    states: ModelNodes,
    scope: ElectionMode,
    /// Sets of disks from which a leader is known to be elected.
    tried: BTreeSet<Vec<u32>>,
    /// The number of states in which the change is confirmed, and of those with a leader in a later
    /// term.
    done: (usize, usize),
}

/// When the search lets nodes start an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionMode {
    /// No node starts an election.
    Never,
    /// Any node may, once the leader has crashed.
    AfterLeaderCrash,
    /// Any node may, at any time.
    Anytime,
}

impl ModelChecker {
    fn after(&mut self, state: &GlobalState, node: usize, action: NodeAction) -> GlobalState {
        let mut next = state.clone();
        match action {
            NodeAction::Receive(message) => {
                let place = next.in_flight.iter().position(|it| *it == message);
                next.in_flight.remove(place.expect("it is in flight"));
            }
            NodeAction::Crash => {
                next.crashed = true;
                next.elects |= self.scope == ElectionMode::AfterLeaderCrash && node == 0;
                next.in_flight.retain(|message| self.states.link(*message).1 != node);
            }
            NodeAction::Campaign => next.elects = false,
            NodeAction::Propose(_) => {}
        }
        let (life, sent) = self.states.after(state.nodes[node], action);
        next.nodes[node] = life;
        next.in_flight.extend(sent);
        next.in_flight.sort_by_key(|message| self.states.link(*message));
        next
    }

    fn choices(&self, state: &GlobalState) -> Vec<(usize, NodeAction)> {
        let links = state.in_flight.chunk_by(|a, b| self.states.link(*a) == self.states.link(*b));
        let mut all: Vec<_> =
            links.map(|link| (self.states.link(link[0]).1, NodeAction::Receive(link[0]))).collect();
        for node in 0..state.nodes.len() {
            all.extend((!state.crashed).then_some((node, NodeAction::Crash)));
            all.extend(state.elects.then_some((node, NodeAction::Campaign)));
        }
        all
    }

    /// Performs an action on node 1, then delivers messages until none is left.
    fn run_to_quiescence(&mut self, state: &GlobalState, action: NodeAction) -> GlobalState {
        let mut state = self.after(state, 0, action);
        while let Some(&message) = state.in_flight.first() {
            state = self.after(&state, self.states.link(message).1, NodeAction::Receive(message));
        }
        state
    }

    /// Checks the invariants in one state. `changes` is the membership version after the change.
    fn check(&mut self, state: &GlobalState, changes: u64) -> Result<(), String> {
        let nodes: Vec<&ModelNode> = state.nodes.iter().map(|life| self.states.at(*life)).collect();
        let done = |it: &&&ModelNode| it.members.confirmed == changes;
        let done = nodes.iter().find(done);
        for one in &nodes {
            if one.leads && one.members.voters().all(|voter| voter != one.id) {
                return Err(format!("S23: node {} leads and has no vote", one.id));
            }
            for other in nodes.iter().filter(|other| other.id != one.id) {
                let holds = other.disk.entries.starts_with(&one.applied);
                let broken = if one.leads && other.leads && one.term == other.term {
                    "S1: both lead"
                } else if one.applied.iter().zip(&other.applied).any(|(a, b)| a != b) {
                    "S5: they have applied other entries"
                } else if other.leads && other.term >= one.term && !holds {
                    "S5: the leader lacks committed entries"
                } else if one.applied.len() == other.applied.len() && one.members != other.members {
                    "S23: their memberships differ"
                } else {
                    continue;
                };
                return Err(format!("{broken}: nodes {} and {}", one.id, other.id));
            }
        }
        self.done.0 += usize::from(done.is_some());
        self.done.1 += usize::from(done.is_some_and(|it| it.leads && it.term > 1));
        // Simulate a power failure. The nodes that were not told to stop must elect a leader, and
        // once the change is confirmed, so must any majority.
        let mut subsets = alloc::vec![nodes.iter().copied().filter(|it| !it.halted).collect()];
        subsets.extend(done.into_iter().flat_map(|it| majorities(&it.members, &nodes)));
        for subset in subsets {
            if self.tried.insert(subset.iter().map(|it| it.disk_number).collect())
                && !elects(&subset)
            {
                let subset: Vec<NodeId> = subset.iter().map(|it| it.id).collect();
                return Err(format!("L10: {subset:?} elect nobody"));
            }
        }
        Ok(())
    }
}

fn majorities<'a>(members: &Membership, nodes: &[&'a ModelNode]) -> Vec<Vec<&'a ModelNode>> {
    let voters: Vec<NodeId> = members.voters().collect();
    let sets =
        (0..1_u32 << voters.len()).filter(|it| it.count_ones() as usize == quorum(voters.len()));
    let subset = |set: u32| {
        let chosen = voters.iter().enumerate().filter(|(place, _)| set >> place & 1 == 1);
        chosen.map(|(_, id)| nodes[id.0 as usize - 1]).collect()
    };
    sets.map(subset).collect()
}

/// Whether these nodes elect a leader when they restart from their disks with running clocks.
fn elects(subset: &[&ModelNode]) -> bool {
    let mut cluster = RaftCluster::new(1, &[]);
    for life in subset {
        let member =
            RaftNode { durable: life.disk.clone(), ..RaftNode::new(Incarnation(life.id.0)) };
        cluster.members.insert(life.id, member);
        cluster.start(life.id);
    }
    (0..300).any(|_| {
        cluster.run(100);
        cluster.leader().is_some()
    })
}

/// Explores all states after node 1, the leader of `founders` nodes, proposes `change`.
fn explore(founders: u64, change: MembershipChange, scope: ElectionMode) {
    let mut states = ModelNodes::new(founders);
    let count = founders + u64::from(!matches!(change, MembershipChange::Remove(_)));
    let nodes = (1..=count).map(|id| states.initial(NodeId(id))).collect();
    let mut search = ModelChecker { states, scope, tried: BTreeSet::new(), done: (0, 0) };
    let mut quiescent = search
        .run_to_quiescence(&GlobalState { nodes, ..GlobalState::default() }, NodeAction::Campaign);
    if let MembershipChange::Promote(id) = change {
        quiescent = search.run_to_quiescence(
            &quiescent,
            NodeAction::Propose(MembershipChange::AddLearner(Incarnation(id.0))),
        );
    }
    quiescent.elects = scope == ElectionMode::Anytime;
    let changes = search.states.at(quiescent.nodes[0]).members.changes + 1;
    let first = search.after(&quiescent, 0, NodeAction::Propose(change));
    let mut seen = BTreeSet::from([first.clone()]);
    let mut open = alloc::vec![first];
    while let Some(state) = open.pop() {
        if let Err(broken) = search.check(&state, changes) {
            let traces: String = state.nodes.iter().map(|it| search.states.describe(*it)).collect();
            panic!("{founders} founders, {change:?}, {scope:?}: {broken}\n{traces}");
        }
        for (node, action) in search.choices(&state) {
            let next = search.after(&state, node, action);
            if !seen.contains(&next) {
                seen.insert(next.clone());
                open.push(next);
            }
        }
    }
    let (moments, restarts) = (seen.len(), search.tried.len());
    std::println!(
        "{founders} founders, {change:?}, {scope:?}: {moments} states, {restarts} restarts"
    );
    assert!(search.done.0 > 0, "the change is never done");
    assert!(search.done.1 > 0 || scope == ElectionMode::Never, "no later leader sees it done");
}

/// Explores each change that involves `nodes` nodes. A leader transfers leadership before it is
/// removed (P13.2), but the node being removed may be elected meanwhile.
fn explore_all(nodes: u64, scope: ElectionMode) {
    explore(nodes - 1, MembershipChange::AddLearner(Incarnation(nodes)), scope);
    explore(nodes - 1, MembershipChange::Promote(NodeId(nodes)), scope);
    explore(nodes, MembershipChange::Remove(NodeId(nodes)), scope);
}

#[test]
fn membership_change_is_safe_in_every_interleaving() {
    let long = std::env::var_os("DTASK_LONG").is_some();
    explore_all(2, ElectionMode::Anytime);
    explore_all(3, if long { ElectionMode::Anytime } else { ElectionMode::AfterLeaderCrash });
    explore_all(4, ElectionMode::Never);
}
