//! The incremental snapshot encoder: a cursor over records, attempts, dedup and journal entries.
//!
//! A row ahead of the cursor is encoded just before its first change (its *before-image*), and rows
//! created after the start are omitted. The stream therefore shows the state at the starting index.
//! While no snapshot runs, this costs one comparison per change.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::SnapshotError;
use crate::cursor::Put;
use crate::state::State;
use crate::state::digest::{Digest, record_hash, seed};
use crate::state::rows::attempts::Attempt;
use crate::state::rows::codec;
use crate::state::rows::dedup::PartitionId;
use crate::state::rows::record::Record;
use crate::state::rows::tags::kind;

/// The largest output buffer that is preallocated: twice the size of a step.
const PREALLOCATE_MAX: usize = 256 << 10;

/// The cursors and pending output of a snapshot in progress.
#[derive(Debug)]
pub struct SnapshotWalk {
    out: Vec<u8>,
    /// The digest of the encoded rows, which must equal `expected` at the end.
    digest: Digest,
    expected: u128,
    slot: u32,
    slot_end: u32,
    /// Records from this serial on were created after the snapshot began.
    serial_end: u64,
    /// Slots ahead of the cursor that were already encoded or are excluded.
    early_slots: BTreeSet<u32>,
    /// The next fencing token to encode.
    token: u64,
    token_end: u64,
    early_tokens: BTreeSet<u64>,
    /// The positions of the dedup entries that remain to be encoded. No range is empty.
    dedup: BTreeMap<PartitionId, Range<u64>>,
    /// The change number from which journal entries remain to be encoded.
    journal: u64,
    journal_end: u64,
    /// Maps the state's profile numbers to the stream's. The state may safely reuse a number: an
    /// old record holds its profile until it is encoded, and new records are omitted.
    profiles: BTreeMap<u32, u32>,
    next_profile: u32,
}

impl SnapshotWalk {
    pub(super) fn new(state: &State) -> Self {
        let table = state.ids.table();
        Self {
            out: Vec::new(),
            digest: Digest::new(seed(state.key)),
            expected: state.digest.sum,
            slot: 0,
            slot_end: state.slab.end(),
            serial_end: state.meta.next_serial,
            early_slots: BTreeSet::new(),
            token: 0,
            token_end: state.meta.next_token,
            early_tokens: BTreeSet::new(),
            dedup: table.partitions().map(|it| (it, table.positions(it))).collect(),
            journal: 0,
            journal_end: state.outbox.newest() + 1,
            profiles: BTreeMap::new(),
            next_profile: 0,
        }
    }

    /// Encodes rows until about `bytes` are pending. Returns true at the end of the stream.
    pub(super) fn advance(&mut self, state: &State, bytes: usize) -> bool {
        while self.out.len() < bytes {
            if self.slot < self.slot_end {
                self.visit_slot(state);
            } else if self.token < self.token_end {
                self.visit_token(state);
            } else if let Some((&partition, _)) = self.dedup.first_key_value() {
                self.visit_dedup_entry(state, partition);
            } else if self.journal < self.journal_end {
                self.visit_journal_entry(state);
            } else {
                self.item(kind::END, |_| {});
                return true;
            }
        }
        false
    }

    fn visit_slot(&mut self, state: &State) {
        let slot = self.slot;
        self.slot += 1;
        if self.early_slots.remove(&slot) {
            return;
        }
        if let Some(record) = state.slab.get(slot).filter(|stored| stored.serial < self.serial_end)
        {
            self.record(state, slot, record);
        }
    }

    fn visit_token(&mut self, state: &State) {
        match state.attempts.first_from(self.token) {
            Some((token, attempt)) if token < self.token_end => {
                self.token = token + 1;
                if !self.early_tokens.remove(&token) {
                    self.attempt(token, attempt);
                }
            }
            Some(_) | None => self.token = self.token_end,
        }
    }

    fn visit_dedup_entry(&mut self, state: &State, partition: PartitionId) {
        let Some(rest) = self.dedup.get_mut(&partition) else { return };
        let position = rest.next();
        if rest.is_empty() {
            self.dedup.remove(&partition);
        }
        if let Some((number, ended)) = position.and_then(|it| state.ids.table().get(partition, it))
        {
            self.hashed_item(kind::DEDUP, |out| codec::put_dedup_entry(out, number, &ended));
        }
    }

    fn visit_journal_entry(&mut self, state: &State) {
        match state.journal.range(self.journal..self.journal_end).next() {
            Some((&number, _)) => self.keep_journal_entry(state, number),
            None => self.journal = self.journal_end,
        }
    }

    /// Encodes a journal entry before its removal. Removal is in order, so the cursor follows.
    pub(super) fn keep_journal_entry(&mut self, state: &State, number: u64) {
        if let Some(entry) = state.journal.get(&number)
            && (self.journal..self.journal_end).contains(&number)
        {
            self.journal = number + 1;
            self.hashed_item(entry.kind(), |out| entry.put(out, number));
        }
    }

