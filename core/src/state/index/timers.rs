//! Waiting runs ordered by due time and then by serial. Derived from the records.
//!
//! It is a 4-ary heap, and each record stores its position, so a removal is as cheap as an insert.
//! The heap is stored in chunks, so growth moves nothing.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::slab::Slab;
use crate::state::rows::record::{NONE, Phase};
use crate::time::Timestamp;

const ARITY: usize = 4;
const CHUNK: usize = 4_096;

#[derive(Clone, Copy, Debug)]
struct Timer {
    due: Timestamp,
    slot: u32,
}

/// The min-heap of waiting runs.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    chunks: Vec<Box<[Timer]>>,
    len: usize,
}

impl Timers {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// The earliest due time and the slot of its run.
    pub(crate) fn first(&self) -> Option<(Timestamp, u32)> {
        (self.len > 0).then(|| (self.at(0).due, self.at(0).slot))
    }

    /// The slots of the runs that are due by `at`, unordered. The rest of the heap is not visited.
    pub(crate) fn due(&self, at: Timestamp) -> impl Iterator<Item = u32> + '_ {
        let mut places = alloc::vec![0];
        core::iter::from_fn(move || {
            while let Some(place) = places.pop() {
                if place < self.len && self.at(place).due <= at {
                    places.extend(place * ARITY + 1..=place * ARITY + ARITY);
                    return Some(self.at(place).slot);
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
        mut most: usize,
    ) -> impl Iterator<Item = Option<u32>> + 'a {
        let key = move |place| {
            let timer: Timer = self.at(place);
            (timer.due, slab.at(timer.slot).map_or(0, |record| record.serial))
        };
        // `reached` holds visited nodes that were not yet yielded, and `unseen` the nodes to visit.
        let mut reached = BTreeSet::new();
        let mut unseen = alloc::vec![0];
        core::iter::from_fn(move || {
            while let Some(place) = unseen.pop() {
                if place >= self.len {
                    continue;
                }
                if most == 0 {
                    // An unvisited node may precede the reached ones, so they cannot be yielded.
                    (reached, unseen) = (BTreeSet::new(), Vec::new());
                    return Some(None);
                }
                most -= 1;
                let key = key(place);
                if after.is_some_and(|after| key <= after) {
                    unseen.extend(place * ARITY + 1..=place * ARITY + ARITY);
                } else {
                    reached.insert((key, place));
                }
            }
            let (_, place) = reached.pop_first()?;
            unseen.extend(place * ARITY + 1..=place * ARITY + ARITY);
            Some(Some(self.at(place).slot))
        })
    }

    /// Adds a record whose phase is `Waiting`.
    pub(crate) fn insert(&mut self, slab: &mut Slab, slot: u32) {
        let Some(Phase::Waiting { until, .. }) = slab.at(slot).map(|record| record.phase) else {
            return;
        };
        let timer = Timer { due: until, slot };
        if self.len == self.chunks.len() * CHUNK {
            let blank = Timer { due: Timestamp::MAX, slot: NONE };
            self.chunks.push(alloc::vec![blank; CHUNK].into_boxed_slice());
        }
        let place = self.len;
        self.len += 1;
        self.rise(slab, place, timer);
    }

    /// Removes a waiting record from any position in the heap.
    pub(crate) fn remove(&mut self, slab: &mut Slab, slot: u32) {
        let Some(Phase::Waiting { position, .. }) = slab.at(slot).map(|record| record.phase) else {
            return;
        };
        let place = position as usize;
        if place >= self.len || self.at(place).slot != slot {
            return;
        }
        self.len -= 1;
        let last = self.at(self.len);
        if place < self.len {
            if place > 0 && before(slab, last, self.at((place - 1) / ARITY)) {
                self.rise(slab, place, last);
            } else {
                self.sink(slab, place, last);
            }
        }
        // Keep one spare chunk, so that a heap at a chunk boundary does not allocate at every step.
        while self.chunks.len() * CHUNK >= self.len + 2 * CHUNK {
            self.chunks.pop();
        }
    }

    fn at(&self, place: usize) -> Timer {
        self.chunks[place / CHUNK][place % CHUNK]
    }

    fn set(&mut self, slab: &mut Slab, place: usize, timer: Timer) {
        self.chunks[place / CHUNK][place % CHUNK] = timer;
        if let Some(record) = slab.derived_mut(timer.slot)
            && let Phase::Waiting { position, .. } = &mut record.phase
        {
            *position = place as u32;
        }
    }

    fn rise(&mut self, slab: &mut Slab, mut place: usize, timer: Timer) {
        while place > 0 {
            let parent = (place - 1) / ARITY;
            let above = self.at(parent);
            if !before(slab, timer, above) {
                break;
            }
            self.set(slab, place, above);
            place = parent;
        }
        self.set(slab, place, timer);
    }

    fn sink(&mut self, slab: &mut Slab, mut place: usize, timer: Timer) {
        loop {
            let first = place * ARITY + 1;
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
            self.set(slab, place, below);
            place = least;
        }
        self.set(slab, place, timer);
    }

    /// The position, due time and slot of every timer, for the consistency check.
    pub(crate) fn places(&self) -> impl Iterator<Item = (usize, Timestamp, u32)> + '_ {
        (0..self.len).map(|place| (place, self.at(place).due, self.at(place).slot))
    }
}

fn before(slab: &Slab, a: Timer, b: Timer) -> bool {
    if a.due != b.due {
        return a.due < b.due;
    }
    let serial = |slot| slab.at(slot).map(|record| record.serial);
    serial(a.slot) < serial(b.slot)
}
