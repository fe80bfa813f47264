//! Recovers the Raft log from its segment files at startup (P4.2–P4.4).
//!
//! Recovery follows the chain of record checksums. It discards a torn write at the end. If
//! acknowledged data is corrupt, it returns an error and the node does not start.

mod reader;

pub use reader::{SegmentReader, SegmentStart};

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use super::disk::DataFile;
use super::layout::{HEADER_BYTES, HeaderError, LogRecord, LogVersion, RecordBody, SegmentHeader};
use super::tail::{LogTail, Segment};
use super::{LogMetadata, Persist, Recovered, layout};
use crate::consensus::{HardState, LogEntry, SnapshotMeta};
use crate::id::{GroupId, NodeId};
use crate::limits::{NUMBER_MAX, TERM_MAX};
use crate::member::REPLACE;
use crate::seeded_bugs::Bug;

/// The identity that the starting node expects to find in its data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedOwner {
    pub group: GroupId,
    /// The configured node id, or zero for any. The id in the directory takes precedence, because a
    /// node that joined keeps the id that it was assigned.
    pub node: NodeId,
    /// The configured peers. Finding one of their directories is an operator's mistake.
    pub others: Vec<NodeId>,
}

/// A successfully recovered log, which `LogWriter::open` can continue.
#[derive(Clone, Debug, PartialEq)]
pub struct RecoveredLog {
    /// `snapshot` is left empty, and the host reads the snapshot file into it.
    pub recovered: Recovered,
    /// Obsolete files, which `LogWriter::open` removes.
    pub obsolete_files: Vec<DataFile>,
    pub(super) tail: LogTail,
}

/// The reason why a data directory cannot be used. Each message tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoverError {
    #[error(
        "this data directory belongs to node {found}, not to node {expected}; give each node its \
         own directory, or start with --id {found}"
    )]
    OtherNode { found: NodeId, expected: NodeId },
    #[error("this data directory belongs to group {found}, not to group {expected}")]
    OtherGroup { found: GroupId, expected: GroupId },
    #[error(
        "{file} has format version {version}, but this release reads only versions 1 and 2; start \
         the release that wrote it"
    )]
    Version { file: String, version: u32 },
    /// Acknowledged data cannot be read back.
    #[error("{file} is corrupt at byte {at} ({what}), so this node cannot start; {REPLACE}")]
    Corrupt { file: String, at: u64, what: &'static str },
    #[error("{file} is missing from the Raft log; {REPLACE}")]
    Missing { file: String },
}

/// Recovers the log from the content of its `segments` and the names of all `others` in the
/// directory. Returns `None` if there is no log, which means that the node is new.
pub fn recover(
    owner: &ExpectedOwner,
    segments: &BTreeMap<u64, impl AsRef<[u8]>>,
    others: &[DataFile],
) -> Result<Option<RecoveredLog>, RecoverError> {
    recover_as(LogVersion::Current, owner, segments, others)
}

/// Like [`recover`], for a log whose segments all have the given format.
pub(super) fn recover_as(
    format: LogVersion,
    owner: &ExpectedOwner,
    segments: &BTreeMap<u64, impl AsRef<[u8]>>,
    others: &[DataFile],
) -> Result<Option<RecoveredLog>, RecoverError> {
    let Some((&newest, _)) = segments.last_key_value() else {
        // A snapshot without a log: the log was lost.
        return match others.iter().find(|file| matches!(file, DataFile::Snapshot(_))) {
            Some(_) => Err(RecoverError::Missing { file: DataFile::Segment(1).name() }),
            None => Ok(None),
        };
    };
    let mut oldest = newest;
    while oldest > 1 && segments.contains_key(&(oldest - 1)) {
        oldest -= 1;
    }
    let mut headers = Vec::new();
    for (number, bytes) in segments.range(oldest..) {
        headers.push(read_header(*number, bytes.as_ref(), format, owner)?);
    }
    let mut replay = LogReplay::new(format, &headers[0]);
    for (i, (number, bytes)) in segments.range(oldest..).enumerate() {
        replay.segment(*number, bytes.as_ref(), &headers[i], headers.get(i + 1))?;
    }
    let mut obsolete_files: Vec<DataFile> =
        segments.range(..oldest).map(|(number, _)| DataFile::Segment(*number)).collect();
    let kept = DataFile::Snapshot(replay.tail.snapshot.index);
    if replay.tail.snapshot.index != 0 && !others.contains(&kept) {
        return Err(RecoverError::Missing { file: kept.name() });
    }
    obsolete_files.extend(others.iter().filter(|file| **file != kept));
    replay.finish(obsolete_files).map(Some)
}

