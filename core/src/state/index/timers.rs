//! Waiting runs ordered by due time and then by serial. Derived from the records.
//!
//! It is a 4-ary heap, and each record stores its position, so a removal is as cheap as an insert.
//! The heap is stored in chunks, so growth moves nothing.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::slab::Slab;
use crate::id::Slot;
use crate::invariant::violated;
use crate::state::rows::record::Phase;
use crate::time::Timestamp;

const ARITY: usize = 4;
const CHUNK: usize = 4_096;

#[derive(Clone, Copy, Debug)]
struct TimerEntry {
    due: Timestamp,
    slot: Slot,
}

/// The min-heap of waiting runs.
#[derive(Debug, Default)]
pub(crate) struct TimerHeap {
    chunks: Vec<Box<[TimerEntry]>>,
    len: usize,
}

impl TimerHeap {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The earliest due time and the slot of its run.
    pub(crate) fn first(&self) -> Option<(Timestamp, Slot)> {
        (self.len > 0).then(|| (self.at(0).due, self.at(0).slot))
    }

    /// The slots of the runs that are due by `at`, unordered. The rest of the heap is not visited.
    pub(crate) fn due(&self, at: Timestamp) -> impl Iterator<Item = Slot> + '_ {
        let mut places = alloc::vec![0];
        core::iter::from_fn(move || {
            while let Some(index) = places.pop() {
                if index < self.len && self.at(index).due <= at {
                    places.extend(index * ARITY + 1..=index * ARITY + ARITY);
                    return Some(self.at(index).slot);
                }
            }
            None
        })
    }

    /// The slots of the runs after a (due time, serial) position, in order. Visits at most `max`
    /// heap nodes, including those before `after`, and yields a final `None` if it stops early.
    pub(crate) fn in_order<'a>(
        &'a self,
        slab: &'a Slab,
        after: Option<(Timestamp, u64)>,
        mut max: usize,
    ) -> impl Iterator<Item = Option<Slot>> + 'a {
        let key = move |index| {
            let timer: TimerEntry = self.at(index);
            (timer.due, slab.get(timer.slot).map_or(0, |record| record.serial))
        };
        // `reached` holds visited nodes that were not yet yielded, and `unseen` the nodes to visit.
        let mut reached = BTreeSet::new();
        let mut unseen = alloc::vec![0];
        core::iter::from_fn(move || {
            while let Some(index) = unseen.pop() {
                if index >= self.len {
                    continue;
                }
                if max == 0 {
                    // An unvisited node may precede the reached ones, so they cannot be yielded.
                    (reached, unseen) = (BTreeSet::new(), Vec::new());
                    return Some(None);
                }
                max -= 1;
                let key = key(index);
                if after.is_some_and(|after| key <= after) {
                    unseen.extend(index * ARITY + 1..=index * ARITY + ARITY);
                } else {
                    reached.insert((key, index));
                }
            }
            let (_, index) = reached.pop_first()?;
            unseen.extend(index * ARITY + 1..=index * ARITY + ARITY);
            Some(Some(self.at(index).slot))
        })
    }

    /// Adds a record whose phase is `Waiting`.
    pub(crate) fn insert(&mut self, slab: &mut Slab, slot: Slot) {
        let Some(Phase::Waiting { until, .. }) = slab.get(slot).map(|record| record.phase) else {
            return violated("a run that gets a timer is waiting");
        };
        let timer = TimerEntry { due: until, slot };
        if self.len == self.chunks.len() * CHUNK {
            let blank = TimerEntry { due: Timestamp::MAX, slot: Slot::NONE };
            self.chunks.push(alloc::vec![blank; CHUNK].into_boxed_slice());
        }
        let index = self.len;
        self.len += 1;
        self.sift_up(slab, index, timer);
    }

    /// Removes a waiting record from any position in the heap.
    pub(crate) fn remove(&mut self, slab: &mut Slab, slot: Slot) {
        let Some(Phase::Waiting { position, .. }) = slab.get(slot).map(|record| record.phase)
        else {
            return violated("a run that loses its timer is waiting");
        };
        let index = position as usize;
        if index >= self.len || self.at(index).slot != slot {
            return violated("a waiting run is at its position in the timer heap");
        }
        self.len -= 1;
        let last = self.at(self.len);
        if index < self.len {
            if index > 0 && before(slab, last, self.at((index - 1) / ARITY)) {
                self.sift_up(slab, index, last);
            } else {
                self.sift_down(slab, index, last);
            }
        }
        // Keep one spare chunk, so that a heap at a chunk boundary does not allocate at every step.
        while self.chunks.len() * CHUNK >= self.len + 2 * CHUNK {
            self.chunks.pop();
        }
    }

    fn at(&self, index: usize) -> TimerEntry {
        self.chunks[index / CHUNK][index % CHUNK]
    }

    fn set(&mut self, slab: &mut Slab, index: usize, timer: TimerEntry) {
        self.chunks[index / CHUNK][index % CHUNK] = timer;
        if let Some(record) = slab.get_mut(timer.slot)
            && let Phase::Waiting { position, .. } = &mut record.phase
        {
            *position = index as u32;
        }
    }

    fn sift_up(&mut self, slab: &mut Slab, mut index: usize, timer: TimerEntry) {
        while index > 0 {
            let parent = (index - 1) / ARITY;
            let above = self.at(parent);
            if !before(slab, timer, above) {
                break;
            }
            self.set(slab, index, above);
            index = parent;
        }
        self.set(slab, index, timer);
    }

    fn sift_down(&mut self, slab: &mut Slab, mut index: usize, timer: TimerEntry) {
        loop {
            let first = index * ARITY + 1;
            if first >= self.len {
                break;
            }
            let mut least = first;
            for child in first + 1..(first + ARITY).min(self.len) {
                if before(slab, self.at(child), self.at(least)) {
                    least = child;
                }
            }
            let below = self.at(least);
            if !before(slab, below, timer) {
                break;
            }
            self.set(slab, index, below);
            index = least;
        }
        self.set(slab, index, timer);
    }

    /// The position, due time and slot of every timer, for the consistency check.
    pub(crate) fn positions(&self) -> impl Iterator<Item = (usize, Timestamp, Slot)> + '_ {
        (0..self.len).map(|index| (index, self.at(index).due, self.at(index).slot))
    }
}

fn before(slab: &Slab, a: TimerEntry, b: TimerEntry) -> bool {
    if a.due != b.due {
        return a.due < b.due;
    }
    let serial = |slot| slab.get(slot).map(|record| record.serial);
    serial(a.slot) < serial(b.slot)
}

#[cfg(test)]
mod tests {
    #[test]
    fn timer_takes_16_bytes_of_memory() {
        assert_eq!(size_of::<super::TimerEntry>(), 16);
    }
}
