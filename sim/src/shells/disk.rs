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
use dtask_core::log::{DiskOp, File, Found, Identity, Owner, Persist, Recovered, Writer, recover};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_server::host::inbox::NodeHandle;
use dtask_server::ports::{Disk, SnapshotRead};
use tokio::sync::{mpsc, watch};

use super::books::Witness;
use super::draw::Draw;
use super::run::Sabotage;
use super::seen;
use crate::check::Violation;
use crate::world::config::{around, log_uniform};
use crate::world::disk::Disk as Sectors;
use crate::world::store::{finish_ops, perform, perform_some, snapshot_name};

/// The id of the only Raft group.
const GROUP: GroupId = GroupId(1);

/// The content of one machine's disk, which survives restarts. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Platters(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    sectors: Sectors,
    /// The operations that the log task has in flight.
    under_way: Vec<DiskOp>,
    /// The index of the snapshot whose sync and rename are in flight.
    finishing: Option<u64>,
}

impl Platters {
    fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Simulates the death of the process, and with `power` also a power loss. Returns the number
    /// of lost sectors.
    pub fn crash(&self, power: bool, rng: &mut Rng) -> usize {
        let Content { sectors, under_way, finishing } = &mut *self.lock();
        perform_some(sectors, &mem::take(under_way), rng);
        if let Some(index) = finishing.take() {
            perform_some(sectors, &finish_ops(index), rng);
        }
        if power { sectors.lose_power(rng) } else { 0 }
    }

    fn find(&self, owner: &Owner) -> Result<Option<Found>, Violation> {
        let content = self.lock();
        let mut segments: BTreeMap<u64, &[u8]> = BTreeMap::new();
        let mut others = Vec::new();
        for name in content.sectors.names() {
            match File::parse(name) {
                Some(File::Segment(number)) => {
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
pub struct Opened {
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
    platters: &Platters,
    place: usize,
    draw: &Draw,
    life: &mut Rng,
    sabotage: Sabotage,
    (witness, handle): (Witness, NodeHandle),
) -> Result<Opened, Violation> {
    let node = NodeId(place as u64 + 1);
    let owner = Owner { group: GROUP, node, others: Vec::new() };
    let mut found = platters.find(&owner)?;
    if found.is_none() {
        let incarnation = Incarnation(life.next_u64() | 1);
        let identity = Identity { group: GROUP, node, incarnation };
        platters.perform(&Writer::create(identity, draw.segment_bytes));
        found = platters.find(&owner)?;
    }
    let Some(found) = found else {
        return Err(Violation::new("S25", "a log that was just made is not found"));
    };
    let (mut writer, ops) = Writer::open(&found, draw.segment_bytes);
    platters.perform(&ops);
    writer.synced();
    let mut recovered = found.recovered;
    if let Some(meta) = &recovered.meta {
        let content = platters.lock();
        let file = content.sectors.read(&snapshot_name(meta.index)).unwrap_or_default();
        recovered.snapshot =
            file.chunks(limits::SNAPSHOT_PIECE_BYTES).map(Bytes::copy_from_slice).collect();
    }
    let (sender, durable) = watch::channel(0);
    let (log, jobs) = mpsc::unbounded_channel();
    let thread = LogTask {
        platters: platters.clone(),
        writer,
        jobs,
        durable: sender,
        place,
        witness,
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
    Ok(Opened { disk, durable, recovered })
}

struct LogTask {
    platters: Platters,
    writer: Writer,
    jobs: mpsc::UnboundedReceiver<Persist>,
    durable: watch::Sender<u64>,
    place: usize,
    witness: Witness,
    faults: super::draw::DiskDraw,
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
            self.platters.lock().under_way = ops;
            if self.sabotage == Sabotage::PersistedBeforeSync {
                self.durable.send_replace(n);
            }
            tokio::time::sleep(self.long()).await;
            let ops = mem::take(&mut self.platters.lock().under_way);
            if self.fails() {
                return self.s26_failed_sync_is_death(&ops);
            }
            self.platters.perform(&ops);
            self.writer.synced();
            let mut books = self.witness.books();
            books.nodes[self.place].image.synced(n);
            books.note(self.place as u32 + 1, "synced", [n, 0, 0]);
            drop(books);
            self.durable.send_replace(n);
        }
    }

    fn long(&mut self) -> Duration {
        let usual = self.faults.sync;
        let slow =
            !self.witness.books().healed && self.rng.chance(self.faults.slow_per_10k, 10_000);
        Duration::from_micros(if slow {
            log_uniform(&mut self.rng, 50_000, 4_000_000)
        } else {
            usual / 2 + around(&mut self.rng, usual / 2)
        })
    }

    fn fails(&mut self) -> bool {
        let fails = self.rng.chance(self.faults.fail_per_10k, 10_000);
        fails && !self.witness.books().healed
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
        let mut books = self.witness.books();
        books.seen.hit(seen::DISK_FAILED);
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
    platters: Platters,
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
                    let name = File::SnapshotTemp(index).name();
                    self.platters.lock().sectors.append(&name, &data);
                    bytes += size;
                    Input::SnapshotWritten { bytes }
                }
                FileJob::Finish { index } => {
                    self.finish(index).await;
                    Input::SnapshotSaved { index }
                }
                FileJob::Abort { index } => {
                    self.platters.lock().sectors.remove(&File::SnapshotTemp(index).name());
                    continue;
                }
            };
            if self.handle.tell(answer).await.is_err() {
                return;
            }
        }
    }

    async fn finish(&mut self, index: u64) {
        self.platters.lock().finishing = Some(index);
        tokio::time::sleep(Duration::from_micros(around(&mut self.rng, self.sync))).await;
        let Content { sectors, finishing, .. } = &mut *self.platters.lock();
        *finishing = None;
        for op in finish_ops(index) {
            perform(sectors, &op);
        }
    }
}

/// The `Disk` of one node process, which passes its work to the log and snapshot tasks.
pub struct SimDisk {
    platters: Platters,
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
        Some(Box::new(Reading(Bytes::copy_from_slice(file))))
    }
}

struct Reading(Bytes);

impl SnapshotRead for Reading {
    fn next(&mut self, max: usize) -> std::io::Result<Bytes> {
        let len = self.0.len().min(max);
        Ok(self.0.split_to(len))
    }
}
