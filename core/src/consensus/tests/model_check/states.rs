//! Interns the states of individual nodes for the model checker, and caches their transitions.
//!
//! raft-rs's state cannot be cloned. A state is therefore stored as the actions that led to it,
//! which are replayed once for each new transition.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::consensus::group::RaftGroup;
use crate::consensus::machine::ConsensusStage;
use crate::consensus::tests::member::apply_record;
use crate::consensus::{
    ConfChangeEntry, Consensus, ConsensusConfig, Envelope, LogEntry, Membership, MembershipChange,
    RaftRole, Recovered, Turn, cluster_id,
};
use crate::id::{GroupId, Incarnation, NodeId};
use crate::time::{Instant, Now, Timestamp};

/// Time is frozen, and an election is an explicit action.
const NOW: Now = Now { mono: Instant::from_micros(0), wall: Timestamp::from_micros(0) };

/// One action on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeAction {
    Receive(u32),
    Propose(MembershipChange),
    Campaign,
    /// The node crashes and restarts.
    Crash,
}

/// The state of a node after a sequence of actions.
#[derive(Default)]
pub(super) struct ModelNode {
    pub(super) id: NodeId,
    pub(super) term: u64,
    pub(super) leads: bool,
    pub(super) halted: bool,
    pub(super) members: Membership,
    pub(super) applied: Vec<LogEntry>,
    pub(super) disk: Recovered,
    pub(super) disk_number: u32,
    actions: Vec<NodeAction>,
    /// Cached transitions: for each action, the next state and the messages sent.
    next: Vec<(NodeAction, (u32, Vec<u32>))>,
}

#[derive(Default)]
pub(super) struct ModelNodes {
    founders: Vec<(NodeId, Incarnation)>,
    states: Vec<ModelNode>,
    messages: Vec<Envelope>,
    /// The ids of node states, messages and disks, keyed by their debug text.
    numbers: [BTreeMap<String, u32>; 3],
}

impl ModelNodes {
    pub(super) fn new(founders: u64) -> Self {
        let founders = (1..=founders).map(|id| (NodeId(id), Incarnation(id))).collect();
        Self { founders, ..Self::default() }
    }

    pub(super) fn initial(&mut self, id: NodeId) -> u32 {
        self.replay(id, Vec::new()).0
    }

    pub(super) fn after(&mut self, node_state: u32, action: NodeAction) -> (u32, Vec<u32>) {
        let before = self.at(node_state);
        if let Some((_, known)) = before.next.iter().find(|(it, _)| *it == action) {
            return known.clone();
        }
        let next = self.replay(before.id, [&before.actions[..], &[action]].concat());
        self.states[node_state as usize].next.push((action, next.clone()));
        next
    }

    pub(super) fn at(&self, node_state: u32) -> &ModelNode {
        &self.states[node_state as usize]
    }

    /// The zero-based sender and recipient of a message.
    pub(super) fn link(&self, message: u32) -> (usize, usize) {
        let Envelope { from, to, .. } = &self.messages[message as usize];
        (from.0.0 as usize - 1, to.0 as usize - 1)
    }

    /// Describes one sequence of actions that reaches a state, for a failure message.
    pub(super) fn describe(&self, node_state: u32) -> String {
        let ModelNode { id, actions, disk, .. } = self.at(node_state);
        let lines = actions.iter().map(|action| match action {
            NodeAction::Receive(message) => {
                let Envelope { from, body, .. } = &self.messages[*message as usize];
                format!("{id} hears of {}: {body:?}\n", from.0)
            }
            other => format!("{id} {other:?}\n"),
        });
        let end = format!("{id} has {} entries, {:?}\n", disk.entries.len(), disk.hard_state);
        lines.chain([end]).collect()
    }

