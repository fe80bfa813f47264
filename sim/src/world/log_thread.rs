//! A node's simulated log thread, and the node's startup from its disk. The thread performs the
//! same operations in the same order as the runtime's, one batch (*group*) at a time. A crash
//! completes any prefix of them.

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use dtask_core::id::{GroupId, Incarnation, NodeId};
use dtask_core::log::{
    DataFile, DiskOp, ExpectedOwner, LogIdentity, LogMetadata, LogWriter, Persist, RecoveredLog,
    recover,
};
use dtask_core::machine::Driver;
use dtask_core::node::{Addresses, Input, Node, NodeConfig};
use dtask_core::rng::Rng;

use super::config::{around, log_uniform};
use super::data_directory::{DirectoryModel, s25_damage_is_detected};
use super::disk::Disk;
use super::event::{OperatorAction, ProcessRef, SimEvent};
use super::trace::Probe;
use super::{Sabotage, World};
use crate::check::node::NodeMonitor;
use crate::check::{Verdict, Violation, hold};

/// The Raft group of every node.
pub(super) const GROUP: GroupId = GroupId(1);

/// The state of one node's log thread.
#[derive(Debug, Default)]
pub struct LogThread {
    writer: Option<LogWriter>,
    waiting: Vec<Persist>,
    /// The batch in progress: the number of its last write, or `None` for an idle marker, and its
    /// disk operations.
    group: Option<(Option<u64>, Vec<DiskOp>)>,
    /// The segment and offset of the synced idle marker, if the log ends with one.
    marked: Option<(u64, u64)>,
    /// The extra duration of each sync on a degraded disk.
    pub slow_micros: u64,
    /// Until this time, each sync takes this long, as on the other nodes.
    shared_stall: (u64, u64),
    directory: DirectoryModel,
}

impl LogThread {
    pub const fn is_syncing(&self) -> bool {
        self.group.is_some()
    }

    /// The segment's name and the length that an idle marker covers, if the log ends with one.
    pub fn marked_prefix(&self) -> Option<(String, u64)> {
        let (number, end) = self.marked.filter(|_| !self.is_syncing())?;
        Some((DataFile::Segment(number).name(), end))
    }

    /// The number of queued writes.
    pub const fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

/// The log thread writes a marker after being idle for this long (P4.2).
const IDLE_MICROS: u64 = 20_000;

pub fn snapshot_name(index: u64) -> String {
    DataFile::Snapshot(index).name()
}

/// The operations that make a snapshot file durable under its final name (P4.3).
pub(crate) fn finish_ops(index: u64) -> [DiskOp; 3] {
    let (from, to) = (DataFile::SnapshotTemp(index), DataFile::Snapshot(index));
    [DiskOp::Sync { file: from }, DiskOp::Rename { from, to }, DiskOp::SyncDir]
}

pub(crate) fn perform(disk: &mut Disk, op: &DiskOp) {
    match op {
        DiskOp::Create { file, len } => {
            disk.create(&file.name());
            disk.write(&file.name(), 0, &vec![0; *len as usize]);
        }
        DiskOp::Write { file, offset, bytes } => disk.write(&file.name(), *offset, bytes),
        DiskOp::Sync { file } => disk.sync(&file.name()),
        DiskOp::Rename { from, to } => disk.rename(&from.name(), &to.name()),
        DiskOp::Remove { file } => disk.remove(&file.name()),
        DiskOp::Keep { file, grown } => disk.keep(*file, *grown),
        DiskOp::SyncDir => disk.sync_dir(),
    }
}

/// The segment and offset of the last write to a segment.
fn last_write(ops: &[DiskOp]) -> Option<(u64, u64)> {
    ops.iter().rev().find_map(|op| match op {
        DiskOp::Write { file: DataFile::Segment(number), offset, .. } => Some((*number, *offset)),
        _ => None,
    })
}

/// Performs a random prefix of `ops`.
pub(crate) fn perform_some(disk: &mut Disk, ops: &[DiskOp], rng: &mut Rng) {
    let count = rng.below(ops.len() as u64 + 1) as usize;
    for op in &ops[..count] {
        perform(disk, op);
    }
}

/// Recovers the log from a disk. Returns `None` if there is no log.
pub(crate) fn find_log(disk: &Disk, node: NodeId) -> Result<Option<RecoveredLog>, Violation> {
    let mut segments: BTreeMap<u64, &[u8]> = BTreeMap::new();
    let mut others = Vec::new();
    for name in disk.names() {
        match DataFile::parse(name) {
            Some(DataFile::Segment(number)) => {
                segments.insert(number, disk.read(name).unwrap_or_default());
            }
            Some(file) => others.push(file),
            None => {}
        }
    }
    let owner = ExpectedOwner { group: GROUP, node, others: Vec::new() };
    recover(&owner, &segments, &others)
        .map_err(|error| Violation::new("S25", format!("node {node} cannot read its log: {error}")))
}

/// S4: an opened log is durable as it was read. Data that a killed process wrote without syncing
/// may be trusted only after a sync.
fn s4_opened_log_is_durable(disk: &Disk, who: usize) -> Verdict {
    let is_segment = |name: &&str| matches!(DataFile::parse(name), Some(DataFile::Segment(_)));
    for name in disk.names().filter(is_segment) {
        hold!(
            "S4",
            disk.is_durable(name),
            "node {} has opened {name}, which a power loss would change",
            who + 1
        );
    }
    Ok(())
}

impl World {
    /// Starts a node from its disk. In seeds with crashes, it sometimes crashes again during
    /// recovery.
    pub(super) fn node_start(&mut self, who: usize) {
        let host = &self.nodes[who];
        if host.is_up() || host.halted || (self.healed && !self.core.contains(&who)) {
            return;
        }
        self.nodes[who].incarnation += 1;
        self.nodes[who].clock.reboot(&mut self.rng.node);
        if self.nodes[who].is_corrupt {
            return self.s25_corruption_is_detected(who);
        }
        let started = self.node_open(who);
        match started {
            Ok(true) => {}
            Ok(false) => {
                let at = self.at + 1_000 + self.rng.operator.below(1_000_000);
                self.agenda.push(at, SimEvent::Fault(OperatorAction::Restart(who)));
            }
            Err(violation) => self.violate(violation),
        }
    }

