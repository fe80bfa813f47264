//! A hash index from a 64-bit keyed hash to a `u32`. It has 1,024 shards, because a single table
//! stalls for 300 ms when it grows at 10 million entries. It has no iterator, so its order cannot
//! affect behavior.
//!
//! With a million ids, the cost of a lookup is its cache misses. An entry therefore stores half of
//! its hash, so growth reads nothing else. Each cache line holds 7 entries and records whether a
//! search can stop there. A library table would touch its tags and its entries in separate lines.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::hash::Hasher;

use siphasher::sip::SipHasher13;

use crate::id::IndexKey;

const SHARDS: usize = 1_024;
const LINE: usize = 7;
/// A shard grows at this mean number of entries per line. About 1 line in 8 is then full, so few
/// searches read a second line.
const LINE_MEAN_MAX: usize = 5;

/// A multimap from hashes to numbers.
pub(crate) struct HashIndex {
    shards: Box<[Shard]>,
}

impl core::fmt::Debug for HashIndex {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Index").finish_non_exhaustive()
    }
}

impl Default for HashIndex {
    fn default() -> Self {
        Self { shards: (0..SHARDS).map(|_| Shard::default()).collect() }
    }
}

impl HashIndex {
    /// The first number with this hash that `same` accepts. `same` resolves hash collisions.
    pub(crate) fn find(&self, hash: u64, same: impl FnMut(u32) -> bool) -> Option<u32> {
        let shard = &self.shards[shard(hash)];
        shard.place(hash as u32, same).map(|(line, place)| shard.lines[line].numbers[place])
    }

    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = u64>) {
        for hash in hashes {
            let shard = &self.shards[shard(hash)];
            core::hint::black_box(shard.lines.get(shard.home(hash as u32)).map(|line| line.len));
        }
    }

    pub(crate) fn insert(&mut self, hash: u64, number: u32) {
        self.shards[shard(hash)].insert(hash as u32, number);
    }

    /// Replaces `number` with `by`. Returns false if `number` is not present.
    pub(crate) fn replace(&mut self, hash: u64, number: u32, by: u32) -> bool {
        let shard = &mut self.shards[shard(hash)];
        let Some((line, place)) = shard.place(hash as u32, |stored| stored == number) else {
            return false;
        };
        shard.lines[line].numbers[place] = by;
        true
    }

    pub(crate) fn remove(&mut self, hash: u64, number: u32) -> bool {
        self.shards[shard(hash)].remove(hash as u32, number)
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.len).sum()
    }
}

/// Collects the entries of a [`HashIndex`] by shard, so that each shard is allocated once and filled
/// while it is in the CPU cache. Inserting them one by one would miss the cache for each entry.
#[derive(Debug)]
pub(crate) struct HashIndexBuilder {
    /// The half hash and the number of each entry.
    shards: Box<[Vec<(u32, u32)>]>,
}

impl Default for HashIndexBuilder {
    fn default() -> Self {
        Self { shards: (0..SHARDS).map(|_| Vec::new()).collect() }
    }
}

impl HashIndexBuilder {
    pub(crate) fn push(&mut self, hash: u64, number: u32) {
        self.shards[shard(hash)].push((hash as u32, number));
    }

    pub(crate) fn build(self) -> HashIndex {
        HashIndex { shards: self.shards.into_iter().map(|it| Shard::of(&it)).collect() }
    }
}

/// Uses hash bits that entries do not store, so all 32 stored bits distinguish a shard's entries.
const fn shard(hash: u64) -> usize {
    (hash >> 40) as usize % SHARDS
}

/// An open-addressing table. An entry is in the first line, from its home on, that had room.
#[derive(Default)]
struct Shard {
    lines: Vec<CacheLine>,
    len: usize,
}

#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct CacheLine {
    halves: [u32; LINE],
    numbers: [u32; LINE],
    /// The number of entries, which fill both arrays from the start.
    len: u32,
    /// How many entries overflowed past this line. If there are none, a search ends here.
    overflowed: u32,
}

/// A shard grows by 50%, so that it is never much larger than its contents.
const fn grown(lines: usize) -> usize {
    lines + lines / 2 + 1
}

impl Shard {
    /// A shard with these entries, and of the size that inserting them would give it. An exact fit
    /// would make all shards grow at once, on the first inserts after a restart.
    fn of(entries: &[(u32, u32)]) -> Self {
        let mut lines = 0;
        while LINE_MEAN_MAX * lines < entries.len() {
            lines = grown(lines);
        }
        let mut shard = Self { lines: alloc::vec![CacheLine::default(); lines], len: 0 };
        entries.iter().for_each(|&(half, number)| shard.put(half, number));
        shard
    }

    /// The line where a search for this half hash starts, for any number of lines.
    const fn home(&self, half: u32) -> usize {
        ((half as u64 * self.lines.len() as u64) >> 32) as usize
    }

    const fn after(&self, line: usize) -> usize {
        if line + 1 == self.lines.len() { 0 } else { line + 1 }
    }

    /// The line and position of the first entry with this half hash whose number `same` accepts.
    fn place(&self, half: u32, mut same: impl FnMut(u32) -> bool) -> Option<(usize, usize)> {
        let mut at = self.home(half);
        for _ in 0..self.lines.len() {
            let line = &self.lines[at];
            for place in 0..line.len as usize {
                if line.halves[place] == half && same(line.numbers[place]) {
                    return Some((at, place));
                }
            }
            if line.overflowed == 0 {
                break;
            }
            at = self.after(at);
        }
        None
    }

