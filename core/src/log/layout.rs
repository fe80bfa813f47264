//! Encodes and decodes segment headers and log records, as specified in docs/internals/storage.md.

use alloc::vec::Vec;

use bytes::{BufMut, Bytes};

use super::{LogMetadata, Persist};
use crate::consensus::{HardState, LogEntry, Membership, SnapshotMeta};
use crate::cursor;
use crate::id::{ClusterId, GroupId, Incarnation, NodeId};

/// The size of a segment header, and so the offset of the first record.
pub(super) const HEADER_BYTES: u64 = 4096;
/// The size of a record's fixed fields, which precede its metadata and entries.
pub(super) const RECORD_HEAD: usize = 80;
/// The size of an entry's fixed fields, which precede its data.
const ENTRY_HEAD: usize = 24;
/// Records are padded to a multiple of this size.
pub(super) const ALIGN: usize = 8;
const MAGIC: &[u8; 8] = b"DTASKLOG";

/// A log format that this release reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogVersion {
    /// Written by release a33e213. It stores raft-rs's lists of node ids in place of `Membership`.
    Legacy,
    /// The only format that this release writes.
    Current,
}

impl LogVersion {
    pub(super) const fn version(self) -> u32 {
        match self {
            Self::Legacy => 1,
            Self::Current => 2,
        }
    }
}

/// The kinds of record. They are part of the disk format: never change or reuse a number.
mod record_tag {
    pub(super) const PLAIN: u8 = 0;
    pub(super) const OPENING: u8 = 1;
    pub(super) const FORMED: u8 = 2;
    pub(super) const COMPACTED: u8 = 3;
    pub(super) const RESET: u8 = 4;
}

/// The kinds of entry, which are also part of the disk format.
mod entry_tag {
    pub(super) const NORMAL: u32 = 0;
    pub(super) const CONF_CHANGE: u32 = 1;
}

/// The node that a log belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogIdentity {
    pub group: GroupId,
    pub node: NodeId,
    /// Distinguishes this data directory from earlier ones of the same node (P4.1).
    pub incarnation: Incarnation,
}

/// The cluster id and the founders with their incarnations.
pub(super) type Founding = (ClusterId, Vec<(NodeId, Incarnation)>);

/// A segment's header. It holds the log's state at the start of the segment, so that older segments
/// can be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) seed: u32,
    pub(super) number: u64,
    pub(super) identity: LogIdentity,
    pub(super) boot_count: u64,
    pub(super) base: u64,
    pub(super) len: u64,
    pub(super) hard_state: HardState,
    pub(super) snapshot: SnapshotMeta,
    pub(super) last_index: u64,
    pub(super) formed: Option<Founding>,
}

/// The fields that chain a record to its predecessor. `seed` is the previous record's CRC, `offset`
/// is this record's log offset, and the log was synced up to `durable` when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordLink {
    pub(super) seed: u32,
    pub(super) group: GroupId,
    pub(super) boot_count: u64,
    pub(super) offset: u64,
    pub(super) durable: u64,
}