    /// Opens the log and creates the state machine. Returns `false` if the node crashed meanwhile.
    fn node_open(&mut self, who: usize) -> Result<bool, Violation> {
        let mut found = self.find_log(who)?;
        if found.is_none() {
            let incarnation = Incarnation(self.rng.node.next_u64() | 1);
            let identity = LogIdentity { group: GROUP, node: NodeId(who as u64 + 1), incarnation };
            let ops = LogWriter::create(identity, self.config.segment_bytes);
            self.s4_log_creation_survives_a_kill(who, &ops)?;
            if !self.perform_start(who, &ops) {
                return Ok(false);
            }
            found = self.find_log(who)?;
        }
        let Some(found) = found else {
            return Err(Violation::new("S25", "a newly created log is not found"));
        };
        let (mut writer, ops) = LogWriter::open(&found, self.config.segment_bytes);
        if !self.perform_start(who, &ops) {
            return Ok(false);
        }
        writer.synced();
        s4_opened_log_is_durable(&self.nodes[who].disk, who)?;
        let host = &mut self.nodes[who];
        host.log.directory.b1_opened(&host.disk, &found.recovered)?;
        s25_damage_is_detected(&host.disk, &found.recovered, &mut self.node_faults.rng)?;
        host.log.writer = Some(writer);
        self.create_node(who, found)
    }

    pub(super) fn find_log(&self, who: usize) -> Result<Option<RecoveredLog>, Violation> {
        find_log(&self.nodes[who].disk, NodeId(who as u64 + 1))
    }

    /// Performs the disk operations of a startup. Returns `false` if it crashed after a prefix of
    /// them.
    fn perform_start(&mut self, who: usize, ops: &[DiskOp]) -> bool {
        let crashes = self.config.process.crash_every > 0 && !self.healed;
        let host = &mut self.nodes[who];
        if crashes && self.rng.disk.chance(1, 12) {
            perform_some(&mut host.disk, ops, &mut self.rng.disk);
            if self.config.disk.lossy {
                host.disk.lose_power(&mut self.rng.disk);
            }
            return false;
        }
        for op in ops {
            perform(&mut host.disk, op);
        }
        true
    }

    /// S4, on a copy of the disk: the process is killed after each of the operations that create a
    /// log, and opens what is left. Random crashes rarely fall between a rename and its directory
    /// sync.
    fn s4_log_creation_survives_a_kill(&self, who: usize, ops: &[DiskOp]) -> Verdict {
        let mut disk = self.nodes[who].disk.clone();
        for op in ops {
            perform(&mut disk, op);
            let Some(found) = find_log(&disk, NodeId(who as u64 + 1))? else { continue };
            let mut reopened = disk.clone();
            for op in LogWriter::open(&found, self.config.segment_bytes).1 {
                perform(&mut reopened, &op);
            }
            s4_opened_log_is_durable(&reopened, who)?;
        }
        Ok(())
    }

