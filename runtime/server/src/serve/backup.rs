//! Works with backup files without a running node: reads and verifies them, writes them safely, and
//! takes one from a stopped node's data directory (P14).

use std::fs;
use std::io::{BufReader, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::storage;
use bytes::Bytes;
use dtask_core::id::NodeId;
use dtask_core::limits::SNAPSHOT_CHUNK_BYTES;
use dtask_core::log::{BackupError, BackupHeader, Recovered};
use dtask_core::member::FeatureLevels;
pub use dtask_core::node::Backup;
use dtask_core::state::snapshot::SnapshotLoader;
use dtask_core::state::{State, UncommittedTail};

/// Reads a backup file and verifies all of it.
pub fn read(path: &Path) -> Result<Backup, String> {
    let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
    let corrupt = |error: &dyn std::fmt::Display| {
        format!("{}: this backup is unusable ({error}); use another backup", path.display())
    };
    let mut file = BufReader::new(fs::File::open(path).map_err(|error| wrong(&error))?);
    let mut begin = Vec::new();
    let most = BackupHeader::BYTES_MAX as u64;
    file.by_ref().take(most).read_to_end(&mut begin).map_err(|error| wrong(&error))?;
    let (head, from) = BackupHeader::decode(&begin).map_err(|error| wrong(&error))?;
    let mut loader = SnapshotLoader::new();
    loader.push(&begin[from..]).map_err(|error| corrupt(&error))?;
    loop {
        let mut piece = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES);
        let read = file.by_ref().take(SNAPSHOT_CHUNK_BYTES as u64).read_to_end(&mut piece);
        if read.map_err(|error| wrong(&error))? == 0 {
            break;
        }
        loader.push(&piece).map_err(|error| corrupt(&error))?;
    }
    let state = loader.finish().map_err(|error| corrupt(&error))?;
    state.check_consistency().map_err(|error| corrupt(&error))?;
    if state.applied_index() != head.meta.index {
        return Err(corrupt(&"its header does not match its contents"));
    }
    Ok(Backup { head, state })
}

/// Writes a backup of a stopped node's data directory, from its latest snapshot and its whole log.
/// Also returns the node's id, and the log tail that the node did not know to be committed.
pub fn take(data: &Path, file: &Path) -> Result<(NodeId, Backup, UncommittedTail), String> {
    let (found, mut backup) = read_committed(data)?;
    let tail = backup.apply_tail(&found)?;
    if backup.head.meta.index == 0 || backup.head.meta.term == 0 {
        return Err(format!(
            "{}: the Raft log has no committed entries to back up",
            data.display()
        ));
    }
    Ok((found.node, BackupWriter::new(file)?.write(backup)?, tail))
}

/// Reads a data directory, and rebuilds the state up to the node's commit index.
pub(super) fn read_committed(data: &Path) -> Result<(Recovered, Backup), String> {
    let found = storage::read_offline(data).map_err(|error| error.to_string())?;
    let mut found = found.ok_or_else(|| {
        format!("{} is not the data directory of a cluster member", data.display())
    })?;
    let backup = Backup::from_committed(&found, FeatureLevels::SUPPORTED, &State::new)?;
    found.snapshot.clear();
    Ok((found, backup))
}

pub(super) fn snapshot_pieces(state: &mut State) -> impl Iterator<Item = Bytes> + '_ {
    state.begin_snapshot();
    let mut done = false;
    std::iter::from_fn(move || {
        if done {
            return None;
        }
        let step =
            state.step_snapshot(SNAPSHOT_CHUNK_BYTES).expect("nothing else changes this state");
        done = step.done;
        Some(step.data)
    })
}

/// Writes a backup to a temporary file, and renames it when it is complete. An earlier backup at
/// that path stays intact until then.
#[derive(Debug)]
pub struct BackupWriter {
    file: fs::File,
    temp: std::path::PathBuf,
    path: std::path::PathBuf,
    /// The temporary file has been renamed.
    renamed: bool,
}

