//! Converts a snapshot of release a33e213 to a snapshot at feature level 1.
//!
//! Most rows kept their encoding, so the conversion rewrites the stream item by item. It computes
//! two digests on the way: the old one, which must match the header, and the one of the new rows.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{SnapshotError, SnapshotLoader};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{IndexKey, Slot};
use crate::limits::SNAPSHOT_CHUNK_BYTES;
use crate::member::{LEVEL_1, release};
use crate::spec::codec::read_recurrence;
use crate::state::State;
use crate::state::digest::{Digest, Sign};
use crate::state::replay::legacy::mark_concurrent_runs;
use crate::state::rows::meta::FIRST_SEQUENCE;
use crate::state::rows::record::flag;
use crate::state::rows::tags::{kind, phase};

/// The layout version of a33e213, which level 1 kept although the layout changed.
const VERSION: u8 = 1;
/// The kind and length of the header item of a33e213. Every later header is longer.
const SIGNATURE: [u8; 5] = [kind::META, 149, 0, 0, 0];
/// The queue position of ready runs started at 1 in a33e213.
const SEQUENCE_SHIFT: u64 = FIRST_SEQUENCE - 1;

/// The number of leading bytes that [`is_legacy`] needs.
pub const SIGNATURE_BYTES: usize = SIGNATURE.len();

/// Returns whether a snapshot that starts with `start` was written by a33e213.
pub fn is_legacy(start: &[u8]) -> bool {
    start.starts_with(&SIGNATURE)
}

/// Converts a whole snapshot into pieces. Fails if it is malformed or does not match its digest.
pub fn convert(snapshot: &[u8]) -> Result<Vec<Bytes>, SnapshotError> {
    let mut state = load(snapshot)?;
    let schedules: Vec<Slot> = state.records.schedules().slots(Slot(0), false).collect();
    for slot in schedules {
        mark_concurrent_runs(&mut state, slot);
    }
    state.begin_snapshot();
    let mut pieces = Vec::new();
    loop {
        let step = state.step_snapshot(SNAPSHOT_CHUNK_BYTES)?;
        pieces.push(step.data);
        if step.done {
            return Ok(pieces);
        }
    }
}

fn load(snapshot: &[u8]) -> Result<State, SnapshotError> {
    let mut from = Cursor::new(snapshot);
    if from.u8()? != kind::META {
        return Err(SnapshotError::Inconsistent("the header is missing"));
    }
    let header = LegacyHeader::read(from.bytes()?)?;
    let mut rows = ConvertedRows::new(header.key);
    while from.remaining() > 0 {
        rows.convert(from.u8()?, from.bytes()?)?;
    }
    let found = header.digest_with(&mut rows.old, rows.dedup_len, header.meta);
    if found != header.digest {
        return Err(SnapshotError::Diverged { walked: found, expected: header.digest });
    }
    let mut loader = SnapshotLoader::new();
    loader.push(&header.convert(&mut rows)?)?;
    for piece in rows.out.chunks(SNAPSHOT_CHUNK_BYTES) {
        loader.push(piece)?;
    }
    loader.finish()
}

struct LegacyHeader<'a> {
    key: IndexKey,
    /// The state's counters, encoded.
    meta: &'a [u8],
    /// The newest change number and the last one that history has, encoded.
    changes: &'a [u8],
    first_ended: u64,
    digest: u128,
}

impl<'a> LegacyHeader<'a> {
    const META_BYTES: usize = 92;
    /// Level, applied index, time, next serial and next token precede the next queue position.
    const SEQUENCE_AT: usize = 36;

    fn read(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let mut from = Cursor::new(bytes);
        match from.u8()? {
            VERSION => {}
            other => return Err(DecodeError::Version(other)),
        }
        let header = Self {
            key: IndexKey(from.u128()?.to_le_bytes()),
            meta: from.take(Self::META_BYTES)?,
            changes: from.take(16)?,
            first_ended: from.u64()?,
            digest: from.u128()?,
        };
        from.end().map(|()| header)
    }

    /// The digest of a state with these rows, `ended` dedup entries and the counters `meta`.
    fn digest_with(&self, rows: &mut Digest, ended: u64, meta: &[u8]) -> u128 {
        let own = rows.hash(kind::META, |out| {
            out.raw(&self.key.0);
            out.raw(meta);
            out.raw(self.changes);
            out.put_u64(self.first_ended.wrapping_add(ended));
        });
        rows.sum().wrapping_add(own)
    }

    /// The header item at level 1.
    fn convert(&self, rows: &mut ConvertedRows) -> Result<Vec<u8>, DecodeError> {
        let mut meta = self.meta.to_vec();
        shift_sequence(&mut meta, Self::SEQUENCE_AT)?;
        let mut header = Vec::new();
        header.put_u8(VERSION);
        header.put_u32(LEVEL_1);
        header.put_text(release(LEVEL_1));
        header.raw(&self.key.0);
        header.raw(&meta);
        header.raw(self.changes);
        header.put_u64(self.first_ended);
        header.put_u128(self.digest_with(&mut rows.new, rows.dedup_len, &meta));
        let mut item = alloc::vec![kind::META];
        item.put_bytes(&header);
        Ok(item)
    }
}

