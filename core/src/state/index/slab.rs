//! The slab that stores all records, in fixed-size pages. Growth allocates one page and moves
//! nothing. The lowest free slot is used first, which keeps the records and the bitmaps dense.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::state::rows::record::Record;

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

    /// Every slot that may be in use.
    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        (0..self.end()).map(Slot)
    }

    /// The lowest free slot, or `None` if no slot number is left.
    pub(crate) fn vacant(&mut self) -> Option<Slot> {
        if self.free.lowest().is_none() {
            self.grow()?;
        }
        self.free.lowest().map(Slot)
    }

    /// Stores a record. Returns `None` if the slot is occupied.
    pub(crate) fn insert(&mut self, Slot(slot): Slot, record: Record) -> Option<&Record> {
        while self.end() <= slot {
            self.grow()?;
        }
        let page = &mut self.pages[slot as usize / PAGE];
        if page.is_empty() {
            *page = core::iter::repeat_with(|| None).take(PAGE).collect();
        }
        let place = Some(&mut page[slot as usize % PAGE]).filter(|place| place.is_none())?;
        self.free.clear(slot);
        self.len += 1;
        Some(place.insert(record))
    }

    pub(crate) fn get_mut(&mut self, Slot(slot): Slot) -> Option<&mut Record> {
        self.pages.get_mut(slot as usize / PAGE)?.get_mut(slot as usize % PAGE)?.as_mut()
    }

    pub(crate) fn get(&self, Slot(slot): Slot) -> Option<&Record> {
        self.pages.get(slot as usize / PAGE)?.get(slot as usize % PAGE)?.as_ref()
    }

    pub(crate) fn remove(&mut self, Slot(slot): Slot) -> Option<Record> {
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
