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
    /// The highest node id that was ever assigned.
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
pub enum Standing {
    Member,
    /// The id belongs to a member with another incarnation: its disk was lost, or two nodes share
    /// the id.
    OtherDisk,
    Removed,
    /// The id is higher than any assigned one, so this membership is outdated.
    Unheard,
}

/// A single change of the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amendment {
    /// Adds the node with this incarnation as a learner, under the next id.
    Admit(Incarnation),
    /// Makes a learner a voter.
    Promote(NodeId),
    Remove(NodeId),
    /// Sets the target number of voters.
    Seats(u32),
    /// Marks all earlier changes as confirmed once this entry commits.
    Confirm,
}

/// The content of a configuration change entry in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The membership version that the change was proposed for. It has no effect on any other
    /// version.
    pub on: u64,
    pub change: Amendment,
}

/// The size of a majority of `voters`.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// The membership before bootstrap.
pub(super) static NOBODY: Membership =
    Membership { changes: 0, confirmed: 0, highest: NodeId(0), seats: 0, nodes: Vec::new() };

impl Membership {
    /// The initial membership. `seats` is rounded up to an odd number of at least 3, because an
    /// even number of voters tolerates no more failures than one fewer.
    pub fn founded(founders: &[(NodeId, Incarnation)]) -> Self {
        let place = |&(id, incarnation)| Place { id, incarnation, votes: true };
        Self {
            changes: 0,
            confirmed: 0,
            highest: founders.iter().map(|(id, _)| *id).max().unwrap_or_default(),
            seats: (founders.len() as u32 | 1).max(3),
            nodes: founders.iter().map(place).collect(),
        }
    }

    /// Applies a committed configuration change entry. An invalid one is ignored.
    pub fn take(&mut self, data: &[u8]) {
        if let Some(next) = Step::decode(data).and_then(|step| self.after(step)) {
            *self = next;
        }
    }

    pub fn place(&self, id: NodeId) -> Option<&Place> {
        self.nodes.iter().find(|place| place.id == id)
    }

    pub fn has(&self, id: NodeId) -> bool {
        self.place(id).is_some()
    }

    /// All member ids in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().map(|place| place.id)
    }

    /// The voters' ids in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|place| place.votes).map(|place| place.id)
    }

    /// The learners' ids in ascending order.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|place| !place.votes).map(|place| place.id)
    }

    /// Classifies a peer by its id and incarnation (P13.1).
    pub fn standing(&self, (id, incarnation): (NodeId, Incarnation)) -> Standing {
        match self.place(id) {
            Some(place) if place.incarnation == incarnation => Standing::Member,
            Some(_) => Standing::OtherDisk,
            None if id <= self.highest => Standing::Removed,
            None => Standing::Unheard,
        }
    }

    /// Whether a majority of voters knows that every change is committed (P13.3).
    pub const fn is_confirmed(&self) -> bool {
        self.confirmed == self.changes
    }

    /// The membership after a change, or `None` if the change has no effect. This is a pure
    /// function, so all nodes get the same result.
    pub fn after(&self, step: Step) -> Option<Self> {
        if step.on != self.changes {
            return None;
        }
        let mut next = self.clone();
        match step.change {
            Amendment::Admit(incarnation) => {
                let known = self.nodes.iter().any(|place| place.incarnation == incarnation);
                if known || self.nodes.len() >= NODES_MAX {
                    return None;
                }
                let last =
                    if Bug::NodeIdReused.is_on() { self.nodes.last()?.id } else { self.highest };
                next.highest = NodeId(last.0.checked_add(1)?);
                next.nodes.push(Place { id: next.highest, incarnation, votes: false });
            }
            Amendment::Promote(id) => {
                let place = next.nodes.iter_mut().find(|place| place.id == id && !place.votes)?;
                place.votes = true;
            }
            Amendment::Remove(id) => {
                next.nodes.retain(|place| place.id != id);
                if next.nodes.len() == self.nodes.len() || next.voters().next().is_none() {
                    return None;
                }
            }
            Amendment::Seats(count) => {
                if count == self.seats || !(1..=SEATS_MAX).contains(&count) {
                    return None;
                }
                next.seats = count;
            }
            Amendment::Confirm => {
                next.confirmed = self.changes;
                return (!self.is_confirmed()).then_some(next);
            }
        }
        next.changes += 1;
        Some(next)
    }

    /// Checks the ordering, the limits and that there is a voter. raft-rs panics on other
    /// memberships.
    pub(crate) fn is_sound(&self) -> bool {
        self.nodes.is_sorted_by(|a, b| a.id < b.id)
            && self.nodes.first().is_some_and(|first| first.id != NodeId(0))
            && self.nodes.last().is_some_and(|last| last.id <= self.highest)
            && self.nodes.len() <= NODES_MAX
            && self.confirmed <= self.changes
            && self.voters().next().is_some()
    }

    /// The number of bytes that [`Self::put`] appends.
    pub(crate) const fn len(&self) -> usize {
        32 + 17 * self.nodes.len()
    }

    /// Appends the encoding described in docs/internals/storage.md, "The table of members".
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.changes);
        out.put_u64(self.confirmed);
        out.put_u64(self.highest.0);
        out.put_u32(self.seats);
        out.put_u32(self.nodes.len() as u32);
        for place in &self.nodes {
            out.put_u64(place.id.0);
            out.put_u64(place.incarnation.0);
            out.put_flag(place.votes);
        }
    }

    /// Decodes the output of [`Self::put`].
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

