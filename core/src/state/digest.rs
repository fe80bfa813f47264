//! The state checksum that replicas compare (P5.3): the sum modulo 2^128 of a keyed hash of every
//! replicated row. It does not depend on the order of changes, so each table keeps its own part.
//!
//! A record's body is a separate row, so a payload is hashed once per spec.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::cursor::Put;
use crate::id::{IndexKey, Slot};
use crate::state::State;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::codec;
use crate::state::rows::dedup::{DedupEntry, EvictionMark, PartitionId};
use crate::state::rows::durable::Journal;
use crate::state::rows::record::Record;
use crate::state::rows::run_conditions::{ConditionsHead, Dependency, RunConditions};
use crate::state::rows::tags::kind;

/// Whether a row enters or leaves a sum.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sign {
    Add,
    Subtract,
}

impl Sign {
    pub(crate) const fn apply(self, total: &mut u64, amount: u64) {
        match self {
            Self::Add => *total += amount,
            Self::Subtract => *total -= amount,
        }
    }
}

/// A running sum of row hashes.
#[derive(Debug)]
pub(crate) struct Digest {
    seed: u64,
    sum: u128,
    scratch: Vec<u8>,
}

impl Digest {
    pub(crate) const fn new(key: IndexKey) -> Self {
        Self { seed: seed(key), sum: 0, scratch: Vec::new() }
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.sum
    }

    /// Hashes bytes, such as a payload, that a row refers to by hash only.
    pub(crate) fn content(&self, bytes: &[u8]) -> u128 {
        xxh3_128_with_seed(bytes, self.seed)
    }

    /// Hashes the row that `put` encodes, without changing the sum.
    pub(crate) fn hash(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) -> u128 {
        self.scratch.clear();
        self.scratch.put_u8(kind);
        put(&mut self.scratch);
        self.content(&self.scratch)
    }

    /// Adds or subtracts the row that `put` encodes.
    pub(crate) fn row(&mut self, sign: Sign, kind: u8, put: impl FnOnce(&mut Vec<u8>)) {
        let hash = self.hash(kind, put);
        self.sum = match sign {
            Sign::Add => self.sum.wrapping_add(hash),
            Sign::Subtract => self.sum.wrapping_sub(hash),
        };
    }

    pub(crate) fn body(&mut self, sign: Sign, slot: Slot, record: &Record) {
        let content = self.content(record.body.bytes());
        self.row(sign, kind::BODY, |out| {
            out.put_u32(slot.0);
            out.put_u64(record.serial);
            out.put_u128(content);
        });
    }

    pub(crate) fn attempt(&mut self, sign: Sign, token: u64, attempt: &Attempt) {
        self.row(sign, kind::ATTEMPT, |out| codec::put_attempt(out, token, attempt));
    }

    pub(crate) fn dedup_entry(&mut self, sign: Sign, number: u64, ended: &DedupEntry) {
        self.row(sign, kind::DEDUP, |out| codec::put_dedup_entry(out, number, ended));
    }

    pub(crate) fn eviction_mark(&mut self, sign: Sign, partition: PartitionId, mark: EvictionMark) {
        self.row(sign, kind::EVICTIONS, |out| mark.put(out, partition));
    }

    /// The head of a run's conditions, all its dependencies and its journal.
    pub(crate) fn run_conditions(&mut self, sign: Sign, slot: Slot, conditions: &RunConditions) {
        self.head(sign, slot, &conditions.head);
        for (index, part) in conditions.dependencies().iter().enumerate() {
            self.dependency(sign, slot, index, part);
        }
        if let Some(journal) = conditions.journal() {
            self.journal(sign, slot, journal, true);
        }
    }

    /// With `recount`, the journal's entries are hashed again, which detects a corrupt one.
    pub(crate) fn journal(&mut self, sign: Sign, slot: Slot, journal: &Journal, recount: bool) {
        self.row(sign, kind::JOURNAL, |out| {
            out.put_u32(slot.0);
            journal.put_row(out, recount);
        });
    }

    pub(crate) fn head(&mut self, sign: Sign, slot: Slot, head: &ConditionsHead) {
        self.row(sign, kind::CONDITIONS, |out| {
            out.put_u32(slot.0);
            head.put(out);
        });
    }

    pub(crate) fn dependency(&mut self, sign: Sign, slot: Slot, index: usize, part: &Dependency) {
        self.row(sign, kind::DEPENDENCY, |out| {
            out.put_u32(slot.0);
            out.put_u32(index as u32);
            part.put(out);
        });
    }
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
        self.rows_digest().wrapping_add(Digest::new(self.key).hash(kind::META, |out| {
            out.reserve(256);
            out.raw(&self.key.0);
            self.meta.put(out);
            out.put_u64(newest);
            out.put_u64(stored);
            out.put_u64(self.ids.table().next_number());
        }))
    }

    /// The sum of the digests of all tables.
    pub(crate) fn rows_digest(&self) -> u128 {
        let large = [self.records.sum(), self.attempts.sum(), self.ids.sum(), self.appended.sum()];
        let small = self.small_tables().map(|table| table.sum());
        let expiring = [self.claims.table().sum(), self.key_rates.table().sum()];
        large.into_iter().chain(small).chain(expiring).fold(0, u128::wrapping_add)
    }
}
