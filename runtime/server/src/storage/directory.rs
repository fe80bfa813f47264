//! A locked data directory, which reads the log's files and performs `DiskOp`s on them.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use dtask_core::log::{DataFile, DiskOp};
use rustix::fs::OFlags;

use super::kept::Keeper;

/// The bytes that one write preallocates.
const ZEROS_LEN: usize = 1 << 18;

/// The bytes of each segment by number, and the log's other files in ascending order.
type LogFiles = (BTreeMap<u64, Vec<u8>>, Vec<DataFile>);

/// An open data directory. It holds the directory's lock until it is dropped.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    handle: fs::File,
    _lock: fs::File,
    open: BTreeMap<DataFile, fs::File>,
    /// Files that are being preallocated in the background.
    prepared: BTreeMap<DataFile, JoinHandle<io::Result<fs::File>>>,
    /// `None` if obsolete files are deleted instead of kept.
    pub(super) keeper: Option<Keeper>,
}

/// A failed file operation, with the path that it affected.
#[derive(Debug, thiserror::Error)]
#[error("{action} {}: {source}", path.display())]
pub(super) struct DiskError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Directory {
    /// Creates the directory if needed and locks it. Returns `None` if it is already locked.
    pub(super) fn lock(path: &Path) -> Result<Option<Self>, DiskError> {
        let failed = |action| move |source| DiskError { action, path: path.to_owned(), source };
        // Only the owner may read the directory, because it contains payloads.
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.map_err(failed("cannot create"))?;
        let lock = fs::OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            // An offline backup may run as root in another user's directory, and that user could
            // replace `lock` with a symlink or a FIFO.
            .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed())
            .open(path.join("lock"))
            .map_err(failed("cannot write to"))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Ok(None),
            Err(fs::TryLockError::Error(source)) => return Err(failed("cannot lock")(source)),
        }
        let handle = fs::File::open(path).map_err(failed("cannot open"))?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            // The directory's own name must survive a crash too.
            fs::File::open(parent)
                .and_then(|parent| parent.sync_all())
                .map_err(failed("cannot sync the parent of"))?;
        }
        Ok(Some(Self {
            path: path.to_owned(),
            handle,
            _lock: lock,
            open: BTreeMap::new(),
            prepared: BTreeMap::new(),
            keeper: None,
        }))
    }

    pub(super) fn read(&self) -> Result<LogFiles, DiskError> {
        let mut segments = BTreeMap::new();
        let mut others = Vec::new();
        let entries = fs::read_dir(&self.path).map_err(|e| self.error("cannot list", None, e))?;
        for entry in entries {
            let entry = entry.map_err(|e| self.error("cannot list", None, e))?;
            let Some(file) = entry.file_name().to_str().and_then(DataFile::parse) else { continue };
            match file {
                DataFile::Segment(number) => {
                    let bytes = fs::read(entry.path())
                        .map_err(|e| self.error("cannot read", Some(file), e))?;
                    segments.insert(number, bytes);
                }
                DataFile::SegmentTemp(_) | DataFile::Snapshot(_) | DataFile::SnapshotTemp(_) => {
                    others.push(file);
                }
            }
        }
        others.sort_unstable();
        Ok((segments, others))
    }

    pub(super) fn path_of(&self, file: DataFile) -> PathBuf {
        self.path.join(file.name())
    }

    /// Performs the operations in order, and stops at the first failure.
    pub(super) fn perform(&mut self, ops: Vec<DiskOp>) -> Result<(), DiskError> {
        for op in ops {
            match op {
                DiskOp::Create { file, len } => self.prepare(file, len),
                DiskOp::Write { file, offset, bytes } => {
                    let result = self.file(file).and_then(|open| open.write_all_at(&bytes, offset));
                    result.map_err(|e| self.error("cannot write", Some(file), e))?;
                }
                DiskOp::Sync { file } => {
                    let result = self.file(file).and_then(sync);
                    result.map_err(|e| self.error("cannot sync", Some(file), e))?;
                }
                DiskOp::Rename { from, to } => self.rename(from, to)?,
                DiskOp::Remove { file } => self.remove(file)?,
                DiskOp::Keep { file, grown } => self.keep(file, grown)?,
                DiskOp::SyncDir => {
                    self.handle
                        .sync_all()
                        .map_err(|e| self.error("cannot sync the directory", None, e))?;
                }
            }
        }
        Ok(())
    }

    /// Preallocates a file on another thread, because that takes tens of milliseconds. The first
    /// operation that needs the file waits for it.
    fn prepare(&mut self, file: DataFile, len: u64) {
        self.open.remove(&file);
        self.prepared.remove(&file).map(JoinHandle::join);
        let path = self.path_of(file);
        let work = move || preallocate(&path, len);
        let thread = std::thread::Builder::new().name("log-prepare".to_owned());
        // If the thread cannot start, the first use of the file reports an error.
        if let Ok(handle) = thread.spawn(work) {
            self.prepared.insert(file, handle);
        }
    }

    fn file(&mut self, file: DataFile) -> io::Result<&fs::File> {
        if let Some(work) = self.prepared.remove(&file) {
            let made = work.join().map_err(|_| io::Error::other("preallocation panicked"))??;
            self.open.insert(file, made);
        }
        let path = self.path_of(file);
        match self.open.entry(file) {
            std::collections::btree_map::Entry::Occupied(open) => Ok(open.into_mut()),
            std::collections::btree_map::Entry::Vacant(entry) => {
                Ok(entry.insert(fs::OpenOptions::new().write(true).open(path)?))
            }
        }
    }

    fn rename(&mut self, from: DataFile, to: DataFile) -> Result<(), DiskError> {
        let open = self.file(from).map(|_| ());
        open.and_then(|()| fs::rename(self.path_of(from), self.path_of(to)))
            .map_err(|e| self.error("cannot rename", Some(from), e))?;
        // Keep the file open under its new name. The previous segment is complete, so close it.
        let moved = self.open.remove(&from);
        self.open.clear();
        self.open.extend(moved.map(|open| (to, open)));
        Ok(())
    }

    /// Moves a file to the kept log, or else deletes it.
    fn keep(&mut self, file: DataFile, grown: Option<u64>) -> Result<(), DiskError> {
        self.open.remove(&file);
        let moved = self.keeper.as_mut().is_some_and(|keeper| keeper.keep(&self.path, file, grown));
        if moved { Ok(()) } else { self.remove(file) }
    }

    fn remove(&mut self, file: DataFile) -> Result<(), DiskError> {
        self.open.remove(&file);
        self.prepared.remove(&file).map(JoinHandle::join);
        match fs::remove_file(self.path_of(file)) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(self.error("cannot remove", Some(file), error)),
        }
    }

    fn error(&self, action: &'static str, file: Option<DataFile>, source: io::Error) -> DiskError {
        let path = file.map_or_else(|| self.path.clone(), |file| self.path_of(file));
        DiskError { action, path, source }
    }
}