/// A record's content. `Opening` is the first record after each start of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RecordBody {
    Opening,
    Persist { metadata: Option<LogMetadata>, entries: Vec<LogEntry> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogRecord {
    pub(super) len: usize,
    pub(super) crc: u32,
    pub(super) link: RecordLink,
    pub(super) hard_state: HardState,
    pub(super) body: RecordBody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    Corrupt,
    Version(u32),
}

impl SegmentHeader {
    /// Encodes the header, padded to `HEADER_BYTES`.
    pub(super) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(HEADER_BYTES as usize);
        out.put_slice(MAGIC);
        out.put_u32_le(LogVersion::Current.version());
        out.put_u64_le(0); // padding and CRC, set below
        out.put_u32_le(self.seed);
        out.put_u64_le(self.number);
        out.put_u64_le(self.identity.group.0);
        out.put_u64_le(self.identity.node.0);
        out.put_u64_le(self.identity.incarnation.0);
        out.put_u64_le(self.boot_count);
        out.put_u64_le(self.base);
        out.put_u64_le(self.len);
        put_hard_state(&mut out, self.hard_state);
        out.put_u64_le(self.snapshot.index);
        out.put_u64_le(self.snapshot.term);
        out.put_u64_le(self.last_index);
        let none = (ClusterId(0), Vec::new());
        put_formed(&mut out, self.formed.as_ref().unwrap_or(&none));
        self.snapshot.members.put(&mut out);
        assert!(out.len() <= HEADER_BYTES as usize, "{} members fit a header", out.len());
        out.resize(HEADER_BYTES as usize, 0);
        let crc = crc32c::crc32c(&out);
        out[16..20].copy_from_slice(&crc.to_le_bytes());
        out.into()
    }

    pub(super) fn decode(bytes: &[u8], format: LogVersion) -> Result<Self, HeaderError> {
        Self::parse(bytes, format).ok_or(HeaderError::Corrupt)?
    }

    fn parse(bytes: &[u8], format: LogVersion) -> Option<Result<Self, HeaderError>> {
        let bytes = bytes.get(..HEADER_BYTES as usize)?;
        let version = FieldReader(&bytes[8..]).u32()?;
        let crc = FieldReader(&bytes[16..]).u32()?;
        if bytes.get(..8)? != MAGIC {
            return None;
        }
        let sum = crc32c::crc32c(&bytes[..16]);
        let sum = crc32c::crc32c_append(crc32c::crc32c_append(sum, &[0; 4]), &bytes[20..]);
        if sum != crc {
            return None;
        }
        if version != format.version() {
            return Some(Err(HeaderError::Version(version)));
        }
        let mut at = FieldReader(&bytes[20..]);
        let mut header = Self {
            seed: at.u32()?,
            number: at.u64()?,
            identity: LogIdentity {
                group: GroupId(at.u64()?),
                node: NodeId(at.u64()?),
                incarnation: Incarnation(at.u64()?),
            },
            boot_count: at.u64()?,
            base: at.u64()?,
            len: at.u64()?,
            hard_state: at.hard_state()?,
            ..Self::default()
        };
        header.snapshot.index = at.u64()?;
        header.snapshot.term = at.u64()?;
        header.last_index = at.u64()?;
        header.formed = Some(at.formed()?).filter(|(_, voters)| !voters.is_empty());
        header.snapshot.members = at.members(format, header.formed.as_ref())?;
        Some(Ok(header))
    }
}

/// Appends a record to `out`; returns its CRC.
pub(super) fn put_record(
    out: &mut Vec<u8>,
    link: RecordLink,
    persist: Option<&Persist>,
    fallback: HardState,
) -> u32 {
    let start = out.len();
    let hard_state = persist.map_or(fallback, |persist| persist.hard_state);
    let entries = persist.map_or(&[][..], |persist| &persist.entries);
    out.put_u64_le(0); // length and CRC, set below
    out.put_u32_le(link.seed);
    out.put_u32_le(entries.len() as u32);
    out.put_u64_le(link.group.0);
    out.put_u64_le(link.boot_count);
    out.put_u64_le(link.offset);
    out.put_u64_le(link.durable);
    put_hard_state(out, hard_state);
    out.put_u64_le(0); // kind and length of the metadata, set below
    let kind = match persist {
        None => record_tag::OPENING,
        Some(persist) => put_metadata(out, persist.metadata.as_ref()),
    };
    let metadata_len = (out.len() - start - RECORD_HEAD) as u32;
    out[start + 72] = kind;
    out[start + 76..start + 80].copy_from_slice(&metadata_len.to_le_bytes());
    for entry in entries {
        out.put_u64_le(entry.index);
        out.put_u64_le(entry.term);
        out.put_u32_le(entry.data.len() as u32);
        out.put_u32_le(if entry.conf_change { entry_tag::CONF_CHANGE } else { entry_tag::NORMAL });
        out.put_slice(&entry.data);
    }
    let len = (out.len() - start).next_multiple_of(ALIGN);
    out.resize(start + len, 0);
    let record = &mut out[start..];
    record[..4].copy_from_slice(&(len as u32).to_le_bytes());
    let crc = record_crc(record, link.seed);
    record[4..8].copy_from_slice(&crc.to_le_bytes());
    crc
}

