//! Interned, reference-counted profiles. A profile holds the settings that many tasks share, such
//! as type, queue and retry policy.
//!
//! Profile numbers are local to a node. Rows and entries identify a profile by its content.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::cursor::DecodeError;
use crate::invariant::Assume;
use crate::spec::{Profile, codec};
use crate::state::index::keys::KeyId;
use crate::state::index::queues::ClassId;
use crate::state::index::ready::Classes;
use crate::state::index::usage::Cost;

#[derive(Debug)]
pub(crate) struct InternedProfile {
    pub(crate) profile: Arc<Profile>,
    /// The profile's canonical encoding.
    pub(crate) bytes: Box<[u8]>,
    /// The hash of `bytes`, which represents the profile in rows and spec hashes.
    pub(crate) hash: u128,
    pub(crate) class: ClassId,
    pub(crate) key: Option<KeyId>,
    /// Whether the profile has neither conditions nor steps.
    pub(crate) plain: bool,
    refs: u32,
}

/// The table of interned profiles.
pub(crate) struct Profiles {
    seed: u64,
    interned: Vec<Option<InternedProfile>>,
    free: Vec<u32>,
    by_hash: HashTable<u32>,
    /// How many profiles have conditions or steps.
    special: usize,
}

impl core::fmt::Debug for Profiles {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_list().entries(self.interned.iter().flatten()).finish()
    }
}

impl Profiles {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, interned: Vec::new(), free: Vec::new(), by_hash: HashTable::new(), special: 0 }
    }

    pub(crate) fn get(&self, number: u32) -> Option<&InternedProfile> {
        self.interned.get(number as usize)?.as_ref()
    }

    /// Whether no profile has conditions or steps.
    pub(crate) const fn are_plain(&self) -> bool {
        self.special == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.by_hash.len()
    }

    /// Finds or adds the profile with this canonical encoding, and adds a reference to it.
    pub(crate) fn retain(
        &mut self,
        bytes: &[u8],
        classes: &mut Classes,
    ) -> Result<u32, DecodeError> {
        let hash = xxh3_128_with_seed(bytes, self.seed);
        let interned = &self.interned;
        let found = self.by_hash.find(hash as u64, |&number| {
            interned[number as usize].as_ref().is_some_and(|held| *held.bytes == *bytes)
        });
        if let Some(&number) = found {
            self.retain_number(number);
            return Ok(number);
        }
        let profile = codec::read_profile(bytes)?;
        let class = classes.retain(&profile.queue, &profile.kind, &profile.conditions().needs);
        classes.usage.add(&profile.queue, Cost::of_profile(bytes.len()));
        let plain = profile.is_plain();
        self.special += usize::from(!plain);
        let queue = classes.get(class).map(|held| held.queue).filter(|_| !profile.key.is_empty());
        let key = queue.map(|queue| classes.keys.retain(queue, &profile.key));
        let (profile, bytes) = (Arc::new(profile), bytes.into());
        let new = InternedProfile { profile, bytes, hash, class, key, plain, refs: 1 };
        let number = match self.free.pop() {
            Some(number) => {
                self.interned[number as usize] = Some(new);
                number
            }
            None => {
                self.interned.push(Some(new));
                (self.interned.len() - 1) as u32
            }
        };
        let interned = &self.interned;
        self.by_hash.insert_unique(hash as u64, number, |&number| {
            interned[number as usize].as_ref().map_or(0, |held| held.hash as u64)
        });
        Ok(number)
    }

    pub(crate) fn retain_number(&mut self, number: u32) {
        let place = self.interned.get_mut(number as usize).and_then(Option::as_mut);
        if let Some(interned) = place.assume("a retained profile is interned") {
            interned.refs += 1;
        }
    }

    /// Drops a reference. The last one frees the profile and its number.
    pub(crate) fn release(&mut self, number: u32, classes: &mut Classes) {
        let place = self.interned.get_mut(number as usize).and_then(Option::as_mut);
        let Some(interned) = place.assume("a released profile is interned") else { return };
        interned.refs -= 1;
        if interned.refs > 0 {
            return;
        }
        let (hash, class, key) = (interned.hash as u64, interned.class, interned.key);
        self.special -= usize::from(!interned.plain);
        classes.usage.subtract(&interned.profile.queue, Cost::of_profile(interned.bytes.len()));
        self.interned[number as usize] = None;
        if let Ok(entry) = self.by_hash.find_entry(hash, |&other| other == number) {
            entry.remove();
        }
        self.free.push(number);
        if let Some(key) = key {
            classes.keys.release(key);
        }
        classes.release(class);
    }

    /// The reference count, for the consistency check.
    pub(crate) fn refs(&self, number: u32) -> u32 {
        self.get(number).map_or(0, |interned| interned.refs)
    }
}
