//! The state checksum that replicas compare (P5.3): the sum modulo 2^128 of a keyed hash of every
//! replicated row. It is updated row by row and does not depend on the order of changes.
//!
//! A record's hash is subtracted at its first change in an entry ([`State::touch`]) and added back
//! at the end of the entry, so it is hashed twice however often it changes. A record's body is a
//! separate row, so a payload is hashed once per spec.

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::cursor::Put;
use crate::id::IndexKey;
use crate::state::State;
use crate::state::index::profiles::Profiles;
use crate::state::outbox::ChangeRef;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::codec;
use crate::state::rows::dedup::{DedupEntry, EvictionMark, PartitionId};
use crate::state::rows::extras::{AllExtras, TaskExtras};
use crate::state::rows::journal::JournalEntry;
use crate::state::rows::record::{PackedBody, Record, flag};
use crate::state::rows::run_conditions::{ConditionsHead, Dependency, RunConditions};
use crate::state::rows::schedules::{RunSeries, Schedules};
use crate::state::rows::tags::kind;
use crate::time::Timestamp;

/// A running sum of row hashes.
#[derive(Debug)]
pub(crate) struct Digest {
    seed: u64,
    pub(crate) sum: u128,
    scratch: Vec<u8>,
}

impl Digest {
    pub(crate) const fn new(seed: u64) -> Self {
        Self { seed, sum: 0, scratch: Vec::new() }
    }

    /// Hashes the row that `put` encodes, without adding it to the sum.
    pub(crate) fn row(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) -> u128 {
        self.scratch.clear();
        self.scratch.put_u8(kind);
        put(&mut self.scratch);
        xxh3_128_with_seed(&self.scratch, self.seed)
    }

    pub(crate) fn record(
        &mut self,
        slot: u32,
        record: &Record,
        profile: u128,
        side_rows: (Option<&RunSeries>, Option<&TaskExtras>),
    ) -> u128 {
        self.row(kind::RECORD, |out| {
            out.put_u128(profile);
            codec::put_record(out, slot, record, side_rows);
        })
    }

    /// Hashes bytes, such as a payload, that a row refers to by hash only.
    pub(crate) fn content(&self, bytes: &[u8]) -> u128 {
        xxh3_128_with_seed(bytes, self.seed)
    }

    /// Hashes the row of a record's body without copying the payload.
    pub(crate) fn body(&mut self, slot: u32, serial: u64, body: &PackedBody) -> u128 {
        let content = self.content(body.bytes());
        self.row(kind::BODY, |out| {
            out.put_u32(slot);
            out.put_u64(serial);
            out.put_u128(content);
        })
    }

    pub(crate) fn attempt(&mut self, token: u64, attempt: &Attempt) -> u128 {
        self.row(kind::ATTEMPT, |out| codec::put_attempt(out, token, attempt))
    }

    pub(crate) fn journal_entry(&mut self, number: u64, entry: &JournalEntry) -> u128 {
        self.row(entry.kind(), |out| entry.put(out, number))
    }

    pub(crate) fn dedup_entry(&mut self, number: u64, ended: &DedupEntry) -> u128 {
        self.row(kind::DEDUP, |out| codec::put_dedup_entry(out, number, ended))
    }

    /// The sum of the hashes of a run's conditions and dependencies.
    pub(crate) fn run_conditions(&mut self, slot: u32, conditions: &RunConditions) -> u128 {
        let head = self.head(slot, &conditions.head);
        let parts = conditions.dependencies().iter().enumerate();
        parts.fold(head, |sum, (index, part)| sum.wrapping_add(self.dependency(slot, index, part)))
    }

    fn head(&mut self, slot: u32, head: &ConditionsHead) -> u128 {
        self.row(kind::CONDITIONS, |out| {
            out.put_u32(slot);
            head.put(out);
        })
    }

    fn dependency(&mut self, slot: u32, index: usize, part: &Dependency) -> u128 {
        self.row(kind::DEPENDENCY, |out| {
            out.put_u32(slot);
            out.put_u32(index as u32);
            part.put(out);
        })
    }

    pub(crate) fn skips(&mut self, through: Timestamp) -> u128 {
        self.row(kind::SKIPS, |out| out.put_time(through))
    }

    pub(crate) fn eviction_mark(&mut self, partition: PartitionId, mark: EvictionMark) -> u128 {
        self.row(kind::EVICTIONS, |out| mark.put(out, partition))
    }

    pub(crate) fn resumed(&mut self, queue: &str, at: Timestamp) -> u128 {
        self.row(kind::RESUMED, |out| codec::put_resumed(out, queue, at))
    }

    pub(crate) const fn add(&mut self, row: u128) {
        self.sum = self.sum.wrapping_add(row);
    }

    pub(crate) const fn subtract(&mut self, row: u128) {
        self.sum = self.sum.wrapping_sub(row);
    }
}

/// Hashes a record's row together with its profile, series and extras.
pub(crate) fn record_hash(
    digest: &mut Digest,
    profiles: &Profiles,
    (schedules, extras): (&Schedules, &AllExtras),
    slot: u32,
    record: &Record,
) -> u128 {
    let profile = profiles.get(record.profile).map_or(0, |interned| interned.hash);
    let side_rows = match record.has(flag::RECURRING | flag::EXTRAS) {
        true => (schedules.get(slot), extras.get(&slot).map(Box::as_ref)),
        false => (None, None),
    };
    digest.record(slot, record, profile, side_rows)
}

