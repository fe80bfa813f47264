//! The incremental snapshot encoder: a cursor over records, attempts, claims, key rates, and dedup
//! and appended rows.
//!
//! A row ahead of the cursor is encoded just before its first change (its *before-image*), and rows
//! created after the start are omitted. The stream therefore shows the state at the starting index.
//! While no snapshot runs, this costs one comparison per change.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::{Bound, Range, RangeBounds as _};

use super::Records;
use crate::cursor::Put;
use crate::id::Slot;
use crate::state::State;
use crate::state::digest::{Digest, Sign};
use crate::state::index::dedup::DedupTable;
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::attempts::Attempt;
use crate::state::rows::claims::{Claim, ClaimId};
use crate::state::rows::codec;
use crate::state::rows::dedup::PartitionId;
use crate::state::rows::key_rates::{KeyRate, KeyRateId};
use crate::state::rows::record::Record;
use crate::state::rows::tags::kind;

/// The largest output buffer that is preallocated: twice the size of a step.
const PREALLOCATE_MAX: usize = 256 << 10;

/// The snapshot in progress, if there is one.
pub(crate) type RunningSnapshot = Option<Box<SnapshotWalk>>;

/// The cursors and pending output of a snapshot in progress.
#[derive(Debug)]
pub(crate) struct SnapshotWalk {
    out: Vec<u8>,
    /// The digest of the encoded rows, which must equal `expected` at the end.
    digest: Digest,
    expected: u128,
    slot: u32,
    slot_end: u32,
    /// Records from this serial on were created after the snapshot began.
    serial_end: u64,
    /// Slots ahead of the cursor that were already encoded or are excluded.
    early_slots: BTreeSet<Slot>,
    /// The next fencing token to encode.
    token: u64,
    token_end: u64,
    early_tokens: BTreeSet<u64>,
    claims: MapCursor<ClaimId>,
    key_rates: MapCursor<KeyRateId>,
    /// The positions of the dedup entries that remain to be encoded. No range is empty.
    dedup: BTreeMap<PartitionId, Range<u64>>,
    /// The change number from which appended rows remain to be encoded.
    appended: u64,
    appended_end: u64,
    /// Maps the state's profile numbers to the stream's. The state may safely reuse a number: an
    /// old record holds its profile until it is encoded, and new records are omitted.
    profiles: BTreeMap<u32, u32>,
    next_profile: u32,
}

/// A cursor over a table whose rows are added and removed in any order.
#[derive(Debug)]
struct MapCursor<K> {
    /// The start of the rows that remain to be encoded, or `None` after the last.
    start: Option<Bound<K>>,
    /// Rows that have changed since the snapshot began, and that the cursor therefore skips.
    changed: BTreeSet<K>,
}

impl<K: Copy + Ord> MapCursor<K> {
    fn new<V>(rows: &BTreeMap<K, V>) -> Self {
        Self { start: (!rows.is_empty()).then_some(Bound::Unbounded), changed: BTreeSet::new() }
    }

    /// Advances by one row, and returns it unless it has changed.
    fn visit<'a, V>(&mut self, rows: &'a BTreeMap<K, V>) -> Option<(K, &'a V)> {
        let next = rows.range((self.start?, Bound::Unbounded)).next().map(|(id, row)| (*id, row));
        self.start = next.map(|(id, _)| Bound::Excluded(id));
        next.filter(|(id, _)| !self.changed.contains(id))
    }

    /// Makes the cursor skip a row, and returns whether it would have visited it.
    fn exclude(&mut self, id: K) -> bool {
        self.start.is_some_and(|start| (start, Bound::Unbounded).contains(&id))
            && self.changed.insert(id)
    }
}

