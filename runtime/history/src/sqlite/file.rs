//! Detects that the database file was deleted or replaced. SQLite silently keeps writing to such a
//! file, and would apply a previous database's leftover WAL to a new one.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// A file's identity. The inode is not reused while a process has the file open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    /// Returns `None` if the file's metadata cannot be read.
    pub(super) fn at(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self { device: found.dev(), inode: found.ino() })
    }
}

/// The identities of a connection's database file and WAL.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenFiles {
    database: Option<FileId>,
    wal: Option<FileId>,
}

impl OpenFiles {
    /// Identifies the files at `path`. The caller must have them open.
    pub(super) fn at(path: &Path) -> Self {
        Self { database: FileId::at(path), wal: FileId::at(&with_suffix(path, "-wal")) }
    }

    /// Whether the database is still the one at `path`.
    pub(super) fn are_at(&self, path: &Path) -> bool {
        self.database.is_some() && self.database == FileId::at(path)
    }

    /// Whether this database was removed or replaced while its WAL is still next to `path`.
    fn left_stale_wal(&self, path: &Path) -> bool {
        !self.are_at(path)
            && self.wal.is_some()
            && self.wal == FileId::at(&with_suffix(path, "-wal"))
    }
}

/// Creates an empty database file if none exists, and removes a previous database's WAL and
/// shared-memory files. `before` identifies the files that were last open.
///
/// A stale leader may do this concurrently, so the directory is locked. The second caller finds the
/// new file and leaves its WAL alone.
pub(super) fn prepare(path: &Path, before: Option<OpenFiles>) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = File::open(folder.unwrap_or(Path::new(".")))?;
    folder.lock()?;
    let exists = path.try_exists()?;
    if !exists || before.is_some_and(|files| files.left_stale_wal(path)) {
        for suffix in ["-wal", "-shm"] {
            match fs::remove_file(with_suffix(path, suffix)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
    }
    if !exists {
        // History contains payloads. SQLite gives its other files the mode of this one.
        File::options().write(true).create_new(true).mode(0o600).open(path)?;
    }
    Ok(())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
