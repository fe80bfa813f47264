//! Maps an id to the slot of a task in memory, or to its entry in the dedup table.
//!
//! Both share one hash index, because most tasks move from one to the other and the cost of a
//! lookup is mostly its cache misses.

use alloc::vec::Vec;

use super::dedup::{DedupTable, PAGE};
use super::table::{HashIndex, HashIndexBuilder};
use crate::limits;
use crate::state::rows::dedup::{DedupEntry, EvictionMark, PartitionId};

/// Marks an index value as the place of a dedup entry, not a slot.
const DEDUP_BIT: u32 = 1 << 31;
/// The places in the partly used first and last pages of all partitions.
const UNUSED_PLACES_MAX: u64 = 2 * PAGE * (u16::MAX as u64 + 1);

// Neither a slot nor a place ever has this bit.
const _: () = assert!(4 * limits::LIVE_TASKS_CEILING < DEDUP_BIT as u64);
const _: () = assert!(2 * limits::DEDUP_IDS_CEILING + UNUSED_PLACES_MAX < DEDUP_BIT as u64);

/// The id index and the dedup table.
#[derive(Debug)]
pub(crate) struct IdIndex {
    finished: DedupTable,
    /// Keyed by id hash. Derived.
    index: HashIndex,
    /// How many index entries are tasks in memory. Derived.
    live: usize,
    /// How many deleted tasks in memory have released their ids. Derived.
    released: usize,
    /// Pending index updates as (hash, slot, place). Empty between commands.
    pending: Vec<(u64, u32, u32)>,
}

/// The index entries of a snapshot that is being loaded. No id is found until [`IdLoader::finish`].
#[derive(Debug, Default)]
pub(crate) struct IdLoader {
    index: HashIndexBuilder,
    live: usize,
}

impl IdLoader {
    pub(crate) fn add_task(&mut self, hash: u64, slot: u32) {
        self.index.push(hash, slot);
        self.live += 1;
    }

    /// Appends a dedup entry to `ids`, under a number that is above the others of its partition.
    pub(crate) fn add_finished(&mut self, ids: &mut IdIndex, number: u64, ended: DedupEntry) {
        let place = ids.finished.push(number, ended);
        self.index.push(ended.id, place | DEDUP_BIT);
    }

    /// Builds the index of `ids`, which must have received no entry in any other way.
    pub(crate) fn finish(self, ids: &mut IdIndex) {
        debug_assert_eq!(ids.index.len(), 0, "an id was indexed while a snapshot was loaded");
        (ids.index, ids.live) = (self.index.build(), self.live);
    }
}

impl IdIndex {
    pub(crate) fn starting_at(first: u64) -> Self {
        Self {
            finished: DedupTable::starting_at(first),
            index: HashIndex::default(),
            live: 0,
            released: 0,
            pending: Vec::new(),
        }
    }

    /// The number of tasks in memory that still own their ids.
    pub(crate) const fn live_len(&self) -> usize {
        self.live
    }

    pub(crate) const fn tasks_len(&self) -> usize {
        self.live + self.released
    }

    pub(crate) const fn add_released(&mut self) {
        self.released += 1;
    }

    pub(crate) const fn remove_released(&mut self) {
        self.released -= 1;
    }

    /// The first slot with this id hash that `same` accepts.
    pub(crate) fn live(&self, hash: u64, mut same: impl FnMut(u32) -> bool) -> Option<u32> {
        debug_assert!(self.pending.is_empty(), "ends were not settled");
        self.index.find(hash, |number| number < DEDUP_BIT && same(number))
    }

    pub(crate) fn insert_task(&mut self, hash: u64, slot: u32) {
        self.index.insert(hash, slot);
        self.live += 1;
    }

    /// Moves a task's id to the dedup table and returns the entry's number. Call [`IdIndex::flush`]
    /// before the next lookup.
    pub(crate) fn retire(&mut self, slot: u32, ended: DedupEntry) -> u64 {
        let number = self.finished.next_number();
        let place = self.finished.push(number, ended);
        self.pending.push((ended.id, slot, place));
        number
    }

    /// Applies the pending index updates. They come in thousands and their cache lines are cold, so
    /// prefetching them together overlaps the misses.
    pub(crate) fn flush(&mut self) {
        self.index.prefetch(self.pending.iter().map(|(hash, ..)| *hash));
        for (hash, slot, place) in self.pending.drain(..) {
            if self.index.replace(hash, slot, place | DEDUP_BIT) {
                self.live -= 1;
            } else {
                self.index.insert(hash, place | DEDUP_BIT);
            }
        }
    }

    /// Appends a dedup entry for an id that has no task in memory, and returns its number.
    pub(crate) fn push(&mut self, ended: DedupEntry) -> u64 {
        let number = self.finished.next_number();
        let place = self.finished.push(number, ended);
        self.index.insert(ended.id, place | DEDUP_BIT);
        number
    }

    pub(crate) const fn dedup_len(&self) -> usize {
        self.finished.len()
    }

    pub(crate) const fn table(&self) -> &DedupTable {
        &self.finished
    }

    /// The newest dedup entry for this id.
    pub(crate) fn finished(&self, hash: u64) -> Option<DedupEntry> {
        self.newest(hash).map(|(_, ended)| ended)
    }

    /// The newest dedup entry for this id, with its number. Each rerun adds an entry (P8.5).
    pub(crate) fn newest(&self, hash: u64) -> Option<(u64, DedupEntry)> {
        let mut newest = None;
        self.index.find(hash, |value| {
            if let Some((number, ended)) = self.entry(hash, value)
                && newest.is_none_or(|(stored, _)| stored < number)
            {
                newest = Some((number, ended));
            }
            false
        });
        newest
    }

    /// Whether a task with this id and spec was deleted, even if the id was reused since.
    pub(crate) fn was_deleted(&self, hash: u64, spec: u64) -> bool {
        let found = self.index.find(hash, |value| {
            self.entry(hash, value).is_some_and(|(_, it)| it.spec == spec && it.deleted)
        });
        found.is_some()
    }

    /// The dedup entry that an index value points to, if it has this id hash.
    fn entry(&self, hash: u64, value: u32) -> Option<(u64, DedupEntry)> {
        let place = value.checked_sub(DEDUP_BIT)?;
        self.finished.at(place).filter(|(_, ended)| ended.id == hash)
    }

    /// Evicts the oldest entry of a partition. The caller must then raise the floor or the mark.
    pub(crate) fn evict(&mut self, partition: PartitionId) -> Option<(u64, DedupEntry)> {
        let (place, number, ended) = self.finished.pop(partition)?;
        self.index.remove(ended.id, place | DEDUP_BIT);
        Some((number, ended))
    }

    pub(crate) const fn raise_floor(&mut self, floor: u64) {
        self.finished.raise_floor(floor);
    }

    pub(crate) fn set_mark(&mut self, partition: PartitionId, mark: EvictionMark) {
        self.finished.set_mark(partition, mark);
    }

    /// The number of index entries, for tasks and dedup entries together.
    pub(crate) fn index_len(&self) -> usize {
        self.index.len()
    }
}
