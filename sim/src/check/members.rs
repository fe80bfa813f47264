//! S23: an independent model of membership. It changes one node at a time, reuses no node id, and
//! is the same on every node at the same index.

use std::collections::BTreeMap;

use dtask_core::consensus::{Amendment, Membership, Step};
use dtask_core::id::{Incarnation, NodeId};

use super::durable::Image;
use super::{Verdict, hold};

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Learns,
    Votes,
    Gone,
}

/// Every node that has ever been a member, as of one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The index of the entry that produced this table.
    pub since: u64,
    changes: u64,
    confirmed: u64,
    /// The desired number of voters.
    pub seats: u32,
    nodes: BTreeMap<NodeId, (Incarnation, Part)>,
}

impl Table {
    /// The indexes (node id minus 1) of the nodes with this role.
    pub fn all(&self, part: Part) -> impl Iterator<Item = usize> + '_ {
        let of = move |(id, (_, is)): (&NodeId, &(_, Part))| (*is == part).then_some(place(*id));
        self.nodes.iter().filter_map(of)
    }

    /// The role of the node with this index, or `None` if it was never a member.
    pub fn part(&self, place: usize) -> Option<Part> {
        self.nodes.get(&NodeId(place as u64 + 1)).map(|(_, part)| *part)
    }

    /// Whether a quorum is known to have every change.
    pub const fn is_confirmed(&self) -> bool {
        self.changes == self.confirmed
    }

    /// The number of node ids that have been assigned.
    pub fn given(&self) -> usize {
        self.nodes.keys().next_back().map_or(0, |id| id.0 as usize)
    }

    fn is(&self, other: &Membership) -> bool {
        let living = self.nodes.iter().filter(|(_, (_, part))| *part != Part::Gone);
        let counts = (other.changes, other.confirmed, other.seats);
        counts == (self.changes, self.confirmed, self.seats)
            && other.highest.0 as usize == self.given()
            && living
                .map(|(id, (life, part))| (*id, *life, *part == Part::Votes))
                .eq(other.nodes.iter().map(|node| (node.id, node.incarnation, node.votes)))
    }

    fn take(&mut self, change: Amendment) {
        let part = |nodes: &BTreeMap<_, (_, Part)>, id| nodes.get(&id).map(|(_, part)| *part);
        match change {
            Amendment::Admit(life) => {
                let known =
                    self.nodes.values().any(|(is, part)| *is == life && *part != Part::Gone);
                if known {
                    return;
                }
                let id = NodeId(self.given() as u64 + 1);
                self.nodes.insert(id, (life, Part::Learns));
            }
            Amendment::Promote(id) if part(&self.nodes, id) == Some(Part::Learns) => {
                self.nodes.entry(id).and_modify(|(_, part)| *part = Part::Votes);
            }
            Amendment::Remove(id)
                if part(&self.nodes, id).is_some_and(|part| part != Part::Gone)
                    && self.all(Part::Votes).any(|voter| voter != place(id)) =>
            {
                self.nodes.entry(id).and_modify(|(_, part)| *part = Part::Gone);
            }
            Amendment::Seats(count) if count != self.seats && (1..=7).contains(&count) => {
                self.seats = count;
            }
            Amendment::Confirm => {
                self.confirmed = self.changes;
                return;
            }
            _ => return,
        }
        self.changes += 1;
    }
}

fn place(id: NodeId) -> usize {
    (id.0 as usize).wrapping_sub(1)
}

/// Every membership table of the cluster, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Members {
    tables: Vec<Table>,
}

impl Members {
    pub fn formed(&mut self, founders: &[(NodeId, Incarnation)]) {
        let nodes = founders.iter().map(|(id, life)| (*id, (*life, Part::Votes))).collect();
        let seats = (founders.len() as u32 | 1).max(3);
        self.tables.push(Table { seats, nodes, ..Table::default() });
    }

    pub fn now(&self) -> Table {
        self.tables.last().cloned().unwrap_or_default()
    }

    /// Applies a committed membership change.
    pub fn take(&mut self, index: u64, data: &[u8]) {
        let Some(Step { on, change }) = Step::decode(data) else { return };
        let mut next = self.now();
        if on == next.changes {
            next.take(change);
            next.since = index;
            self.tables.push(next);
        }
    }

    /// Whether a quorum of the remaining nodes has confirmed this node's removal.
    pub fn may_go(&self, place: usize) -> bool {
        self.tables.iter().any(|it| it.is_confirmed() && it.part(place) == Some(Part::Gone))
    }

    /// S23: node `who`, which has applied the log through `index`, has the table that the log
    /// gives.
    pub fn s23_all_have_one_table(&self, who: usize, index: u64, table: &Membership) -> Verdict {
        let Some(own) = self.tables.iter().rfind(|table| table.since <= index) else {
            return Ok(());
        };
        hold!(
            "S23",
            own.is(table) || table.nodes.is_empty(),
            "node {} has {table:?} at entry {index}, the log gives {own:?}",
            who + 1
        );
        Ok(())
    }

    /// S23: a leader proposes to promote a learner only once that learner's disk holds its own
    /// admission.
    pub fn s23_who_votes_has_caught_up(&self, images: &[&Image], step: &[u8]) -> Verdict {
        let Some(Step { change: Amendment::Promote(id), .. }) = Step::decode(step) else {
            return Ok(());
        };
        let admitted =
            self.tables.iter().find(|it| it.nodes.contains_key(&id)).map_or(0, |it| it.since);
        let last = images.get(place(id)).map_or(0, |image| image.last());
        hold!(
            "S23",
            last >= admitted,
            "node {id} came by entry {admitted}, has {last}, and is to vote"
        );
        Ok(())
    }

    /// Whether a quorum has an entry on disk. A membership change takes effect when it is applied,
    /// which can be after later entries are committed, so the previous table also counts.
    pub fn is_held(&self, images: &[&Image], index: u64, term: u64) -> bool {
        let before = self.tables.iter().rev().skip_while(|table| table.since >= index.max(1));
        before.take(2).any(|table| {
            let voters: Vec<&&Image> =
                table.all(Part::Votes).filter_map(|place| images.get(place)).collect();
            let holding = voters.iter().filter(|image| image.holds(index, term)).count();
            holding > voters.len() / 2
        })
    }
}
