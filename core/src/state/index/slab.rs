//! The slab that stores all records, in fixed-size pages. Growth allocates one page and moves
//! nothing. The lowest free slot is used first, which keeps the records and the bitmaps dense.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::state::rows::record::{Record, flag};

const PAGE: usize = 256;
const WORD: usize = 64;

/// Records addressed by slot number.
#[derive(Debug, Default)]
pub(crate) struct Slab {
    /// A page is allocated on first use, because a snapshot may start at a high slot.
    pages: Vec<Box<[Option<Record>]>>,
    free: FreeSlots,
    len: usize,
}

impl Slab {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// An exclusive upper limit for the slots in use.
    pub(crate) fn end(&self) -> u32 {
        (self.pages.len() * PAGE) as u32
    }

    /// Stores a record in the lowest free slot. Returns `None` if no slot number is left.
    pub(crate) fn insert(&mut self, record: Record) -> Option<u32> {
        let slot = match self.free.lowest() {
            Some(slot) => slot,
            None => {
                self.grow()?;
                self.free.lowest()?
            }
        };
        self.put(slot, record);
        Some(slot)
    }

    /// Stores a record in a specific slot, for a snapshot. Returns false if it is occupied.
    pub(crate) fn insert_at(&mut self, slot: u32, record: Record) -> bool {
        while self.end() <= slot {
            if self.grow().is_none() {
                return false;
            }
        }
        if self.get(slot).is_some() {
            return false;
        }
        self.put(slot, record);
        true
    }

    pub(crate) fn get(&self, slot: u32) -> Option<&Record> {
        self.pages.get(slot as usize / PAGE)?.get(slot as usize % PAGE)?.as_ref()
    }

    /// Mutable access to a record, which must have been passed to `State::touch` in this entry.
    pub(crate) fn get_mut(&mut self, slot: u32) -> Option<&mut Record> {
        let record = self.derived_mut(slot)?;
        debug_assert!(
            record.has(flag::TOUCHED),
            "record {} in slot {slot} changes, and its old row is still in the digest",
            record.serial
        );
        Some(record)
    }

    /// Mutable access without a touch, for fields that are not in the record's row: links, heap
    /// positions and the touched flag.
    pub(crate) fn derived_mut(&mut self, slot: u32) -> Option<&mut Record> {
        self.pages.get_mut(slot as usize / PAGE)?.get_mut(slot as usize % PAGE)?.as_mut()
    }

    pub(crate) fn remove(&mut self, slot: u32) -> Option<Record> {
        let record =
            self.pages.get_mut(slot as usize / PAGE)?.get_mut(slot as usize % PAGE)?.take()?;
        self.free.set(slot);
        self.len -= 1;
        Some(record)
    }

    /// Drops up to `pages` pages of a discarded state. Returns false once none is left.
    pub(crate) fn dismantle(&mut self, pages: usize) -> bool {
        self.pages.truncate(self.pages.len().saturating_sub(pages));
        !self.pages.is_empty()
    }

    fn put(&mut self, slot: u32, record: Record) {
        let page = &mut self.pages[slot as usize / PAGE];
        if page.is_empty() {
            let mut fresh = Vec::with_capacity(PAGE);
            fresh.resize_with(PAGE, || None);
            *page = fresh.into_boxed_slice();
        }
        page[slot as usize % PAGE] = Some(record);
        self.free.clear(slot);
        self.len += 1;
    }

    fn grow(&mut self) -> Option<()> {
        let first = u32::try_from(self.pages.len() * PAGE).ok()?;
        // Keeps `end` and the "no slot" number representable.
        first.checked_add(2 * PAGE as u32)?;
        self.pages.push(Box::default());
        self.free.grow(PAGE / WORD);
        Some(())
    }
}

/// A bitmap of free slots with one summary bit per word, so that the lowest is found in two short
/// scans. No summary word below `hint` has a free slot.
#[derive(Debug, Default)]
struct FreeSlots {
    words: Vec<u64>,
    summary: Vec<u64>,
    hint: usize,
}

impl FreeSlots {
    fn lowest(&mut self) -> Option<u32> {
        while let Some(&summary) = self.summary.get(self.hint) {
            if summary != 0 {
                let word = self.hint * WORD + summary.trailing_zeros() as usize;
                return Some((word * WORD) as u32 + self.words[word].trailing_zeros());
            }
            self.hint += 1;
        }
        None
    }

    fn set(&mut self, slot: u32) {
        let word = slot as usize / WORD;
        self.words[word] |= 1 << (slot as usize % WORD);
        self.summary[word / WORD] |= 1 << (word % WORD);
        self.hint = self.hint.min(word / WORD);
    }

    fn clear(&mut self, slot: u32) {
        let word = slot as usize / WORD;
        self.words[word] &= !(1 << (slot as usize % WORD));
        if self.words[word] == 0 {
            self.summary[word / WORD] &= !(1 << (word % WORD));
        }
    }

    fn grow(&mut self, words: usize) {
        for _ in 0..words {
            let word = self.words.len();
            self.words.push(u64::MAX);
            if word / WORD == self.summary.len() {
                self.summary.push(0);
            }
            self.summary[word / WORD] |= 1 << (word % WORD);
            self.hint = self.hint.min(word / WORD);
        }
    }
}