impl DiskError {
    pub(super) fn new(action: &'static str, path: &Path, source: io::Error) -> Self {
        Self { action, path: path.to_owned(), source }
    }

    /// Whether the error is permanent until an operator changes permissions or the path.
    pub(super) fn is_denied(&self) -> bool {
        use io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem};
        matches!(self.source.kind(), PermissionDenied | ReadOnlyFilesystem | NotADirectory)
    }
}

/// Creates or empties a file. Only its owner can read a new one, because it contains payloads.
pub(super) fn create_private(path: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)
}

/// Fills a file with synced zeros, so that later writes change no metadata.
fn preallocate(path: &Path, len: u64) -> io::Result<fs::File> {
    let mut file = create_private(path)?;
    let (zeros, mut left) = (vec![0; ZEROS_LEN], len);
    while left > 0 {
        let some = left.min(ZEROS_LEN as u64);
        file.write_all(&zeros[..some as usize])?;
        left -= some;
    }
    file.sync_data()?;
    Ok(file)
}

/// Syncs a file, and fails if it has been deleted. Writes to a deleted file succeed, but the data
/// would disappear with the process.
fn sync(file: &fs::File) -> io::Result<()> {
    file.sync_data()?;
    match link_count(file)? {
        0 => Err(io::Error::other("the file was deleted while this node was writing to it")),
        _ => Ok(()),
    }
}

/// Avoids reading the file's times. Since Linux 6.13, that makes the next write give the inode a new
/// time, and the next sync may then have to write the inode too.
fn link_count(file: &fs::File) -> io::Result<u64> {
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, StatxFlags, statx};
        if let Ok(status) = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK)
            && status.stx_mask & StatxFlags::NLINK.bits() != 0
        {
            return Ok(status.stx_nlink.into());
        }
    }
    Ok(file.metadata()?.nlink())
}
