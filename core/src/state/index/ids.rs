//! What ids stand for: the slot of a task in memory, or an entry of the ended ids. One index for
//! both, because most tasks pass from one to the other, and a look-up costs little beside the
//! memory that it touches.

use alloc::vec::Vec;

use super::fifo::Fifo;
use super::table::Index;
use crate::limits;
use crate::state::rows::ended::Ended;
use crate::time::Timestamp;

/// Set in the index's number of an ended id, whose other bits are the low ones of its number. Slots
/// lie below.
const ENDED: u32 = 1 << 31;

// A slot never reaches the mark, and the low bits tell all entries of the table apart.
const _: () = assert!(4 * limits::LIVE_TASKS_MAX < ENDED as u64);
const _: () = assert!((limits::DEDUP_IDS_MAX as u64) < ENDED as u64);

/// The two tables.
#[derive(Debug)]
pub(crate) struct Ids {
    /// First in, first out.
    ended: Fifo<Ended>,
    /// From id hash. Derived.
    index: Index,
    /// How many of the index's entries are tasks in memory. Derived.
    live: usize,
    /// Deleted tasks in memory whose ids were let go of. Derived.
    nameless: usize,
    /// Ends of which the index has not heard: hash, slot, number. Empty between commands.
    ending: Vec<(u64, u32, u64)>,
}

impl Ids {
    /// Empty tables; the next ended id gets the number `first`.
    pub(crate) fn starting_at(first: u64) -> Self {
        Self {
            ended: Fifo::starting_at(first),
            index: Index::default(),
            live: 0,
            nameless: 0,
            ending: Vec::new(),
        }
    }

    /// Tasks in memory that have their ids.
    pub(crate) const fn live_len(&self) -> usize {
        self.live
    }

    /// Tasks in memory.
    pub(crate) const fn tasks_len(&self) -> usize {
        self.live + self.nameless
    }

    /// A task in memory has no id.
    pub(crate) const fn add_nameless(&mut self) {
        self.nameless += 1;
    }

    /// A task without an id leaves memory.
    pub(crate) const fn remove_nameless(&mut self) {
        self.nameless -= 1;
    }

    /// The slot with this hash that `same` accepts.
    pub(crate) fn live(&self, hash: u64, mut same: impl FnMut(u32) -> bool) -> Option<u32> {
        debug_assert!(self.ending.is_empty(), "ends were not settled");
        self.index.find(hash, |number| number < ENDED && same(number))
    }

    /// Enters a task in memory.
    pub(crate) fn enter(&mut self, hash: u64, slot: u32) {
        self.index.insert(hash, slot);
        self.live += 1;
    }

    /// A task leaves memory: its id has ended. Returns the entry's number. [`Ids::settle`] follows before
    /// an id is looked up.
    pub(crate) fn end(&mut self, slot: u32, ended: Ended) -> u64 {
        let number = self.ended.end();
        self.ended.push(ended);
        self.ending.push((ended.id, slot, number));
        number
    }

    /// Tells the index of those ends. They come by the thousand, and their lines have long left the caches:
    /// asked for together, many are on their way at once.
    pub(crate) fn settle(&mut self) {
        self.index.fetch(self.ending.iter().map(|(hash, ..)| *hash));
        for (hash, slot, number) in self.ending.drain(..) {
            if self.index.replace(hash, slot, mark(number)) {
                self.live -= 1;
            } else {
                self.index.insert(hash, mark(number));
            }
        }
    }

    /// Appends an ended id that is not in memory and returns its number.
    pub(crate) fn push(&mut self, ended: Ended) -> u64 {
        let number = self.ended.end();
        self.ended.push(ended);
        self.index.insert(ended.id, mark(number));
        number
    }

    pub(crate) const fn ended_len(&self) -> usize {
        self.ended.len()
    }

    /// Numbers of the oldest ended id and of the next one.
    pub(crate) const fn ended_numbers(&self) -> (u64, u64) {
        (self.ended.first(), self.ended.end())
    }

    pub(crate) fn ended_at(&self, number: u64) -> Option<Ended> {
        self.ended.at(number)
    }

    /// The newest end of this id.
    pub(crate) fn ended(&self, hash: u64) -> Option<Ended> {
        self.newest(hash).map(|(_, ended)| ended)
    }

    /// The newest end of this id, and its number: a task that runs again ends again (P8.5).
    pub(crate) fn newest(&self, hash: u64) -> Option<(u64, Ended)> {
        let mut newest = None;
        self.index.find(hash, |marked| {
            if marked >= ENDED {
                let number = widen(self.ended.first(), marked);
                if newest.is_none_or(|(held, _)| held < number)
                    && let Some(ended) = self.ended.at(number).filter(|ended| ended.id == hash)
                {
                    newest = Some((number, ended));
                }
            }
            false
        });
        newest
    }

    /// Tells whether a task with this id and this specification was deleted, whatever came later.
    pub(crate) fn was_deleted(&self, hash: u64, spec: u64) -> bool {
        let found = self.index.find(hash, |marked| {
            marked >= ENDED
                && self
                    .ended
                    .at(widen(self.ended.first(), marked))
                    .is_some_and(|it| it.id == hash && it.spec == spec && it.deleted)
        });
        found.is_some()
    }

    /// Tells whether the oldest ended id must go: more than `most`, or out of the window.
    pub(crate) fn is_over(&self, most: u64, at: Timestamp) -> bool {
        self.ended.len() as u64 > most
            || self.ended.at(self.ended.first()).is_some_and(|ended| ended.is_out_of_window(at))
    }

    /// Removes the oldest ended id.
    pub(crate) fn forget(&mut self) -> Option<(u64, Ended)> {
        let number = self.ended.first();
        let ended = self.ended.pop()?;
        self.index.remove(ended.id, mark(number));
        Some((number, ended))
    }

    /// Entries of the index: those of both tables.
    pub(crate) fn index_len(&self) -> usize {
        self.index.len()
    }
}

const fn mark(number: u64) -> u32 {
    number as u32 | ENDED
}

/// The number at or after `first` whose low bits are those of `marked`: the table holds far fewer
/// than 2^31.
const fn widen(first: u64, marked: u32) -> u64 {
    first + (marked.wrapping_sub(first as u32) & !ENDED) as u64
}