    /// Encodes the record in `slot` before it changes or is freed, unless that is already done.
    pub(super) fn keep_record(&mut self, state: &State, slot: u32) {
        if slot < self.slot || slot >= self.slot_end || self.early_slots.contains(&slot) {
            return;
        }
        if let Some(record) = state.slab.get(slot).filter(|stored| stored.serial < self.serial_end)
        {
            self.early_slots.insert(slot);
            self.record(state, slot, record);
        }
    }

    /// Skips a record with an old serial that was loaded after the snapshot began (P8.5).
    pub(super) fn exclude(&mut self, slot: u32) {
        if slot >= self.slot && slot < self.slot_end {
            self.early_slots.insert(slot);
        }
    }

    /// Encodes an attempt before it changes or is freed, unless that is already done.
    pub(super) fn keep_attempt(&mut self, state: &State, token: u64) {
        if token < self.token || token >= self.token_end || self.early_tokens.contains(&token) {
            return;
        }
        if let Some(attempt) = state.attempts.get(token) {
            self.early_tokens.insert(token);
            self.attempt(token, attempt);
        }
    }

    /// Encodes a partition's oldest entry before its eviction, and advances the cursor past it.
    pub(super) fn keep_oldest_dedup_entry(&mut self, state: &State, partition: PartitionId) {
        let oldest = state.ids.table().positions(partition).start;
        if self.dedup.get(&partition).is_some_and(|rest| rest.start == oldest) {
            self.visit_dedup_entry(state, partition);
        }
    }

    fn record(&mut self, state: &State, slot: u32, record: &Record) {
        let profile = self.profile(state, record.profile);
        let extras = state.extras.get(&slot).map(Box::as_ref);
        let side_rows = (state.schedules.get(slot), extras);
        let hash = record_hash(
            &mut self.digest,
            &state.profiles,
            (&state.schedules, &state.extras),
            slot,
            record,
        );
        self.digest.add(hash);
        let hash = self.digest.body(slot, record.serial, &record.body);
        self.digest.add(hash);
        let conditions = state.run_conditions.get(slot);
        let hash = conditions.map_or(0, |conditions| self.digest.run_conditions(slot, conditions));
        self.digest.add(hash);
        self.item(kind::RECORD, |out| {
            out.put_u32(profile);
            out.put_bytes(record.body.bytes());
            codec::put_record(out, slot, record, side_rows);
            for kept in extras.iter().flat_map(|extras| &extras.retained) {
                out.put_bytes(&kept.payload);
            }
            if let Some(conditions) = conditions {
                conditions.put(out);
            }
        });
    }

    fn attempt(&mut self, token: u64, attempt: &Attempt) {
        self.hashed_item(kind::ATTEMPT, |out| codec::put_attempt(out, token, attempt));
    }

    /// The stream's number for a profile. Writes the profile's item on first use.
    fn profile(&mut self, state: &State, number: u32) -> u32 {
        if let Some(&stream_number) = self.profiles.get(&number) {
            return stream_number;
        }
        let stream_number = self.next_profile;
        self.next_profile += 1;
        self.profiles.insert(number, stream_number);
        if let Some(stored) = state.profiles.get(number) {
            self.item(kind::PROFILE, |out| {
                out.put_u32(stream_number);
                out.put_bytes(&stored.bytes);
            });
        }
        stream_number
    }

    /// Appends an item and adds the same bytes to the digest.
    pub(super) fn hashed_item(&mut self, kind: u8, put: impl Fn(&mut Vec<u8>)) {
        let hash = self.digest.row(kind, &put);
        self.digest.add(hash);
        self.item(kind, put);
    }

    pub(super) fn item(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) {
        self.out.put_u8(kind);
        let length_at = self.out.len();
        self.out.put_u32(0);
        put(&mut self.out);
        let len = (self.out.len() - length_at - 4) as u32;
        self.out[length_at..length_at + 4].copy_from_slice(&len.to_le_bytes());
    }

    /// Takes the pending output and preallocates the next buffer. The size is capped, so that a
    /// burst of before-images does not keep it large.
    pub(super) fn take_output(&mut self) -> Vec<u8> {
        let room = Vec::with_capacity(self.out.capacity().min(PREALLOCATE_MAX));
        core::mem::replace(&mut self.out, room)
    }

    pub(super) const fn backlog(&self) -> usize {
        self.out.len()
    }

    pub(super) const fn verify(&self) -> Result<(), SnapshotError> {
        if self.digest.sum == self.expected {
            return Ok(());
        }
        Err(SnapshotError::Diverged { walked: self.digest.sum, expected: self.expected })
    }
}