    fn replay(&mut self, id: NodeId, actions: Vec<NodeAction>) -> (u32, Vec<u32>) {
        let mut node_state = ModelNode { id, ..ModelNode::default() };
        node_state.disk.formed = Some((cluster_id(&self.founders), self.founders.clone()));
        let config = || ConsensusConfig::new(GroupId(1), id, Vec::new(), Incarnation(id.0), 1);
        let mut machine = Consensus::new(config(), &node_state.disk);
        let mut sent = Vec::new();
        for action in &actions {
            let follows = machine.role() != RaftRole::Leader;
            if follows {
                // The node's leader may have been silent for any length of time.
                group(&mut machine).raw.raft.election_elapsed = 2 * config().election_ticks;
            }
            match *action {
                _ if node_state.halted => {}
                NodeAction::Receive(message) => {
                    machine.step_peer(NOW, self.messages[message as usize].clone());
                }
                NodeAction::Propose(change) => propose(&mut machine, change),
                NodeAction::Campaign if follows => group(&mut machine).tick(),
                NodeAction::Campaign => {}
                NodeAction::Crash => {
                    machine = Consensus::new(config(), &node_state.disk);
                    node_state.applied.clear();
                }
            }
            sent = node_state.run_until_idle(&mut machine);
        }
        let [lives, letters, disks] = &mut self.numbers;
        node_state.disk_number = intern(disks, format!("{id} {:?}", node_state.disk));
        let name = format!(
            "{} {} {}",
            node_state.disk_number,
            node_state.halted,
            volatile_state(group(&mut machine))
        );
        let own = intern(lives, name);
        if own as usize == self.states.len() {
            let (term, members) = (machine.term(), machine.members().clone());
            let leads = machine.role() == RaftRole::Leader && !node_state.halted;
            self.states.push(ModelNode { term, leads, members, actions, ..node_state });
        }
        let post = |message: Envelope| {
            let own = intern(letters, format!("{message:?}"));
            self.messages.extend((own as usize == self.messages.len()).then_some(message));
            own
        };
        (own, sent.into_iter().map(post).collect())
    }
}

impl ModelNode {
    /// Drains the node until it is idle. A leader confirms its membership change, as a real node
    /// does (P13.3).
    fn run_until_idle(&mut self, machine: &mut Consensus) -> Vec<Envelope> {
        let mut sent = Vec::new();
        loop {
            let mut turn = Turn::default();
            machine.drain(NOW, &mut turn);
            self.halted |= turn.halt.is_some();
            self.applied.extend(turn.committed);
            sent.extend(turn.sends);
            turn.persists.iter().for_each(|persist| apply_record(&mut self.disk, persist));
            let idle = machine.role() == RaftRole::Leader && self.applied == self.disk.entries;
            match turn.persists.last() {
                Some(persist) => machine.persisted(NOW, persist.n),
                None if idle && !self.halted && !machine.members().is_confirmed() => {
                    propose(machine, MembershipChange::Confirm);
                }
                None => return sent,
            }
        }
    }
}

fn propose(machine: &mut Consensus, change: MembershipChange) {
    let base_version = machine.members().changes;
    machine
        .propose_conf_change(ConfChangeEntry { base_version, change })
        .expect("it leads, and is a member");
}

fn group(machine: &mut Consensus) -> &mut RaftGroup {
    let ConsensusStage::Running(group) = &mut machine.stage else {
        panic!("its cluster is formed")
    };
    group
}

/// The volatile state that determines a node's future behaviour.
fn volatile_state(group: &RaftGroup) -> String {
    let raft = &group.raw.raft;
    let others = raft.prs().iter().filter(|_| raft.state == raft::StateRole::Leader);
    let others: BTreeMap<_, _> =
        others.map(|(id, it)| (id, (it.matched, it.next_idx, it.state, it.paused))).collect();
    let votes: BTreeMap<_, _> = raft.prs().votes().iter().collect();
    let log = (raft.raft_log.committed, group.delivered_index, raft.pending_conf_index);
    format!("{:?} {} {log:?} {others:?} {votes:?}", raft.state, raft.leader_id)
}

fn intern(known: &mut BTreeMap<String, u32>, name: String) -> u32 {
    let next = known.len() as u32;
    *known.entry(name).or_insert(next)
}