    fn create_node(&mut self, who: usize, found: RecoveredLog) -> Result<bool, Violation> {
        let mut recovered = found.recovered;
        let host = &mut self.nodes[who];
        host.image.s25_recovery_yields_a_written_prefix(&recovered)?;
        if let Some(meta) = &recovered.meta {
            let file = host.disk.read(&snapshot_name(meta.index)).unwrap_or_default();
            recovered.snapshot =
                file.chunks(self.config.piece_bytes as usize).map(Bytes::copy_from_slice).collect();
        }
        host.written.restart(&recovered.entries);
        host.applied = recovered.meta.as_ref().map_or(0, |meta| meta.index);
        if let Some((_, voters)) = &recovered.formed {
            self.chain.formed(voters);
        }
        let config = self.node_config(NodeId(who as u64 + 1), recovered.incarnation);
        let host = &mut self.nodes[who];
        host.monitor = Some(NodeMonitor::new(config.clone(), &recovered));
        host.driver = Some(Driver::new(Node::new(config, recovered)));
        host.enforced_tokens.clear();
        host.links.clear();
        host.wake_at = Some(self.at);
        host.force_wake = true;
        host.spins = 0;
        let life = ProcessRef { who, incarnation: host.incarnation };
        if let Some(writer) = &host.log.writer {
            self.agenda.push(self.at + IDLE_MICROS, SimEvent::LogIdle(life, writer.offset()));
        }
        self.note(who as u32 + 1, "node starts", [u64::from(life.incarnation), 0, 0]);
        self.agenda.push(self.at, SimEvent::NodeWake(life));
        self.steer_after_fault(Some(who));
        Ok(true)
    }

    fn node_config(&mut self, id: NodeId, incarnation: Incarnation) -> NodeConfig {
        let voters: Vec<NodeId> = (1..=self.config.nodes as u64).map(NodeId).collect();
        let address = |id: NodeId| self.membership.address(id);
        let told = self.config.nodes.max(self.membership.moved) as u64;
        let peers = (1..=told).map(NodeId).map(|id| (id, address(id))).collect();
        let addresses = Addresses { grpc: address(id), http: "".into() };
        NodeConfig {
            addresses,
            levels: self.releases.now[id.0 as usize - 1],
            peers,
            snapshot_log_bytes_min: self.config.snapshot_log_bytes,
            inflight_bytes_max: self.config.inflight_bytes,
            delivery_bytes_max: self.config.handout_bytes,
            digest_every: self.config.digest_every,
            snapshot_ahead_bytes_max: self.config.snapshot_ahead_bytes as usize,
            finished_ids_max: self.config.ended_ids_max,
            outbox_bytes_max: self.config.history.backlog_limit(),
            history_pacing: self.config.history.pacing(),
            ..NodeConfig::new(id, voters, incarnation, self.rng.node.next_u64())
        }
    }

    /// Queues a `Persist` effect for the log thread.
    pub(super) fn log_write(&mut self, who: usize, persist: Persist) {
        if let Some(LogMetadata::Formed { voters, .. }) = &persist.metadata {
            self.chain.formed(voters);
        }
        if let Some(LogMetadata::Reset(meta)) = &persist.metadata {
            self.nodes[who].disk.received.push(meta.index);
        }
        if let Err(violation) = self.maybe_recover_before(who, &persist) {
            self.violate(violation);
        }
        let n = persist.n;
        let numbers = [n, persist.entries.len() as u64, persist.hard_state.term];
        self.note(who as u32 + 1, "persists", numbers);
        self.nodes[who].image.written(&persist);
        self.nodes[who].log.waiting.push(persist);
        if self.sabotage == Sabotage::PersistedBeforeSync {
            self.node_feed(who, Input::Persisted { n });
        }
        self.log_group(who);
    }

    /// Writes all queued entries as one batch (P4.5).
    fn log_group(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        if host.log.is_syncing() || host.log.waiting.is_empty() {
            return;
        }
        let Some(writer) = &mut host.log.writer else { return };
        let group = mem::take(&mut host.log.waiting);
        let n = group.last().map_or(0, |persist| persist.n);
        let mut ops = Vec::new();
        writer.append(&group, &mut ops);
        host.log.directory.on_batch(&group, &ops);
        host.log.group = Some((Some(n), ops));
        self.log_sync(who);
    }

