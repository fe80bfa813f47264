//! The files and disk operations of the log, as plain data for a host to perform.

use alloc::format;
use alloc::string::String;

use bytes::Bytes;

/// A file in the data directory: a segment by its number, or a snapshot by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DataFile {
    Segment(u64),
    /// A segment that is being prepared.
    SegmentTemp(u64),
    Snapshot(u64),
    /// A snapshot that is being written.
    SnapshotTemp(u64),
}

impl DataFile {
    pub fn name(self) -> String {
        match self {
            Self::Segment(number) => format!("segment-{number:016x}.log"),
            Self::SegmentTemp(number) => format!("segment-{number:016x}.tmp"),
            Self::Snapshot(index) => format!("snapshot-{index:016x}.bin"),
            Self::SnapshotTemp(index) => format!("snapshot-{index:016x}.tmp"),
        }
    }

    /// Parses a file name. Returns `None` for a file that does not belong to the log.
    pub fn parse(name: &str) -> Option<Self> {
        let (stem, suffix) = name.split_once('.')?;
        let (kind, digits) = stem.split_once('-')?;
        let number = u64::from_str_radix(digits, 16).ok()?;
        let file = match (kind, suffix) {
            ("segment", "log") => Self::Segment(number),
            ("segment", "tmp") => Self::SegmentTemp(number),
            ("snapshot", "bin") => Self::Snapshot(number),
            ("snapshot", "tmp") => Self::SnapshotTemp(number),
            _ => return None,
        };
        (file.name() == name).then_some(file)
    }
}

/// One file system operation. The host performs them in order and crashes if one fails (P4.4),
/// except for `Remove` or `Keep` of a missing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// Creates or replaces the file with `len` zero bytes, which must be written and not sparse. It
    /// may run early in the background, as long as later operations on the file wait for it.
    Create {
        file: DataFile,
        len: u64,
    },
    /// Overwrites bytes within the file's length.
    Write {
        file: DataFile,
        offset: u64,
        bytes: Bytes,
    },
    /// Calls `fdatasync` on the file.
    Sync {
        file: DataFile,
    },
    Rename {
        from: DataFile,
        to: DataFile,
    },
    Remove {
        file: DataFile,
    },
    /// Removes an obsolete segment or snapshot from the data directory, like `Remove`. The host may
    /// move it to [`KEPT_DIRECTORY`](super::KEPT_DIRECTORY) instead of deleting it.
    Keep {
        file: DataFile,
        /// For a snapshot, the bytes that the log grew while it was the newest. `None` if the
        /// snapshot may be the only state from which the following entries can be replayed.
        grown: Option<u64>,
    },
    /// Calls `fsync` on the directory, which makes earlier creates, renames and removals durable.
    SyncDir,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip_and_other_names_are_rejected() {
        for file in [
            DataFile::Segment(1),
            DataFile::SegmentTemp(u64::MAX),
            DataFile::Snapshot(0x1f),
            DataFile::SnapshotTemp(0),
        ] {
            assert_eq!(DataFile::parse(&file.name()), Some(file));
        }
        for name in ["lock", "segment-1.log", "segment-+000000000000001.log", "a-0.log", "x"] {
            assert_eq!(DataFile::parse(name), None, "{name}");
        }
    }
}