impl Step {
    /// The protobuf key and length of `ConfChange.context`. raft-rs parses a proposed change as a
    /// `ConfChange`, so the 17 encoded bytes are wrapped in this opaque field. Our decoder only
    /// strips the prefix.
    const HEAD: [u8; 2] = [0x22, 17];

    pub(super) fn encode(self) -> Bytes {
        let (kind, about) = match self.change {
            Amendment::Admit(incarnation) => (tag::ADD_LEARNER, incarnation.0),
            Amendment::Promote(id) => (tag::PROMOTE, id.0),
            Amendment::Remove(id) => (tag::REMOVE, id.0),
            Amendment::Seats(count) => (tag::SET_SEATS, count.into()),
            Amendment::Confirm => (tag::CONFIRM, 0),
        };
        let mut out = Vec::with_capacity(19);
        out.raw(&Self::HEAD);
        out.put_u8(kind);
        out.put_u64(self.on);
        out.put_u64(about);
        out.into()
    }

    /// Returns `None` if `data` is not a valid configuration change entry.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let mut from = Cursor::new(data.strip_prefix(&Self::HEAD)?);
        let (kind, on, about) = (from.u8().ok()?, from.u64().ok()?, from.u64().ok()?);
        from.end().ok()?;
        let change = match kind {
            tag::ADD_LEARNER => Amendment::Admit(Incarnation(about)),
            tag::PROMOTE => Amendment::Promote(NodeId(about)),
            tag::REMOVE => Amendment::Remove(NodeId(about)),
            tag::SET_SEATS => Amendment::Seats(u32::try_from(about).ok()?),
            tag::CONFIRM => Amendment::Confirm,
            _ => return None,
        };
        Some(Self { on, change })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn three() -> Membership {
        Membership::founded(&[1, 2, 3].map(|id| (NodeId(id), Incarnation(100 + id))))
    }

    fn after(table: &Membership, change: Amendment) -> Option<Membership> {
        table.after(Step { on: table.changes, change })
    }

    #[test]
    fn node_id_is_never_reused() {
        let table = after(&three(), Amendment::Admit(Incarnation(7))).expect("it is new");
        assert_eq!(table.learners().collect::<Vec<_>>(), [NodeId(4)]);
        assert_eq!(after(&table, Amendment::Admit(Incarnation(7))), None, "it has its place");
        let table = after(&table, Amendment::Remove(NodeId(4))).expect("it is there");
        let table = after(&table, Amendment::Admit(Incarnation(7))).expect("it is gone");
        assert_eq!(table.learners().collect::<Vec<_>>(), [NodeId(5)]);
        assert_eq!(table.standing((NodeId(4), Incarnation(7))), Standing::Removed);
        assert_eq!(table.standing((NodeId(5), Incarnation(7))), Standing::Member);
        assert_eq!(table.standing((NodeId(5), Incarnation(8))), Standing::OtherDisk);
        assert_eq!(table.standing((NodeId(6), Incarnation(8))), Standing::Unheard);
    }

    #[test]
    fn change_applies_only_to_its_base_version() {
        let table = three();
        let late = Step { on: table.changes, change: Amendment::Remove(NodeId(2)) };
        let table = after(&table, Amendment::Remove(NodeId(3))).expect("it is there");
        assert_eq!(table.after(late), None);
        let table = after(&table, Amendment::Confirm).expect("it is not confirmed");
        assert!(table.is_confirmed() && after(&table, Amendment::Confirm).is_none());
        let table = after(&table, Amendment::Remove(NodeId(2))).expect("one is left");
        assert_eq!(after(&table, Amendment::Remove(NodeId(1))), None, "nobody would vote");
    }

    #[test]
    fn changes_and_memberships_round_trip() {
        let table = after(&three(), Amendment::Admit(Incarnation(u64::MAX))).expect("it is new");
        let mut bytes = vec![];
        table.put(&mut bytes);
        assert_eq!(bytes.len(), table.len());
        assert_eq!(Membership::read(&mut Cursor::new(&bytes)), Ok(table));
        for change in [
            Amendment::Admit(Incarnation(u64::MAX)),
            Amendment::Promote(NodeId(4)),
            Amendment::Remove(NodeId(1)),
            Amendment::Seats(5),
            Amendment::Confirm,
        ] {
            let step = Step { on: 9, change };
            let bytes = step.encode();
            assert_eq!(Step::decode(&bytes), Some(step));
            assert_eq!(Step::decode(&bytes[..18]), None);
        }
    }

    #[test]
    fn raft_rs_parses_the_entry_as_a_conf_change() {
        use protobuf::Message as _;
        let step = Step { on: 300, change: Amendment::Remove(NodeId(3)) }.encode();
        let mut message = raft::eraftpb::ConfChange::default();
        message.merge_from_bytes(&step).expect("it is one");
        assert_eq!(message.context.len(), 17);
    }
}
