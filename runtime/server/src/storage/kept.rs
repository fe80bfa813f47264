//! The `kept` subdirectory, which retains obsolete segments and snapshots for `dtask replay`. The
//! log thread only renames files into it, and the snapshot thread deletes the oldest ones.
//!
//! A node does not need these files, so a failure here is logged and never stops it.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dtask_core::log::{DataFile, KEPT_DIRECTORY, KeptLog, SnapshotBudget};

use super::options::RaftLogOptions;

/// How often the free space is checked while there are kept files.
const SPACE_CHECK_PERIOD: Duration = Duration::from_secs(5);

/// Moves obsolete files into the kept log.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    budget: SnapshotBudget,
    /// Whether a file was moved since the last call of [`Self::take_moved`].
    moved: bool,
}

impl Keeper {
    /// Performs a `DiskOp::Keep` in the directory `data`. If it returns `false`, the file was not
    /// moved and the caller must delete it.
    pub(super) fn keep(&mut self, data: &Path, file: DataFile, grown: Option<u64>) -> bool {
        let (from, kept) = (data.join(file.name()), data.join(KEPT_DIRECTORY));
        let Ok(metadata) = fs::metadata(&from) else { return false };
        if !self.budget.admits(file, metadata.len(), grown) {
            return false;
        }
        let created = if exists(&kept) { Ok(()) } else { fs::create_dir(&kept) };
        let moved = created.and_then(|()| fs::rename(&from, kept.join(file.name())));
        if let Err(error) = &moved {
            tracing::warn!(
                "cannot move {} to {}: {error}; deleting it, so `dtask replay` cannot use it",
                from.display(),
                kept.display()
            );
        }
        self.moved |= moved.is_ok();
        moved.is_ok()
    }

    pub(super) fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.moved)
    }
}

/// Deletes the oldest kept files when they expire, exceed their limit or the disk is nearly full.
#[derive(Debug)]
pub(super) struct Pruner {
    data: PathBuf,
    limit: u64,
    reserve: u64,
    /// The segments below this number have expired.
    first_segment: u64,
    /// Whether the last pass may have left any file.
    has_files: bool,
    /// Whether the reserve, and not the limit, bounded the last pass.
    is_short_of_space: bool,
}

impl Pruner {
    pub(super) fn new(data: &Path, options: &RaftLogOptions) -> Self {
        Self {
            data: data.to_owned(),
            limit: options.keep_bytes,
            reserve: options.keep_reserve_bytes,
            first_segment: 0,
            has_files: false,
            is_short_of_space: false,
        }
    }

    /// How long to wait before [`Self::check_space`]. `None` if there is nothing to delete.
    pub(super) fn period(&self) -> Option<Duration> {
        self.has_files.then_some(SPACE_CHECK_PERIOD)
    }

    /// Prunes if other files have used up the reserve.
    pub(super) fn check_space(&mut self) {
        if self.available() < self.reserve {
            self.prune();
        }
    }

    pub(super) fn expire_before(&mut self, first_segment: u64) {
        self.first_segment = first_segment;
        self.prune();
    }

    pub(super) fn prune(&mut self) {
        let kept = self.data.join(KEPT_DIRECTORY);
        self.has_files = exists(&kept)
            && self.delete_excess(&kept).unwrap_or_else(|error| {
                tracing::warn!("cannot prune the kept log in {}: {error}", kept.display());
                true
            });
    }

    /// Returns whether any file remains.
    fn delete_excess(&mut self, kept: &Path) -> io::Result<bool> {
        let (mut log, mut count) = (KeptLog::default(), 0);
        log.expire_before(self.first_segment);
        // The live files come first, so that a file that moves meanwhile is seen at least once.
        visit(&self.data, |file, _, head| log.add_live(file, head))?;
        visit(kept, |file, bytes, head| {
            log.add_kept(file, bytes, head);
            count += 1;
        })?;
        let space = self.available().saturating_add(log.bytes()).saturating_sub(self.reserve);
        let is_short = space < self.limit.min(log.bytes());
        if !std::mem::replace(&mut self.is_short_of_space, is_short) && is_short {
            tracing::warn!(
                "less than {} MiB is free in {}; deleting the oldest files of the kept log",
                self.reserve >> 20,
                self.data.display()
            );
        }
        let excess = log.excess(self.limit.min(space));
        // A file that cannot be deleted must not prevent the deletion of the others.
        let mut result = Ok(excess.len() < count);
        for file in &excess {
            match fs::remove_file(kept.join(file.name())) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => result = Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        result
    }

    /// The free bytes on the disk. A file system that does not report them counts as unlimited.
    fn available(&self) -> u64 {
        let stat = rustix::fs::statvfs(&self.data).ok().filter(|stat| stat.f_blocks > 0);
        stat.map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// Whether `kept` is a directory. A symbolic link is not followed, because pruning deletes files.
fn exists(kept: &Path) -> bool {
    fs::symlink_metadata(kept).is_ok_and(|metadata| metadata.is_dir())
}

/// Deletes all kept files of the directory `data`, before a new log reuses their names.
pub(super) fn clear(data: &Path) -> io::Result<()> {
    let kept = data.join(KEPT_DIRECTORY);
    if exists(&kept) { remove_log_files(&kept) } else { Ok(()) }
}

/// Deletes the segments and snapshots in `directory`, and leaves other files alone.
pub(super) fn remove_log_files(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().and_then(DataFile::parse).is_some() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Calls `each` with every segment and snapshot in `directory`, its size and a segment's header.
fn visit(directory: &Path, mut each: impl FnMut(DataFile, u64, &[u8])) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (file, wanted) = match entry.file_name().to_str().and_then(DataFile::parse) {
            Some(file @ DataFile::Segment(_)) => (file, KeptLog::HEAD_BYTES),
            Some(file @ DataFile::Snapshot(_)) => (file, 0),
            Some(DataFile::SegmentTemp(_) | DataFile::SnapshotTemp(_)) | None => continue,
        };
        let mut head = Vec::new();
        let Some(metadata) = fs::metadata(entry.path()).ok().filter(fs::Metadata::is_file) else {
            continue;
        };
        if wanted > 0 {
            let opened = fs::File::open(entry.path());
            match opened.and_then(|opened| opened.take(wanted).read_to_end(&mut head)) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                // A lack of file descriptors passes, and is no reason to delete more files.
                Err(error) if is_out_of_descriptors(&error) => return Err(error),
                // An unreadable header counts as a damaged one, so that the size limit still holds.
                Err(_) => head.clear(),
            }
        }
        each(file, metadata.len(), &head);
    }
    Ok(())
}
