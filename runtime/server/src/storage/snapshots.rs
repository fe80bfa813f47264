//! The thread that writes snapshot files. It writes under a temporary name, syncs, renames, syncs
//! the directory and only then notifies the node (P4.3). It also reports each written piece, so
//! that the node can wait when it is too far ahead. Between snapshots, it prunes the kept log.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::{fs, io};

use bytes::Bytes;
use dtask_core::log::DataFile;
use dtask_core::node::Input;

use super::directory::{DiskError, create_private};
use super::kept::Pruner;
use super::snapshot_job::SnapshotJob;
use super::thread::DurableSender;
use crate::ports::SnapshotRead;

/// Bytes written between syncs. A long final fsync could delay an fsync of the log.
const SYNC_EVERY: u64 = 8 << 20;

struct PartialFile {
    file: fs::File,
    unsynced: u64,
}

/// Runs until all senders are dropped or the disk fails, and reports progress through `notify`.
pub(super) fn run(
    path: &Path,
    mut pruner: Pruner,
    jobs: &Receiver<SnapshotJob>,
    notify: &dyn Fn(Input),
    durable: &DurableSender,
) {
    let mut partial: BTreeMap<u64, PartialFile> = BTreeMap::new();
    let mut bytes = 0;
    while let Some(job) = next_job(jobs, &mut pruner) {
        let result = match job {
            SnapshotJob::Write { index, data } => {
                // A snapshot may be larger than the reserve, and its jobs leave no idle period.
                if pruner.period().is_some() {
                    pruner.check_space();
                }
                write(path, &mut partial, index, &data).map(|()| {
                    bytes += data.len() as u64;
                    notify(Input::SnapshotWritten { bytes });
                })
            }
            SnapshotJob::Finish { index } => {
                finish(path, partial.remove(&index), index).map(|in_place| {
                    if in_place {
                        notify(Input::SnapshotSaved { index });
                    }
                })
            }
            SnapshotJob::Abort { index } => {
                partial.remove(&index);
                abort(path, index)
            }
            SnapshotJob::Expire { first_segment } => {
                pruner.expire_before(first_segment);
                Ok(())
            }
            SnapshotJob::Prune => {
                pruner.prune();
                Ok(())
            }
        };
        if let Err(error) = result {
            durable.fail(&error);
            return;
        }
    }
}

/// Waits for a job, and watches the free space meanwhile. Returns `None` without senders.
fn next_job(jobs: &Receiver<SnapshotJob>, pruner: &mut Pruner) -> Option<SnapshotJob> {
    while let Some(period) = pruner.period() {
        match jobs.recv_timeout(period) {
            Err(RecvTimeoutError::Timeout) => pruner.check_space(),
            received => return received.ok(),
        }
    }
    jobs.recv().ok()
}

fn write(
    path: &Path,
    partial: &mut BTreeMap<u64, PartialFile>,
    index: u64,
    data: &[u8],
) -> Result<(), DiskError> {
    let temp = path.join(DataFile::SnapshotTemp(index).name());
    let failed = |error| DiskError::new("cannot write", &temp, error);
    let file = match partial.entry(index) {
        std::collections::btree_map::Entry::Occupied(entry) => entry.into_mut(),
        std::collections::btree_map::Entry::Vacant(entry) => {
            let file = create_private(&temp).map_err(failed)?;
            entry.insert(PartialFile { file, unsynced: 0 })
        }
    };
    file.file.write_all(data).map_err(failed)?;
    file.unsynced += data.len() as u64;
    if file.unsynced >= SYNC_EVERY {
        file.unsynced = 0;
        file.file.sync_data().map_err(failed)?;
        uncache(&file.file);
    }
    Ok(())
}

/// Frees the page cache of the synced part. Most snapshots are never read, and a large one would
/// otherwise displace the history database and need new pages for every byte.
fn uncache(file: &fs::File) {
    #[cfg(target_os = "linux")]
    let _only_advice = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    #[cfg(not(target_os = "linux"))]
    let _ = file;
}

/// Writes a complete snapshot file on the calling thread.
pub(super) fn write_all(
    path: &Path,
    index: u64,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<(), DiskError> {
    let mut partial = BTreeMap::new();
    for piece in pieces {
        write(path, &mut partial, index, &piece)?;
    }
    finish(path, partial.remove(&index), index).map(drop)
}

fn finish(path: &Path, partial: Option<PartialFile>, index: u64) -> Result<bool, DiskError> {
    let temp = path.join(DataFile::SnapshotTemp(index).name());
    let target = path.join(DataFile::Snapshot(index).name());
    let failed = |error| DiskError::new("cannot finish writing", &target, error);
    let Some(partial) = partial else { return Ok(false) };
    partial.file.sync_all().map_err(failed)?;
    fs::rename(&temp, &target).map_err(failed)?;
    fs::File::open(path).and_then(|directory| directory.sync_all()).map_err(failed)?;
    Ok(true)
}

fn abort(path: &Path, index: u64) -> Result<(), DiskError> {
    let temp = path.join(DataFile::SnapshotTemp(index).name());
    match fs::remove_file(&temp) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(DiskError::new("cannot remove", &temp, error)),
    }
}

/// An open snapshot file. It remains readable if a newer snapshot replaces it.
#[derive(Debug)]
pub(super) struct SnapshotReader(fs::File);

impl SnapshotReader {
    pub(super) fn open(path: &Path, index: u64) -> Option<Self> {
        fs::File::open(path.join(DataFile::Snapshot(index).name())).ok().map(Self)
    }
}

impl SnapshotRead for SnapshotReader {
    fn next(&mut self, max: usize) -> io::Result<Bytes> {
        let mut piece = Vec::with_capacity(max);
        (&mut self.0).take(max as u64).read_to_end(&mut piece)?;
        Ok(piece.into())
    }
}

pub(super) fn read_all(path: &Path, index: u64, piece: usize) -> Result<Vec<Bytes>, DiskError> {
    let name: PathBuf = path.join(DataFile::Snapshot(index).name());
    let failed = |error| DiskError::new("cannot read", &name, error);
    let mut reading = SnapshotReader(fs::File::open(&name).map_err(failed)?);
    let mut pieces = Vec::new();
    loop {
        let next = reading.next(piece).map_err(failed)?;
        if next.is_empty() {
            return Ok(pieces);
        }
        pieces.push(next);
    }
}
