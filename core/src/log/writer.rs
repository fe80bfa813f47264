//! Turns [`Persist`]s into disk operations without performing any I/O. The writer tracks the end of
//! the log, starts new segments and decides which files are obsolete.

use alloc::vec::Vec;

use super::disk::{DataFile, DiskOp};
use super::layout::{self, HEADER_BYTES, LogIdentity, RECORD_HEAD, RecordLink, SegmentHeader};
use super::recover::RecoveredLog;
use super::{LogMetadata, Persist};
use crate::consensus::{HardState, SnapshotMeta};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::log::tail::{LogTail, Segment};
use crate::seeded_bugs::Bug;

/// Plans the disk operations that append to an open log.
#[derive(Clone, Debug)]
pub struct LogWriter {
    tail: LogTail,
    segment_bytes: u64,
    /// Everything before this log offset is known to be synced.
    durable: u64,
    /// The log offset just after the last idle marker of this boot.
    marked: u64,
    /// The length of the next segment's file, if it has been preallocated.
    spare: Option<u64>,
    /// The log offset at which the current snapshot replaced the previous one. `None` for the first
    /// snapshot of this boot and for one that was received from the leader.
    replaced_at: Option<u64>,
}

impl LogWriter {
    /// Creates the log of a new node: one segment that holds its identity. The node must send
    /// nothing until these operations are complete (P4.1).
    pub fn create(identity: LogIdentity, segment_bytes: u64) -> Vec<DiskOp> {
        Self::begin(SegmentHeader { identity, ..SegmentHeader::default() }, segment_bytes)
    }

    /// Replaces the still empty log of a joining node with one that records its assigned id and the
    /// cluster's founders (P13.5).
    pub fn join(
        before: &RecoveredLog,
        node: NodeId,
        (cluster, founders): (ClusterId, Vec<(NodeId, Incarnation)>),
        segment_bytes: u64,
    ) -> Vec<DiskOp> {
        let identity = LogIdentity { node, ..before.tail.identity };
        let later = before.tail.segments.iter().rev().filter(|segment| segment.number > 1);
        let mut ops: Vec<DiskOp> =
            later.map(|it| DiskOp::Remove { file: DataFile::Segment(it.number) }).collect();
        let header = SegmentHeader {
            identity,
            formed: Some((cluster, founders)),
            ..SegmentHeader::default()
        };
        ops.extend(Self::begin(header, segment_bytes));
        ops
    }

    /// Creates the log of a restored cluster's first node. The snapshot file for `meta` must
    /// already exist (P14.1).
    pub fn restore(
        identity: LogIdentity,
        formed: (ClusterId, Vec<(NodeId, Incarnation)>),
        meta: SnapshotMeta,
        segment_bytes: u64,
    ) -> Vec<DiskOp> {
        let hard_state = HardState { term: meta.term, vote: 0, commit: meta.index };
        let last_index = meta.index;
        let begin = SegmentHeader {
            identity,
            hard_state,
            snapshot: meta,
            last_index,
            ..SegmentHeader::default()
        };
        Self::begin(SegmentHeader { formed: Some(formed), ..begin }, segment_bytes)
    }

    fn begin(header: SegmentHeader, segment_bytes: u64) -> Vec<DiskOp> {
        let len = segment_bytes.max(HEADER_BYTES + RECORD_HEAD as u64);
        let header = SegmentHeader { number: 1, len, ..header };
        let mut ops = Vec::new();
        ops.push(DiskOp::Create { file: DataFile::SegmentTemp(1), len });
        install_segment(&header, &mut ops);
        ops
    }