impl SnapshotWalk {
    pub(crate) fn new(state: &State) -> Self {
        let table = state.ids.table();
        Self {
            out: Vec::new(),
            digest: Digest::new(state.key),
            expected: state.rows_digest(),
            slot: 0,
            slot_end: state.records.slab().end(),
            serial_end: state.meta.next_serial,
            early_slots: BTreeSet::new(),
            token: 0,
            token_end: state.meta.next_token,
            early_tokens: BTreeSet::new(),
            claims: MapCursor::new(state.claims.rows()),
            key_rates: MapCursor::new(state.key_rates.rows()),
            dedup: table.partitions().map(|it| (it, table.positions(it))).collect(),
            appended: 0,
            appended_end: state.outbox.newest() + 1,
            profiles: BTreeMap::new(),
            next_profile: 0,
        }
    }

    /// Encodes rows until about `bytes` are pending. Returns true at the end of the stream.
    pub(crate) fn advance(&mut self, state: &State, bytes: usize) -> bool {
        while self.out.len() < bytes {
            if self.slot < self.slot_end {
                self.visit_slot(&state.records);
            } else if self.token < self.token_end {
                self.visit_token(state);
            } else if self.claims.start.is_some() {
                if let Some((id, claim)) = self.claims.visit(state.claims.rows()) {
                    self.hashed_item(kind::CLAIM, |out| claim.put(out, id));
                }
            } else if self.key_rates.start.is_some() {
                if let Some((id, row)) = self.key_rates.visit(state.key_rates.rows()) {
                    self.hashed_item(kind::KEY_RATE, |out| row.put(out, id));
                }
            } else if let Some((&partition, _)) = self.dedup.first_key_value() {
                self.visit_dedup_entry(state.ids.table(), partition);
            } else if self.appended < self.appended_end {
                self.visit_appended_row(state);
            } else {
                self.item(kind::END, |_| {});
                return true;
            }
        }
        false
    }

