//! A node's simulated disk. One task writes the log with group commit, and another writes
//! snapshots. A sync takes time and can be slow or fail.
//!
//! A kill completes any prefix of the operations in flight, and a power loss drops any subset of
//! the unsynced sectors.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::id::{GroupId, Incarnation, NodeId};
use dtask_core::limits;
use dtask_core::log::{
    DataFile, DiskOp, ExpectedOwner, LogIdentity, LogWriter, Persist, Recovered, RecoveredLog,
    recover,
};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_server::host::inbox::NodeHandle;
use dtask_server::ports::{Disk, SnapshotRead};
use tokio::sync::{mpsc, watch};

use super::coverage;
use super::monitor::MonitorHandle;
use super::params::{RunParams, Sabotage};
use crate::check::Violation;
use crate::world::config::{around, log_uniform};
use crate::world::disk::Disk as Sectors;
use crate::world::log_thread::{finish_ops, perform, perform_some, snapshot_name};

/// The id of the only Raft group.
const GROUP: GroupId = GroupId(1);

/// The content of one machine's disk, which survives restarts. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct DiskContents(Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    sectors: Sectors,
    /// The operations that the log task has in flight.
    in_flight: Vec<DiskOp>,
    /// The index of the snapshot whose sync and rename are in flight.
    finishing: Option<u64>,
}

impl DiskContents {
    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates the death of the process, and with `power` also a power loss. Returns the number
    /// of lost sectors.
    pub fn crash(&self, power: bool, rng: &mut Rng) -> usize {
        let DiskState { sectors, in_flight, finishing } = &mut *self.lock();
        perform_some(sectors, &mem::take(in_flight), rng);
        if let Some(index) = finishing.take() {
            perform_some(sectors, &finish_ops(index), rng);
        }
        if power { sectors.lose_power(rng) } else { 0 }
    }

    fn find(&self, owner: &ExpectedOwner) -> Result<Option<RecoveredLog>, Violation> {
        let content = self.lock();
        let mut segments: BTreeMap<u64, &[u8]> = BTreeMap::new();
        let mut others = Vec::new();
        for name in content.sectors.names() {
            match DataFile::parse(name) {
                Some(DataFile::Segment(number)) => {
                    segments.insert(number, content.sectors.read(name).unwrap_or_default());
                }
                Some(file) => others.push(file),
                None => {}
            }
        }
        recover(owner, &segments, &others).map_err(|error| {
            Violation::new("S25", format!("node {} cannot read its log: {error}", owner.node))
        })
    }

    fn perform(&self, ops: &[DiskOp]) {
        let sectors = &mut self.lock().sectors;
        for op in ops {
            perform(sectors, op);
        }
    }
}

/// A disk that a starting node has opened.
pub struct OpenedDisk {
    pub disk: SimDisk,
    /// The number of the newest durable `Persist`. The channel closes if the disk fails.
    pub durable: watch::Receiver<u64>,
    pub recovered: Recovered,
}

/// Opens or creates the log of the node at `place`, and starts its disk tasks.
///
/// # Errors
///
/// The log cannot be recovered, which violates S25.
pub fn open(
    platters: &DiskContents,
    place: usize,
    draw: &RunParams,
    life: &mut Rng,
    sabotage: Sabotage,
    (monitor, handle): (MonitorHandle, NodeHandle),
) -> Result<OpenedDisk, Violation> {
    let node = NodeId(place as u64 + 1);
    let owner = ExpectedOwner { group: GROUP, node, others: Vec::new() };
    let mut found = platters.find(&owner)?;
    if found.is_none() {
        let incarnation = Incarnation(life.next_u64() | 1);
        let identity = LogIdentity { group: GROUP, node, incarnation };
        platters.perform(&LogWriter::create(identity, draw.segment_bytes));
        found = platters.find(&owner)?;
    }
    let Some(found) = found else {
        return Err(Violation::new("S25", "a log that was just made is not found"));
    };
    let (mut writer, ops) = LogWriter::open(&found, draw.segment_bytes);
    platters.perform(&ops);
    writer.synced();
    let mut recovered = found.recovered;
    if let Some(meta) = &recovered.meta {
        let content = platters.lock();
        let file = content.sectors.read(&snapshot_name(meta.index)).unwrap_or_default();
        recovered.snapshot =
            file.chunks(limits::SNAPSHOT_CHUNK_BYTES).map(Bytes::copy_from_slice).collect();
    }
    let (sender, durable) = watch::channel(0);
    let (log, jobs) = mpsc::unbounded_channel();
    let thread = LogTask {
        platters: platters.clone(),
        writer,
        jobs,
        durable: sender,
        place,
        monitor,
        faults: draw.disk.clone(),
        rng: life.fork("disk"),
        sabotage,
    };
    tokio::spawn(thread.run());
    let (files, jobs) = mpsc::unbounded_channel();
    let mut rng = life.fork("snapshots");
    let thread = FileTask {
        platters: platters.clone(),
        jobs,
        handle,
        sync: draw.disk.sync,
        bytes_per_milli: log_uniform(&mut rng, 50, 50_000),
        rng,
    };
    tokio::spawn(thread.run());
    let disk = SimDisk { platters: platters.clone(), log, files };
    Ok(OpenedDisk { disk, durable, recovered })
}

struct LogTask {
    platters: DiskContents,
    writer: LogWriter,
    jobs: mpsc::UnboundedReceiver<Persist>,
    durable: watch::Sender<u64>,
    place: usize,
    monitor: MonitorHandle,
    faults: super::params::DiskParams,
    rng: Rng,
    sabotage: Sabotage,
}

