//! An ordered view of some workers or groups, which is updated only when it is read.
//!
//! A worker can be in thousands of rankings. Updating them all whenever one of its slots is taken
//! would make each start linear in the number of classes.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::change_list::ChangeList;

/// Positions in a table, ordered by a rank of type `R`.
#[derive(Debug)]
pub(super) struct Ranking<R> {
    /// The clock of the table's change list at the last update.
    seen: u64,
    ranks: BTreeMap<usize, R>,
    order: BTreeSet<(R, usize)>,
}

impl<R> Default for Ranking<R> {
    fn default() -> Self {
        Self { seen: 0, ranks: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<R: Copy + Ord> Ranking<R> {
    /// Ranks the changed positions again, or all `candidates` if those are fewer. `rank` must
    /// return `None` for a position that is not a candidate.
    pub(super) fn update(
        &mut self,
        changes: &ChangeList,
        candidates: impl Iterator<Item = usize> + Clone,
        rank: impl Fn(usize) -> Option<R>,
    ) {
        let seen = core::mem::replace(&mut self.seen, changes.clock());
        let mut unvisited = candidates.clone();
        if changes.since(seen).all(|_| unvisited.next().is_some()) {
            changes.since(seen).for_each(|position| self.set(position, rank(position)));
        } else {
            self.ranks.clear();
            self.order.clear();
            candidates.for_each(|position| self.set(position, rank(position)));
        }
    }

    /// The ranked positions as of the last update, lowest rank first.
    pub(super) const fn order(&self) -> &BTreeSet<(R, usize)> {
        &self.order
    }

    /// The rank of a position as of the last update.
    pub(super) fn rank_of(&self, position: usize) -> Option<R> {
        self.ranks.get(&position).copied()
    }

    fn set(&mut self, position: usize, rank: Option<R>) {
        let before = match rank {
            Some(rank) => self.ranks.insert(position, rank),
            None => self.ranks.remove(&position),
        };
        let entry = |rank| (rank, position);
        replace(&mut self.order, before.map(entry), rank.map(entry));
    }
}

/// Replaces an item's entry in an ordered set. `None` means that the item is not listed.
pub(super) fn replace<T: Ord>(set: &mut BTreeSet<T>, before: Option<T>, after: Option<T>) {
    if before != after {
        if let Some(before) = before {
            set.remove(&before);
        }
        set.extend(after);
    }
}