    fn insert(&mut self, half: u32, number: u32) {
        if self.len >= LINE_MEAN_MAX * self.lines.len() {
            self.grow();
        }
        self.put(half, number);
    }

    /// The loop ends because a shard is never full.
    fn put(&mut self, half: u32, number: u32) {
        let mut at = self.home(half);
        while self.lines[at].len as usize == LINE {
            self.lines[at].overflowed += 1;
            at = self.after(at);
        }
        let line = &mut self.lines[at];
        line.halves[line.len as usize] = half;
        line.numbers[line.len as usize] = number;
        line.len += 1;
        self.len += 1;
    }

    fn remove(&mut self, half: u32, number: u32) -> bool {
        let Some((found, place)) = self.place(half, |stored| stored == number) else {
            return false;
        };
        let mut at = self.home(half);
        while at != found {
            self.lines[at].overflowed -= 1;
            at = self.after(at);
        }
        let line = &mut self.lines[found];
        line.len -= 1;
        let last = line.len as usize;
        line.halves[place] = line.halves[last];
        line.numbers[place] = line.numbers[last];
        self.len -= 1;
        true
    }

    fn grow(&mut self) {
        let lines = grown(self.lines.len());
        let before = core::mem::replace(&mut self.lines, alloc::vec![CacheLine::default(); lines]);
        self.len = 0;
        for line in before {
            for place in 0..line.len as usize {
                self.put(line.halves[place], line.numbers[place]);
            }
        }
    }
}

/// The keyed hash of an id. Users choose ids, so an unkeyed hash would let them force collisions.
pub(crate) fn id_hash(key: IndexKey, id: &[u8]) -> u64 {
    let mut hasher = SipHasher13::new_with_key(&key.0);
    hasher.write(id);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// Maps to a few hashes in one shard, so that lines overflow and hashes collide.
    fn colliding(hash: u8) -> u64 {
        u64::from(u32::from(hash % 32) << 26 | u32::from(hash))
    }

    proptest! {
        #[test]
        fn index_matches_a_set_model(
            steps in prop::collection::vec((0..4_u8, any::<u8>(), 0..6_u32), 0..600),
        ) {
            let mut index = HashIndex::default();
            let mut model = BTreeSet::new();
            for (what, hash, number) in steps {
                let (hash, other) = (colliding(hash), number + 6);
                match what {
                    0 | 1 => {
                        if model.insert((hash, number)) {
                            index.insert(hash, number);
                        }
                    }
                    2 => prop_assert_eq!(
                        index.remove(hash, number),
                        model.remove(&(hash, number))
                    ),
                    _ => {
                        if !model.contains(&(hash, other)) {
                            let there = model.remove(&(hash, number));
                            prop_assert_eq!(index.replace(hash, number, other), there);
                            if there {
                                model.insert((hash, other));
                            }
                        }
                    }
                }
                prop_assert_eq!(index.len(), model.len());
            }
            for hash in (0..=u8::MAX).map(colliding) {
                for number in 0..12 {
                    let stored = index.find(hash, |found| found == number).is_some();
                    prop_assert_eq!(stored, model.contains(&(hash, number)));
                }
            }
        }
    }

    #[test]
    fn built_index_has_the_entries_and_the_size_of_an_inserted_one() {
        // The entries share a few shards, so that these have the size that a million tasks give.
        let hash = |number: u32| id_hash(IndexKey::default(), &number.to_le_bytes()) >> 22;
        let lines =
            |index: &HashIndex| Vec::from_iter(index.shards.iter().map(|it| it.lines.len()));
        for count in [0, 1, 20, 21, 4_000, 5_000, 6_000] {
            let (mut builder, mut inserted) = (HashIndexBuilder::default(), HashIndex::default());
            for number in 0..count {
                builder.push(hash(number), number);
                inserted.insert(hash(number), number);
            }
            let mut built = builder.build();
            assert_eq!(lines(&built), lines(&inserted));
            let bytes = lines(&built).iter().sum::<usize>() * size_of::<CacheLine>();
            assert!(count < 1_000 || bytes <= 20 * count as usize, "{bytes} bytes for {count}");
            assert!((0..count).all(|number| built.remove(hash(number), number)));
            assert_eq!(built.len(), 0);
        }
    }

    /// A search for a missing entry must end even if every line has overflowed.
    #[test]
    fn search_ends_when_every_line_has_overflowed() {
        let mut shard = Shard { lines: alloc::vec![CacheLine::default(); 3], len: 0 };
        let home = |line: u64| ((line << 32) / 3 + 1) as u32;
        for number in 0..8 {
            shard.put(home(0), number);
        }
        for number in 8..15 {
            shard.put(home(1), number);
        }
        for number in 0..7 {
            assert!(shard.remove(home(0), number));
        }
        for number in 15..22 {
            shard.put(home(2), number);
        }
        assert!(shard.lines.iter().all(|line| line.overflowed > 0), "every line has overflowed");
        assert_eq!(shard.place(home(1), |number| number == 99), None);
    }
}
