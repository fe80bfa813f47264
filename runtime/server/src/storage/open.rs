//! Opening a data directory, and the handle by which the host writes to it.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use dtask_core::id::{ClusterId, GroupId, Incarnation, NodeId};
use dtask_core::limits;
use dtask_core::log::{File, Found, Identity, Persist, RecoverError, Recovered, Writer};
use dtask_core::node::Input;
use dtask_core::state::snapshot::SnapshotError;
use tokio::sync::watch;

use super::contents::Contents;
use super::directory::{Directory, DiskError};
use super::snapshots::{Reading, SnapshotJob};
use super::thread::Durable;
use super::{restore, snapshots, thread};
use crate::ports::{Disk, SnapshotRead};

/// A new log's first segment: small, so that a first start does not wait for zeros.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 4 << 20;

/// Whose directory is opened, and how its log grows.
#[derive(Clone, Debug)]
pub struct Options {
    /// The raft group.
    pub group: GroupId,
    /// The node that it is to be; zero for whichever the directory's is.
    pub node: NodeId,
    /// Others that `--peer` names: the directory of one of them is here by mistake.
    pub others: Vec<NodeId>,
    /// The length of a segment.
    pub segment_bytes: u64,
}

impl Options {
    /// Of the only group there is, with segments of the usual length.
    pub const fn new(node: NodeId, others: Vec<NodeId>) -> Self {
        Self { group: GroupId(1), node, others, segment_bytes: limits::SEGMENT_BYTES }
    }
}

/// An opened data directory.
#[derive(Debug)]
pub struct OpenedLog {
    /// Where the node's effects go.
    pub store: LogStore,
    /// The newest durable `Persist`. It closes when the disk has failed.
    pub durable: watch::Receiver<u64>,
    /// Which life of the directory this is: synced (P4.1).
    pub incarnation: Incarnation,
    /// What log and snapshot hold. Its life number is synced (P4.2).
    pub recovered: Recovered,
}

