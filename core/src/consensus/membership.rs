//! Cluster membership, which log entries change one member at a time (P13).
//!
//! Node ids are never reused, so even an outdated membership classifies a peer correctly. A member
//! with another incarnation has lost its disk, an assigned id that is missing was removed, and a
//! higher id joined later.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{Incarnation, NodeId};
use crate::limits::{NODES_MAX, SEATS_MAX};
use crate::seeded_bugs::Bug;

/// The voters and learners of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The version, which increases with each change of the members or of `seats`.
    pub changes: u64,
    /// The highest version that a majority of voters durably know to be committed (P13.3).
    pub confirmed: u64,
    pub highest: NodeId,
    /// The target number of voters.
    pub seats: u32,
    /// The members, sorted by id.
    pub nodes: Vec<Place>,
}

/// One member's entry in the [`Membership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub id: NodeId,
    /// The incarnation of the member's data directory, which never changes.
    pub incarnation: Incarnation,
    /// True for a voter, false for a learner.
    pub votes: bool,
}

/// How a node id and incarnation relate to a [`Membership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStatus {
    Member,
    /// The id is registered with another incarnation: a disk was lost, or two nodes share the id.
    IncarnationMismatch,
    Removed,
    /// The id is higher than any assigned one, so this membership is outdated.
    NotYetKnown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds the node with this incarnation as a learner, under the next id.
    AddLearner(Incarnation),
    Promote(NodeId),
    Remove(NodeId),
    SetSeats(u32),
    /// Marks all earlier changes as confirmed once this entry commits.
    Confirm,
}

/// The content of a configuration change entry in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfChangeEntry {
    /// The membership version that the change was proposed for. It has no effect on any other.
    pub base_version: u64,
    pub change: MembershipChange,
}

pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The membership before bootstrap.
pub(super) static EMPTY: Membership =
    Membership { changes: 0, confirmed: 0, highest: NodeId(0), seats: 0, nodes: Vec::new() };

impl Membership {
    /// The initial membership. `seats` is rounded up to an odd number of at least 3, because an
    /// even number of voters tolerates no more failures than one fewer.
    pub fn from_founders(founders: &[(NodeId, Incarnation)]) -> Self {
        let member = |&(id, incarnation)| Place { id, incarnation, votes: true };
        Self {
            changes: 0,
            confirmed: 0,
            highest: founders.iter().map(|(id, _)| *id).max().unwrap_or_default(),
            seats: (founders.len() as u32 | 1).max(3),
            nodes: founders.iter().map(member).collect(),
        }
    }

    /// Applies a committed configuration change entry. An invalid one is ignored.
    pub fn apply(&mut self, data: &[u8]) {
        if let Some(next) = ConfChangeEntry::decode(data).and_then(|step| self.after(step)) {
            *self = next;
        }
    }

    pub fn get(&self, id: NodeId) -> Option<&Place> {
        self.nodes.iter().find(|member| member.id == id)
    }

