//! Reads the committed entries of a log one segment at a time, for `dtask replay`.
//!
//! It checks records and handles truncations with the code of recovery. An entry is returned only
//! once a record's commit index covers it, because a later segment may still overwrite it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{ExpectedOwner, LogReplay, RecoverError, corrupt, read_header};
use crate::consensus::{LogEntry, LogMetadata, SnapshotMeta};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::log::layout::{HEADER_BYTES, LogIdentity, LogVersion, RecordBody, SegmentHeader};
use crate::seeded_bugs::Bug;

const INCOMPLETE: &str = "a synced record is incomplete";

/// The fields of a segment's header that tell a reader whether it needs the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentStart {
    pub identity: LogIdentity,
    /// The index of the last entry before this segment.
    pub last_index: u64,
    /// The length of the file.
    pub len: u64,
    format: LogVersion,
}

impl SegmentStart {
    /// The number of leading bytes that [`Self::decode`] needs.
    pub const BYTES: u64 = HEADER_BYTES;

    /// Returns `None` if the header is damaged or has an unknown format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        [LogVersion::Current, LogVersion::Legacy].into_iter().find_map(|format| {
            let SegmentHeader { identity, last_index, len, .. } =
                SegmentHeader::decode(bytes, format).ok()?;
            Some(Self { identity, last_index, len, format })
        })
    }
}

/// Reads one segment, and carries its uncommitted entries over to the next one.
pub struct SegmentReader {
    number: u64,
    bytes: Vec<u8>,
    /// The file offset of the next record.
    at: usize,
    log: LogReplay,
    committed: VecDeque<LogEntry>,
    /// The highest index that is known to be committed and has been read.
    released: u64,
    snapshots: Vec<SnapshotMeta>,
    is_at_hole: bool,
}

impl SegmentReader {
    /// Starts to read segment `number`. If `previous` has read the segment before it to its end,
    /// the two must form one chain. Any other `previous` is dropped with its uncommitted entries.
    pub fn open(number: u64, bytes: Vec<u8>, previous: Option<Self>) -> Result<Self, RecoverError> {
        let start = SegmentStart::decode(&bytes);
        let format = start.map_or(LogVersion::Current, |start| start.format);
        let LogIdentity { group, node, .. } = start.map(|start| start.identity).unwrap_or_default();
        let owner = ExpectedOwner { group, node, others: Vec::new() };
        let header = read_header(number, &bytes, format, &owner)?;
        let (log, released) = match previous.filter(|it| it.number + 1 == number) {
            Some(it) if (it.log.tail.offset, it.log.tail.seed) != (header.base, header.seed) => {
                return Err(corrupt(it.number, it.at as u64, INCOMPLETE));
            }
            Some(it) => (LogReplay { format, ..it.log }, it.released),
            None => (LogReplay::new(format, &header), 0),
        };
        let (at, snapshots) = (HEADER_BYTES as usize, alloc::vec![header.snapshot]);
        let committed = VecDeque::new();
        Ok(Self { number, bytes, at, log, committed, released, snapshots, is_at_hole: false })
    }

    /// Returns the next committed entry, or `None` after the segment's last complete record.
    pub fn next_entry(&mut self) -> Result<Option<LogEntry>, RecoverError> {
        self.is_at_hole = false;
        while self.committed.is_empty() {
            let at = self.at as u64;
            let Some(record) = self.log.next_record(&self.bytes, self.at) else {
                self.is_at_hole = self.log.was_durable(&self.bytes, self.at);
                let hole = self.is_at_hole.then(|| corrupt(self.number, at, INCOMPLETE));
                return hole.map_or(Ok(None), Err);
            };
            let record = record.ok_or_else(|| corrupt(self.number, at, "unreadable record"))?;
            let metadata = match &record.body {
                RecordBody::Persist { metadata, .. } => metadata.clone(),
                RecordBody::Opening => None,
            };
            if let Some(LogMetadata::Compacted(meta)) = &metadata {
                // The record discards these entries, and may be the first to show their commit.
                self.release(meta.index);
            }
            let end = self.at + record.len;
            self.log.apply_record(self.number, end, record)?;
            if self.log.entries.front().is_some_and(|entry| entry.index <= self.released) {
                return Err(corrupt(self.number, at, "a committed entry is overwritten"));
            }
            if let Some(LogMetadata::Compacted(meta) | LogMetadata::Reset(meta)) = metadata {
                self.snapshots.push(meta);
            }
            self.at = end;
            let commit = self.log.tail.hard_state.commit;
            self.release(if Bug::ReplayAppliesUncommitted.is_on() { u64::MAX } else { commit });
        }
        Ok(self.committed.pop_front())
    }

    fn release(&mut self, commit: u64) {
        while let Some(entry) = self.log.entries.pop_front_if(|entry| entry.index <= commit) {
            (self.released, self.log.below) = (entry.index, entry.index);
            self.committed.push_back(entry);
        }
    }

    /// Whether reading failed at an invalid record that a valid one follows. Only after this error
    /// may reading be tried again.
    pub const fn is_at_hole(&self) -> bool {
        self.is_at_hole
    }

    /// Replaces the segment's content with a newer copy and returns the old one. Reading continues
    /// at the same offset.
    pub const fn replace_bytes(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        core::mem::replace(&mut self.bytes, bytes)
    }

    /// Whether the entries have log format 1, and need `State::convert_legacy_entry`.
    pub fn is_legacy(&self) -> bool {
        self.log.format == LogVersion::Legacy
    }

    /// The cluster id and the founders, once the log has recorded them.
    pub const fn formed(&self) -> Option<&(ClusterId, Vec<(NodeId, Incarnation)>)> {
        self.log.tail.formed.as_ref()
    }

    /// Removes and returns the snapshots that the header and the records so far have named.
    pub fn take_snapshots(&mut self) -> Vec<SnapshotMeta> {
        core::mem::take(&mut self.snapshots)
    }

    /// The number of entries that have been read and are not known to be committed.
    pub fn uncommitted(&self) -> usize {
        self.log.entries.len()
    }
}
