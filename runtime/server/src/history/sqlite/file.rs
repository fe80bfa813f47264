//! The database as the file system sees it. SQLite goes on writing to a file that was deleted or
//! replaced, and tells nobody; and it takes what a former file has left beside it for its own.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Which file lies at a path. While somebody has it open no other one gets its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    /// `None` when there is none to be seen.
    pub(super) fn at(path: &Path) -> Option<Self> {
        let found = fs::metadata(path).ok()?;
        Some(Self { device: found.dev(), inode: found.ino() })
    }
}

/// The files of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Files {
    database: Option<FileId>,
    log: Option<FileId>,
}

impl Files {
    /// Those at `path`, for a connection that has them open.
    pub(super) fn at(path: &Path) -> Self {
        Self { database: FileId::at(path), log: FileId::at(&beside(path, "-wal")) }
    }

    /// Whether the database is still the one at `path`.
    pub(super) fn are_at(&self, path: &Path) -> bool {
        self.database.is_some() && self.database == FileId::at(path)
    }

    /// Whether another database lies at `path`, beside the log of this one.
    fn left_a_log(&self, path: &Path) -> bool {
        !self.are_at(path) && self.log.is_some() && self.log == FileId::at(&beside(path, "-wal"))
    }
}

/// Makes an empty file where there is none, and removes what a former one has left: `before` are the
/// files that were open last.
///
/// Another node that believes that it leads may do the same at this moment. Whoever comes second
/// finds the first one's file and leaves what lies beside it alone.
pub(super) fn prepare(path: &Path, before: Option<Files>) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = File::open(folder.unwrap_or(Path::new(".")))?;
    folder.lock()?;
    let there = path.try_exists()?;
    if !there || before.is_some_and(|files| files.left_a_log(path)) {
        for end in ["-wal", "-shm"] {
            match fs::remove_file(beside(path, end)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
    }
    if !there {
        File::create_new(path)?;
    }
    Ok(())
}

fn beside(path: &Path, end: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(end);
    name.into()
}
