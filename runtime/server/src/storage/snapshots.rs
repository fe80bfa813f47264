//! The thread that writes snapshot files. It writes under a temporary name, syncs, renames, syncs
//! the directory and only then notifies the node (P4.3). It also reports each written piece, so
//! that the node can wait when it is too far ahead.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::Receiver;
use std::{fs, io};

use bytes::Bytes;
use dtask_core::log::File;
use dtask_core::node::Input;

use super::directory::DiskError;
use super::thread::Durable;
use crate::ports::SnapshotRead;

/// Bytes written between syncs. This keeps the final fsync short, which can delay an fsync of the
/// log.
const SYNC_EVERY: u64 = 8 << 20;

/// A request to the snapshot thread. `index` is the log index that the snapshot covers.
#[derive(Debug)]
pub(super) enum SnapshotJob {
    Write { index: u64, data: Bytes },
    Finish { index: u64 },
    Abort { index: u64 },
}

/// A snapshot file that is still being written.
struct Growing {
    file: fs::File,
    unsynced: u64,
}

/// Runs until all senders are dropped or the disk fails, and reports progress through `notify`.
pub(super) fn run(
    path: &Path,
    jobs: &Receiver<SnapshotJob>,
    tell: &dyn Fn(Input),
    durable: &Durable,
) {
    let mut growing: BTreeMap<u64, Growing> = BTreeMap::new();
    let mut bytes = 0;
    while let Ok(job) = jobs.recv() {
        let result = match job {
            SnapshotJob::Write { index, data } => {
                write(path, &mut growing, index, &data).map(|()| {
                    bytes += data.len() as u64;
                    tell(Input::SnapshotWritten { bytes });
                })
            }
            SnapshotJob::Finish { index } => {
                finish(path, growing.remove(&index), index).map(|in_place| {
                    if in_place {
                        tell(Input::SnapshotSaved { index });
                    }
                })
            }
            SnapshotJob::Abort { index } => {
                growing.remove(&index);
                abort(path, index)
            }
        };
        if let Err(error) = result {
            durable.fail(&error);
            return;
        }
    }
}

fn write(
    path: &Path,
    growing: &mut BTreeMap<u64, Growing>,
    index: u64,
    data: &[u8],
) -> Result<(), DiskError> {
    let temp = path.join(File::SnapshotTemp(index).name());
    let failed = |error| DiskError::new("cannot write", &temp, error);
    let file = match growing.entry(index) {
        std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
        std::collections::btree_map::Entry::Vacant(entry) => {
            let file = fs::File::create(&temp).map_err(failed)?;
            entry.insert(Growing { file, unsynced: 0 })
        }
    };
    file.file.write_all(data).map_err(failed)?;
    file.unsynced += data.len() as u64;
    if file.unsynced >= SYNC_EVERY {
        file.unsynced = 0;
        file.file.sync_data().map_err(failed)?;
    }
    Ok(())
}

/// Writes a complete snapshot file on the calling thread.
pub(super) fn put(
    path: &Path,
    index: u64,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<(), DiskError> {
    let mut growing = BTreeMap::new();
    for piece in pieces {
        write(path, &mut growing, index, &piece)?;
    }
    finish(path, growing.remove(&index), index).map(drop)
}

fn finish(path: &Path, growing: Option<Growing>, index: u64) -> Result<bool, DiskError> {
    let temp = path.join(File::SnapshotTemp(index).name());
    let place = path.join(File::Snapshot(index).name());
    let failed = |error| DiskError::new("cannot finish writing", &place, error);
    let Some(growing) = growing else { return Ok(false) };
    growing.file.sync_all().map_err(failed)?;
    fs::rename(&temp, &place).map_err(failed)?;
    fs::File::open(path).and_then(|directory| directory.sync_all()).map_err(failed)?;
    Ok(true)
}

fn abort(path: &Path, index: u64) -> Result<(), DiskError> {
    let temp = path.join(File::SnapshotTemp(index).name());
    match fs::remove_file(&temp) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::new("cannot remove", &temp, error)),
    }
}

/// An open snapshot file. It remains readable if a newer snapshot replaces it.
#[derive(Debug)]
pub(super) struct Reading(fs::File);

impl Reading {
    pub(super) fn open(path: &Path, index: u64) -> Option<Self> {
        fs::File::open(path.join(File::Snapshot(index).name())).ok().map(Self)
    }
}

impl SnapshotRead for Reading {
    fn next(&mut self, max: usize) -> io::Result<Bytes> {
        let mut piece = Vec::with_capacity(max);
        (&mut self.0).take(max as u64).read_to_end(&mut piece)?;
        Ok(piece.into())
    }
}

/// Reads a snapshot file in pieces of `piece` bytes.
pub(super) fn read_all(path: &Path, index: u64, piece: usize) -> Result<Vec<Bytes>, DiskError> {
    let name: PathBuf = path.join(File::Snapshot(index).name());
    let failed = |error| DiskError::new("cannot read", &name, error);
    let mut reading = Reading(fs::File::open(&name).map_err(failed)?);
    let mut pieces = Vec::new();
    loop {
        let next = reading.next(piece).map_err(failed)?;
        if next.is_empty() {
            return Ok(pieces);
        }
        pieces.push(next);
    }
}
