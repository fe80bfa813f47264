//! The retention rules of the kept log: the obsolete segments and snapshots that a node retains for
//! `dtask replay` (docs/internals/storage.md, "The kept log"). Recovery never reads these files.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::disk::DataFile;
use super::layout::{HEADER_BYTES, LogVersion, SegmentHeader};
use crate::seeded_bugs::Bug;

/// The subdirectory of the data directory that holds the kept files, under their original names.
pub const KEPT_DIRECTORY: &str = "kept";

/// Selects the replaced snapshots to keep, so that frequent backups do not displace the segments.
#[derive(Clone, Copy, Debug, Default)]
pub struct SnapshotBudget {
    /// The bytes that the log has grown since the last kept snapshot.
    grown: u64,
}

impl SnapshotBudget {
    /// Whether to keep `file`, which has `bytes`. `grown` is the field of
    /// [`DiskOp::Keep`](super::DiskOp::Keep). Segments are always kept.
    pub fn admits(&mut self, file: DataFile, bytes: u64, grown: Option<u64>) -> bool {
        let DataFile::Snapshot(_) = file else { return true };
        self.grown = self.grown.saturating_add(grown.unwrap_or(u64::MAX));
        let keeps = self.grown >= bytes;
        if keeps {
            self.grown = 0;
        }
        keeps
    }
}

/// A listing of a node's live and kept files, which decides which kept files to delete.
#[derive(Debug, Default)]
pub struct KeptLog {
    /// The size of each kept file.
    sizes: BTreeMap<DataFile, u64>,
    /// The readable header of each live or kept segment.
    headers: Vec<SegmentHeader>,
    /// The index of each live or kept snapshot.
    snapshots: BTreeSet<u64>,
    /// The segments below this number have expired.
    first_segment: u64,
}

impl KeptLog {
    /// How many bytes from the start of a segment the listing needs.
    pub const HEAD_BYTES: u64 = HEADER_BYTES;

    /// Adds a file of the data directory. `head` is the start of the file, if it is a segment.
    pub fn add_live(&mut self, file: DataFile, head: &[u8]) {
        match file {
            DataFile::Segment(_) => {
                self.headers.extend(SegmentHeader::decode(head, LogVersion::Current));
            }
            DataFile::Snapshot(index) => {
                self.snapshots.insert(index);
            }
            DataFile::SegmentTemp(_) | DataFile::SnapshotTemp(_) => {}
        }
    }

    /// Adds a kept file of `bytes`. `head` is the start of the file, if it is a segment.
    pub fn add_kept(&mut self, file: DataFile, bytes: u64, head: &[u8]) {
        self.sizes.insert(file, bytes);
        self.add_live(file, head);
    }

    /// Makes the segments below `number` excess at any limit, and the snapshots that need them.
    pub const fn expire_before(&mut self, number: u64) {
        self.first_segment = number;
    }

    /// The total size of the kept files.
    pub fn bytes(&self) -> u64 {
        self.sizes.values().sum()
    }

    /// Returns the kept files to delete, in order, so that at most `limit` bytes remain. The
    /// remaining files start with a snapshot and all its following segments, or with entry 1.
    pub fn excess(&self, limit: u64) -> Vec<DataFile> {
        // An earlier release that recovers a cluster in place leaves the old log's files here.
        if self.headers.windows(2).any(|pair| pair[0].identity != pair[1].identity) {
            return self.sizes.keys().copied().collect();
        }
        let snapshots = self.sizes.range(DataFile::Snapshot(0)..DataFile::SnapshotTemp(0));
        let segments = self.sizes.range(..DataFile::SegmentTemp(0));
        let (mut snapshots, mut segments) = (snapshots.peekable(), segments.peekable());
        let (mut old_snapshots, mut old_segments) = (Vec::new(), Vec::new());
        let mut bytes = self.bytes();
        for (index, first) in self.starts() {
            while let Some((file, size)) = snapshots.next_if(|it| *it.0 < DataFile::Snapshot(index))
            {
                old_snapshots.push(*file);
                bytes -= size;
            }
            while let Some((file, size)) = segments.next_if(|it| *it.0 < DataFile::Segment(first)) {
                old_segments.push(*file);
                bytes -= size;
            }
            if bytes <= limit && first >= self.first_segment {
                return [old_snapshots, old_segments].concat();
            }
        }
        self.sizes.keys().copied().collect()
    }

    /// The indexes at which a replay can start, in ascending order, each with the number of the
    /// first segment that it needs. Index 0 is the empty state.
    fn starts(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut begins: Vec<_> = self.headers.iter().map(|it| (it.last_index, it.number)).collect();
        begins.sort_unstable();
        let (mut begins, mut first) = (begins.into_iter().peekable(), None);
        // If the log had no entry above `index` when a segment began, no earlier segment is needed.
        core::iter::once(0).chain(self.snapshots.iter().copied()).filter_map(move |index| {
            while let Some((_, number)) = begins.next_if(|(last_index, _)| *last_index <= index) {
                first = first.max(Some(number));
            }
            Some((index, first? + u64::from(Bug::PruningDropsNeededSegment.is_on() && index > 0)))
        })
    }
}
