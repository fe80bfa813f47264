//! Converts a data directory of log format 1 (release a33e213): docs/internals/storage.md, "Format 1".
//!
//! The conversion has two steps, and one rename completes each: first the log, then the snapshot.
//! Each file shows its own format, so a start after a crash repeats only the steps that remain.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Persist;
use super::disk::{DataFile, DiskOp};
use super::layout::{self, HEADER_BYTES, LogVersion, RecordLink, SegmentHeader};
use super::recover::{ExpectedOwner, RecoverError, RecoveredLog, recover_as};
use super::writer::install_segment;

/// A log of format 1, converted in memory. Its files are unchanged.
#[derive(Clone, Debug, PartialEq)]
pub struct LegacyLog {
    /// The converted contents. Do not pass this to `LogWriter::open`: perform [`conversion`] and
    /// recover the directory again.
    pub recovery: RecoveredLog,
}

impl LegacyLog {
    pub const VERSION: u32 = LogVersion::Legacy.version();

    /// The magic bytes and the version with which each segment of that format starts.
    pub const SIGNATURE: [u8; 12] = *b"DTASKLOG\x01\0\0\0";

    /// Like [`recover`](super::recover()), for format 1. `convert_entry` converts an entry's data.
    pub fn recover(
        owner: &ExpectedOwner,
        segments: &BTreeMap<u64, impl AsRef<[u8]>>,
        others: &[DataFile],
        convert_entry: impl Fn(&[u8]) -> Bytes,
    ) -> Result<Option<Self>, RecoverError> {
        let Some(mut recovery) = recover_as(LogVersion::Legacy, owner, segments, others)? else {
            return Ok(None);
        };
        for entry in &mut recovery.recovered.entries {
            entry.data = convert_entry(&entry.data);
        }
        Ok(Some(Self { recovery }))
    }

    /// Writes the whole log as one segment of the current format.
    fn write(&self, ops: &mut Vec<DiskOp>) {
        let tail = &self.recovery.tail;
        // Recovery ignores all segments below a gap in the numbers, so the rename that adds this
        // segment also retires the old ones. A log that never grew keeps the number 1, by which a
        // starting node sees that it may still have to join a cluster.
        let number = match tail.segments.back().map_or(1, |segment| segment.number) {
            1 => 1,
            newest => newest + 2,
        };
        let (mut records, mut seed) = (Vec::new(), tail.seed);
        let entries = self.recovery.recovered.entries.chunks(1);
        // The empty last record lets recovery tell damage to the last entry from a torn write.
        for entries in entries.chain([&[][..]]) {
            let (hard_state, entries) = (tail.hard_state, entries.to_vec());
            let persist = Persist { n: 0, hard_state, entries, metadata: None };
            let offset = tail.offset + records.len() as u64;
            // The segment is synced before it gets its name, so all earlier records are durable.
            let link = RecordLink {
                seed,
                group: tail.identity.group,
                boot_count: tail.boot_count,
                offset,
                durable: offset,
            };
            seed = layout::put_record(&mut records, link, Some(&persist), hard_state);
        }
        let header = SegmentHeader {
            seed: tail.seed,
            number,
            identity: tail.identity,
            boot_count: tail.boot_count,
            base: tail.offset,
            len: HEADER_BYTES + records.len() as u64 + FREE_BYTES,
            hard_state: tail.hard_state,
            snapshot: tail.snapshot.clone(),
            last_index: tail.snapshot.index,
            formed: tail.formed.clone(),
        };
        let file = DataFile::SegmentTemp(number);
        ops.push(DiskOp::Create { file, len: header.len });
        ops.push(DiskOp::Write { file, offset: HEADER_BYTES, bytes: records.into() });
        install_segment(&header, ops);
    }
}

/// Free space in the converted segment, so that the first start does not wait for a new segment.
const FREE_BYTES: u64 = 64 << 10;

/// Returns the operations that convert a directory. `log` is the log if it still has format 1, and
/// `snapshot` is the index and the converted contents of the snapshot if its file is still old.
pub fn conversion(log: Option<&LegacyLog>, snapshot: Option<(u64, &[Bytes])>) -> Vec<DiskOp> {
    // A killed process may have left renames that are not durable yet.
    let mut ops = alloc::vec![DiskOp::SyncDir];
    // Both files are written before the first rename: if the disk is full, a33e213 still starts.
    if let Some((index, pieces)) = snapshot {
        let file = DataFile::SnapshotTemp(index);
        ops.push(DiskOp::Create { file, len: pieces.iter().map(|piece| piece.len() as u64).sum() });
        let mut offset = 0;
        for piece in pieces {
            ops.push(DiskOp::Write { file, offset, bytes: piece.clone() });
            offset += piece.len() as u64;
        }
        ops.push(DiskOp::Sync { file });
    }
    if let Some(log) = log {
        log.write(&mut ops);
    }
    if let Some((index, _)) = snapshot {
        ops.push(DiskOp::Rename {
            from: DataFile::SnapshotTemp(index),
            to: DataFile::Snapshot(index),
        });
        ops.push(DiskOp::SyncDir);
    }
    ops
}
