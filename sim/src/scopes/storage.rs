//! A node's log on a simulated disk, with every way in which a crash can leave it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::consensus::cluster_id;
use dtask_core::id::{GroupId, Incarnation, NodeId};
use dtask_core::log::{DataFile, DiskOp, LogIdentity, LogWriter, Persist, Recovered, RecoveredLog};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::explorer::{Explorer, fold};
use crate::check::Violation;
use crate::check::durable::DiskModel;
use crate::world::disk::Disk;
use crate::world::log_thread::{find_log, perform, snapshot_name};

/// A segment has room for 4 KiB of records after its header.
const SEGMENT_BYTES: u64 = 8 << 10;

pub(super) struct Storage {
    node: NodeId,
    disk: Disk,
    /// `None` while the process is down.
    writer: Option<LogWriter>,
    waiting: Vec<Persist>,
    pub(super) model: DiskModel,
    /// The hash of the outcomes of all crashes.
    pub(super) crashes: u64,
}

impl Storage {
    /// The empty log of a node that knows its cluster's founders.
    pub(super) fn new(node: NodeId, founders: &[(NodeId, Incarnation)]) -> Result<Self, Violation> {
        let (disk, model) = (Disk::default(), DiskModel::joined());
        let mut storage = Self { node, disk, writer: None, waiting: Vec::new(), model, crashes: 0 };
        let identity = LogIdentity { group: GroupId(1), node, incarnation: Incarnation(node.0) };
        storage.perform(&LogWriter::create(identity, SEGMENT_BYTES));
        let formed = (cluster_id(founders), founders.to_vec());
        storage.perform(&LogWriter::join(&storage.find()?, node, formed, SEGMENT_BYTES));
        Ok(storage)
    }

    /// The disk that a node of an earlier release left.
    pub(super) fn recorded(
        node: NodeId,
        files: &BTreeMap<DataFile, Vec<u8>>,
    ) -> Result<Self, Violation> {
        let (mut disk, model) = (Disk::default(), DiskModel::default());
        for (file, bytes) in files {
            disk.write(&file.name(), 0, bytes);
            disk.sync(&file.name());
        }
        disk.sync_dir();
        let mut storage = Self { node, disk, writer: None, waiting: Vec::new(), model, crashes: 0 };
        storage.model = DiskModel::holding(&storage.find()?.recovered);
        Ok(storage)
    }

    /// Recovers the log, and compares it with what was written (S25).
    pub(super) fn open(&mut self) -> Result<Recovered, Violation> {
        let mut found = self.find()?;
        let (mut writer, ops) = LogWriter::open(&found, SEGMENT_BYTES);
        self.perform(&ops);
        writer.synced();
        self.writer = Some(writer);
        self.model.s25_recovery_yields_a_written_prefix(&found.recovered)?;
        let snapshot = found.recovered.meta.as_ref().map(|meta| snapshot_name(meta.index));
        let snapshot = snapshot.and_then(|name| self.disk.read(&name));
        found.recovered.snapshot.extend(snapshot.map(Bytes::copy_from_slice));
        Ok(found.recovered)
    }

    /// Queues a write. Returns whether it begins a new batch.
    pub(super) fn write(&mut self, persist: Persist) -> bool {
        self.model.written(&persist);
        self.waiting.push(persist);
        self.waiting.len() == 1
    }

    /// Makes the queued writes durable, and returns the number of the last one.
    pub(super) fn sync(&mut self) -> u64 {
        let n = self.waiting.last().map_or(0, |persist| persist.n);
        let ops = self.batch();
        self.perform(&ops);
        self.writer.iter_mut().for_each(LogWriter::synced);
        self.model.synced(n);
        n
    }

    /// Loses everything that is not synced.
    pub(super) fn lose_power(&mut self) {
        self.writer = None;
        self.waiting.clear();
        self.disk.lose_power_keeping(|| false);
    }

    /// Crashes while the queued writes are in progress.
    pub(super) fn tear_write(&mut self, explorer: &mut Explorer) {
        let ops = self.batch();
        self.tear(&ops, explorer);
    }

    /// Crashes while the log is being opened.
    pub(super) fn tear_open(&mut self, explorer: &mut Explorer) -> Result<(), Violation> {
        self.tear(&LogWriter::open(&self.find()?, SEGMENT_BYTES).1, explorer);
        Ok(())
    }

    /// Performs any prefix of `ops`. The process is then killed, or a power loss keeps any subset
    /// of the unsynced sectors and directory changes.
    fn tear(&mut self, ops: &[DiskOp], explorer: &mut Explorer) {
        self.writer = None;
        let done = explorer.free(ops.len() + 1);
        self.perform(&ops[..done]);
        explorer.note(|| format!("disk {} performs {done} of {} operations", self.node, ops.len()));
        if explorer.free(2) == 0 {
            self.crashes = fold(self.crashes, done as u64);
            return explorer.note(|| "the process is killed".into());
        }
        let mut kept = String::new();
        self.disk.lose_power_keeping(|| {
            let keeps = explorer.free(2) == 1;
            kept.push(if keeps { '1' } else { '0' });
            keeps
        });
        explorer.note(|| format!("a power loss keeps these unsynced changes: [{kept}]"));
        for name in self.disk.names() {
            for bytes in [name.as_bytes(), self.disk.read(name).unwrap_or_default()] {
                self.crashes = xxh3_64_with_seed(bytes, self.crashes);
            }
        }
    }

    fn batch(&mut self) -> Vec<DiskOp> {
        let (batch, mut ops) = (std::mem::take(&mut self.waiting), Vec::new());
        if let Some(writer) = self.writer.as_mut().filter(|_| !batch.is_empty()) {
            writer.append(&batch, &mut ops);
        }
        ops
    }

    fn find(&self) -> Result<RecoveredLog, Violation> {
        let lost = || Violation::new("S25", format!("node {} has lost its log", self.node));
        find_log(&self.disk, self.node)?.ok_or_else(lost)
    }

    fn perform(&mut self, ops: &[DiskOp]) {
        ops.iter().for_each(|op| perform(&mut self.disk, op));
    }
}