impl LogTask {
    /// Writes and syncs all waiting records together (P4.5).
    async fn run(mut self) {
        while let Some(first) = self.jobs.recv().await {
            let mut group = vec![first];
            while let Ok(next) = self.jobs.try_recv() {
                group.push(next);
            }
            let n = group.last().map_or(0, |persist| persist.n);
            let mut ops = Vec::new();
            self.writer.append(&group, &mut ops);
            self.platters.lock().in_flight = ops;
            if self.sabotage == Sabotage::PersistedBeforeSync {
                self.durable.send_replace(n);
            }
            tokio::time::sleep(self.sync_time()).await;
            let ops = mem::take(&mut self.platters.lock().in_flight);
            if self.fails() {
                return self.s26_failed_sync_is_death(&ops);
            }
            self.platters.perform(&ops);
            self.writer.synced();
            let mut books = self.monitor.books();
            books.nodes[self.place].image.synced(n);
            books.note(self.place as u32 + 1, "synced", [n, 0, 0]);
            drop(books);
            self.durable.send_replace(n);
        }
    }

    fn sync_time(&mut self) -> Duration {
        let usual = self.faults.sync;
        let slow =
            !self.monitor.books().healed && self.rng.chance(self.faults.slow_per_10k, 10_000);
        Duration::from_micros(if slow {
            log_uniform(&mut self.rng, 50_000, 4_000_000)
        } else {
            usual / 2 + around(&mut self.rng, usual / 2)
        })
    }

    fn fails(&mut self) -> bool {
        let fails = self.rng.chance(self.faults.fail_per_10k, 10_000);
        fails && !self.monitor.books().healed
    }

    /// Fails an fsync, after which the kernel treats the sectors as clean. The process must then
    /// acknowledge nothing more (S26), and learns that from the closed `durable` channel.
    fn s26_failed_sync_is_death(mut self, ops: &[DiskOp]) {
        let sectors = &mut self.platters.lock().sectors;
        for op in ops {
            if let DiskOp::Sync { file } = op {
                sectors.fail_sync(&file.name(), &mut self.rng);
                break;
            }
            perform(sectors, op);
        }
        let mut books = self.monitor.books();
        books.seen.hit(coverage::DISK_FAILED);
        books.note(self.place as u32 + 1, "fsync fails", [0, 0, 0]);
    }
}

/// An operation on a snapshot file.
enum FileJob {
    Write { index: u64, data: Bytes },
    Finish { index: u64 },
    Abort { index: u64 },
}

struct FileTask {
    platters: DiskContents,
    jobs: mpsc::UnboundedReceiver<FileJob>,
    handle: NodeHandle,
    sync: u64,
    bytes_per_milli: u64,
    rng: Rng,
}

impl FileTask {
    /// Performs the operations in order, at the disk's speed.
    async fn run(mut self) {
        let mut bytes = 0;
        while let Some(job) = self.jobs.recv().await {
            let answer = match job {
                FileJob::Write { index, data } => {
                    let size = data.len() as u64;
                    tokio::time::sleep(Duration::from_millis(size / self.bytes_per_milli)).await;
                    let name = DataFile::SnapshotTemp(index).name();
                    self.platters.lock().sectors.append(&name, &data);
                    bytes += size;
                    Input::SnapshotWritten { bytes }
                }
                FileJob::Finish { index } => {
                    self.finish(index).await;
                    Input::SnapshotSaved { index }
                }
                FileJob::Abort { index } => {
                    self.platters.lock().sectors.remove(&DataFile::SnapshotTemp(index).name());
                    continue;
                }
            };
            if self.handle.send(answer).await.is_err() {
                return;
            }
        }
    }

    async fn finish(&mut self, index: u64) {
        self.platters.lock().finishing = Some(index);
        tokio::time::sleep(Duration::from_micros(around(&mut self.rng, self.sync))).await;
        let DiskState { sectors, finishing, .. } = &mut *self.platters.lock();
        *finishing = None;
        for op in finish_ops(index) {
            perform(sectors, &op);
        }
    }
}

/// The `Disk` of one node process, which passes its work to the log and snapshot tasks.
pub struct SimDisk {
    platters: DiskContents,
    log: mpsc::UnboundedSender<Persist>,
    files: mpsc::UnboundedSender<FileJob>,
}

impl Disk for SimDisk {
    fn persist(&mut self, persist: Persist) {
        // If the log task has ended, it has closed `durable`, and the host is stopping.
        drop(self.log.send(persist));
    }

    fn snapshot_write(&mut self, index: u64, data: Bytes) {
        // The snapshot task ends only after the node has.
        drop(self.files.send(FileJob::Write { index, data }));
    }

    fn snapshot_finish(&mut self, index: u64) {
        drop(self.files.send(FileJob::Finish { index }));
    }

    fn snapshot_abort(&mut self, index: u64) {
        drop(self.files.send(FileJob::Abort { index }));
    }

    fn snapshot_read(&self, index: u64) -> Option<Box<dyn SnapshotRead>> {
        let content = self.platters.lock();
        let file = content.sectors.read(&snapshot_name(index))?;
        Some(Box::new(SnapshotBytes(Bytes::copy_from_slice(file))))
    }
}

struct SnapshotBytes(Bytes);

impl SnapshotRead for SnapshotBytes {
    fn next(&mut self, max: usize) -> std::io::Result<Bytes> {
        let len = self.0.len().min(max);
        Ok(self.0.split_to(len))
    }
}
