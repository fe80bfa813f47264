//! The interface through which replay reads a node's files, and the loading of snapshots.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::ToString as _;
use alloc::vec::Vec;

use dtask_core::limits::SNAPSHOT_CHUNK_BYTES;
use dtask_core::log::DataFile;
use dtask_core::member::FeatureLevels;
use dtask_core::state::State;
use dtask_core::state::snapshot::{SnapshotError, SnapshotLoader, legacy};
use dtask_core::time::Timestamp;

use super::ReplayError;

/// More than the size of a snapshot's header item.
const SNAPSHOT_HEADER_BYTES: u64 = 1024;

/// The segments and snapshots of one node, both live and kept. The node may be running.
pub trait LogFiles {
    /// Lists the files, in any order. Duplicates and temporary files are ignored.
    fn list(&self) -> Result<Vec<DataFile>, ReplayError>;

    /// Opens a file, or returns `None` if it has been deleted since it was listed.
    fn open(&self, file: DataFile) -> Result<Option<Box<dyn OpenFile + '_>>, ReplayError>;
}

/// A file that is read from start to end. It stays readable if it is renamed or deleted.
pub trait OpenFile {
    /// Appends the next `max` bytes to `into`, or fewer at the end of the file.
    fn read(&mut self, max: u64, into: &mut Vec<u8>) -> Result<(), ReplayError>;
}

impl<T: AsRef<[u8]>> LogFiles for BTreeMap<DataFile, T> {
    fn list(&self) -> Result<Vec<DataFile>, ReplayError> {
        Ok(self.keys().copied().collect())
    }

    fn open(&self, file: DataFile) -> Result<Option<Box<dyn OpenFile + '_>>, ReplayError> {
        Ok(self.get(&file).map(|bytes| Box::new(bytes.as_ref()) as Box<dyn OpenFile>))
    }
}

impl OpenFile for &[u8] {
    fn read(&mut self, max: u64, into: &mut Vec<u8>) -> Result<(), ReplayError> {
        let (head, rest) = self.split_at(max.min(self.len() as u64) as usize);
        into.extend_from_slice(head);
        *self = rest;
        Ok(())
    }
}

/// Reads a snapshot's time from its header. Returns `None` if the file is gone, is damaged or was
/// written by release a33e213.
pub(super) fn snapshot_time(
    files: &dyn LogFiles,
    index: u64,
    levels: FeatureLevels,
) -> Result<Option<Timestamp>, ReplayError> {
    let Some(mut file) = files.open(DataFile::Snapshot(index))? else { return Ok(None) };
    let (mut start, mut loader) = (Vec::new(), SnapshotLoader::with_levels(levels));
    file.read(SNAPSHOT_HEADER_BYTES, &mut start)?;
    Ok(loader.push(&start).ok().and_then(|()| loader.at()))
}

/// Loads the snapshot at `index`, which verifies its rows against its digest.
pub(super) fn load_snapshot(
    file: &mut dyn OpenFile,
    index: u64,
    levels: FeatureLevels,
) -> Result<State, ReplayError> {
    let failed = |error: SnapshotError| {
        let (file, reason) = (DataFile::Snapshot(index).name(), error.to_string());
        match error {
            SnapshotError::Level { .. } => ReplayError::Unsupported(reason),
            SnapshotError::NotRunning
            | SnapshotError::Diverged { .. }
            | SnapshotError::Decode(_)
            | SnapshotError::Inconsistent(_)
            | SnapshotError::Incomplete => ReplayError::Damaged { file, offset: None, reason },
        }
    };
    let (mut piece, mut loader) = (Vec::new(), SnapshotLoader::with_levels(levels));
    file.read(SNAPSHOT_CHUNK_BYTES as u64, &mut piece)?;
    if legacy::is_legacy(&piece) {
        file.read(u64::MAX, &mut piece)?;
        piece = legacy::convert(&piece).map_err(failed)?.concat();
    }
    while !piece.is_empty() {
        loader.push(&piece).map_err(failed)?;
        piece.clear();
        file.read(SNAPSHOT_CHUNK_BYTES as u64, &mut piece)?;
    }
    let state = loader.finish().map_err(failed)?;
    if state.applied_index() != index {
        return Err(failed(SnapshotError::Inconsistent("its index does not match the file name")));
    }
    Ok(state)
}