pub(super) fn record_len(persist: &Persist) -> u64 {
    let metadata = match &persist.metadata {
        None => 0,
        Some(LogMetadata::Formed { voters, .. }) => 16 + 16 * voters.len(),
        Some(LogMetadata::Compacted(meta) | LogMetadata::Reset(meta)) => {
            16 + meta.members.encoded_len()
        }
    };
    let entries: usize = persist.entries.iter().map(|entry| ENTRY_HEAD + entry.data.len()).sum();
    (RECORD_HEAD + metadata + entries).next_multiple_of(ALIGN) as u64
}

/// Checks the length and CRC of the record at the start of `bytes`, and returns its link, CRC and
/// length. Returns `None` for any invalid input.
pub(super) fn verify_record(bytes: &[u8]) -> Option<(RecordLink, u32, usize)> {
    let len = FieldReader(bytes).u32()? as usize;
    if len < RECORD_HEAD || !len.is_multiple_of(ALIGN) {
        return None;
    }
    let record = bytes.get(..len)?;
    let mut at = FieldReader(&record[4..]);
    let crc = at.u32()?;
    let link = at.link()?;
    (record_crc(record, link.seed) == crc).then_some((link, crc, len))
}

/// Decodes a record, or returns `None` if it is invalid. `formed` is what the log has recorded so
/// far about the cluster's founders.
pub(super) fn read_record(
    bytes: &[u8],
    format: LogVersion,
    formed: Option<&Founding>,
) -> Option<LogRecord> {
    let (link, crc, len) = verify_record(bytes)?;
    let record = &bytes[..len];
    let count = FieldReader(&record[12..]).u32()? as usize;
    let mut at = FieldReader(&record[48..]);
    let hard_state = at.hard_state()?;
    let kind = at.u32()? as u8;
    let metadata_len = at.u32()? as usize;
    let mut metadata = FieldReader(at.take(metadata_len)?);
    let metadata = match kind {
        record_tag::OPENING => {
            return Some(LogRecord { len, crc, link, hard_state, body: RecordBody::Opening });
        }
        record_tag::PLAIN => None,
        record_tag::FORMED => {
            let (cluster, voters) = metadata.formed()?;
            Some(LogMetadata::Formed { cluster, voters })
        }
        record_tag::COMPACTED => Some(LogMetadata::Compacted(metadata.meta(format, formed)?)),
        record_tag::RESET => Some(LogMetadata::Reset(metadata.meta(format, formed)?)),
        _ => return None,
    };
    let mut entries = Vec::with_capacity(count.min(len / ENTRY_HEAD));
    for _ in 0..count {
        let (index, term) = (at.u64()?, at.u64()?);
        let (size, kind) = (at.u32()? as usize, at.u32()?);
        let data = Bytes::copy_from_slice(at.take(size)?);
        entries.push(LogEntry { index, term, conf_change: kind == entry_tag::CONF_CHANGE, data });
    }
    Some(LogRecord { len, crc, link, hard_state, body: RecordBody::Persist { metadata, entries } })
}

fn record_crc(record: &[u8], seed: u32) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &record[..4]), &record[8..])
}

fn put_hard_state(out: &mut Vec<u8>, state: HardState) {
    out.put_u64_le(state.term);
    out.put_u64_le(state.vote);
    out.put_u64_le(state.commit);
}

