//! A model check: can acknowledging an entry that was truncated before it reached the disk complete
//! a majority (docs/internals/decisions/0011-stale-term-acknowledgements.md)?
//!
//! The real nodes never send such acknowledgements, so this uses a model of Raft with three nodes,
//! two terms, two entries and one crash. Sent messages are never removed, so each can arrive late,
//! twice or never.

use std::collections::BTreeSet;

const NODES: usize = 3;
const MAJORITY: usize = 2;
const ENTRIES_MAX: usize = 2;

/// The terms of a log's entries.
type EntryTerms = Vec<u8>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum ModelMessage {
    Append {
        term: u8,
        log: EntryTerms,
    },
    /// An acknowledgement in term 1. The model ignores what the next leader commits.
    Ack {
        node: usize,
        entries: usize,
    },
    RequestVote {
        log: EntryTerms,
    },
    Vote,
}

/// A node's persistent state. Only one node campaigns in term 2, so votes need not be stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PersistentState {
    term: u8,
    log: EntryTerms,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ModelReplica {
    memory: PersistentState,
    disk: PersistentState,
    /// Messages that wait for the next sync.
    held: BTreeSet<ModelMessage>,
    leads: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ModelState {
    nodes: [ModelReplica; NODES],
    sent: BTreeSet<ModelMessage>,
    crashed: bool,
    /// The number of entries that the leader of term 1 has declared committed.
    committed: usize,
    /// The number of term 1 entries that the next leader had when it was elected.
    inherited: Option<usize>,
}

struct TwoTermSearch {
    candidate: usize,
    waits_for_disk: bool,
    /// The number of syncs that released an acknowledgement for an entry that they did not write.
    stale_acks: usize,
}

impl TwoTermSearch {
    /// Whether any interleaving loses a committed entry.
    fn loses(&mut self) -> bool {
        let kept = PersistentState { term: 1, log: EntryTerms::new() };
        let node = |at| ModelReplica {
            memory: kept.clone(),
            disk: kept.clone(),
            held: BTreeSet::new(),
            leads: at == 0,
        };
        let nodes = core::array::from_fn(node);
        let first = ModelState {
            nodes,
            sent: BTreeSet::new(),
            crashed: false,
            committed: 0,
            inherited: None,
        };
        let (mut seen, mut open) = (BTreeSet::from([first.clone()]), vec![first]);
        while let Some(state) = open.pop() {
            if state.inherited.is_some_and(|entries| entries < state.committed) {
                return true;
            }
            for at in 0..NODES {
                let mut next = vec![self.syncs(&state, at), self.acts(&state, at)];
                next.extend([commits(&state, at), crashes(&state, at)]);
                next.extend(state.sent.iter().map(|message| self.receives(&state, at, message)));
                next.retain(|next| *next != state && seen.insert(next.clone()));
                open.append(&mut next);
            }
        }
        false
    }

    fn syncs(&mut self, state: &ModelState, at: usize) -> ModelState {
        let mut next = state.clone();
        let node = &mut next.nodes[at];
        node.disk = node.memory.clone();
        let hollow = |message: &ModelMessage| match message {
            ModelMessage::Ack { entries, .. } => node.disk.log.get(entries - 1) != Some(&1),
            _ => false,
        };
        self.stale_acks += usize::from(node.held.iter().any(hollow));
        next.sent.append(&mut node.held);
        next
    }

    /// A leader proposes without waiting for its own disk, or the candidate starts its election.
    fn acts(&self, state: &ModelState, at: usize) -> ModelState {
        let mut next = state.clone();
        let ModelReplica { memory: PersistentState { term, log }, held, leads, .. } =
            &mut next.nodes[at];
        // One entry of term 2 truncates everything that two would.
        if *leads && log.len() < ENTRIES_MAX && log.last() != Some(&2) {
            log.push(*term);
            next.sent.insert(ModelMessage::Append { term: *term, log: log.clone() });
        } else if !*leads && at == self.candidate && *term == 1 {
            *term = 2;
            held.insert(ModelMessage::RequestVote { log: log.clone() });
        }
        next
    }

    fn receives(&self, state: &ModelState, at: usize, message: &ModelMessage) -> ModelState {
        let mut next = state.clone();
        let ModelReplica { memory, held, leads, .. } = &mut next.nodes[at];
        match message {
            ModelMessage::Append { term, log }
                if *term > memory.term || *term == memory.term && !*leads =>
            {
                (memory.term, *leads) = (*term, false);
                if !memory.log.starts_with(log) {
                    memory.log.clone_from(log);
                }
                let outgoing = if self.waits_for_disk { held } else { &mut next.sent };
                outgoing.extend(
                    (*term == 1).then_some(ModelMessage::Ack { node: at, entries: log.len() }),
                );
            }
            ModelMessage::RequestVote { log } if at != self.candidate => {
                (memory.term, *leads) = (2, false);
                if (log.last(), log.len()) >= (memory.log.last(), memory.log.len()) {
                    held.insert(ModelMessage::Vote);
                }
            }
            // Together with the candidate's own, one vote is a majority.
            ModelMessage::Vote if at == self.candidate && next.inherited.is_none() => {
                (*leads, next.inherited) = (true, Some(memory.log.len()));
            }
            _ => {}
        }
        next
    }
}

/// The leader of term 1 advances its commit index from its own disk and its acknowledgements.
fn commits(state: &ModelState, at: usize) -> ModelState {
    let mut next = state.clone();
    let leader = &state.nodes[at];
    let has = |node, least| match node == at {
        true => leader.disk.log.len() >= least,
        false => (least..=ENTRIES_MAX)
            .any(|entries| state.sent.contains(&ModelMessage::Ack { node, entries })),
    };
    if leader.leads && leader.memory.term == 1 {
        let is_replicated =
            |least: &usize| (0..NODES).filter(|node| has(*node, *least)).count() >= MAJORITY;
        next.committed = (1..=ENTRIES_MAX).filter(is_replicated).fold(state.committed, usize::max);
    }
    next
}

fn crashes(state: &ModelState, at: usize) -> ModelState {
    let mut next = state.clone();
    if !core::mem::replace(&mut next.crashed, true) {
        let node = &mut next.nodes[at];
        (node.memory, node.leads) = (node.disk.clone(), false);
        node.held.clear();
    }
    next
}

#[test]
fn acknowledgement_of_a_truncated_entry_completes_no_majority() {
    // The first leader itself after its crash, or one of the two others, which are alike.
    for candidate in [0, 1] {
        let mut search = TwoTermSearch { candidate, waits_for_disk: true, stale_acks: 0 };
        assert!(!search.loses());
        assert!(search.stale_acks > 0, "the case never came up");
    }
}

#[test]
fn an_acknowledgement_that_does_not_wait_for_the_disk_loses_an_entry() {
    assert!(TwoTermSearch { candidate: 1, waits_for_disk: false, stale_acks: 0 }.loses());
}
