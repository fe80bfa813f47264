//! The digest (P5.3): the sum modulo 2^128 of a keyed hash of every replicated row, kept up to
//! date row by row. Equal states have equal digests in whatever order they came about.
//!
//! A record's hash is taken out at its first change within an entry and put back when the entry
//! ends ([`crate::state::State::touch`]), so a record that changes three times in an entry is hashed
//! twice. Bodies are rows of their own, so a payload is hashed once a spec.

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::cursor::Put;
use crate::id::IndexKey;
use crate::state::State;
use crate::state::index::profiles::Profiles;
use crate::state::outbox::Change;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::codec;
use crate::state::rows::course::{Course, Head, Part};
use crate::state::rows::ended::Ended;
use crate::state::rows::extras::{AllExtras, Extras};
use crate::state::rows::record::{Body, Record, flag};
use crate::state::rows::schedules::{Schedules, Series};
use crate::state::rows::tags::kind;
use crate::time::Timestamp;

/// The sum, its key, and a buffer for one row.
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

    /// The hash of one row.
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
        beside: (Option<&Series>, Option<&Extras>),
    ) -> u128 {
        self.row(kind::RECORD, |out| {
            out.put_u128(profile);
            codec::put_record(out, slot, record, beside);
        })
    }

    /// What stands for bytes that no row has in full.
    pub(crate) fn content(&self, bytes: &[u8]) -> u128 {
        xxh3_128_with_seed(bytes, self.seed)
    }

    /// A body's row: the payload is hashed in place, never copied.
    pub(crate) fn body(&mut self, slot: u32, serial: u64, body: &Body) -> u128 {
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

    pub(crate) fn ended(&mut self, number: u64, ended: &Ended) -> u128 {
        self.row(kind::DEDUP, |out| codec::put_ended(out, number, ended))
    }

    /// The sum of a course's rows.
    pub(crate) fn course(&mut self, slot: u32, course: &Course) -> u128 {
        let head = self.head(slot, &course.head);
        let parts = course.parts().iter().enumerate();
        parts.fold(head, |sum, (place, part)| sum.wrapping_add(self.part(slot, place, part)))
    }

    fn head(&mut self, slot: u32, head: &Head) -> u128 {
        self.row(kind::CONDITIONS, |out| {
            out.put_u32(slot);
            head.put(out);
        })
    }

    fn part(&mut self, slot: u32, place: usize, part: &Part) -> u128 {
        self.row(kind::DEPENDENCY, |out| {
            out.put_u32(slot);
            out.put_u32(place as u32);
            part.put(out);
        })
    }

    pub(crate) fn skips(&mut self, through: Timestamp) -> u128 {
        self.row(kind::SKIPS, |out| out.put_time(through))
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

/// The hash of a record's row, with what lies beside the record looked up.
pub(crate) fn record_hash(
    digest: &mut Digest,
    profiles: &Profiles,
    (schedules, extras): (&Schedules, &AllExtras),
    slot: u32,
    record: &Record,
) -> u128 {
    let profile = profiles.at(record.profile).map_or(0, |held| held.hash);
    let beside = match record.has(flag::RECURRING | flag::EXTRAS) {
        true => (schedules.at(slot), extras.get(&slot).map(Box::as_ref)),
        false => (None, None),
    };
    digest.record(slot, record, profile, beside)
}

/// The seed of digests and content hashes.
pub(crate) const fn seed(key: IndexKey) -> u64 {
    let [_, _, _, _, _, _, _, _, a, b, c, d, e, f, g, h] = key.0;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

impl State {
    /// The digest of everything replicated, at the applied index.
    pub fn digest(&self) -> u128 {
        self.digest_beside(self.outbox.newest(), self.outbox.stored())
    }

    /// The digest with the outbox's numbers given: while a snapshot is loaded there is none yet.
    pub(crate) fn digest_beside(&self, newest: u64, stored: u64) -> u128 {
        let mut row = Vec::with_capacity(128);
        row.put_u8(kind::META);
        row.raw(&self.key.0);
        self.meta.put(&mut row);
        row.put_u64(newest);
        row.put_u64(stored);
        row.put_u64(self.ids.ended_numbers().1);
        self.digest.sum.wrapping_add(xxh3_128_with_seed(&row, self.digest.seed))
    }

    /// Says that a record is about to change in this entry: its row leaves the digest, a running
    /// snapshot walk keeps its old image, and it takes a change number (P9.1). `Slab::at_mut` sees to
    /// it, in debug builds, that this comes first; later calls in an entry are free.
    ///
    /// One number an entry suffices: rows are read between entries, and `HistoryStored` accepts no
    /// number that was taken in its own entry.
    pub(crate) fn touch(&mut self, slot: u32) {
        let Some(record) = self.slab.at(slot) else { return };
        if record.has(flag::TOUCHED) {
            return;
        }
        let serial = record.serial;
        let Some(row) = self.record_row(slot) else { return };
        self.digest.subtract(row);
        self.keep_record_image(slot);
        let change = self.outbox.push(Change::Record { slot, serial });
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

    /// Ends an entry: rows of touched records enter the digest again.
    pub(crate) fn settle(&mut self) {
        while let Some(slot) = self.dirty.pop() {
            let touched = |record: &&mut Record| record.has(flag::TOUCHED);
            let Some(record) = self.slab.derived_mut(slot).filter(touched) else { continue };
            record.flags &= !flag::TOUCHED;
            if let Some(row) = self.record_row(slot) {
                self.digest.add(row);
            }
        }
    }

    /// Changes the head of a run's course, which is made if it has none.
    pub(crate) fn amend(&mut self, slot: u32, change: impl FnOnce(&mut Head)) {
        let Some(run) = self.slab.at(slot).map(|record| record.named(slot)) else { return };
        self.keep_record_image(slot);
        let mut head = Head::default();
        if let Some(course) = self.courses.at(slot) {
            head = course.head.clone();
            let row = self.digest.head(slot, &head);
            self.digest.subtract(row);
        }
        change(&mut head);
        let row = self.digest.head(slot, &head);
        self.digest.add(row);
        self.edit_conditions(slot, |courses| courses.set_head(run, head));
    }

    /// Replaces a part of a run's course, or adds it behind the last.
    pub(crate) fn set_part(&mut self, slot: u32, place: usize, part: Part) {
        self.keep_record_image(slot);
        let Some(course) = self.courses.at(slot) else { return };
        if let Some(before) = course.parts().get(place) {
            let row = self.digest.part(slot, place, before);
            self.digest.subtract(row);
        }
        let row = self.digest.part(slot, place, &part);
        self.digest.add(row);
        self.edit_conditions(slot, |courses| courses.set_part(slot, place, part));
    }

    /// Removes the course of a touched run, or of one that leaves memory.
    pub(crate) fn drop_course(&mut self, slot: u32) {
        if let Some(course) = self.courses.at(slot)
            && let Some(record) = self.slab.at(slot)
        {
            let rows = self.digest.course(slot, course);
            self.digest.subtract(rows);
            let run = record.named(slot);
            self.edit_conditions(slot, |courses| courses.remove(run));
        }
    }

    /// Says when a queue went on; `None` forgets it.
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

    /// Says up to when no fire time runs.
    pub(crate) fn set_skips(&mut self, through: Timestamp) {
        if let Some(before) = self.skips_through.replace(through) {
            let row = self.digest.skips(before);
            self.digest.subtract(row);
        }
        let row = self.digest.skips(through);
        self.digest.add(row);
    }

    /// The hash of a record's row as it is.
    pub(crate) fn record_row(&mut self, slot: u32) -> Option<u128> {
        let record = self.slab.at(slot)?;
        let beside = (&self.schedules, &self.extras);
        Some(record_hash(&mut self.digest, &self.profiles, beside, slot, record))
    }
}
