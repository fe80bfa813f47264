//! S23: an independent model of membership. It changes one node at a time, reuses no node id, and
//! is the same on every node at the same index.

use std::collections::BTreeMap;

use dtask_core::consensus::{ConfChangeEntry, Membership, MembershipChange};
use dtask_core::id::{Incarnation, NodeId};

use super::durable::DiskModel;
use super::{Verdict, hold};

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Learner,
    Voter,
    Removed,
}

/// Every node that has ever been a member, as of one log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberTable {
    /// The index of the entry that produced this table.
    pub since: u64,
    changes: u64,
    confirmed: u64,
    /// The desired number of voters.
    pub seats: u32,
    nodes: BTreeMap<NodeId, (Incarnation, MemberRole)>,
}

impl MemberTable {
    /// The indexes (node id minus 1) of the nodes with this role.
    pub fn all(&self, part: MemberRole) -> impl Iterator<Item = usize> + '_ {
        let of =
            move |(id, (_, is)): (&NodeId, &(_, MemberRole))| (*is == part).then_some(place(*id));
        self.nodes.iter().filter_map(of)
    }

    /// The role of the node with this index, or `None` if it was never a member.
    pub fn role(&self, place: usize) -> Option<MemberRole> {
        self.nodes.get(&NodeId(place as u64 + 1)).map(|(_, part)| *part)
    }

    /// Whether a quorum is known to have every change.
    pub const fn is_confirmed(&self) -> bool {
        self.changes == self.confirmed
    }

    /// The number of node ids that have been assigned.
    pub fn assigned_ids(&self) -> usize {
        self.nodes.keys().next_back().map_or(0, |id| id.0 as usize)
    }

    fn is(&self, other: &Membership) -> bool {
        let living = self.nodes.iter().filter(|(_, (_, part))| *part != MemberRole::Removed);
        let counts = (other.changes, other.confirmed, other.seats);
        counts == (self.changes, self.confirmed, self.seats)
            && other.highest.0 as usize == self.assigned_ids()
            && living
                .map(|(id, (life, part))| (*id, *life, *part == MemberRole::Voter))
                .eq(other.nodes.iter().map(|node| (node.id, node.incarnation, node.votes)))
    }

    fn take(&mut self, change: MembershipChange) {
        let part = |nodes: &BTreeMap<_, (_, MemberRole)>, id| nodes.get(&id).map(|(_, part)| *part);
        match change {
            MembershipChange::AddLearner(life) => {
                let known = self
                    .nodes
                    .values()
                    .any(|(is, part)| *is == life && *part != MemberRole::Removed);
                if known {
                    return;
                }
                let id = NodeId(self.assigned_ids() as u64 + 1);
                self.nodes.insert(id, (life, MemberRole::Learner));
            }
            MembershipChange::Promote(id) if part(&self.nodes, id) == Some(MemberRole::Learner) => {
                self.nodes.entry(id).and_modify(|(_, part)| *part = MemberRole::Voter);
            }
            MembershipChange::Remove(id)
                if part(&self.nodes, id).is_some_and(|part| part != MemberRole::Removed)
                    && self.all(MemberRole::Voter).any(|voter| voter != place(id)) =>
            {
                self.nodes.entry(id).and_modify(|(_, part)| *part = MemberRole::Removed);
            }
            MembershipChange::SetSeats(count)
                if count != self.seats && (1..=7).contains(&count) =>
            {
                self.seats = count;
            }
            MembershipChange::Confirm => {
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
pub struct MembershipModel {
    tables: Vec<MemberTable>,
}

impl MembershipModel {
    pub fn formed(&mut self, founders: &[(NodeId, Incarnation)]) {
        let nodes = founders.iter().map(|(id, life)| (*id, (*life, MemberRole::Voter))).collect();
        let seats = (founders.len() as u32 | 1).max(3);
        self.tables.push(MemberTable { seats, nodes, ..MemberTable::default() });
    }

    pub fn now(&self) -> MemberTable {
        self.tables.last().cloned().unwrap_or_default()
    }

    /// Applies a committed membership change.
    pub fn take(&mut self, index: u64, data: &[u8]) {
        let Some(ConfChangeEntry { base_version, change }) = ConfChangeEntry::decode(data) else {
            return;
        };
        let mut next = self.now();
        if base_version == next.changes {
            next.take(change);
            next.since = index;
            self.tables.push(next);
        }
    }

    /// Whether a quorum of the remaining nodes has confirmed this node's removal.
    pub fn is_removal_confirmed(&self, place: usize) -> bool {
        self.tables
            .iter()
            .any(|it| it.is_confirmed() && it.role(place) == Some(MemberRole::Removed))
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
    pub fn s23_promoted_learner_has_caught_up(
        &self,
        images: &[&DiskModel],
        step: &[u8],
    ) -> Verdict {
        let Some(ConfChangeEntry { change: MembershipChange::Promote(id), .. }) =
            ConfChangeEntry::decode(step)
        else {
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
    pub fn is_held(&self, images: &[&DiskModel], index: u64, term: u64) -> bool {
        let before = self.tables.iter().rev().skip_while(|table| table.since >= index.max(1));
        before.take(2).any(|table| {
            let voters: Vec<&&DiskModel> =
                table.all(MemberRole::Voter).filter_map(|place| images.get(place)).collect();
            let holding = voters.iter().filter(|image| image.holds(index, term)).count();
            holding > voters.len() / 2
        })
    }
}
