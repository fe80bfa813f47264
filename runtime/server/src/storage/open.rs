//! Opens or creates a data directory, and returns the [`LogStore`] that writes to it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use dtask_core::id::{ClusterId, Incarnation, NodeId};
use dtask_core::limits;
use dtask_core::log::{DataFile, LogIdentity, LogWriter, Persist, Recovered, RecoveredLog};
use dtask_core::node::Input;
use tokio::sync::watch;

use super::contents::Contents;
use super::directory::{Directory, DiskError};
use super::error::OpenError;
use super::kept::{self, Keeper, Pruner};
use super::options::{FIRST_SEGMENT_BYTES, RaftLogOptions, fresh_incarnation};
use super::rotations::Rotations;
use super::snapshot_job::SnapshotJob;
use super::snapshots::SnapshotReader;
use super::thread::{DurableSender, LogJob};
use super::{restore, snapshots, thread};
use crate::ports::{Disk, SnapshotRead};

/// A data directory that is ready for writing, and the contents that were recovered from it.
#[derive(Debug)]
pub struct OpenedLog {
    pub store: LogStore,
    /// The number of the newest durable `Persist`. The channel closes if the disk fails.
    pub durable: watch::Receiver<u64>,
    /// Identifies this lifetime of the directory. It is already synced (P4.1).
    pub incarnation: Incarnation,
    /// The log and the snapshot. The number of this start of the node is already synced (P4.2).
    pub recovered: Recovered,
}

/// Opens or creates a data directory. Returns once the incarnation and the record of this start are
/// synced. The snapshot thread calls `notify` to report its progress.
pub fn open(
    path: &Path,
    options: &RaftLogOptions,
    notify: impl Fn(Input) + Send + 'static,
) -> Result<OpenedLog, OpenError> {
    let (mut directory, found) = read_or_create(path, options)?;
    directory.keeper = (options.keep_bytes > 0).then(Keeper::default);
    // Pruning comes before the first write, because the disk may be full.
    let mut pruner = Pruner::new(path, options);
    pruner.prune();
    let (mut writer, ops) = LogWriter::open(&found, options.segment_bytes);
    directory.perform(ops)?;
    writer.synced();
    let mut recovered = found.recovered;
    if let Some(meta) = &recovered.meta {
        recovered.snapshot = snapshots::read_all(path, meta.index, limits::SNAPSHOT_CHUNK_BYTES)?;
    }
    let (sender, durable) = watch::channel(0);
    let store =
        LogStore::spawn(path, directory, writer, pruner, DurableSender::new(sender), notify)
            .map_err(|error| OpenError::Disk(format!("cannot start the log thread: {error}")))?;
    Ok(OpenedLog { store, durable, incarnation: recovered.incarnation, recovered })
}

/// Prepares a directory for joining a cluster, and creates it if needed. Returns its incarnation,
/// or `None` if it already belongs to a cluster.
pub fn prepare_join(
    path: &Path,
    options: &RaftLogOptions,
) -> Result<Option<Incarnation>, OpenError> {
    // A log with a snapshot or a second segment belongs to a cluster, and may take long to read.
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut files = files.filter_map(|file| DataFile::parse(file.file_name().to_str()?));
    if files.any(|file| matches!(file, DataFile::Snapshot(_) | DataFile::Segment(2..))) {
        return Ok(None);
    }
    let (_, found) = read_or_create(path, options)?;
    let Recovered { formed, incarnation, .. } = found.recovered;
    Ok(formed.is_none().then_some(incarnation))
}

/// Records that the node has joined a cluster: its id, the cluster's id and the founding members.
pub fn record_join(
    path: &Path,
    options: &RaftLogOptions,
    node: NodeId,
    formed: (ClusterId, Vec<(NodeId, Incarnation)>),
) -> Result<(), OpenError> {
    let (mut directory, found) = read_or_create(path, options)?;
    let bytes = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
    Ok(directory.perform(LogWriter::join(&found, node, formed, bytes))?)
}

fn read_or_create(
    path: &Path,
    options: &RaftLogOptions,
) -> Result<(Directory, RecoveredLog), OpenError> {
    let mut directory = Directory::lock(path)?.ok_or_else(|| OpenError::InUse(path.to_owned()))?;
    if restore::is_restore_unfinished(path) {
        return Err(OpenError::HalfRestored(path.to_owned()));
    }
    let (group, node) = (options.group, options.node);
    let incarnation = match find(&mut directory, path, options)? {
        // The node asked to join a cluster and was never admitted. It is now founding one.
        Some(RecoveredLog {
            recovered: Recovered { node: NodeId(0), formed: None, incarnation, .. },
            ..
        }) if node != NodeId(0) => incarnation,
        Some(found) => return Ok((directory, found)),
        None => fresh_incarnation(),
    };
    kept::clear(path).map_err(|e| DiskError::new("cannot delete the kept log in", path, e))?;
    let bytes = options.segment_bytes.min(FIRST_SEGMENT_BYTES);
    directory.perform(LogWriter::create(LogIdentity { group, node, incarnation }, bytes))?;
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
    options: &RaftLogOptions,
) -> Result<Option<RecoveredLog>, OpenError> {
    let contents = Contents::read(directory, path, options)?;
    contents.map(|contents| contents.convert(directory, path, options)).transpose()
}

/// The handle to the log and snapshot threads. Dropping it waits for all submitted writes.
#[derive(Debug)]
pub struct LogStore {
    path: PathBuf,
    log: Option<Arc<Sender<LogJob>>>,
    snapshots: Option<Arc<Sender<SnapshotJob>>>,
    threads: Vec<JoinHandle<()>>,
}

impl LogStore {
    fn spawn(
        path: &Path,
        directory: Directory,
        writer: LogWriter,
        pruner: Pruner,
        durable: DurableSender,
        notify: impl Fn(Input) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (log, records) = channel();
        let (snapshots, jobs) = channel();
        let (own, place, prune) = (durable.clone(), path.to_owned(), snapshots.clone());
        let log_thread = std::thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || thread::run(directory, writer, &records, &durable, &prune))?;
        let snapshot_thread = std::thread::Builder::new()
            .name("snapshots".to_owned())
            .spawn(move || snapshots::run(&place, pruner, &jobs, &notify, &own))?;
        Ok(Self {
            path: path.to_owned(),
            log: Some(Arc::new(log)),
            snapshots: Some(Arc::new(snapshots)),
            threads: vec![snapshot_thread, log_thread],
        })
    }

    /// Reads when this log was rotated.
    pub fn rotations(&self) -> Rotations {
        let log = self.log.as_ref().map(Arc::downgrade).unwrap_or_default();
        let snapshots = self.snapshots.as_ref().map(Arc::downgrade).unwrap_or_default();
        Rotations::read(self.path.clone(), log, snapshots)
    }

    fn snapshot(&self, job: SnapshotJob) {
        // If the thread has exited, it has logged the cause and the host is stopping.
        let _ = self.snapshots.as_ref().map(|jobs| jobs.send(job));
    }
}

impl Disk for LogStore {
    fn directory(&self) -> Option<&Path> {
        Some(&self.path)
    }

    fn persist(&mut self, persist: Persist) {
        if let Some(log) = &self.log {
            // If the thread has exited, it has logged the cause and the host is stopping.
            let _ = log.send(LogJob::Persist(persist));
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
        let reading = SnapshotReader::open(&self.path, index)?;
        Some(Box::new(reading))
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.log = None;
        self.snapshots = None;
        for thread in self.threads.drain(..) {
            // A thread that panicked has already printed the message.
            let _ = thread.join();
        }
    }
}