fn put_metadata(out: &mut Vec<u8>, metadata: Option<&LogMetadata>) -> u8 {
    match metadata {
        None => record_tag::PLAIN,
        Some(LogMetadata::Formed { cluster, voters }) => {
            put_formed(out, &(*cluster, voters.clone()));
            record_tag::FORMED
        }
        Some(LogMetadata::Compacted(meta)) => {
            put_meta(out, meta);
            record_tag::COMPACTED
        }
        Some(LogMetadata::Reset(meta)) => {
            put_meta(out, meta);
            record_tag::RESET
        }
    }
}

fn put_formed(out: &mut Vec<u8>, (cluster, voters): &Founding) {
    out.put_u64_le(cluster.0);
    out.put_u32_le(voters.len() as u32);
    out.put_u32_le(0);
    for (id, incarnation) in voters {
        out.put_u64_le(id.0);
        out.put_u64_le(incarnation.0);
    }
}

fn put_meta(out: &mut Vec<u8>, meta: &SnapshotMeta) {
    out.put_u64_le(meta.index);
    out.put_u64_le(meta.term);
    meta.members.put(out);
}

/// A reader whose methods return `None` at the end of the input.
struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, tail) = self.0.split_at_checked(len)?;
        self.0 = tail;
        Some(head)
    }

    fn u32(&mut self) -> Option<u32> {
        let (head, tail) = self.0.split_first_chunk::<4>()?;
        self.0 = tail;
        Some(u32::from_le_bytes(*head))
    }

    fn u64(&mut self) -> Option<u64> {
        let (head, tail) = self.0.split_first_chunk::<8>()?;
        self.0 = tail;
        Some(u64::from_le_bytes(*head))
    }

    fn link(&mut self) -> Option<RecordLink> {
        let seed = self.u32()?;
        let _entries = self.u32()?;
        Some(RecordLink {
            seed,
            group: GroupId(self.u64()?),
            boot_count: self.u64()?,
            offset: self.u64()?,
            durable: self.u64()?,
        })
    }

    fn hard_state(&mut self) -> Option<HardState> {
        Some(HardState { term: self.u64()?, vote: self.u64()?, commit: self.u64()? })
    }

    fn formed(&mut self) -> Option<Founding> {
        let cluster = ClusterId(self.u64()?);
        let count = self.u32()?;
        self.u32()?;
        let mut voters = Vec::new();
        for _ in 0..count {
            voters.push((NodeId(self.u64()?), Incarnation(self.u64()?)));
        }
        Some((cluster, voters))
    }

    fn meta(&mut self, format: LogVersion, formed: Option<&Founding>) -> Option<SnapshotMeta> {
        let (index, term) = (self.u64()?, self.u64()?);
        Some(SnapshotMeta { index, term, members: self.members(format, formed)? })
    }

    fn members(&mut self, format: LogVersion, formed: Option<&Founding>) -> Option<Membership> {
        if format == LogVersion::Legacy {
            return self.legacy_members(formed);
        }
        let mut from = cursor::Cursor::new(self.0);
        let members = Membership::read(&mut from).ok()?;
        self.take(self.0.len() - from.remaining())?;
        Some(members)
    }

    /// Reads the membership of format 1: the lengths of four lists, a flag of 8 bytes, and the ids.
    /// a33e213 could not change members, so the voters are the founders and the other lists are empty.
    fn legacy_members(&mut self, formed: Option<&Founding>) -> Option<Membership> {
        let count = self.u32()?;
        let only_voters = self.take(3 * 4 + 8)?.iter().all(|byte| *byte == 0);
        if count == 0 {
            return only_voters.then(Membership::default);
        }
        let voters: Vec<u64> = (0..count).map(|_| self.u64()).collect::<Option<_>>()?;
        let (_, founders) = formed?;
        let same =
            founders.len() == voters.len() && founders.iter().all(|(id, _)| voters.contains(&id.0));
        (only_voters && same).then(|| Membership::from_founders(founders))
    }
}
