//! Reads the committed entries of all segments in order, with one segment in memory at a time.
//!
//! A missing segment or a received snapshot shows as a jump in the indexes.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use dtask_core::consensus::{LogEntry, SnapshotMeta};
use dtask_core::id::{ClusterId, Incarnation, NodeId};
use dtask_core::log::{DataFile, SegmentReader, SegmentStart};
use dtask_core::state::State;

use super::{LogFiles, ReplayError};

pub(super) struct CommittedLog<'f> {
    files: &'f dyn LogFiles,
    /// The segments that have not been opened, each with the last index before it if its header is
    /// readable.
    unread: VecDeque<(u64, Option<u64>)>,
    current: Option<(u64, SegmentReader)>,
    /// The snapshots that the log has named so far, whether or not their files were kept.
    pub(super) snapshots: BTreeMap<u64, SnapshotMeta>,
}

impl<'f> CommittedLog<'f> {
    /// Reads the headers of `segments`, which are in ascending order.
    pub(super) fn new(files: &'f dyn LogFiles, segments: &[u64]) -> Result<Self, ReplayError> {
        let (mut unread, mut first) = (VecDeque::new(), None);
        for &number in segments {
            let name = DataFile::Segment(number);
            let Some(mut file) = files.open(name)? else { continue };
            let mut header = Vec::new();
            file.read(SegmentStart::BYTES, &mut header)?;
            let start = SegmentStart::decode(&header);
            if let Some(start) = start {
                let (other, identity) = *first.get_or_insert((name, start.identity));
                if identity != start.identity {
                    return Err(ReplayError::MixedLogs { one: other.name(), other: name.name() });
                }
            }
            unread.push_back((number, start.map(|start| start.last_index)));
        }
        Ok(Self { files, unread, current: None, snapshots: BTreeMap::new() })
    }

    /// Skips the segments that are not needed for the entries after `index`.
    pub(super) fn seek(&mut self, index: u64) {
        let precedes = |(_, last): &(u64, Option<u64>)| last.is_some_and(|last| last <= index);
        let needed = self.unread.iter().rposition(precedes).unwrap_or(0);
        self.unread.drain(..needed);
    }

    /// Returns the next committed entry, or `None` at the end of the log.
    pub(super) fn next_entry(&mut self) -> Result<Option<LogEntry>, ReplayError> {
        loop {
            if let Some(entry) = self.next_of_segment()? {
                return Ok(Some(entry));
            }
            let Some((number, _)) = self.unread.pop_front() else { return Ok(None) };
            let previous = self.current.as_mut().map(|(_, it)| it.replace_bytes(Vec::new()));
            if let Some(bytes) = read_segment(self.files, number, previous.unwrap_or_default())? {
                let previous = self.current.take().map(|(_, reader)| reader);
                self.current = Some((number, SegmentReader::open(number, bytes, previous)?));
            }
        }
    }

    fn next_of_segment(&mut self) -> Result<Option<LogEntry>, ReplayError> {
        let Some((number, reader)) = &mut self.current else { return Ok(None) };
        let mut next = reader.next_entry();
        // A running node may have appended records while the file was being read. The copy then has
        // a hole before a later record. It is damage only if a new copy has the same hole.
        while reader.is_at_hole() {
            let buffer = reader.replace_bytes(Vec::new());
            let Some(bytes) = read_segment(self.files, *number, buffer)? else { break };
            reader.replace_bytes(bytes);
            if core::mem::replace(&mut next, reader.next_entry()) == next {
                break;
            }
        }
        self.snapshots.extend(reader.take_snapshots().into_iter().map(|meta| (meta.index, meta)));
        let mut entry = next?;
        if let Some(entry) = entry.as_mut().filter(|_| reader.is_legacy()) {
            entry.data = State::convert_legacy_entry(&entry.data);
        }
        Ok(entry)
    }

    /// The cluster id and the founders, once the log has recorded them.
    pub(super) fn formed(&self) -> Option<&(ClusterId, Vec<(NodeId, Incarnation)>)> {
        self.current.as_ref()?.1.formed()
    }

    pub(super) fn uncommitted(&self) -> u64 {
        self.current.as_ref().map_or(0, |(_, reader)| reader.uncommitted() as u64)
    }

    pub(super) fn segments_left(&self) -> usize {
        self.unread.len()
    }
}

/// Reads a segment into `buffer`, or returns `None` if the file is gone. It reads at most one byte
/// more than the header declares, so that a large damaged file takes no memory.
fn read_segment(
    files: &dyn LogFiles,
    number: u64,
    mut buffer: Vec<u8>,
) -> Result<Option<Vec<u8>>, ReplayError> {
    let Some(mut file) = files.open(DataFile::Segment(number))? else { return Ok(None) };
    buffer.clear();
    file.read(SegmentStart::BYTES, &mut buffer)?;
    if let Some(start) = SegmentStart::decode(&buffer) {
        file.read(start.len.saturating_sub(SegmentStart::BYTES) + 1, &mut buffer)?;
    }
    Ok(Some(buffer))
}