    /// Opens a recovered log. It discards a torn write, starts a new boot with a synced opening
    /// record (P4.2) and removes obsolete files. Perform the returned operations and call
    /// [`Self::synced`] before using the log.
    pub fn open(found: &RecoveredLog, segment_bytes: u64) -> (Self, Vec<DiskOp>) {
        let mut writer = Self {
            tail: found.tail.clone(),
            segment_bytes,
            durable: found.tail.offset,
            marked: 0,
            spare: None,
            replaced_at: None,
        };
        let mut ops = Vec::new();
        for file in &found.obsolete_files {
            ops.push(DiskOp::Remove { file: *file });
        }
        // A name that is about to be reused must not refer to an old file after a crash. Also, a
        // process that was killed after a rename may have left it unsynced.
        if !(Bug::DirectoryNotSynced.is_on() && ops.is_empty()) {
            ops.push(DiskOp::SyncDir);
        }
        // Upholds S4: a killed process may have left records that were never synced. They count as
        // durable from here on, and the opening record's sync may be on another segment.
        ops.push(DiskOp::Sync { file: writer.current() });
        let mut buffer = WriteBuffer::default();
        writer.put(None, RECORD_HEAD as u64, &mut buffer, &mut ops);
        writer.flush_buffer(&mut buffer, &mut ops);
        writer.remove_obsolete(&[], &mut ops);
        (writer, ops)
    }

    /// Appends a batch of records. They are durable once `ops` are performed in order (P4.5).
    pub fn append(&mut self, batch: &[Persist], ops: &mut Vec<DiskOp>) {
        let mut buffer = WriteBuffer::default();
        let len: u64 = batch.iter().map(layout::record_len).sum();
        buffer.bytes.reserve(len as usize);
        let mut replaced = Vec::new();
        for persist in batch {
            let before = self.tail.snapshot.index;
            self.put(Some(persist), layout::record_len(persist), &mut buffer, ops);
            if self.tail.snapshot.index != before {
                let offset = self.tail.offset;
                replaced.push((before, self.replaced_at.map(|at| offset - at)));
                self.replaced_at = (before != 0).then_some(offset);
            }
            if matches!(persist.metadata, Some(LogMetadata::Reset(_))) {
                self.replaced_at = None;
            }
        }
        self.flush_buffer(&mut buffer, ops);
        if !replaced.is_empty() {
            self.remove_obsolete(&replaced, ops);
        }
        self.prepare_spare(ops);
    }

    /// Appends an empty marker record when the log becomes idle. It proves that the last batch was
    /// synced, so recovery can tell its corruption from a torn write (P4.2). Does nothing if the
    /// last record is already a marker.
    pub fn mark(&mut self, ops: &mut Vec<DiskOp>) {
        if self.marked == self.tail.offset {
            return;
        }
        let hard_state = self.tail.hard_state;
        let marker = Persist { n: 0, hard_state, entries: Vec::new(), metadata: None };
        self.append(core::slice::from_ref(&marker), ops);
        self.marked = self.tail.offset;
    }

    /// Continues the log in a new segment of at most `bytes`, or in the spare one, and returns its
    /// number. Upholds S158: the next snapshot then retires every entry so far, however small the
    /// log is.
    pub fn rotate(&mut self, bytes: u64, ops: &mut Vec<DiskOp>) -> u64 {
        let len = bytes.min(self.segment_bytes).max(HEADER_BYTES + RECORD_HEAD as u64);
        let number = self.roll(self.spare.unwrap_or(len), ops);
        // Replay needs a snapshot to start from once the older files have expired.
        self.replaced_at = None;
        self.remove_obsolete(&[], ops);
        number
    }

    pub const fn is_marked(&self) -> bool {
        self.marked == self.tail.offset
    }

    /// Records that all operations so far are complete. Later records carry this durable offset.
    pub const fn synced(&mut self) {
        self.durable = self.tail.offset;
    }

    pub const fn boot_count(&self) -> u64 {
        self.tail.boot_count
    }

    /// The total size of all records since the log was created.
    pub const fn offset(&self) -> u64 {
        self.tail.offset
    }

    fn put(
        &mut self,
        persist: Option<&Persist>,
        len: u64,
        buffer: &mut WriteBuffer,
        ops: &mut Vec<DiskOp>,
    ) {
        if self.position() + len > self.tail.len {
            self.flush_buffer(buffer, ops);
            self.roll(self.segment_bytes.max(HEADER_BYTES + len), ops);
        }
        if buffer.bytes.is_empty() {
            buffer.at = self.position();
        }
        let tail = &mut self.tail;
        // Increment only after rolling, because a header holds the previous record's boot count.
        tail.boot_count += u64::from(persist.is_none());
        let link = RecordLink {
            seed: tail.seed,
            group: tail.identity.group,
            boot_count: tail.boot_count,
            offset: tail.offset,
            durable: self.durable,
        };
        tail.seed = layout::put_record(&mut buffer.bytes, link, persist, tail.hard_state);
        tail.offset += len;
        if let Some(persist) = persist {
            tail.apply(persist);
        }
    }