/// The items after the header, as far as they have been converted.
struct ConvertedRows {
    out: Vec<u8>,
    old: Digest,
    new: Digest,
    /// The hash of each profile, by its number in the stream.
    profiles: Vec<u128>,
    dedup_len: u64,
}

impl ConvertedRows {
    fn new(key: IndexKey) -> Self {
        let (old, new) = (Digest::new(key), Digest::new(key));
        Self { out: Vec::new(), old, new, profiles: Vec::new(), dedup_len: 0 }
    }

    fn convert(&mut self, kind: u8, item: &[u8]) -> Result<(), DecodeError> {
        let mut converted = item.to_vec();
        match kind {
            kind::PROFILE => {
                let mut from = Cursor::new(item);
                let _number = from.u32()?;
                self.profiles.push(self.old.content(from.bytes()?));
            }
            kind::RECORD => converted = self.record(item)?,
            kind::MEMBER => {
                // The node's range of feature levels.
                converted.put_u32(LEVEL_1);
                converted.put_u32(LEVEL_1);
                self.hash(kind, &[], item, &converted);
            }
            kind::DEDUP => {
                self.dedup_len += 1;
                self.hash(kind, &[], item, item);
            }
            kind::ATTEMPT | kind::INSTANCE => self.hash(kind, &[], item, item),
            kind::END => {}
            other => return Err(DecodeError::Tag("an item", other)),
        }
        self.out.put_u8(kind);
        self.out.put_bytes(&converted);
        Ok(())
    }

    fn record(&mut self, item: &[u8]) -> Result<Vec<u8>, DecodeError> {
        let mut from = Cursor::new(item);
        let profile = self.profiles.get(from.u32()? as usize).copied();
        let profile = profile.ok_or(DecodeError::Range("a profile's number"))?;
        let body = self.old.content(from.bytes()?);
        let (front, row) = item.split_at(item.len() - from.remaining());
        // A row starts with the slot and the serial, which are also the key of the body's row.
        let key = from.take(12)?;
        self.hash(kind::BODY, key, &body.to_le_bytes(), &body.to_le_bytes());
        let converted = convert_record(row)?;
        self.hash(kind::RECORD, &profile.to_le_bytes(), row, &converted);
        Ok([front, &converted].concat())
    }

    /// Adds a row to both digests. `prefix` precedes both of its encodings.
    fn hash(&mut self, kind: u8, prefix: &[u8], old: &[u8], new: &[u8]) {
        for (digest, bytes) in [(&mut self.old, old), (&mut self.new, new)] {
            digest.row(Sign::Add, kind, |out| {
                out.raw(prefix);
                out.raw(bytes);
            });
        }
    }
}

/// Converts a record's row, without its body.
fn convert_record(row: &[u8]) -> Result<Vec<u8>, DecodeError> {
    /// The bytes that precede the flags.
    const FLAGS_AT: usize = 57;
    let mut converted = row.to_vec();
    let mut from = Cursor::new(row);
    from.take(FLAGS_AT)?;
    let flags = from.u8()?;
    let phase_bytes = match from.u8()? {
        phase::WAITING => 9,
        phase::READY => shift_sequence(&mut converted, FLAGS_AT + 2).map(|()| 8)?,
        phase::RUNNING | phase::SCHEDULED => 0,
        phase::DONE => 1,
        other => return Err(DecodeError::Tag("a phase", other)),
    };
    from.take(phase_bytes)?;
    if flags & flag::RECURRING != 0 && has_last_run(&mut from)? {
        // The last run ends the row. It gained a fencing token and two times, which are unknown.
        converted.raw(&[0; 10]);
    }
    Ok(converted)
}

/// Reads a schedule up to the flag of its optional last run.
fn has_last_run(from: &mut Cursor<'_>) -> Result<bool, DecodeError> {
    from.option(read_recurrence)?;
    let _revision = from.u32()?;
    let _next_and_last_fire_time = (from.option(Cursor::time)?, from.option(Cursor::time)?);
    let _runs = from.u32()?;
    let _last_success_and_failure = (from.option(Cursor::time)?, from.option(Cursor::time)?);
    let _failures = from.u32()?;
    from.flag()
}

/// Moves the queue position at byte `at` into the range that level 1 uses.
fn shift_sequence(bytes: &mut [u8], at: usize) -> Result<(), DecodeError> {
    let field = bytes.get_mut(at..).and_then(|rest| rest.first_chunk_mut::<8>());
    let field = field.ok_or(DecodeError::Truncated)?;
    let shifted = u64::from_le_bytes(*field).checked_add(SEQUENCE_SHIFT);
    *field = shifted.ok_or(DecodeError::Range("a queue position"))?.to_le_bytes();
    Ok(())
}
