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
type Log = Vec<u8>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Append {
        term: u8,
        log: Log,
    },
    /// An acknowledgement in term 1. The model ignores what the next leader commits.
    Took {
        node: usize,
        entries: usize,
    },
    Stands {
        log: Log,
    },
    Votes,
}

/// A node's persistent state. Only one node campaigns in term 2, so votes need not be stored.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kept {
    term: u8,
    log: Log,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    memory: Kept,
    disk: Kept,
    /// Messages that wait for the next sync.
    held: BTreeSet<Word>,
    leads: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    nodes: [Node; NODES],
    sent: BTreeSet<Word>,
    crashed: bool,
    /// The number of entries that the leader of term 1 has declared committed.
    committed: usize,
    /// The number of term 1 entries that the next leader had when it was elected.
    inherited: Option<usize>,
}

struct Search {
    candidate: usize,
    waits_for_disk: bool,
    /// The number of syncs that released an acknowledgement for an entry that they did not write.
    hollow: usize,
}

impl Search {
    /// Whether any interleaving loses a committed entry.
    fn loses(&mut self) -> bool {
        let kept = Kept { term: 1, log: Log::new() };
        let node = |at| Node {
            memory: kept.clone(),
            disk: kept.clone(),
            held: BTreeSet::new(),
            leads: at == 0,
        };
        let nodes = core::array::from_fn(node);
        let first =
            Moment { nodes, sent: BTreeSet::new(), crashed: false, committed: 0, inherited: None };
        let (mut seen, mut open) = (BTreeSet::from([first.clone()]), vec![first]);
        while let Some(moment) = open.pop() {
            if moment.inherited.is_some_and(|entries| entries < moment.committed) {
                return true;
            }
            for at in 0..NODES {
                let mut next = vec![self.syncs(&moment, at), self.acts(&moment, at)];
                next.extend([counts(&moment, at), crashes(&moment, at)]);
                next.extend(moment.sent.iter().map(|word| self.hears(&moment, at, word)));
                next.retain(|next| *next != moment && seen.insert(next.clone()));
                open.append(&mut next);
            }
        }
        false
    }

    fn syncs(&mut self, moment: &Moment, at: usize) -> Moment {
        let mut next = moment.clone();
        let node = &mut next.nodes[at];
        node.disk = node.memory.clone();
        let hollow = |word: &Word| match word {
            Word::Took { entries, .. } => node.disk.log.get(entries - 1) != Some(&1),
            _ => false,
        };
        self.hollow += usize::from(node.held.iter().any(hollow));
        next.sent.append(&mut node.held);
        next
    }

    /// A leader proposes without waiting for its own disk, or the candidate starts its election.
    fn acts(&self, moment: &Moment, at: usize) -> Moment {
        let mut next = moment.clone();
        let Node { memory: Kept { term, log }, held, leads, .. } = &mut next.nodes[at];
        // One entry of term 2 truncates everything that two would.
        if *leads && log.len() < ENTRIES_MAX && log.last() != Some(&2) {
            log.push(*term);
            next.sent.insert(Word::Append { term: *term, log: log.clone() });
        } else if !*leads && at == self.candidate && *term == 1 {
            *term = 2;
            held.insert(Word::Stands { log: log.clone() });
        }
        next
    }

    fn hears(&self, moment: &Moment, at: usize, word: &Word) -> Moment {
        let mut next = moment.clone();
        let Node { memory, held, leads, .. } = &mut next.nodes[at];
        match word {
            Word::Append { term, log }
                if *term > memory.term || *term == memory.term && !*leads =>
            {
                (memory.term, *leads) = (*term, false);
                if !memory.log.starts_with(log) {
                    memory.log.clone_from(log);
                }
                let words = if self.waits_for_disk { held } else { &mut next.sent };
                words.extend((*term == 1).then_some(Word::Took { node: at, entries: log.len() }));
            }
            Word::Stands { log } if at != self.candidate => {
                (memory.term, *leads) = (2, false);
                if (log.last(), log.len()) >= (memory.log.last(), memory.log.len()) {
                    held.insert(Word::Votes);
                }
            }
            // Together with the candidate's own, one vote is a majority.
            Word::Votes if at == self.candidate && next.inherited.is_none() => {
                (*leads, next.inherited) = (true, Some(memory.log.len()));
            }
            _ => {}
        }
        next
    }
}

/// The leader of term 1 advances its commit index from its own disk and its acknowledgements.
fn counts(moment: &Moment, at: usize) -> Moment {
    let mut next = moment.clone();
    let leader = &moment.nodes[at];
    let has = |node, least| match node == at {
        true => leader.disk.log.len() >= least,
        false => {
            (least..=ENTRIES_MAX).any(|entries| moment.sent.contains(&Word::Took { node, entries }))
        }
    };
    if leader.leads && leader.memory.term == 1 {
        let agreed =
            |least: &usize| (0..NODES).filter(|node| has(*node, *least)).count() >= MAJORITY;
        next.committed = (1..=ENTRIES_MAX).filter(agreed).fold(moment.committed, usize::max);
    }
    next
}

fn crashes(moment: &Moment, at: usize) -> Moment {
    let mut next = moment.clone();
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
        let mut search = Search { candidate, waits_for_disk: true, hollow: 0 };
        assert!(!search.loses());
        assert!(search.hollow > 0, "the case never came up");
    }
}

#[test]
fn an_acknowledgement_that_does_not_wait_for_the_disk_loses_an_entry() {
    assert!(Search { candidate: 1, waits_for_disk: false, hollow: 0 }.loses());
}