fn read_header(
    number: u64,
    bytes: &[u8],
    format: LogVersion,
    owner: &ExpectedOwner,
) -> Result<SegmentHeader, RecoverError> {
    let file = || DataFile::Segment(number).name();
    let header = match SegmentHeader::decode(bytes, format) {
        Ok(header) => header,
        Err(HeaderError::Version(version)) => {
            return Err(RecoverError::Version { file: file(), version });
        }
        Err(HeaderError::Corrupt) => return Err(corrupt(number, 0, "the header is incomplete")),
    };
    let found = header.identity;
    if found.node != owner.node && owner.others.contains(&found.node) {
        return Err(RecoverError::OtherNode { found: found.node, expected: owner.node });
    }
    if found.group != owner.group {
        return Err(RecoverError::OtherGroup { found: found.group, expected: owner.group });
    }
    if header.number != number {
        return Err(corrupt(number, 24, "the segment number does not match the file name"));
    }
    if header.len != bytes.len() as u64 {
        return Err(corrupt(number, 72, "the length does not match the header"));
    }
    let numbers = [number, header.boot_count, header.base, header.last_index];
    if number == 0
        || numbers.iter().any(|number| *number > NUMBER_MAX)
        || !in_range(&header.hard_state)
        || !is_valid_meta(&header.snapshot)
    {
        return Err(corrupt(number, 24, OUT_OF_RANGE));
    }
    if header.last_index < header.snapshot.index {
        // Entries appended to this log would not follow the snapshot.
        return Err(corrupt(number, 120, "the log ends before its snapshot"));
    }
    Ok(header)
}

/// Replays the chain of records, one segment after another.
struct LogReplay {
    format: LogVersion,
    tail: LogTail,
    /// The entries read so far, which start after `below`.
    entries: VecDeque<LogEntry>,
    /// The index before `entries`. Earlier entries were in segments that have been removed.
    below: u64,
}

impl LogReplay {
    fn new(format: LogVersion, first: &SegmentHeader) -> Self {
        Self {
            format,
            tail: LogTail {
                identity: first.identity,
                boot_count: first.boot_count,
                seed: first.seed,
                offset: first.base,
                segments: VecDeque::new(),
                base: first.base,
                len: first.len,
                hard_state: first.hard_state,
                snapshot: first.snapshot.clone(),
                last_index: first.last_index,
                formed: first.formed.clone(),
            },
            entries: VecDeque::new(),
            below: first.last_index,
        }
    }