    /// Writes an idle marker, which records how far the log is durable (P4.2).
    pub(super) fn log_idle(&mut self, who: usize, offset: u64) {
        let host = &mut self.nodes[who];
        if host.log.is_syncing() || !host.log.waiting.is_empty() {
            return;
        }
        let Some(writer) = host.log.writer.as_mut().filter(|it| it.offset() == offset) else {
            return;
        };
        let mut ops = Vec::new();
        writer.mark(&mut ops);
        let count = ops.len();
        writer.mark(&mut ops);
        if count == 0 || ops.len() > count {
            return self.fail("S25", format!("node {} writes no idle marker, or 2", who + 1));
        }
        host.log.group = Some((None, ops));
        self.log_sync(who);
    }

    /// Starts the sync of the current batch.
    fn log_sync(&mut self, who: usize) {
        self.nodes[who].log.marked = None;
        let disk = &self.config.disk;
        if self.rng.disk.chance(disk.full_per_10k, 10_000) {
            // A full disk takes only a part of the batch, and the node crashes.
            self.probes.hit(Probe::DiskFull);
            self.crash_and_restart(who);
            return;
        }
        let slow = self.rng.disk.chance(disk.slow_per_10k, 10_000);
        if slow && self.rng.disk.chance(1, 8) {
            let until = self.at + self.rng.disk.range(1_000_000, 8_000_000);
            let stall = (until, self.rng.disk.range(260_000, 1_000_000));
            self.note(0, "all disks go slow", [until, stall.1, 0]);
            self.nodes.iter_mut().for_each(|node| node.log.shared_stall = stall);
        }
        let (disk, (until, shared)) = (&self.config.disk, self.nodes[who].log.shared_stall);
        let long = if self.at < until && disk.slow_per_10k > 0 {
            shared + self.rng.disk.below(50_000)
        } else if slow {
            log_uniform(&mut self.rng.disk, 50_000, 5_000_000)
        } else {
            disk.sync_micros / 2 + around(&mut self.rng.disk, disk.sync_micros / 2)
        };
        let long = long + self.nodes[who].log.slow_micros;
        let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
        self.agenda.push(self.at + 1 + long, SimEvent::LogSynced(life));
    }

    /// Completes or fails the sync of the current batch.
    pub(super) fn log_synced(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        let Some((n, ops)) = host.log.group.take() else { return };
        if self.rng.disk.chance(self.config.disk.fail_per_10k, 10_000) {
            return self.s26_failed_sync_kills_node(who, &ops);
        }
        for op in &ops {
            perform(&mut host.disk, op);
        }
        if let Err(violation) = host.log.directory.b1_synced(&host.disk, &ops) {
            return self.violate(violation);
        }
        let life = ProcessRef { who, incarnation: host.incarnation };
        if let Some(writer) = &mut host.log.writer {
            writer.synced();
            let offset = writer.offset();
            if n.is_some() {
                self.agenda.push(self.at + IDLE_MICROS, SimEvent::LogIdle(life, offset));
            }
        }
        let Some(n) = n else {
            host.log.marked = last_write(&ops);
            self.probes.hit(Probe::LogMarked);
            return self.log_group(who);
        };
        host.image.synced(n);
        self.note(who as u32 + 1, "persisted", [n, 0, 0]);
        if self.sabotage == Sabotage::Honest {
            self.node_feed(who, Input::Persisted { n });
        }
        self.log_group(who);
    }

    /// S26: a failed fsync kills the process before it acknowledges anything. The kernel has marked
    /// the sectors clean.
    fn s26_failed_sync_kills_node(&mut self, who: usize, ops: &[DiskOp]) {
        self.probes.hit(Probe::SyncFailed);
        self.note(who as u32 + 1, "fsync fails", [0, 0, 0]);
        let disk = &mut self.nodes[who].disk;
        for op in ops {
            if let DiskOp::Sync { file } = op
                && self.rng.disk.chance(1, 2)
            {
                disk.fail_sync(&file.name(), &mut self.rng.disk);
                break;
            }
            perform(disk, op);
        }
        self.crash_and_restart(who);
    }

    /// Completes a random prefix of the disk operations in progress at a crash.
    pub(super) fn log_crash(&mut self, who: usize) {
        let host = &mut self.nodes[who];
        let log = mem::take(&mut host.log);
        if let Some((_, ops)) = &log.group {
            perform_some(&mut host.disk, ops, &mut self.rng.disk);
        }
        host.files.crash(&mut host.disk, &mut self.rng.disk);
    }
}
