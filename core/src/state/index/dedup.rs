//! The dedup table (P8.2): FIFO queues, or *partitions*, under one capacity. Each namespace has one
//! for chosen task ids, one for generated ones, and one for the idempotency keys of operations on
//! tasks.
//!
//! Entries are numbered across all partitions. They are stored in small pages, so that an entry has
//! a fixed 31-bit *place* for the id index to point to.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::ops::Range;

use crate::limits;
use crate::state::rows::dedup::{DedupEntry, EvictionMark, PartitionId};
use crate::time::Timestamp;

/// Entries per page. A partition wastes less than two pages.
pub(crate) const PAGE: u64 = 128;

#[derive(Debug)]
pub(crate) struct DedupTable {
    /// Entries with their numbers. A free page is empty.
    pages: Vec<Vec<(u64, DedupEntry)>>,
    free_pages: Vec<u32>,
    partitions: BTreeMap<PartitionId, Partition>,
    /// The non-empty partitions by the number of their oldest entry.
    by_age: BTreeSet<(u64, PartitionId)>,
    /// The non-empty partitions by their weighted length.
    by_len: BTreeSet<(u64, PartitionId)>,
    len: usize,
    /// The number of the next entry.
    next: u64,
    /// The entries below this number were evicted at level 1, which keeps no marks.
    floor: u64,
    /// The latest `early_through` of any partition with chosen task ids. Derived.
    chosen_early_through: Timestamp,
}

#[derive(Debug, Default)]
struct Partition {
    pages: VecDeque<u32>,
    /// The positions of the entries. They differ between nodes, and are never reused.
    positions: Range<u64>,
    mark: Option<EvictionMark>,
}

impl Partition {
    const fn len(&self) -> u64 {
        self.positions.end - self.positions.start
    }

    fn place(&self, position: u64) -> Option<u32> {
        if !self.positions.contains(&position) {
            return None;
        }
        let page = self.pages.get((position / PAGE - self.positions.start / PAGE) as usize)?;
        Some(page * PAGE as u32 + (position % PAGE) as u32)
    }
}

