//! Maps an id to the slot of a task in memory, or to its entry in the dedup table.
//!
//! Both share one hash index, because most tasks move from one to the other and the cost of a
//! lookup is mostly its cache misses.

use alloc::vec::Vec;

use super::fifo::Fifo;
use super::table::HashIndex;
use crate::limits;
use crate::state::rows::dedup::DedupEntry;
use crate::time::Timestamp;

/// Marks an index value as a dedup entry, not a slot. The rest is the low bits of its number.
const DEDUP_BIT: u32 = 1 << 31;

// A slot never has this bit, and 31 bits distinguish all entries of the dedup table.
const _: () = assert!(4 * limits::LIVE_TASKS_MAX < DEDUP_BIT as u64);
const _: () = assert!((limits::DEDUP_IDS_MAX as u64) < DEDUP_BIT as u64);

/// The id index and the dedup table.
#[derive(Debug)]
pub(crate) struct IdIndex {
    /// The dedup table, oldest entry first.
    finished: Fifo<DedupEntry>,
    /// Keyed by id hash. Derived.
    index: HashIndex,
    /// How many index entries are tasks in memory. Derived.
    live: usize,
    /// How many deleted tasks in memory have released their ids. Derived.
    released: usize,
    /// Pending index updates as (hash, slot, entry number). Empty between commands.
    pending: Vec<(u64, u32, u64)>,
}

impl IdIndex {
    pub(crate) fn starting_at(first: u64) -> Self {
        Self {
            finished: Fifo::starting_at(first),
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
        let number = self.finished.end();
        self.finished.push(ended);
        self.pending.push((ended.id, slot, number));
        number
    }

    /// Applies the pending index updates. They come in thousands and their cache lines are cold, so
    /// prefetching them together overlaps the misses.
    pub(crate) fn flush(&mut self) {
        self.index.prefetch(self.pending.iter().map(|(hash, ..)| *hash));
        for (hash, slot, number) in self.pending.drain(..) {
            if self.index.replace(hash, slot, mark(number)) {
                self.live -= 1;
            } else {
                self.index.insert(hash, mark(number));
            }
        }
    }

    /// Appends a dedup entry for an id that has no task in memory, and returns its number.
    pub(crate) fn push(&mut self, ended: DedupEntry) -> u64 {
        let number = self.finished.end();
        self.finished.push(ended);
        self.index.insert(ended.id, mark(number));
        number
    }

    pub(crate) const fn dedup_len(&self) -> usize {
        self.finished.len()
    }

    /// The numbers of the oldest dedup entry and of the next one.
    pub(crate) const fn dedup_range(&self) -> (u64, u64) {
        (self.finished.first(), self.finished.end())
    }

    pub(crate) fn dedup_at(&self, number: u64) -> Option<DedupEntry> {
        self.finished.get(number)
    }

    /// The newest dedup entry for this id.
    pub(crate) fn finished(&self, hash: u64) -> Option<DedupEntry> {
        self.newest(hash).map(|(_, ended)| ended)
    }

    /// The newest dedup entry for this id, with its number. Each rerun adds an entry (P8.5).
    pub(crate) fn newest(&self, hash: u64) -> Option<(u64, DedupEntry)> {
        let mut newest = None;
        self.index.find(hash, |marked| {
            if marked >= DEDUP_BIT {
                let number = widen(self.finished.first(), marked);
                if newest.is_none_or(|(stored, _)| stored < number)
                    && let Some(ended) = self.finished.get(number).filter(|ended| ended.id == hash)
                {
                    newest = Some((number, ended));
                }
            }
            false
        });
        newest
    }

    /// Whether a task with this id and spec was deleted, even if the id was reused since.
    pub(crate) fn was_deleted(&self, hash: u64, spec: u64) -> bool {
        let found = self.index.find(hash, |marked| {
            marked >= DEDUP_BIT
                && self
                    .finished
                    .get(widen(self.finished.first(), marked))
                    .is_some_and(|it| it.id == hash && it.spec == spec && it.deleted)
        });
        found.is_some()
    }

    /// Whether the oldest dedup entry has expired, or there are more than `max` entries.
    pub(crate) fn needs_eviction(&self, max: u64, at: Timestamp) -> bool {
        self.finished.len() as u64 > max
            || self
                .finished
                .get(self.finished.first())
                .is_some_and(|ended| ended.is_out_of_window(at))
    }

    pub(crate) fn evict_oldest(&mut self) -> Option<(u64, DedupEntry)> {
        let number = self.finished.first();
        let ended = self.finished.pop()?;
        self.index.remove(ended.id, mark(number));
        Some((number, ended))
    }

    /// The number of index entries, for tasks and dedup entries together.
    pub(crate) fn index_len(&self) -> usize {
        self.index.len()
    }
}

const fn mark(number: u64) -> u32 {
    number as u32 | DEDUP_BIT
}

/// Recovers an entry's full number from its low 31 bits. The table holds far fewer than 2^31.
const fn widen(first: u64, marked: u32) -> u64 {
    first + (marked.wrapping_sub(first as u32) & !DEDUP_BIT) as u64
}
