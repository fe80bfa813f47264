//! A model checker for one membership change (S23, L10). It explores every state of two to four
//! real Raft instances that one change, its confirmation, one crash and one election can reach.
//!
//! Each link is FIFO, but links interleave freely and a message may never arrive. A crashed node
//! loses its incoming messages and stays down for any time. Disks sync at once, since the simulator
//! covers slow ones.

mod lives;

extern crate std;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::lives::{Happens, Life, Lives};
use super::cluster::Cluster;
use super::member::Member;
use crate::consensus::membership::quorum;
use crate::consensus::{Amendment, Membership};
use crate::id::{Incarnation, NodeId};

/// One global state of the cluster, as ids interned by [`ModelNodes`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Moment {
    nodes: Vec<u32>,
    /// Messages in flight, sorted by link and then by age.
    mail: Vec<u32>,
    crashed: bool,
    /// An election may still be started.
    elects: bool,
}

struct Search {
    lives: Lives,
    scope: Scope,
    /// Sets of disks from which a leader is known to be elected.
    tried: BTreeSet<Vec<u32>>,
    /// The number of states in which the change is confirmed, and of those with a leader in a later
    /// term.
    done: (usize, usize),
}

/// When the search lets nodes start an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// No node starts an election.
    Crash,
    /// Any node may, once the leader has crashed.
    Succession,
    /// Any node may, at any time.
    Rivalry,
}

impl Search {
    fn after(&mut self, moment: &Moment, node: usize, happens: Happens) -> Moment {
        let mut next = moment.clone();
        match happens {
            Happens::Hears(letter) => {
                let place = next.mail.iter().position(|it| *it == letter);
                next.mail.remove(place.expect("it is on its way"));
            }
            Happens::Crashes => {
                next.crashed = true;
                next.elects |= self.scope == Scope::Succession && node == 0;
                next.mail.retain(|letter| self.lives.link(*letter).1 != node);
            }
            Happens::Campaigns => next.elects = false,
            Happens::Proposes(_) => {}
        }
        let (life, sent) = self.lives.after(moment.nodes[node], happens);
        next.nodes[node] = life;
        next.mail.extend(sent);
        next.mail.sort_by_key(|letter| self.lives.link(*letter));
        next
    }

    fn choices(&self, moment: &Moment) -> Vec<(usize, Happens)> {
        let links = moment.mail.chunk_by(|a, b| self.lives.link(*a) == self.lives.link(*b));
        let mut all: Vec<_> =
            links.map(|link| (self.lives.link(link[0]).1, Happens::Hears(link[0]))).collect();
        for node in 0..moment.nodes.len() {
            all.extend((!moment.crashed).then_some((node, Happens::Crashes)));
            all.extend(moment.elects.then_some((node, Happens::Campaigns)));
        }
        all
    }

    /// Performs an action on node 1, then delivers messages until none is left.
    fn calmly(&mut self, moment: &Moment, happens: Happens) -> Moment {
        let mut moment = self.after(moment, 0, happens);
        while let Some(&letter) = moment.mail.first() {
            moment = self.after(&moment, self.lives.link(letter).1, Happens::Hears(letter));
        }
        moment
    }

    /// Checks the invariants in one state. `changes` is the membership version after the change.
    fn judge(&mut self, moment: &Moment, changes: u64) -> Result<(), String> {
        let nodes: Vec<&Life> = moment.nodes.iter().map(|life| self.lives.at(*life)).collect();
        let done = |it: &&&Life| it.members.confirmed == changes;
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
        let mut crews = alloc::vec![nodes.iter().copied().filter(|it| !it.halted).collect()];
        crews.extend(done.into_iter().flat_map(|it| majorities(&it.members, &nodes)));
        for crew in crews {
            if self.tried.insert(crew.iter().map(|it| it.disk_number).collect()) && !elects(&crew) {
                let crew: Vec<NodeId> = crew.iter().map(|it| it.id).collect();
                return Err(format!("L10: {crew:?} elect nobody"));
            }
        }
        Ok(())
    }
}

fn majorities<'a>(members: &Membership, nodes: &[&'a Life]) -> Vec<Vec<&'a Life>> {
    let voters: Vec<NodeId> = members.voters().collect();
    let sets =
        (0..1_u32 << voters.len()).filter(|it| it.count_ones() as usize == quorum(voters.len()));
    let crew = |set: u32| {
        let chosen = voters.iter().enumerate().filter(|(place, _)| set >> place & 1 == 1);
        chosen.map(|(_, id)| nodes[id.0 as usize - 1]).collect()
    };
    sets.map(crew).collect()
}

/// Whether these nodes elect a leader when they restart from their disks with running clocks.
fn elects(crew: &[&Life]) -> bool {
    let mut cluster = Cluster::new(1, &[]);
    for life in crew {
        let member = Member { durable: life.disk.clone(), ..Member::new(Incarnation(life.id.0)) };
        cluster.members.insert(life.id, member);
        cluster.start(life.id);
    }
    (0..300).any(|_| {
        cluster.run(100);
        cluster.leader().is_some()
    })
}

/// Explores all states after node 1, the leader of `founders` nodes, proposes `change`.
fn explore(founders: u64, change: Amendment, scope: Scope) {
    let mut lives = Lives::new(founders);
    let count = founders + u64::from(!matches!(change, Amendment::Remove(_)));
    let nodes = (1..=count).map(|id| lives.born(NodeId(id))).collect();
    let mut search = Search { lives, scope, tried: BTreeSet::new(), done: (0, 0) };
    let mut calm = search.calmly(&Moment { nodes, ..Moment::default() }, Happens::Campaigns);
    if let Amendment::Promote(id) = change {
        calm = search.calmly(&calm, Happens::Proposes(Amendment::Admit(Incarnation(id.0))));
    }
    calm.elects = scope == Scope::Rivalry;
    let changes = search.lives.at(calm.nodes[0]).members.changes + 1;
    let first = search.after(&calm, 0, Happens::Proposes(change));
    let mut seen = BTreeSet::from([first.clone()]);
    let mut open = alloc::vec![first];
    while let Some(moment) = open.pop() {
        if let Err(broken) = search.judge(&moment, changes) {
            let stories: String = moment.nodes.iter().map(|it| search.lives.story(*it)).collect();
            panic!("{founders} founders, {change:?}, {scope:?}: {broken}\n{stories}");
        }
        for (node, happens) in search.choices(&moment) {
            let next = search.after(&moment, node, happens);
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
    assert!(search.done.1 > 0 || scope == Scope::Crash, "no later leader sees it done");
}

/// Explores each change that involves `nodes` nodes. A leader transfers leadership before it is
/// removed (P13.2), but the node being removed may be elected meanwhile.
fn explore_all(nodes: u64, scope: Scope) {
    explore(nodes - 1, Amendment::Admit(Incarnation(nodes)), scope);
    explore(nodes - 1, Amendment::Promote(NodeId(nodes)), scope);
    explore(nodes, Amendment::Remove(NodeId(nodes)), scope);
}

#[test]
fn membership_change_is_safe_in_every_interleaving() {
    let long = std::env::var_os("DTASK_LONG").is_some();
    explore_all(2, Scope::Rivalry);
    explore_all(3, if long { Scope::Rivalry } else { Scope::Succession });
    explore_all(4, Scope::Crash);
}