    /// The write position in the current segment's file.
    const fn position(&self) -> u64 {
        HEADER_BYTES + self.tail.offset - self.tail.base
    }

    fn current(&self) -> DataFile {
        DataFile::Segment(self.tail.segments.back().map_or(1, |segment| segment.number))
    }

    /// Writes the buffered records and syncs the segment.
    fn flush_buffer(&self, buffer: &mut WriteBuffer, ops: &mut Vec<DiskOp>) {
        if buffer.bytes.is_empty() {
            return;
        }
        let file = self.current();
        let bytes = core::mem::take(&mut buffer.bytes).into();
        ops.push(DiskOp::Write { file, offset: buffer.at, bytes });
        ops.push(DiskOp::Sync { file });
    }

    /// Starts the next segment with `len` bytes, and returns its number. The current one must be
    /// fully synced.
    fn roll(&mut self, len: u64, ops: &mut Vec<DiskOp>) -> u64 {
        let tail = &mut self.tail;
        let number = tail.segments.back().map_or(1, |segment| segment.number) + 1;
        if self.spare.take() != Some(len) {
            ops.push(DiskOp::Create { file: DataFile::SegmentTemp(number), len });
        }
        tail.base = tail.offset;
        tail.len = len;
        let header = SegmentHeader {
            seed: tail.seed,
            number,
            identity: tail.identity,
            boot_count: tail.boot_count,
            base: tail.base,
            len,
            hard_state: tail.hard_state,
            snapshot: tail.snapshot.clone(),
            last_index: tail.last_index,
            formed: tail.formed.clone(),
        };
        install_segment(&header, ops);
        tail.segments.push_back(Segment { number, highest: 0 });
        number
    }

    /// Preallocates the next segment once this one is half full, so no append waits for it.
    fn prepare_spare(&mut self, ops: &mut Vec<DiskOp>) {
        if self.spare.is_none() && self.position() * 2 > self.tail.len {
            let number = self.tail.segments.back().map_or(1, |segment| segment.number) + 1;
            self.spare = Some(self.segment_bytes);
            ops.push(DiskOp::Create {
                file: DataFile::SegmentTemp(number),
                len: self.segment_bytes,
            });
        }
    }

    /// Retires the segments that the snapshot covers, oldest first, and the `replaced` snapshots,
    /// each given by its index and the log's growth. The record that allows this must be synced.
    fn remove_obsolete(&mut self, replaced: &[(u64, Option<u64>)], ops: &mut Vec<DiskOp>) {
        let mut removed = false;
        while self.tail.segments.len() > 1
            && let Some(oldest) = self.tail.segments.front()
            && oldest.highest <= self.tail.snapshot.index
        {
            ops.push(DiskOp::Keep { file: DataFile::Segment(oldest.number), grown: None });
            self.tail.segments.pop_front();
            removed = true;
        }
        for &(index, grown) in replaced.iter().filter(|(index, _)| *index != 0) {
            ops.push(DiskOp::Keep { file: DataFile::Snapshot(index), grown });
            removed = true;
        }
        if removed {
            ops.push(DiskOp::SyncDir);
        }
    }
}

#[derive(Default)]
struct WriteBuffer {
    bytes: Vec<u8>,
    /// The offset in the segment's file.
    at: u64,
}

/// Writes and syncs the header before the rename, so that a segment with its final name always has
/// a complete header.
pub(super) fn install_segment(header: &SegmentHeader, ops: &mut Vec<DiskOp>) {
    let (from, to) = (DataFile::SegmentTemp(header.number), DataFile::Segment(header.number));
    ops.push(DiskOp::Write { file: from, offset: 0, bytes: header.encode() });
    ops.push(DiskOp::Sync { file: from });
    ops.push(DiskOp::Rename { from, to });
    ops.push(DiskOp::SyncDir);
}
