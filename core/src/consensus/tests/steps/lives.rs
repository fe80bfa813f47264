//! Interns the states of individual nodes for the model checker, and caches their transitions.
//!
//! raft-rs's state cannot be cloned. A state is therefore stored as the actions that led to it,
//! which are replayed once for each new transition.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::consensus::group::Group;
use crate::consensus::machine::Stage;
use crate::consensus::tests::member::absorb;
use crate::consensus::{
    Amendment, Consensus, ConsensusConfig, Envelope, LogEntry, Membership, Recovered, Role, Step,
    Turn, cluster_id,
};
use crate::id::{GroupId, Incarnation, NodeId};
use crate::time::{Instant, Now, Timestamp};

/// Time is frozen, and an election is an explicit action.
const NOW: Now = Now { mono: Instant::from_micros(0), wall: Timestamp::from_micros(0) };

/// One action on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Happens {
    Hears(u32),
    Proposes(Amendment),
    Campaigns,
    /// The node crashes and restarts.
    Crashes,
}

/// The state of a node after a sequence of actions.
#[derive(Default)]
pub(super) struct Life {
    pub(super) id: NodeId,
    pub(super) term: u64,
    pub(super) leads: bool,
    pub(super) halted: bool,
    pub(super) members: Membership,
    pub(super) applied: Vec<LogEntry>,
    pub(super) disk: Recovered,
    pub(super) disk_number: u32,
    past: Vec<Happens>,
    /// Cached transitions: for each action, the next state and the messages sent.
    next: Vec<(Happens, (u32, Vec<u32>))>,
}

#[derive(Default)]
pub(super) struct Lives {
    founders: Vec<(NodeId, Incarnation)>,
    lives: Vec<Life>,
    letters: Vec<Envelope>,
    /// The ids of node states, messages and disks, keyed by their debug text.
    numbers: [BTreeMap<String, u32>; 3],
}

impl Lives {
    pub(super) fn new(founders: u64) -> Self {
        let founders = (1..=founders).map(|id| (NodeId(id), Incarnation(id))).collect();
        Self { founders, ..Self::default() }
    }

    pub(super) fn born(&mut self, id: NodeId) -> u32 {
        self.live(id, Vec::new()).0
    }

    pub(super) fn after(&mut self, life: u32, happens: Happens) -> (u32, Vec<u32>) {
        let before = self.at(life);
        if let Some((_, known)) = before.next.iter().find(|(it, _)| *it == happens) {
            return known.clone();
        }
        let next = self.live(before.id, [&before.past[..], &[happens]].concat());
        self.lives[life as usize].next.push((happens, next.clone()));
        next
    }

    pub(super) fn at(&self, life: u32) -> &Life {
        &self.lives[life as usize]
    }

    /// The zero-based sender and recipient of a message.
    pub(super) fn link(&self, letter: u32) -> (usize, usize) {
        let Envelope { from, to, .. } = &self.letters[letter as usize];
        (from.0.0 as usize - 1, to.0 as usize - 1)
    }

    /// Describes one sequence of actions that reaches a state, for a failure message.
    pub(super) fn story(&self, life: u32) -> String {
        let Life { id, past, disk, .. } = self.at(life);
        let lines = past.iter().map(|happens| match happens {
            Happens::Hears(letter) => {
                let Envelope { from, body, .. } = &self.letters[*letter as usize];
                format!("{id} hears of {}: {body:?}\n", from.0)
            }
            other => format!("{id} {other:?}\n"),
        });
        let end = format!("{id} has {} entries, {:?}\n", disk.entries.len(), disk.hard_state);
        lines.chain([end]).collect()
    }

    fn live(&mut self, id: NodeId, past: Vec<Happens>) -> (u32, Vec<u32>) {
        let mut life = Life { id, ..Life::default() };
        life.disk.formed = Some((cluster_id(&self.founders), self.founders.clone()));
        let config = || ConsensusConfig::new(GroupId(1), id, Vec::new(), Incarnation(id.0), 1);
        let mut machine = Consensus::new(config(), &life.disk);
        let mut sent = Vec::new();
        for happens in &past {
            let follows = machine.role() != Role::Leader;
            if follows {
                // The node's leader may have been silent for any length of time.
                group(&mut machine).raw.raft.election_elapsed = 2 * config().election_ticks;
            }
            match *happens {
                _ if life.halted => {}
                Happens::Hears(letter) => {
                    machine.step_peer(NOW, self.letters[letter as usize].clone());
                }
                Happens::Proposes(change) => propose(&mut machine, change),
                Happens::Campaigns if follows => group(&mut machine).tick(),
                Happens::Campaigns => {}
                Happens::Crashes => {
                    machine = Consensus::new(config(), &life.disk);
                    life.applied.clear();
                }
            }
            sent = life.turns(&mut machine);
        }
        let [lives, letters, disks] = &mut self.numbers;
        life.disk_number = number(disks, format!("{id} {:?}", life.disk));
        let name = format!("{} {} {}", life.disk_number, life.halted, mind(group(&mut machine)));
        let own = number(lives, name);
        if own as usize == self.lives.len() {
            let (term, members) = (machine.term(), machine.members().clone());
            let leads = machine.role() == Role::Leader && !life.halted;
            self.lives.push(Life { term, leads, members, past, ..life });
        }
        let post = |letter: Envelope| {
            let own = number(letters, format!("{letter:?}"));
            self.letters.extend((own as usize == self.letters.len()).then_some(letter));
            own
        };
        (own, sent.into_iter().map(post).collect())
    }
}

impl Life {
    /// Drains the node until it is idle. A leader confirms its membership change, as a real node
    /// does (P13.3).
    fn turns(&mut self, machine: &mut Consensus) -> Vec<Envelope> {
        let mut sent = Vec::new();
        loop {
            let mut turn = Turn::default();
            machine.drain(NOW, &mut turn);
            self.halted |= turn.halt.is_some();
            self.applied.extend(turn.committed);
            sent.extend(turn.sends);
            turn.persists.iter().for_each(|persist| absorb(&mut self.disk, persist));
            let idle = machine.role() == Role::Leader && self.applied == self.disk.entries;
            match turn.persists.last() {
                Some(persist) => machine.persisted(NOW, persist.n),
                None if idle && !self.halted && !machine.members().is_confirmed() => {
                    propose(machine, Amendment::Confirm);
                }
                None => return sent,
            }
        }
    }
}

fn propose(machine: &mut Consensus, change: Amendment) {
    let on = machine.members().changes;
    machine.propose_step(Step { on, change }).expect("it leads, and is a member");
}

fn group(machine: &mut Consensus) -> &mut Group {
    let Stage::Running(group) = &mut machine.stage else { panic!("its cluster is formed") };
    group
}

/// The volatile state that determines a node's future behaviour.
fn mind(group: &Group) -> String {
    let raft = &group.raw.raft;
    let others = raft.prs().iter().filter(|_| raft.state == raft::StateRole::Leader);
    let others: BTreeMap<_, _> =
        others.map(|(id, it)| (id, (it.matched, it.next_idx, it.state, it.paused))).collect();
    let votes: BTreeMap<_, _> = raft.prs().votes().iter().collect();
    let log = (raft.raft_log.committed, group.handed, raft.pending_conf_index);
    format!("{:?} {} {log:?} {others:?} {votes:?}", raft.state, raft.leader_id)
}

fn number(known: &mut BTreeMap<String, u32>, name: String) -> u32 {
    let next = known.len() as u32;
    *known.entry(name).or_insert(next)
}
