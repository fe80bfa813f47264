//! Who belongs to the cluster: one table, which entries of the log change by single steps (P13).
//!
//! An id is never given twice, so what a node knows of one never ages: a member that comes with another
//! incarnation has lost its disk, an id that was given and is not in the table was removed, and one that
//! was never given, as far as this node knows, belongs to somebody whom it has yet to hear of.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{Incarnation, NodeId};
use crate::limits::{NODES_MAX, SEATS_MAX};
use crate::seeded_bugs::Bug;

/// The members, and what is known of all who ever were.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Rises with each step that changes who belongs to it, or how many are to vote.
    pub changes: u64,
    /// Up to which of them a majority of the voters holds, on disk, that they are agreed (P13.3).
    pub confirmed: u64,
    /// The highest id that was ever given.
    pub highest: NodeId,
    /// How many voters there are to be.
    pub seats: u32,
    /// Ascending by id.
    pub nodes: Vec<Place>,
}

/// A member's place in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Who.
    pub id: NodeId,
    /// Which life of its disk: it never changes.
    pub incarnation: Incarnation,
    /// It votes; else it only learns.
    pub votes: bool,
}

/// How somebody stands to the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// A member.
    Member,
    /// Its id is a member's, its disk is not: that one is lost, or there are two.
    OtherDisk,
    /// It was a member.
    Removed,
    /// Its id was not given yet, as far as this table knows: the table is old.
    Unheard,
}

/// One change of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Amendment {
    /// Whoever has this disk becomes a learner, under the next id.
    Admit(Incarnation),
    /// A learner votes from here on.
    Promote(NodeId),
    /// It is no member any more.
    Remove(NodeId),
    /// So many are to vote.
    Seats(u32),
    /// All changes so far are confirmed, once the entry that says this is agreed.
    Confirm,
}

/// A change as an entry of the log has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The count of changes that it was proposed on: on another one it changes nothing.
    pub on: u64,
    /// What changes.
    pub change: Amendment,
}

/// How many of so many voters decide.
pub const fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Before a cluster is formed.
pub(super) static NOBODY: Membership =
    Membership { changes: 0, confirmed: 0, highest: NodeId(0), seats: 0, nodes: Vec::new() };

impl Membership {
    /// What a cluster begins with. One that was formed by fewer than three grows to three, by an even
    /// number to the next odd one: an even cluster bears no more failures than the odd one below it.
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

    /// Follows an entry that was agreed; one that changes nothing leaves it as it is.
    pub fn take(&mut self, data: &[u8]) {
        if let Some(next) = Step::decode(data).and_then(|step| self.after(step)) {
            *self = next;
        }
    }

    /// A member's place.
    pub fn place(&self, id: NodeId) -> Option<&Place> {
        self.nodes.iter().find(|place| place.id == id)
    }

    /// Whether it belongs to the cluster.
    pub fn has(&self, id: NodeId) -> bool {
        self.place(id).is_some()
    }

    /// Everybody, ascending.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().map(|place| place.id)
    }

    /// Those who vote, ascending.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|place| place.votes).map(|place| place.id)
    }

    /// Those who only learn, ascending.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.nodes.iter().filter(|place| !place.votes).map(|place| place.id)
    }

    /// How the owner of this id and this disk stands to it (P13.1).
    pub fn standing(&self, (id, incarnation): (NodeId, Incarnation)) -> Standing {
        match self.place(id) {
            Some(place) if place.incarnation == incarnation => Standing::Member,
            Some(_) => Standing::OtherDisk,
            None if id <= self.highest => Standing::Removed,
            None => Standing::Unheard,
        }
    }

    /// Whether each change is known to be agreed where it must be (P13.3).
    pub const fn is_confirmed(&self) -> bool {
        self.confirmed == self.changes
    }

    /// The table behind a step; `None` when it changes nothing. A function of table and step alone, so
    /// all nodes come to the same.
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

    /// Ascending, with voters, and with no more than can be: raft-rs panics on others.
    pub(crate) fn is_sound(&self) -> bool {
        self.nodes.is_sorted_by(|a, b| a.id < b.id)
            && self.nodes.first().is_some_and(|first| first.id != NodeId(0))
            && self.nodes.last().is_some_and(|last| last.id <= self.highest)
            && self.nodes.len() <= NODES_MAX
            && self.confirmed <= self.changes
            && self.voters().next().is_some()
    }

    /// How many bytes [`Self::put`] appends.
    pub(crate) const fn len(&self) -> usize {
        32 + 17 * self.nodes.len()
    }

    /// Appends it: docs/internals/storage.md, "The table of members".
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

    /// Reads what [`Self::put`] wrote.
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

impl Step {
    /// The entry's data: the field of raft's own message for changes (`ConfChange.context`) that it keeps
    /// for others, since raft reads the message when it is proposed. Nobody else does: the step stands in
    /// a fixed place behind these two bytes.
    const HEAD: [u8; 2] = [0x22, 17];

    /// The bytes of the entry.
    pub(super) fn encode(self) -> Bytes {
        let (kind, about) = match self.change {
            Amendment::Admit(incarnation) => (1, incarnation.0),
            Amendment::Promote(id) => (2, id.0),
            Amendment::Remove(id) => (3, id.0),
            Amendment::Seats(count) => (4, count.into()),
            Amendment::Confirm => (5, 0),
        };
        let mut out = Vec::with_capacity(19);
        out.raw(&Self::HEAD);
        out.put_u8(kind);
        out.put_u64(self.on);
        out.put_u64(about);
        out.into()
    }

    /// Reads an entry; `None` for anything else.
    pub fn decode(data: &[u8]) -> Option<Self> {
        let mut from = Cursor::new(data.strip_prefix(&Self::HEAD)?);
        let (kind, on, about) = (from.u8().ok()?, from.u64().ok()?, from.u64().ok()?);
        from.end().ok()?;
        let change = match kind {
            1 => Amendment::Admit(Incarnation(about)),
            2 => Amendment::Promote(NodeId(about)),
            3 => Amendment::Remove(NodeId(about)),
            4 => Amendment::Seats(u32::try_from(about).ok()?),
            5 => Amendment::Confirm,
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
    fn an_id_is_never_given_twice() {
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
    fn a_step_counts_on_the_table_that_it_was_made_for() {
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
    fn steps_and_tables_are_read_as_they_were_written() {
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
    fn raft_reads_a_step_as_a_message_of_its_own() {
        use protobuf::Message as _;
        let step = Step { on: 300, change: Amendment::Remove(NodeId(3)) }.encode();
        let mut message = raft::eraftpb::ConfChange::default();
        message.merge_from_bytes(&step).expect("it is one");
        assert_eq!(message.context.len(), 17);
    }
}