/// Why a data directory cannot be opened: one line, with the remedy.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("the data directory {} is in use by another DTask process; stop that process, or pass \
             another directory to --data", .0.display())]
    InUse(PathBuf),
    /// It is not empty.
    #[error("{} already contains a node's data; use an empty directory", .0.display())]
    Taken(PathBuf),
    /// It holds a part of a backup.
    #[error("a restore into {} was interrupted; run `dtask cluster restore` again. If `dtask \
             cluster recover` was interrupted, restore the backup before-recovery.dtask that it \
             left in that directory", .0.display())]
    HalfRestored(PathBuf),
    /// The disk failed, or is full.
    #[error("{0}")]
    Disk(String),
    /// The directory is not this process's to use.
    #[error(
        "{0}; make the user that runs this process the owner of the directory, or pass another \
         directory to --data"
    )]
    Denied(String),
    /// The log cannot be continued.
    #[error("{}: {reason}", path.display())]
    Log {
        /// The directory.
        path: PathBuf,
        /// Why.
        reason: RecoverError,
    },
    /// A snapshot of release a33e213 is damaged.
    #[error("cannot convert {}, a snapshot of release a33e213 (0.1.0): {reason}. The file is damaged \
         and was not changed. Upgrade the other nodes first, then replace this one \
         (docs/operations/membership.md)", path.display())]
    LegacySnapshot {
        /// The snapshot file.
        path: PathBuf,
        /// What is wrong with it.
        reason: SnapshotError,
    },
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        if error.is_denied() {
            Self::Denied(error.to_string())
        } else {
            Self::Disk(error.to_string())
        }
    }
}

/// Opens a data directory, or makes it. Returns once the incarnation and this life's opening
/// record are synced. `tell` is called by the snapshot thread with what it answers.
///
/// # Errors
///
/// See [`OpenError`].
pub fn open(
    path: &Path,
    options: &Options,
    tell: impl Fn(Input) + Send + 'static,
) -> Result<OpenedLog, OpenError> {
    let (mut directory, found) = find_or_make(path, options)?;
    let (mut writer, ops) = Writer::open(&found, options.segment_bytes);
    directory.perform(ops)?;
    writer.synced();
    let mut recovered = found.recovered;
    if let Some(meta) = &recovered.meta {
        recovered.snapshot = snapshots::read_all(path, meta.index, limits::SNAPSHOT_PIECE_BYTES)?;
    }
    let (sender, durable) = watch::channel(0);
    let store = LogStore::spawn(path, directory, writer, Durable::new(sender), tell)
        .map_err(|error| OpenError::Disk(format!("cannot start the log thread: {error}")))?;
    Ok(OpenedLog { store, durable, incarnation: recovered.incarnation, recovered })
}

/// Makes a data directory, if it is not there. The incarnation of one that belongs to no cluster yet.
///
/// # Errors
///
/// See [`OpenError`].
pub fn begin(path: &Path, options: &Options) -> Result<Option<Incarnation>, OpenError> {
    // A log that has come further belongs to one, and may take long to read.
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut files = files.filter_map(|file| File::parse(file.file_name().to_str()?));
    if files.any(|file| matches!(file, File::Snapshot(_) | File::Segment(2..))) {
        return Ok(None);
    }
    let (_, found) = find_or_make(path, options)?;
    let Recovered { formed, incarnation, .. } = found.recovered;
    Ok(formed.is_none().then_some(incarnation))
}

/// Makes such a directory that of a node which has joined a cluster: its id, the cluster and the founders.
///
/// # Errors
///
/// See [`OpenError`].
pub fn join(
    path: &Path,
    options: &Options,
    node: NodeId,
    formed: (ClusterId, Vec<(NodeId, Incarnation)>),
) -> Result<(), OpenError> {
    let (mut directory, found) = find_or_make(path, options)?;
    let bytes = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
    Ok(directory.perform(Writer::join(&found, node, formed, bytes))?)
}

fn find_or_make(path: &Path, options: &Options) -> Result<(Directory, Found), OpenError> {
    let mut directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    if restore::is_half(path) {
        return Err(OpenError::HalfRestored(path.to_owned()));
    }
    let (group, node) = (options.group, options.node);
    let incarnation = match find(&mut directory, path, options)? {
        // It asked to join, was never let in, and is now a founder.
        Some(Found {
            recovered: Recovered { node: NodeId(0), formed: None, incarnation, .. },
            ..
        }) if node != NodeId(0) => incarnation,
        Some(found) => return Ok((directory, found)),
        None => fresh_incarnation(),
    };
    let bytes = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
    directory.perform(Writer::create(Identity { group, node, incarnation }, bytes))?;
    match find(&mut directory, path, options)? {
        Some(found) => Ok((directory, found)),
        None => Err(OpenError::Disk(
            "the Raft log is missing immediately after it was created; check the disk".into(),
        )),
    }
}

/// Reads the log, after converting the directory if release a33e213 wrote it.
fn find(
    directory: &mut Directory,
    path: &Path,
    options: &Options,
) -> Result<Option<Found>, OpenError> {
    let contents = Contents::read(directory, path, options)?;
    contents.map(|contents| contents.convert(directory, path, options)).transpose()
}

pub(super) fn fresh_incarnation() -> Incarnation {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    Incarnation((high ^ low).max(1))
}

/// Where a node's disk effects go. Dropping it waits until everything handed over was written.
#[derive(Debug)]
pub struct LogStore {
    path: PathBuf,
    log: Option<Sender<Persist>>,
    snapshots: Option<Sender<SnapshotJob>>,
    threads: Vec<JoinHandle<()>>,
}

impl LogStore {
    fn spawn(
        path: &Path,
        directory: Directory,
        writer: Writer,
        durable: Durable,
        tell: impl Fn(Input) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (log, records) = channel();
        let (snapshots, jobs) = channel();
        let (own, place) = (durable.clone(), path.to_owned());
        let log_thread = std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || thread::run(directory, writer, &records, &durable))?;
        let snapshot_thread = std::thread::Builder::new()
            .name("snapshots".to_owned())
            .spawn(move || snapshots::run(&place, &jobs, &tell, &own))?;
        Ok(Self {
            path: path.to_owned(),
            log: Some(log),
            snapshots: Some(snapshots),
            threads: vec![snapshot_thread, log_thread],
        })
    }

    fn snapshot(&self, job: SnapshotJob) {
        // A thread that is gone has said why; the host stops.
        let _ = self.snapshots.as_ref().map(|jobs| jobs.send(job));
    }
}

impl Disk for LogStore {
    fn directory(&self) -> Option<&Path> {
        Some(&self.path)
    }

    fn persist(&mut self, persist: Persist) {
        if let Some(log) = &self.log {
            // A thread that is gone has said why; the host stops.
            let _ = log.send(persist);
        }
    }

    fn snapshot_write(&mut self, index: u64, data: Bytes) {
        self.snapshot(SnapshotJob::Write { index, data });
    }

    fn snapshot_finish(&mut self, index: u64) {
        self.snapshot(SnapshotJob::Finish { index });
    }

    fn snapshot_abort(&mut self, index: u64) {
        self.snapshot(SnapshotJob::Abort { index });
    }

    fn snapshot_read(&self, index: u64) -> Option<Box<dyn SnapshotRead>> {
        let reading = Reading::open(&self.path, index)?;
        Some(Box::new(reading))
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.log = None;
        self.snapshots = None;
        for thread in self.threads.drain(..) {
            // A panic has been printed by its thread.
            let _ = thread.join();
        }
    }
}