pub(crate) const fn seed(key: IndexKey) -> u64 {
    let [_, _, _, _, _, _, _, _, a, b, c, d, e, f, g, h] = key.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

impl State {
    /// The digest of all replicated state at the applied index.
    pub fn digest(&self) -> u128 {
        self.digest_with_outbox(self.outbox.newest(), self.outbox.stored())
    }

    /// The digest with explicit outbox positions, for the snapshot loader, which has no outbox yet.
    pub(crate) fn digest_with_outbox(&self, newest: u64, stored: u64) -> u128 {
        let mut row = Vec::with_capacity(128);
        row.put_u8(kind::META);
        row.raw(&self.key.0);
        self.meta.put(&mut row);
        row.put_u64(newest);
        row.put_u64(stored);
        row.put_u64(self.ids.table().next_number());
        self.digest.sum.wrapping_add(xxh3_128_with_seed(&row, self.digest.seed))
    }

    /// Must be called before a record changes. It subtracts the row from the digest, saves its
    /// before-image for a running snapshot, and assigns a change number (P9.1). Later calls in the
    /// same entry do nothing. In debug builds, `Slab::get_mut` asserts that it was called.
    ///
    /// One change number per entry is enough, because rows are read only between entries and
    /// `HistoryStored` refuses a number from its own entry.
    pub(crate) fn touch(&mut self, slot: u32) {
        let Some(record) = self.slab.get(slot) else { return };
        if record.has(flag::TOUCHED) {
            return;
        }
        let serial = record.serial;
        let Some(row) = self.record_row(slot) else { return };
        self.digest.subtract(row);
        self.keep_record_image(slot);
        let change = self.outbox.push(ChangeRef::Record { slot, serial });
        let at = self.meta.at;
        if let Some(record) = self.slab.derived_mut(slot) {
            record.flags |= flag::TOUCHED;
            record.change = change;
            if !record.is_done() {
                record.updated_at = at;
            }
        }
        self.dirty.push(slot);
    }

    /// Adds the touched records back to the digest at the end of an entry.
    pub(crate) fn rehash_touched(&mut self) {
        while let Some(slot) = self.dirty.pop() {
            let touched = |record: &&mut Record| record.has(flag::TOUCHED);
            let Some(record) = self.slab.derived_mut(slot).filter(touched) else { continue };
            record.flags &= !flag::TOUCHED;
            if let Some(row) = self.record_row(slot) {
                self.digest.add(row);
            }
        }
    }

    /// Edits the head of a run's conditions, which are created on first use.
    pub(crate) fn edit_conditions_head(
        &mut self,
        slot: u32,
        change: impl FnOnce(&mut ConditionsHead),
    ) {
        let Some(run) = self.slab.get(slot).map(|record| record.reference(slot)) else { return };
        self.keep_record_image(slot);
        let mut head = ConditionsHead::default();
        if let Some(conditions) = self.run_conditions.get(slot) {
            head = conditions.head.clone();
            let row = self.digest.head(slot, &head);
            self.digest.subtract(row);
        }
        change(&mut head);
        let row = self.digest.head(slot, &head);
        self.digest.add(row);
        self.edit_conditions(slot, |courses| courses.set_head(run, head));
    }

    /// Replaces a run's dependency at `index`, or appends it.
    pub(crate) fn set_dependency(&mut self, slot: u32, index: usize, part: Dependency) {
        self.keep_record_image(slot);
        let Some(conditions) = self.run_conditions.get(slot) else { return };
        if let Some(before) = conditions.dependencies().get(index) {
            let row = self.digest.dependency(slot, index, before);
            self.digest.subtract(row);
        }
        let row = self.digest.dependency(slot, index, &part);
        self.digest.add(row);
        self.edit_conditions(slot, |courses| courses.set_dependency(slot, index, part));
    }

    /// Removes the conditions of a run that is touched or about to leave memory.
    pub(crate) fn drop_conditions(&mut self, slot: u32) {
        if let Some(conditions) = self.run_conditions.get(slot)
            && let Some(record) = self.slab.get(slot)
        {
            let rows = self.digest.run_conditions(slot, conditions);
            self.digest.subtract(rows);
            let run = record.reference(slot);
            self.edit_conditions(slot, |courses| courses.remove(run));
        }
    }

    /// Adds an entry to the journal, the digest and the size of the history backlog.
    pub(crate) fn insert_journal_entry(&mut self, number: u64, entry: JournalEntry) {
        let row = self.digest.journal_entry(number, &entry);
        self.digest.add(row);
        self.backlog.add_attempt(entry.bytes());
        self.journal.insert(number, entry);
    }

    pub(crate) fn set_resumed(&mut self, queue: &str, at: Option<Timestamp>) {
        if let Some(before) = self.resumed.remove(queue) {
            let row = self.digest.resumed(queue, before);
            self.digest.subtract(row);
        }
        if let Some(at) = at {
            let row = self.digest.resumed(queue, at);
            self.digest.add(row);
            self.resumed.insert(queue.into(), at);
        }
    }

    /// Sets the time up to which all fire times are skipped.
    pub(crate) fn set_skips(&mut self, through: Timestamp) {
        if let Some(before) = self.skips_through.replace(through) {
            let row = self.digest.skips(before);
            self.digest.subtract(row);
        }
        let row = self.digest.skips(through);
        self.digest.add(row);
    }

    pub(crate) fn record_row(&mut self, slot: u32) -> Option<u128> {
        let record = self.slab.get(slot)?;
        let side_rows = (&self.schedules, &self.extras);
        Some(record_hash(&mut self.digest, &self.profiles, side_rows, slot, record))
    }
}