impl BackupWriter {
    /// Fails if `path` is unsafe to overwrite, or another backup is being written to it.
    pub fn new(path: &Path) -> Result<Self, String> {
        // Replace a symbolic link's target, not the link. Another user's link could point anywhere.
        let own = [0, rustix::process::geteuid().as_raw()];
        // So could the user's own link, if another user can swap it after this check.
        let folder = path.parent().filter(|it| *it != Path::new("")).unwrap_or(Path::new("."));
        let is_safe = |folder: fs::Metadata| {
            own.contains(&folder.uid())
                && (folder.mode() & 0o022 == 0 || folder.mode() & 0o1000 != 0)
        };
        let path = match fs::symlink_metadata(path).ok().filter(fs::Metadata::is_symlink) {
            None => path.to_owned(),
            Some(link) if own.contains(&link.uid()) && fs::metadata(folder).is_ok_and(is_safe) => {
                fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
            }
            Some(_) => {
                let whose = "a symbolic link that another user owns or could change";
                return Err(format!(
                    "{} is {whose}; give the path of a regular file",
                    path.display()
                ));
            }
        };
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        if fs::metadata(&path).is_ok_and(|there| !there.is_file()) || path.as_os_str() == "-" {
            return Err(wrong(
                &"not a regular file; give the path of a new file or of an earlier backup",
            ));
        }
        let mut begins = [0; 8];
        let read = fs::File::open(&path).and_then(|mut there| there.read_exact(&mut begins));
        let is_short = fs::metadata(&path).is_ok_and(|there| (1..8).contains(&there.len()));
        if is_short || read.is_ok() && BackupHeader::decode(&begins) == Err(BackupError::NotABackup)
        {
            return Err(wrong(
                &"the file exists and is not a backup, so it was not overwritten; use another path",
            ));
        }
        let mut temp = path.as_os_str().to_owned();
        temp.push(".part");
        let temp = std::path::PathBuf::from(temp);
        loop {
            let fresh = open_private(&temp, true);
            let was_there = fresh.is_err();
            let file =
                fresh.or_else(|_| open_private(&temp, false)).map_err(|error| wrong(&error))?;
            // Any other error means that the file system has no locks, and is ignored.
            if matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock)) {
                return Err(wrong(&"another backup is being written to this file"));
            }
            // Another backup may have replaced the temporary file since it was opened.
            if is_at(&file, &temp) {
                if !was_there {
                    return Ok(Self { file, temp, path, renamed: false });
                }
                // A killed backup left the file, or a user planted it to read this backup.
                fs::remove_file(&temp).map_err(|error| wrong(&error))?;
            }
        }
    }

    pub fn push(&mut self, piece: &[u8]) -> Result<(), String> {
        self.file.write_all(piece).map_err(|error| format!("{}: {error}", self.path.display()))
    }

    /// Writes all of `backup` and finishes. Its state is dropped before the file is read back.
    pub fn write(mut self, mut backup: Backup) -> Result<Backup, String> {
        self.push(&backup.head.encode())?;
        snapshot_pieces(&mut backup.state).try_for_each(|piece| self.push(&piece))?;
        drop(backup);
        self.finish()
    }

    /// Verifies the file by reading it back, and only then renames it over an earlier backup.
    pub fn finish(mut self) -> Result<Backup, String> {
        let wrong = |error: std::io::Error| format!("{}: {error}", self.path.display());
        self.file.sync_all().map_err(wrong)?;
        let backup = read(&self.temp)?;
        fs::rename(&self.temp, &self.path).map_err(wrong)?;
        self.renamed = true;
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let folder = fs::File::open(folder.unwrap_or(Path::new(".")));
        folder.and_then(|folder| folder.sync_all()).map_err(wrong)?;
        Ok(backup)
    }
}

impl Drop for BackupWriter {
    fn drop(&mut self) {
        if !self.renamed {
            // A leftover temporary file is harmless.
            let _gone = fs::remove_file(&self.temp);
        }
    }
}

fn is_at(file: &fs::File, path: &Path) -> bool {
    let name = |it: std::io::Result<fs::Metadata>| it.ok().map(|it| (it.dev(), it.ino()));
    name(file.metadata()) == name(fs::symlink_metadata(path))
}

/// Opens a file that only its owner can read, because a backup contains payloads.
fn open_private(path: &Path, new: bool) -> std::io::Result<fs::File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).create_new(new).truncate(false).mode(0o600);
    // Do not follow a link, or block if the path is a FIFO.
    let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
    options.custom_flags(flags.bits().cast_signed()).open(path)
}