    /// Replays one segment. `next` is the following segment's header.
    fn segment(
        &mut self,
        number: u64,
        bytes: &[u8],
        header: &SegmentHeader,
        next: Option<&SegmentHeader>,
    ) -> Result<(), RecoverError> {
        if (header.base, header.seed) != (self.tail.offset, self.tail.seed)
            || header.identity != self.tail.identity
        {
            return Err(corrupt(number, 20, "the segment does not continue the previous one"));
        }
        self.tail.segments.push_back(Segment { number, highest: 0 });
        (self.tail.base, self.tail.len) = (header.base, header.len);
        let mut at = HEADER_BYTES as usize;
        while let Some(record) = self.next_record(bytes, at) {
            let record = record.ok_or_else(|| corrupt(number, at as u64, "unreadable record"))?;
            at += record.len;
            self.apply_record(number, at, record)?;
        }
        match next {
            // Upholds S25: every segment but the newest was fully synced.
            Some(next) if (next.base, next.seed) != (self.tail.offset, self.tail.seed) => {
                Err(corrupt(number, at as u64, "a synced record is incomplete"))
            }
            None if self.was_durable(bytes, at) => {
                Err(corrupt(number, at as u64, "a synced record is incomplete"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// The record at `at`, if it continues the chain. `Some(None)` means that it is undecodable.
    fn next_record(&self, bytes: &[u8], at: usize) -> Option<Option<LogRecord>> {
        let (link, ..) = layout::verify_record(bytes.get(at..)?)?;
        let continues = link.seed == self.tail.seed
            && link.offset == self.tail.offset
            && link.group == self.tail.identity.group
            // P4.2: records that an earlier boot left beyond a truncation must never reappear.
            && (link.boot_count == self.tail.boot_count || link.boot_count == self.tail.boot_count + 1);
        if !continues {
            return None;
        }
        let record = layout::read_record(&bytes[at..], self.format, self.tail.formed.as_ref());
        let Some(record) = record else { return Some(None) };
        let opens = record.body == RecordBody::Opening;
        (opens == (record.link.boot_count == self.tail.boot_count + 1)).then_some(Some(record))
    }

    /// Whether a valid record after `at` proves that the data at `at` had been synced.
    fn was_durable(&self, bytes: &[u8], at: usize) -> bool {
        let end = self.tail.offset;
        (at..bytes.len()).step_by(layout::ALIGN).any(|position| {
            // Compare the offset field first, which rules out almost every position cheaply.
            let own = end + (position - at) as u64;
            bytes.get(position + 32..position + 40) == Some(&own.to_le_bytes()[..])
                && layout::verify_record(&bytes[position..]).is_some_and(|(link, ..)| {
                    link.group == self.tail.identity.group
                        && (link.durable > end || Bug::TornWriteLooksCorrupt.is_on())
                })
        })
    }

    fn apply_record(
        &mut self,
        number: u64,
        end: usize,
        record: LogRecord,
    ) -> Result<(), RecoverError> {
        self.tail.seed = record.crc;
        self.tail.offset += record.len as u64;
        self.tail.boot_count = record.link.boot_count;
        let RecordBody::Persist { metadata, entries } = record.body else { return Ok(()) };
        let persist = Persist { n: 0, hard_state: record.hard_state, entries, metadata };
        let begin = end as u64 - record.len as u64;
        let valid = match &persist.metadata {
            None | Some(LogMetadata::Formed { .. }) => true,
            Some(LogMetadata::Compacted(meta) | LogMetadata::Reset(meta)) => is_valid_meta(meta),
        };
        let entries = &persist.entries;
        if !valid
            || !in_range(&persist.hard_state)
            || entries.iter().any(|entry| entry.index > NUMBER_MAX || entry.term > TERM_MAX)
        {
            return Err(corrupt(number, begin, OUT_OF_RANGE));
        }
        self.tail.apply(&persist);
        match &persist.metadata {
            None | Some(LogMetadata::Formed { .. }) => {}
            Some(LogMetadata::Compacted(meta)) => {
                self.below = self.below.max(meta.index);
                while self.entries.front().is_some_and(|entry| entry.index <= meta.index) {
                    self.entries.pop_front();
                }
            }
            Some(LogMetadata::Reset(meta)) => {
                self.entries.clear();
                self.below = meta.index;
            }
        }
        for entry in persist.entries {
            self.append(entry).map_err(|what| corrupt(number, begin, what))?;
        }
        Ok(())
    }

    fn append(&mut self, entry: LogEntry) -> Result<(), &'static str> {
        if entry.index <= self.tail.snapshot.index {
            return Err("an entry overlaps the snapshot");
        }
        while self.entries.back().is_some_and(|last| last.index >= entry.index) {
            self.entries.pop_back();
        }
        if self.entries.is_empty() && entry.index <= self.below {
            self.below = entry.index - 1;
        }
        let last = self.entries.back().map_or(self.below, |last| last.index);
        if entry.index != last + 1 {
            return Err("the entry indexes are not consecutive");
        }
        self.entries.push_back(entry);
        Ok(())
    }

    fn finish(self, obsolete_files: Vec<DataFile>) -> Result<RecoveredLog, RecoverError> {
        let Self { mut tail, mut entries, below, .. } = self;
        let snapshot = tail.snapshot.clone();
        let newest = tail.segments.back().map_or(1, |segment| segment.number);
        if below > snapshot.index {
            let oldest = tail.segments.front().map_or(1, |segment| segment.number);
            return Err(RecoverError::Missing { file: DataFile::Segment(oldest - 1).name() });
        }
        while entries.front().is_some_and(|entry| entry.index <= snapshot.index) {
            entries.pop_front();
        }
        if entries.front().is_some_and(|entry| entry.index != snapshot.index + 1) {
            // P4.3: entries that do not follow the snapshot are dropped.
            entries.clear();
        }
        let mut hard_state = tail.hard_state;
        hard_state.commit = hard_state.commit.max(snapshot.index);
        if hard_state.term < snapshot.term {
            (hard_state.term, hard_state.vote) = (snapshot.term, 0);
        }
        let last_index = snapshot.index + entries.len() as u64;
        if hard_state.commit > last_index {
            return Err(corrupt(newest, 0, "the log ends before the commit index"));
        }
        tail.hard_state = hard_state;
        tail.last_index = last_index;
        let recovered = Recovered {
            node: tail.identity.node,
            incarnation: tail.identity.incarnation,
            boot_count: tail.boot_count + 1,
            formed: tail.formed.clone(),
            hard_state,
            meta: (snapshot != SnapshotMeta::default()).then_some(snapshot),
            snapshot: Vec::new(),
            entries: entries.into(),
        };
        Ok(RecoveredLog { recovered, obsolete_files, tail })
    }
}

const OUT_OF_RANGE: &str = "an index or term is impossibly large";

fn in_range(state: &HardState) -> bool {
    state.term <= TERM_MAX && state.commit <= NUMBER_MAX
}

/// Whether `meta` is either the empty default or a plausible snapshot.
fn is_valid_meta(meta: &SnapshotMeta) -> bool {
    if meta.index == 0 {
        return *meta == SnapshotMeta::default();
    }
    meta.index <= NUMBER_MAX && (1..=TERM_MAX).contains(&meta.term) && meta.members.is_valid()
}

fn corrupt(number: u64, at: u64, what: &'static str) -> RecoverError {
    RecoverError::Corrupt { file: DataFile::Segment(number).name(), at, what }
}
