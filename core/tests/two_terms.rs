//! Can the acknowledgement of an entry that was cut before it reached the disk complete a majority
//! (docs/internals/decisions/0011-stale-term-acknowledgements.md)?
//!
//! A model of raft, since the machines no longer send such acknowledgements: three nodes, two terms, logs of
//! two entries, one crash, every order. What was sent stays, so it may arrive late, twice or never.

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
    /// Of term 1: what the next leader commits is not asked here.
    Took {
        node: usize,
        entries: usize,
    },
    Stands {
        log: Log,
    },
    Votes,
}

/// What a disk keeps. One node stands for term 2, so no vote needs keeping.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kept {
    term: u8,
    log: Log,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    memory: Kept,
    disk: Kept,
    /// What waits for the next sync.
    held: BTreeSet<Word>,
    leads: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    nodes: [Node; NODES],
    sent: BTreeSet<Word>,
    crashed: bool,
    /// How many entries term 1's leader has called committed.
    committed: usize,
    /// How many entries of term 1 the next leader had when it was elected.
    inherited: Option<usize>,
}

struct Search {
    candidate: usize,
    waits_for_disk: bool,
    /// Syncs that let go the acknowledgement of an entry that they did not write.
    hollow: usize,
}

impl Search {
    /// Whether any order of events loses a committed entry.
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

    /// A leader proposes, and does not wait for its own disk; the candidate stands.
    fn acts(&self, moment: &Moment, at: usize) -> Moment {
        let mut next = moment.clone();
        let Node { memory: Kept { term, log }, held, leads, .. } = &mut next.nodes[at];
        // One entry of term 2 cuts all that two would.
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
            // With its own, one vote is a majority.
            Word::Votes if at == self.candidate && next.inherited.is_none() => {
                (*leads, next.inherited) = (true, Some(memory.log.len()));
            }
            _ => {}
        }
        next
    }
}

/// Term 1's leader counts its own disk and the acknowledgements of its term.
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
fn an_entry_that_was_cut_completes_no_majority_though_it_is_acknowledged() {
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