    pub fn contains(&self, id: NodeId) -> bool {
        self.get(id).is_some()
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().map(|member| member.id)
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|member| member.votes).map(|member| member.id)
    }

    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|member| !member.votes).map(|member| member.id)
    }

    /// Classifies a peer by its id and incarnation (P13.1).
    pub fn status_of(&self, (id, incarnation): (NodeId, Incarnation)) -> MemberStatus {
        match self.get(id) {
            Some(member) if member.incarnation == incarnation => MemberStatus::Member,
            Some(_) => MemberStatus::IncarnationMismatch,
            None if id <= self.highest => MemberStatus::Removed,
            None => MemberStatus::NotYetKnown,
        }
    }

    /// Whether a majority of voters knows that every change is committed (P13.3).
    pub const fn is_confirmed(&self) -> bool {
        self.confirmed == self.changes
    }

    /// The membership after a change, or `None` if the change has no effect. This is a pure
    /// function, so all nodes get the same result.
    pub fn after(&self, step: ConfChangeEntry) -> Option<Self> {
        if step.base_version != self.changes {
            return None;
        }
        let mut next = self.clone();
        match step.change {
            MembershipChange::AddLearner(incarnation) => {
                let known = self.nodes.iter().any(|member| member.incarnation == incarnation);
                if known || self.nodes.len() >= NODES_MAX {
                    return None;
                }
                let last =
                    if Bug::NodeIdReused.is_on() { self.nodes.last()?.id } else { self.highest };
                next.highest = NodeId(last.0.checked_add(1)?);
                next.nodes.push(Place { id: next.highest, incarnation, votes: false });
            }
            MembershipChange::Promote(id) => {
                let member =
                    next.nodes.iter_mut().find(|member| member.id == id && !member.votes)?;
                member.votes = true;
            }
            MembershipChange::Remove(id) => {
                next.nodes.retain(|member| member.id != id);
                if next.nodes.len() == self.nodes.len() || next.voters().next().is_none() {
                    return None;
                }
            }
            MembershipChange::SetSeats(count) => {
                if count == self.seats || !(1..=SEATS_MAX).contains(&count) {
                    return None;
                }
                next.seats = count;
            }
            MembershipChange::Confirm => {
                next.confirmed = self.changes;
                return (!self.is_confirmed()).then_some(next);
            }
        }
        next.changes += 1;
        Some(next)
    }

    /// Checks the order, the limits and that a voter exists. raft-rs panics on other memberships.
    pub(crate) fn is_valid(&self) -> bool {
        self.nodes.is_sorted_by(|a, b| a.id < b.id)
            && self.nodes.first().is_some_and(|first| first.id != NodeId(0))
            && self.nodes.last().is_some_and(|last| last.id <= self.highest)
            && self.nodes.len() <= NODES_MAX
            && self.confirmed <= self.changes
            && self.voters().next().is_some()
    }

    /// The number of bytes that [`Self::put`] appends.
    pub(crate) const fn encoded_len(&self) -> usize {
        32 + 17 * self.nodes.len()
    }

    /// Appends the encoding described in docs/internals/storage.md, "The table of members".
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.changes);
        out.put_u64(self.confirmed);
        out.put_u64(self.highest.0);
        out.put_u32(self.seats);
        out.put_u32(self.nodes.len() as u32);
        for member in &self.nodes {
            out.put_u64(member.id.0);
            out.put_u64(member.incarnation.0);
            out.put_flag(member.votes);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let mut read = Self {
            changes: from.u64()?,
            confirmed: from.u64()?,
            highest: NodeId(from.u64()?),
            seats: from.u32()?,
            nodes: Vec::new(),
        };
        for _ in 0..from.u32()? {
            let (id, incarnation) = (NodeId(from.u64()?), Incarnation(from.u64()?));
            read.nodes.push(Place { id, incarnation, votes: from.flag()? });
        }
        Ok(read)
    }
}

/// The kinds of membership change in the log. Never change or reuse a number.
mod tag {
    pub(super) const ADD_LEARNER: u8 = 1;
    pub(super) const PROMOTE: u8 = 2;
    pub(super) const REMOVE: u8 = 3;
    pub(super) const SET_SEATS: u8 = 4;
    pub(super) const CONFIRM: u8 = 5;
}

impl ConfChangeEntry {
    /// The protobuf key and length of `ConfChange.context`. raft-rs parses a proposed change as a
    /// `ConfChange`, so the 17 encoded bytes are wrapped in this opaque field. Our decoder only
    /// strips the prefix.
    const PREFIX: [u8; 2] = [0x22, 17];

    pub(super) fn encode(self) -> Bytes {
        let (kind, argument) = match self.change {
            MembershipChange::AddLearner(incarnation) => (tag::ADD_LEARNER, incarnation.0),
            MembershipChange::Promote(id) => (tag::PROMOTE, id.0),
            MembershipChange::Remove(id) => (tag::REMOVE, id.0),
            MembershipChange::SetSeats(count) => (tag::SET_SEATS, count.into()),
            MembershipChange::Confirm => (tag::CONFIRM, 0),
        };
        let mut out = Vec::with_capacity(19);
        out.raw(&Self::PREFIX);
        out.put_u8(kind);
        out.put_u64(self.base_version);
        out.put_u64(argument);
        out.into()
    }