    fn visit_slot(&mut self, records: &Records) {
        let slot = Slot(self.slot);
        self.slot += 1;
        if !self.early_slots.remove(&slot)
            && let Some(record) = records.get(slot).filter(|it| it.serial < self.serial_end)
        {
            self.record(records, slot, record);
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

    /// Encodes a claim before it changes, unless that is already done. `None` means that it is new.
    pub(super) fn keep_claim(&mut self, id: ClaimId, before: Option<&Claim>) {
        if self.claims.exclude(id)
            && let Some(claim) = before
        {
            self.hashed_item(kind::CLAIM, |out| claim.put(out, id));
        }
    }

    /// Like [`Self::keep_claim`], for the rate limit state of a key.
    pub(super) fn keep_key_rate(&mut self, id: KeyRateId, before: Option<&KeyRate>) {
        if self.key_rates.exclude(id)
            && let Some(row) = before
        {
            self.hashed_item(kind::KEY_RATE, |out| row.put(out, id));
        }
    }

    fn visit_dedup_entry(&mut self, table: &DedupTable, partition: PartitionId) {
        let Some(rest) = self.dedup.get_mut(&partition) else { return };
        let position = rest.next();
        if rest.is_empty() {
            self.dedup.remove(&partition);
        }
        if let Some((number, ended)) = position.and_then(|it| table.get(partition, it)) {
            self.hashed_item(kind::DEDUP, |out| codec::put_dedup_entry(out, number, &ended));
        }
    }

    fn visit_appended_row(&mut self, state: &State) {
        match state.appended.entries().range(self.appended..self.appended_end).next() {
            Some((&number, entry)) => self.keep_appended_row(number, entry),
            None => self.appended = self.appended_end,
        }
    }

    /// Encodes an appended row before its removal. Removal is in order, so the cursor follows.
    pub(super) fn keep_appended_row(&mut self, number: u64, entry: &AppendedRow) {
        if (self.appended..self.appended_end).contains(&number) {
            self.appended = number + 1;
            self.hashed_item(entry.kind(), |out| entry.put(out, number));
        }
    }

    /// Encodes the record in `slot` before it changes or is freed, unless that is already done.
    pub(super) fn keep_record(&mut self, records: &Records, slot: Slot) {
        if let Some(record) = records.get(slot)
            && self.exclude(slot, record.serial)
        {
            self.record(records, slot, record);
        }
    }

    /// Makes the cursor skip a record, and returns whether it would have encoded it. A record that
    /// is loaded from history has an old serial, but is not part of the snapshot (P8.5).
    pub(super) fn exclude(&mut self, slot: Slot, serial: u64) -> bool {
        (self.slot..self.slot_end).contains(&slot.0)
            && serial < self.serial_end
            && self.early_slots.insert(slot)
    }

    /// Encodes an attempt before it changes or is freed, unless that is already done.
    pub(super) fn keep_attempt(&mut self, token: u64, attempt: &Attempt) {
        if (self.token..self.token_end).contains(&token) && self.early_tokens.insert(token) {
            self.attempt(token, attempt);
        }
    }

    /// Encodes a partition's oldest entry before its eviction, and advances the cursor past it.
    pub(super) fn keep_oldest_dedup_entry(&mut self, table: &DedupTable, partition: PartitionId) {
        let oldest = table.positions(partition).start;
        if self.dedup.get(&partition).is_some_and(|rest| rest.start == oldest) {
            self.visit_dedup_entry(table, partition);
        }
    }

    fn record(&mut self, records: &Records, slot: Slot, record: &Record) {
        let profile = self.profile(records, record.profile);
        let extras = records.extras(slot);
        let side_rows = codec::SideRows { series: records.series(slot), extras };
        records.add_rows_to(&mut self.digest, slot, record);
        self.item(kind::RECORD, |out| {
            out.put_u32(profile);
            out.put_bytes(record.body.bytes());
            codec::put_record(out, slot, record, side_rows);
            for kept in extras.iter().flat_map(|extras| &extras.retained) {
                out.put_bytes(&kept.payload);
            }
            if let Some(conditions) = records.conditions(slot) {
                conditions.put(out);
            }
        });
    }

    fn attempt(&mut self, token: u64, attempt: &Attempt) {
        self.hashed_item(kind::ATTEMPT, |out| codec::put_attempt(out, token, attempt));
    }

    /// The stream's number for a profile. Writes the profile's item on first use.
    fn profile(&mut self, records: &Records, number: u32) -> u32 {
        if let Some(&stream_number) = self.profiles.get(&number) {
            return stream_number;
        }
        let stream_number = self.next_profile;
        self.next_profile += 1;
        self.profiles.insert(number, stream_number);
        if let Some(stored) = records.profile(number) {
            self.item(kind::PROFILE, |out| {
                out.put_u32(stream_number);
                out.put_bytes(&stored.bytes);
            });
        }
        stream_number
    }

    /// Appends an item and adds the same bytes to the digest.
    pub(crate) fn hashed_item(&mut self, kind: u8, put: impl Fn(&mut Vec<u8>)) {
        self.digest.row(Sign::Add, kind, &put);
        self.item(kind, put);
    }

    pub(crate) fn item(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) {
        self.out.put_u8(kind);
        let length_at = self.out.len();
        self.out.put_u32(0);
        put(&mut self.out);
        let len = (self.out.len() - length_at - 4) as u32;
        self.out[length_at..length_at + 4].copy_from_slice(&len.to_le_bytes());
    }

    /// Takes the pending output and preallocates the next buffer. The size is capped, so that a
    /// burst of before-images does not keep it large.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        let room = Vec::with_capacity(self.out.capacity().min(PREALLOCATE_MAX));
        core::mem::replace(&mut self.out, room)
    }

    pub(crate) const fn backlog(&self) -> usize {
        self.out.len()
    }

    /// The digest of the encoded rows, and the one that they must have at the end.
    pub(crate) const fn digests(&self) -> (u128, u128) {
        (self.digest.sum(), self.expected)
    }
}
