//! Maps an id to the slot of a task in memory, or to its entry in the dedup table.
//!
//! Both share one hash index, because most tasks move from one to the other and the cost of a
//! lookup is mostly its cache misses.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::RunningSnapshot;
use crate::id::{IndexKey, Slot};
use crate::limits;
use crate::state::digest::{Digest, Sign};
use crate::state::index::dedup::{DedupTable, PAGE};
use crate::state::index::table::{HashIndex, HashIndexBuilder};
use crate::state::rows::dedup::{DedupEntry, EvictionMark, PartitionId};

/// Marks an index value as the place of a dedup entry, not a slot.
const DEDUP_BIT: u32 = 1 << 31;
/// The places in the partly used first and last pages of all partitions.
const UNUSED_PLACES_MAX: u64 = 2 * PAGE * PartitionId::COUNT;

// Neither a slot nor a place ever has this bit.
const _: () = assert!(4 * limits::LIVE_TASKS_CEILING < DEDUP_BIT as u64);
const _: () = assert!(2 * limits::DEDUP_IDS_CEILING + UNUSED_PLACES_MAX < DEDUP_BIT as u64);

/// The id index and the dedup table.
#[derive(Debug)]
pub(crate) struct IdIndex {
    finished: DedupTable,
    digest: Digest,
    /// Keyed by id hash. Derived.
    index: HashIndex,
    /// How many index entries are tasks in memory. Derived.
    live: usize,
    /// The id hash and slot of each deleted task in memory that has released its id. Derived.
    released: BTreeSet<(u64, Slot)>,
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
    pub(crate) fn add_task(&mut self, hash: u64, slot: Slot) {
        self.index.push(hash, slot.0);
        self.live += 1;
    }

    /// Appends a dedup entry to `ids`, under a number that is above the others of its partition.
    pub(crate) fn add_finished(&mut self, ids: &mut IdIndex, number: u64, ended: DedupEntry) {
        let place = ids.append(number, ended);
        self.index.push(ended.id, place | DEDUP_BIT);
    }

    /// Builds the index of `ids`, which must have received no entry in any other way.
    pub(crate) fn finish(self, ids: &mut IdIndex) {
        debug_assert_eq!(ids.index.len(), 0, "an id was indexed while a snapshot was loaded");
        (ids.index, ids.live) = (self.index.build(), self.live);
    }
}

impl IdIndex {
    pub(crate) fn starting_at(key: IndexKey, first: u64) -> Self {
        Self {
            digest: Digest::new(key),
            finished: DedupTable::starting_at(first),
            index: HashIndex::default(),
            live: 0,
            released: BTreeSet::new(),
            pending: Vec::new(),
        }
    }

    /// The number of tasks in memory that still own their ids.
    pub(crate) const fn live_len(&self) -> usize {
        self.live
    }

    pub(crate) fn tasks_len(&self) -> usize {
        self.live + self.released.len()
    }

    /// The deleted tasks in memory that have released the id with this hash.
    pub(crate) fn released(&self, hash: u64) -> impl Iterator<Item = Slot> {
        self.released.range((hash, Slot(0))..=(hash, Slot::NONE)).map(|(_, slot)| *slot)
    }

    pub(crate) fn add_released(&mut self, hash: u64, slot: Slot) {
        self.released.insert((hash, slot));
    }

    pub(crate) fn remove_released(&mut self, hash: u64, slot: Slot) {
        self.released.remove(&(hash, slot));
    }

    /// The first slot with this id hash that `same` accepts.
    pub(crate) fn live(&self, hash: u64, mut same: impl FnMut(Slot) -> bool) -> Option<Slot> {
        debug_assert!(self.pending.is_empty(), "ends were not settled");
        self.index.find(hash, |number| number < DEDUP_BIT && same(Slot(number))).map(Slot)
    }

    pub(crate) fn prefetch(&self, hashes: &[u64]) {
        self.index.prefetch(hashes.iter().copied());
    }

    pub(crate) fn insert_task(&mut self, hash: u64, slot: Slot) {
        self.index.insert(hash, slot.0);
        self.live += 1;
    }

    /// Moves a task's id to the dedup table. Call [`IdIndex::flush`] before the next lookup.
    pub(crate) fn retire(&mut self, slot: Slot, ended: DedupEntry) {
        let place = self.append(self.finished.next_number(), ended);
        self.pending.push((ended.id, slot.0, place));
    }

    fn append(&mut self, number: u64, ended: DedupEntry) -> u32 {
        self.digest.dedup_entry(Sign::Add, number, &ended);
        self.finished.push(number, ended)
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.digest.sum()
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

    /// Appends a dedup entry for an id that has no task in memory.
    pub(crate) fn push(&mut self, ended: DedupEntry) {
        let place = self.append(self.finished.next_number(), ended);
        self.index.insert(ended.id, place | DEDUP_BIT);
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
    pub(crate) fn evict(
        &mut self,
        partition: PartitionId,
        walk: &mut RunningSnapshot,
    ) -> Option<(u64, DedupEntry)> {
        if let Some(walk) = walk {
            walk.keep_oldest_dedup_entry(&self.finished, partition);
        }
        let (place, number, ended) = self.finished.pop(partition)?;
        self.digest.dedup_entry(Sign::Subtract, number, &ended);
        self.index.remove(ended.id, place | DEDUP_BIT);
        Some((number, ended))
    }

    pub(crate) const fn raise_floor(&mut self, floor: u64) {
        self.finished.raise_floor(floor);
    }

    /// Raises the eviction mark of a partition to at least `mark`.
    pub(crate) fn raise_mark(&mut self, partition: PartitionId, mut mark: EvictionMark) {
        if let Some(before) = self.finished.mark(partition) {
            self.digest.eviction_mark(Sign::Subtract, partition, before);
            mark = mark.max(before);
        }
        self.digest.eviction_mark(Sign::Add, partition, mark);
        self.finished.set_mark(partition, mark);
    }

    /// The number of index entries, for tasks and dedup entries together.
    pub(crate) fn index_len(&self) -> usize {
        self.index.len()
    }
}