    pub fn decode(data: &[u8]) -> Option<Self> {
        let mut from = Cursor::new(data.strip_prefix(&Self::PREFIX)?);
        let (kind, base_version, argument) = (from.u8().ok()?, from.u64().ok()?, from.u64().ok()?);
        from.end().ok()?;
        let change = match kind {
            tag::ADD_LEARNER => MembershipChange::AddLearner(Incarnation(argument)),
            tag::PROMOTE => MembershipChange::Promote(NodeId(argument)),
            tag::REMOVE => MembershipChange::Remove(NodeId(argument)),
            tag::SET_SEATS => MembershipChange::SetSeats(u32::try_from(argument).ok()?),
            tag::CONFIRM => MembershipChange::Confirm,
            _ => return None,
        };
        Some(Self { base_version, change })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn three() -> Membership {
        Membership::from_founders(&[1, 2, 3].map(|id| (NodeId(id), Incarnation(100 + id))))
    }

    fn after(members: &Membership, change: MembershipChange) -> Option<Membership> {
        members.after(ConfChangeEntry { base_version: members.changes, change })
    }

    #[test]
    fn node_id_is_never_reused() {
        let members =
            after(&three(), MembershipChange::AddLearner(Incarnation(7))).expect("it is new");
        assert_eq!(members.learners().collect::<Vec<_>>(), [NodeId(4)]);
        assert_eq!(
            after(&members, MembershipChange::AddLearner(Incarnation(7))),
            None,
            "it has its place"
        );
        let members = after(&members, MembershipChange::Remove(NodeId(4))).expect("it is there");
        let members =
            after(&members, MembershipChange::AddLearner(Incarnation(7))).expect("it is gone");
        assert_eq!(members.learners().collect::<Vec<_>>(), [NodeId(5)]);
        assert_eq!(members.status_of((NodeId(4), Incarnation(7))), MemberStatus::Removed);
        assert_eq!(members.status_of((NodeId(5), Incarnation(7))), MemberStatus::Member);
        assert_eq!(
            members.status_of((NodeId(5), Incarnation(8))),
            MemberStatus::IncarnationMismatch
        );
        assert_eq!(members.status_of((NodeId(6), Incarnation(8))), MemberStatus::NotYetKnown);
    }

    #[test]
    fn change_applies_only_to_its_base_version() {
        let members = three();
        let late = ConfChangeEntry {
            base_version: members.changes,
            change: MembershipChange::Remove(NodeId(2)),
        };
        let members = after(&members, MembershipChange::Remove(NodeId(3))).expect("it is there");
        assert_eq!(members.after(late), None);
        let members = after(&members, MembershipChange::Confirm).expect("it is not confirmed");
        assert!(members.is_confirmed() && after(&members, MembershipChange::Confirm).is_none());
        let members = after(&members, MembershipChange::Remove(NodeId(2))).expect("one is left");
        assert_eq!(after(&members, MembershipChange::Remove(NodeId(1))), None, "nobody would vote");
    }

    #[test]
    fn changes_and_memberships_round_trip() {
        let members = after(&three(), MembershipChange::AddLearner(Incarnation(u64::MAX)))
            .expect("it is new");
        let mut bytes = vec![];
        members.put(&mut bytes);
        assert_eq!(bytes.len(), members.encoded_len());
        assert_eq!(Membership::read(&mut Cursor::new(&bytes)), Ok(members));
        for change in [
            MembershipChange::AddLearner(Incarnation(u64::MAX)),
            MembershipChange::Promote(NodeId(4)),
            MembershipChange::Remove(NodeId(1)),
            MembershipChange::SetSeats(5),
            MembershipChange::Confirm,
        ] {
            let step = ConfChangeEntry { base_version: 9, change };
            let bytes = step.encode();
            assert_eq!(ConfChangeEntry::decode(&bytes), Some(step));
            assert_eq!(ConfChangeEntry::decode(&bytes[..18]), None);
        }
    }

    #[test]
    fn raft_rs_parses_the_entry_as_a_conf_change() {
        use protobuf::Message as _;
        let step =
            ConfChangeEntry { base_version: 300, change: MembershipChange::Remove(NodeId(3)) }
                .encode();
        let mut message = raft::eraftpb::ConfChange::default();
        message.merge_from_bytes(&step).expect("it is one");
        assert_eq!(message.context.len(), 17);
    }
}
