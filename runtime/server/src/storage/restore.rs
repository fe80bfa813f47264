//! A data directory whose node begins a cluster with the state of a backup (P14.1), and the state that a
//! stopped node's directory holds.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dtask_core::consensus::{SnapshotMeta, cluster_id};
use dtask_core::id::{ClusterId, NodeId};
use dtask_core::limits;
use dtask_core::log::{File, Identity, Recovered, Writer};

use super::contents::Contents;
use super::directory::Directory;
use super::open::{FIRST_SEGMENT_BYTES, OpenError, Options, fresh_incarnation};
use super::snapshots;

/// Stands in a directory while a backup is written there: no node starts with a part of one.
const RESTORING: &str = "restoring";

/// Whether a restore was broken off here.
pub(super) fn is_half(path: &Path) -> bool {
    path.join(RESTORING).exists()
}

/// A directory that is written, and with which no node starts yet.
pub struct Half {
    /// The cluster that it begins.
    pub cluster: ClusterId,
    path: PathBuf,
    _locked: Directory,
}

impl Half {
    /// From here on a node starts with it.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub fn finish(self) -> Result<(), OpenError> {
        let done = fs::remove_file(self.path.join(RESTORING)).and_then(|()| sync(&self.path));
        done.map_err(|error| OpenError::Disk(format!("{}: {error}", self.path.display())))
    }
}

fn sync(folder: &Path) -> std::io::Result<()> {
    fs::File::open(folder)?.sync_all()
}

/// Writes the directory, which must be empty unless it is done `in_place`: `pieces` are the snapshot of the state where
/// `before` says. As many are to vote as did then.
///
/// # Errors
/// See [`OpenError`].
pub fn restore(
    path: &Path,
    in_place: bool,
    node: NodeId,
    before: &SnapshotMeta,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<Half, OpenError> {
    let mut directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    let options = Options::new(node, Vec::new());
    let failed = |error: std::io::Error| OpenError::Disk(format!("{}: {error}", path.display()));
    if !in_place && !is_half(path) && Contents::read(&directory, path, &options)?.is_some() {
        return Err(OpenError::Taken(path.to_owned()));
    }
    fs::File::create(path.join(RESTORING)).and_then(|_| sync(path)).map_err(failed)?;
    clear(path).map_err(failed)?;
    snapshots::put(path, before.index, pieces)?;
    let incarnation = fresh_incarnation();
    let founders = vec![(node, incarnation)];
    let meta = before.founded_anew(&founders);
    let identity = Identity { group: options.group, node, incarnation };
    let cluster = cluster_id(&founders);
    let formed = (cluster, founders);
    directory.perform(Writer::restore(identity, formed, meta, FIRST_SEGMENT_BYTES))?;
    Ok(Half { cluster, path: path.to_owned(), _locked: directory })
}

/// Removes the log and the snapshots.
fn clear(path: &Path) -> std::io::Result<()> {
    for file in fs::read_dir(path)? {
        let file = file?;
        if file.file_name().to_str().is_some_and(|name| File::parse(name).is_some()) {
            fs::remove_file(file.path())?;
        }
    }
    Ok(())
}

/// All that the directory of a node holds which does not run: its snapshot, and each entry of its log. `None`
/// when it holds nothing.
///
/// # Errors
/// See [`OpenError`].
pub fn look(path: &Path) -> Result<Option<Recovered>, OpenError> {
    if !path.is_dir() {
        return Ok(None);
    }
    let directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    if is_half(path) {
        return Err(OpenError::HalfRestored(path.to_owned()));
    }
    let found = Contents::read(&directory, path, &Options::new(NodeId(0), Vec::new()))?;
    let Some(mut recovered) = found.map(|found| found.into_found().recovered) else {
        return Ok(None);
    };
    if let Some(meta) = &recovered.meta
        && recovered.snapshot.is_empty()
    {
        recovered.snapshot = snapshots::read_all(path, meta.index, limits::SNAPSHOT_PIECE_BYTES)?;
    }
    Ok(Some(recovered).filter(|it| it.formed.is_some()))
}

/// Whether a directory has a log.
pub fn is_taken(path: &Path) -> bool {
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let mut files = files.filter_map(|file| File::parse(file.file_name().to_str()?));
    files.any(|file| matches!(file, File::Segment(_) | File::Snapshot(_)))
}

/// Whether nothing is in a directory but what a broken restore, or a node that never began, leaves there.
pub fn is_empty(path: &Path) -> bool {
    let own = ["lock", "closed", "admin.sock", "lost+found", RESTORING];
    let files = fs::read_dir(path).into_iter().flatten().flatten();
    let mut names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    is_half(path) || names.all(|name| own.contains(&&*name))
}