impl DedupTable {
    pub(crate) fn starting_at(floor: u64) -> Self {
        Self {
            pages: Vec::new(),
            free_pages: Vec::new(),
            partitions: BTreeMap::new(),
            by_age: BTreeSet::new(),
            by_len: BTreeSet::new(),
            len: 0,
            next: floor,
            floor,
            chosen_early_through: Timestamp::default(),
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn next_number(&self) -> u64 {
        self.next
    }

    pub(crate) const fn floor(&self) -> u64 {
        self.floor
    }

    /// The entry at a place, with its number.
    pub(crate) fn at(&self, place: u32) -> Option<(u64, DedupEntry)> {
        let page = self.pages.get((place / PAGE as u32) as usize)?;
        page.get((place % PAGE as u32) as usize).copied()
    }

    /// The entry at a position of a partition, with its number.
    pub(crate) fn get(&self, partition: PartitionId, position: u64) -> Option<(u64, DedupEntry)> {
        self.at(self.partitions.get(&partition)?.place(position)?)
    }

    pub(crate) fn positions(&self, partition: PartitionId) -> Range<u64> {
        self.partitions.get(&partition).map_or(0..0, |it| it.positions.clone())
    }

    /// The non-empty partitions.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        self.by_age.iter().map(|(_, partition)| *partition)
    }

    /// Appends an entry and returns its place. Numbers must increase within a partition.
    pub(crate) fn push(&mut self, number: u64, entry: DedupEntry) -> u32 {
        let id = entry.partition;
        let partition = self.partitions.entry(id).or_default();
        let offset = partition.positions.end % PAGE;
        let page = match partition.pages.back() {
            Some(&page) if offset > 0 => page,
            last => {
                let page = self.free_pages.pop().unwrap_or_else(|| {
                    self.pages.push(Vec::new());
                    self.pages.len() as u32 - 1
                });
                // The first page grows as needed, because many namespaces have few entries.
                if last.is_some() {
                    self.pages[page as usize].reserve_exact(PAGE as usize);
                }
                partition.pages.push_back(page);
                page
            }
        };
        self.pages[page as usize].push((number, entry));
        if !self.by_len.remove(&(id.weighted(partition.len()), id)) {
            self.by_age.insert((number, id));
        }
        partition.positions.end += 1;
        self.by_len.insert((id.weighted(partition.len()), id));
        self.len += 1;
        self.next = self.next.max(number + 1);
        page * PAGE as u32 + offset as u32
    }

    /// The partition whose oldest entry must be evicted next, because that entry has expired or the
    /// table has more than `capacity` entries.
    pub(crate) fn next_to_evict(&self, capacity: u64, at: Timestamp) -> Option<PartitionId> {
        let &(_, oldest) = self.by_age.first()?;
        if self.get(oldest, self.positions(oldest).start)?.1.is_out_of_window(at) {
            return Some(oldest);
        }
        let resent = self.resent_len();
        if resent > limits::RESENT_IDS_MAX {
            return Some(PartitionId::RESENT);
        }
        if self.len as u64 - resent <= capacity {
            return None;
        }
        // An id can have entries from both levels, and its newest entry must be evicted last.
        if !self.positions(PartitionId::SHARED).is_empty() {
            return Some(PartitionId::SHARED);
        }
        let largest =
            self.by_len.iter().rev().map(|(_, id)| *id).find(|id| *id != PartitionId::RESENT)?;
        // Likewise, an id can have an older entry among the generated ones, but never a newer one.
        let generated = largest.generated();
        let is_older = largest != generated
            && self.oldest(generated).is_some_and(|it| Some(it) < self.oldest(largest));
        Some(if is_older { generated } else { largest })
    }

    /// The number of a partition's oldest entry.
    fn oldest(&self, partition: PartitionId) -> Option<u64> {
        Some(self.get(partition, self.positions(partition).start)?.0)
    }

    /// The number of records of resends, which have a limit of their own.
    pub(crate) fn resent_len(&self) -> u64 {
        self.partitions.get(&PartitionId::RESENT).map_or(0, Partition::len)
    }

    /// Removes the oldest entry of a partition. Returns its place, its number and the entry.
    pub(crate) fn pop(&mut self, id: PartitionId) -> Option<(u32, u64, DedupEntry)> {
        let partition = self.partitions.get(&id)?;
        let place = partition.place(partition.positions.start)?;
        let successor = partition.place(partition.positions.start + 1).and_then(|it| self.at(it));
        let (number, entry) = self.at(place)?;
        let partition = self.partitions.get_mut(&id)?;
        self.by_age.remove(&(number, id));
        self.by_len.remove(&(id.weighted(partition.len()), id));
        partition.positions.start += 1;
        if let Some((successor, _)) = successor {
            self.by_age.insert((successor, id));
            self.by_len.insert((id.weighted(partition.len()), id));
        } else {
            let next_page = partition.positions.end.next_multiple_of(PAGE);
            partition.positions = next_page..next_page;
        }
        if partition.positions.start.is_multiple_of(PAGE)
            && let Some(page) = partition.pages.pop_front()
        {
            self.pages[page as usize] = Vec::new();
            self.free_pages.push(page);
        }
        self.len -= 1;
        Some((place, number, entry))
    }

    pub(crate) const fn raise_floor(&mut self, floor: u64) {
        self.floor = floor;
    }

    pub(crate) fn mark(&self, partition: PartitionId) -> Option<EvictionMark> {
        self.partitions.get(&partition)?.mark
    }

    pub(crate) fn marks(&self) -> impl Iterator<Item = (PartitionId, EvictionMark)> {
        self.partitions.iter().filter_map(|(id, partition)| Some((*id, partition.mark?)))
    }

    pub(crate) fn set_mark(&mut self, partition: PartitionId, mark: EvictionMark) {
        self.partitions.entry(partition).or_default().mark = Some(mark);
        self.next = self.next.max(mark.below);
        if !partition.has_operations() && !partition.is_generated() {
            self.chosen_early_through = self.chosen_early_through.max(mark.early_through);
        }
    }

    /// The latest finish time of a chosen task id that was evicted within its window, or 0.
    pub(crate) const fn chosen_early_through(&self) -> Timestamp {
        self.chosen_early_through
    }

    /// The evictions that can have affected an id of this partition.
    pub(crate) fn evictions(&self, partition: PartitionId) -> EvictionMark {
        let marks = [partition, PartitionId::SHARED].into_iter().filter_map(|it| self.mark(it));
        marks.fold(EvictionMark { below: self.floor, ..EvictionMark::default() }, EvictionMark::max)
    }
}
