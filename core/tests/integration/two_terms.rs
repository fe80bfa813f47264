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

/// The terms of a log's entries, followed by zeros. The search visits so many states that it cannot
/// afford to allocate for each.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EntryTerms([u8; ENTRIES_MAX]);

impl EntryTerms {
    fn terms(&self) -> &[u8] {
        &self.0[..self.len()]
    }

    fn len(self) -> usize {
        usize::from(self.0[0] > 0) + usize::from(self.0[1] > 0)
    }

    /// A different number below 9 for each log.
    const fn number(self) -> usize {
        (self.0[0] * 3 + self.0[1]) as usize
    }
}

#[derive(Clone, Copy)]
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

/// A set with one bit for each possible message.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Messages(u64);

impl Messages {
    const fn bit(message: ModelMessage) -> u64 {
        1 << match message {
            ModelMessage::Vote => 0,
            ModelMessage::Append { term, log } => 9 * term as usize + log.number(),
            ModelMessage::RequestVote { log } => 27 + log.number(),
            ModelMessage::Ack { node, entries } => 36 + 3 * node + entries,
        }
    }

    const fn insert(&mut self, message: ModelMessage) {
        self.0 |= Self::bit(message);
    }

    const fn contains(self, message: ModelMessage) -> bool {
        self.0 & Self::bit(message) != 0
    }
}

/// Every message that can change its recipient. [`commits`] reads the acknowledgements.
fn deliverable() -> Vec<ModelMessage> {
    let logs = (0..9).map(|number| EntryTerms([number / 3, number % 3]));
    let with_log = |log| {
        let append = |term| ModelMessage::Append { term, log };
        [append(1), append(2), ModelMessage::RequestVote { log }]
    };
    logs.flat_map(with_log).chain([ModelMessage::Vote]).collect()
}

/// A node's persistent state. Only one node campaigns in term 2, so votes need not be stored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PersistentState {
    term: u8,
    log: EntryTerms,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ModelReplica {
    memory: PersistentState,
    disk: PersistentState,
    /// Messages that wait for the next sync.
    held: Messages,
    leads: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ModelState {
    nodes: [ModelReplica; NODES],
    sent: Messages,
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
        let kept = PersistentState { term: 1, log: EntryTerms::default() };
        let node = |at| ModelReplica {
            memory: kept,
            disk: kept,
            held: Messages::default(),
            leads: at == 0,
        };
        let nodes = core::array::from_fn(node);
        let first = ModelState {
            nodes,
            sent: Messages::default(),
            crashed: false,
            committed: 0,
            inherited: None,
        };
        let (mut seen, mut open) = (BTreeSet::from([first]), vec![first]);
        let messages = deliverable();
        while let Some(state) = open.pop() {
            if state.inherited.is_some_and(|entries| entries < state.committed) {
                return true;
            }
            let mut visit = |next: ModelState| {
                if next != state && seen.insert(next) {
                    open.push(next);
                }
            };
            for at in 0..NODES {
                visit(self.syncs(&state, at));
                visit(self.acts(&state, at));
                visit(commits(&state, at));
                visit(crashes(&state, at));
            }
            for message in messages.iter().filter(|message| state.sent.contains(**message)) {
                (0..NODES).for_each(|at| visit(self.receives(&state, at, message)));
            }
        }
        false
    }

    fn syncs(&mut self, state: &ModelState, at: usize) -> ModelState {
        let mut next = *state;
        let node = &mut next.nodes[at];
        node.disk = node.memory;
        let is_stale = |entries| {
            node.held.contains(ModelMessage::Ack { node: at, entries })
                && node.disk.log.0[entries - 1] != 1
        };
        self.stale_acks += usize::from((1..=ENTRIES_MAX).any(is_stale));
        next.sent.0 |= core::mem::take(&mut node.held).0;
        next
    }

    /// A leader proposes without waiting for its own disk, or the candidate starts its election.
    fn acts(&self, state: &ModelState, at: usize) -> ModelState {
        let mut next = *state;
        let ModelReplica { memory: PersistentState { term, log }, held, leads, .. } =
            &mut next.nodes[at];
        // One entry of term 2 truncates everything that two would.
        if *leads && log.len() < ENTRIES_MAX && log.terms().last() != Some(&2) {
            log.0[log.len()] = *term;
            next.sent.insert(ModelMessage::Append { term: *term, log: *log });
        } else if !*leads && at == self.candidate && *term == 1 {
            *term = 2;
            held.insert(ModelMessage::RequestVote { log: *log });
        }
        next
    }

    fn receives(&self, state: &ModelState, at: usize, message: &ModelMessage) -> ModelState {
        let mut next = *state;
        let ModelReplica { memory, held, leads, .. } = &mut next.nodes[at];
        match message {
            ModelMessage::Append { term, log }
                if *term > memory.term || *term == memory.term && !*leads =>
            {
                (memory.term, *leads) = (*term, false);
                if !memory.log.terms().starts_with(log.terms()) {
                    memory.log = *log;
                }
                let outgoing = if self.waits_for_disk { held } else { &mut next.sent };
                if *term == 1 {
                    outgoing.insert(ModelMessage::Ack { node: at, entries: log.len() });
                }
            }
            ModelMessage::RequestVote { log } if at != self.candidate => {
                (memory.term, *leads) = (2, false);
                if (log.terms().last(), log.len()) >= (memory.log.terms().last(), memory.log.len())
                {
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
    let mut next = *state;
    let leader = &state.nodes[at];
    let has = |node, least| match node == at {
        true => leader.disk.log.len() >= least,
        false => (least..=ENTRIES_MAX)
            .any(|entries| state.sent.contains(ModelMessage::Ack { node, entries })),
    };
    if leader.leads && leader.memory.term == 1 {
        let is_replicated =
            |least: &usize| (0..NODES).filter(|node| has(*node, *least)).count() >= MAJORITY;
        next.committed = (1..=ENTRIES_MAX).filter(is_replicated).fold(state.committed, usize::max);
    }
    next
}

fn crashes(state: &ModelState, at: usize) -> ModelState {
    let mut next = *state;
    if !core::mem::replace(&mut next.crashed, true) {
        let node = &mut next.nodes[at];
        (node.memory, node.leads) = (node.disk, false);
        node.held = Messages::default();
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
