//! Writes a data directory from which a node starts a new cluster with the state of a backup
//! (P14.1), and reads the directory of a stopped node.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dtask_core::consensus::{SnapshotMeta, cluster_id};
use dtask_core::id::{ClusterId, NodeId};
use dtask_core::limits;
use dtask_core::log::{DataFile, KEPT_DIRECTORY, LogIdentity, LogWriter, Recovered};

use super::contents::Contents;
use super::directory::Directory;
use super::error::OpenError;
use super::options::{FIRST_SEGMENT_BYTES, RaftLogOptions, fresh_incarnation};
use super::{kept, snapshots};

/// A marker file that exists during a restore, so that no node starts from a partial one.
const RESTORING: &str = "restoring";

pub(super) fn is_restore_unfinished(path: &Path) -> bool {
    path.join(RESTORING).exists()
}

/// A restored directory that is still locked and marked. No node can start from it until
/// [`Self::finish`] is called.
pub struct PendingRestore {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    path: PathBuf,
    _locked: Directory,
}

impl PendingRestore {
    /// Removes the marker, so that a node can start from the directory.
    pub fn finish(self) -> Result<(), OpenError> {
        let done = fs::remove_file(self.path.join(RESTORING)).and_then(|()| sync(&self.path));
        done.map_err(|error| OpenError::Disk(format!("{}: {error}", self.path.display())))
    }
}

fn sync(folder: &Path) -> std::io::Result<()> {
    fs::File::open(folder)?.sync_all()
}

/// Writes a new log and the snapshot `pieces`, which contain the state at the position `before`.
/// The directory must be empty unless `in_place` is set. The new cluster keeps the configured
/// number of voters.
pub fn restore(
    path: &Path,
    in_place: bool,
    node: NodeId,
    before: &SnapshotMeta,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<PendingRestore, OpenError> {
    let mut directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    let options = RaftLogOptions::new(node, Vec::new());
    let failed = |error: std::io::Error| OpenError::Disk(format!("{}: {error}", path.display()));
    if !in_place
        && !is_restore_unfinished(path)
        && Contents::read(&directory, path, &options)?.is_some()
    {
        return Err(OpenError::NotEmpty(path.to_owned()));
    }
    fs::File::create(path.join(RESTORING)).and_then(|_| sync(path)).map_err(failed)?;
    kept::clear(path).and_then(|()| kept::remove_log_files(path)).map_err(failed)?;
    snapshots::write_all(path, before.index, pieces)?;
    let incarnation = fresh_incarnation();
    let founders = vec![(node, incarnation)];
    let meta = before.with_founders(&founders);
    let identity = LogIdentity { group: options.group, node, incarnation };
    let cluster = cluster_id(&founders);
    let formed = (cluster, founders);
    directory.perform(LogWriter::restore(identity, formed, meta, FIRST_SEGMENT_BYTES))?;
    Ok(PendingRestore { cluster, path: path.to_owned(), _locked: directory })
}

/// Reads a stopped node's snapshot and whole log. Returns `None` unless it was a cluster member.
pub fn read_offline(path: &Path) -> Result<Option<Recovered>, OpenError> {
    // Locking creates a file, which an unrelated directory must not get.
    let is_own =
        |name: &str| [RESTORING, "lock"].contains(&name) || DataFile::parse(name).is_some();
    let is_unrelated = fs::read_dir(path).is_ok_and(|files| {
        !files.flatten().any(|file| file.file_name().to_str().is_some_and(is_own))
    });
    if !path.is_dir() || is_unrelated {
        return Ok(None);
    }
    let directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    if is_restore_unfinished(path) {
        return Err(OpenError::HalfRestored(path.to_owned()));
    }
    let found = Contents::read(&directory, path, &RaftLogOptions::new(NodeId(0), Vec::new()))?;
    let Some(mut recovered) = found.map(|found| found.into_found().recovered) else {
        return Ok(None);
    };
    if let Some(meta) = &recovered.meta
        && recovered.snapshot.is_empty()
    {
        recovered.snapshot = snapshots::read_all(path, meta.index, limits::SNAPSHOT_CHUNK_BYTES)?;
    }
    Ok(Some(recovered).filter(|it| it.formed.is_some()))
}

pub fn has_log(path: &Path) -> bool {
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let mut files = files.filter_map(|file| DataFile::parse(file.file_name().to_str()?));
    files.any(|file| matches!(file, DataFile::Segment(_) | DataFile::Snapshot(_)))
}

/// Whether a directory has only the remains of an interrupted restore, an unstarted node or a
/// deleted log.
pub fn is_empty(path: &Path) -> bool {
    let own = ["lock", "closed", "admin.sock", "lost+found", KEPT_DIRECTORY, RESTORING];
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    is_restore_unfinished(path) || names.all(|name| own.contains(&&*name))
}
