//! A minimal host for the fuzz targets that step whole nodes. Its disk can lose unsynced writes,
//! and it syncs only when the target says so.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::Reply;
use dtask_core::consensus::Envelope;
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::LeaderFrame;
use dtask_core::id::{ClusterId, GroupId, Incarnation, NodeId, SessionId, Ticket};
use dtask_core::log::{
    DataFile, DiskOp, ExpectedOwner, LogIdentity, LogWriter, Persist, RecoveredLog, recover,
};
use dtask_core::machine::Driver;
use dtask_core::node::{Addresses, Input, Node, NodeConfig};
use dtask_core::rng::Rng;
use dtask_core::time::{Instant, Now, Timestamp};
use dtask_sim::world::disk::Disk;

/// Small segments, so that they change often.
const SEGMENT_BYTES: u64 = 8_192;
/// A low threshold, so that snapshots are frequent.
const SNAPSHOT_LOG_BYTES: u64 = 3_000;

/// The effects of one turn that the host leaves to the fuzz target.
#[derive(Debug, Default)]
pub(crate) struct TurnOutput {
    pub(crate) envelopes: Vec<Envelope>,
    pub(crate) answers: Vec<(Ticket, Reply)>,
    pub(crate) frames: Vec<(SessionId, LeaderFrame)>,
    pub(crate) closed: Vec<SessionId>,
    /// Snapshots to send, each as receiver, index and term.
    pub(crate) transfers: Vec<(NodeId, u64, u64)>,
    /// The terms that the node began to lead.
    pub(crate) leading: Vec<u64>,
    pub(crate) halted: Option<String>,
}

/// One node, running or stopped, with its disk.
pub(crate) struct FuzzHost {
    pub(crate) id: NodeId,
    voters: u64,
    pub(crate) disk: Disk,
    pub(crate) driver: Option<Driver<Node>>,
    writer: Option<LogWriter>,
    waiting: Vec<Persist>,
    finishing: Vec<u64>,
    /// The snapshot bytes written since the start. `told` is how many of them were acknowledged.
    written: u64,
    told: u64,
    lives: u64,
    /// The pending request to open the history database. `stores` has the unacknowledged batches.
    pub(crate) wants_history: Option<ClusterId>,
    pub(crate) stores: Vec<(u64, u64)>,
}

impl FuzzHost {
    /// A stopped node with an empty disk, in a cluster of `voters` nodes.
    pub(crate) fn new(id: u64, voters: u64) -> Self {
        Self {
            id: NodeId(id),
            voters,
            disk: Disk::default(),
            driver: None,
            writer: None,
            waiting: Vec::new(),
            finishing: Vec::new(),
            written: 0,
            told: 0,
            lives: 0,
            wants_history: None,
            stores: Vec::new(),
        }
    }

    /// Starts the node from its disk. Returns the message if recovery fails.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        self.lives += 1;
        (self.written, self.told) = (0, 0);
        let mut found = self.recover_log()?;
        if found.is_none() {
            let incarnation = Incarnation(self.id.0 * 100 + 1);
            let identity = LogIdentity { group: GroupId(1), node: self.id, incarnation };
            self.perform(&LogWriter::create(identity, SEGMENT_BYTES));
            found = self.recover_log()?;
        }
        let found = found.expect("it was just made");
        let (mut writer, ops) = LogWriter::open(&found, SEGMENT_BYTES);
        self.perform(&ops);
        writer.synced();
        self.writer = Some(writer);
        let mut recovered = found.recovered;
        if let Some(meta) = &recovered.meta {
            let file = self.disk.read(&DataFile::Snapshot(meta.index).name()).unwrap_or_default();
            recovered.snapshot = file.chunks(700).map(Bytes::copy_from_slice).collect();
        }
        let config = self.config(recovered.incarnation);
        self.driver = Some(Driver::new(Node::new(config, recovered)));
        Ok(())
    }

    fn recover_log(&self) -> Result<Option<RecoveredLog>, String> {
        let owner = ExpectedOwner { group: GroupId(1), node: self.id, others: Vec::new() };
        let mut segments: BTreeMap<u64, &[u8]> = BTreeMap::new();
        let mut others = Vec::new();
        for name in self.disk.names() {
            match DataFile::parse(name) {
                Some(DataFile::Segment(number)) => {
                    segments.insert(number, self.disk.read(name).unwrap_or_default());
                }
                Some(file) => others.push(file),
                None => {}
            }
        }
        recover(&owner, &segments, &others).map_err(|error| error.to_string())
    }

    fn config(&self, incarnation: Incarnation) -> NodeConfig {
        let voters: Vec<NodeId> = (1..=self.voters).map(NodeId).collect();
        let address = |id: NodeId| -> Box<str> { format!("n{id}:1").into() };
        NodeConfig {
            addresses: Addresses { grpc: address(self.id), http: "".into() },
            peers: voters.iter().map(|id| (*id, address(*id))).collect(),
            snapshot_log_bytes_min: SNAPSHOT_LOG_BYTES,
            ..NodeConfig::new(self.id, voters, incarnation, self.id.0 * 1_000 + self.lives)
        }
    }

    pub(crate) fn node(&self) -> Option<&Node> {
        self.driver.as_ref().map(Driver::machine)
    }

    /// Feeds inputs and ends the turn.
    pub(crate) fn turn(&mut self, now: Now, inputs: impl IntoIterator<Item = Input>) -> TurnOutput {
        let mut output = TurnOutput::default();
        let Some(driver) = &mut self.driver else { return output };
        for input in inputs {
            driver.feed(now, input);
        }
        driver.flush(now);
        let effects: Vec<Effect> = driver.effects().collect();
        for effect in effects {
            self.effect(effect, &mut output);
        }
        if output.halted.is_some() {
            self.crash(None);
        }
        output
    }

    fn effect(&mut self, effect: Effect, output: &mut TurnOutput) {
        match effect {
            Effect::Persist(persist) => self.waiting.push(persist),
            Effect::Send(envelope) => output.envelopes.push(*envelope),
            Effect::SendSnapshot { to, index, term } => output.transfers.push((to, index, term)),
            Effect::SnapshotWrite { index, data } => {
                self.written += data.len() as u64;
                self.disk.append(&DataFile::SnapshotTemp(index).name(), &data);
            }
            Effect::SnapshotFinish { index } => self.finishing.push(index),
            Effect::SnapshotAbort { index } => {
                self.finishing.retain(|other| *other != index);
                self.disk.remove(&DataFile::SnapshotTemp(index).name());
            }
            Effect::Reply { ticket, reply } => output.answers.push((ticket, reply)),
            Effect::ToWorker { session, frame } => output.frames.push((session, frame)),
            Effect::CloseSession { session } => output.closed.push(session),
            Effect::OpenHistory { cluster } => self.wants_history = Some(cluster),
            Effect::StoreHistory(batch) => self.stores.push((batch.epoch, batch.through)),
            Effect::CloseHistory => {
                self.wants_history = None;
                self.stores.clear();
            }
            Effect::Note(LogEvent::Leading { term }) => output.leading.push(term),
            Effect::SendBackup { .. }
            | Effect::Links(_)
            | Effect::SetTokenGrants(_)
            | Effect::Note(_) => {}
            Effect::Halt { reason, .. } => {
                assert!(!reason.is_empty(), "a halt says why");
                output.halted = Some(reason);
            }
        }
    }

    /// Writes and syncs the pending log records, and finishes snapshot files. Returns the inputs
    /// that acknowledge them.
    pub(crate) fn sync(&mut self) -> Vec<Input> {
        let mut inputs = Vec::new();
        let group = std::mem::take(&mut self.waiting);
        if let (Some(last), Some(writer)) = (group.last(), &mut self.writer) {
            let mut ops = Vec::new();
            writer.append(&group, &mut ops);
            writer.synced();
            inputs.push(Input::Persisted { n: last.n });
            self.perform(&ops);
        }
        if self.written > self.told {
            self.told = self.written;
            inputs.push(Input::SnapshotWritten { bytes: self.written });
        }
        for index in std::mem::take(&mut self.finishing) {
            let (from, to) = (DataFile::SnapshotTemp(index), DataFile::Snapshot(index));
            self.perform(&[
                DiskOp::Sync { file: from },
                DiskOp::Rename { from, to },
                DiskOp::SyncDir,
            ]);
            inputs.push(Input::SnapshotSaved { index });
        }
        inputs
    }

    /// Kills the process. With `power`, the machine also loses power in the middle of a write.
    pub(crate) fn crash(&mut self, power: Option<&mut Rng>) {
        self.driver = None;
        self.wants_history = None;
        self.stores.clear();
        self.finishing.clear();
        let group = std::mem::take(&mut self.waiting);
        let Some(rng) = power else { return };
        if let Some(writer) = &mut self.writer {
            let mut ops = Vec::new();
            writer.append(&group, &mut ops);
            let done = rng.below(ops.len() as u64 + 1) as usize;
            self.perform(&ops[..done]);
        }
        self.disk.lose_power(rng);
    }

    pub(crate) fn perform(&mut self, ops: &[DiskOp]) {
        for op in ops {
            match op {
                DiskOp::Create { file, len } => {
                    self.disk.create(&file.name());
                    self.disk.write(&file.name(), 0, &vec![0; *len as usize]);
                }
                DiskOp::Write { file, offset, bytes } => {
                    self.disk.write(&file.name(), *offset, bytes);
                }
                DiskOp::Sync { file } => self.disk.sync(&file.name()),
                DiskOp::Rename { from, to } => self.disk.rename(&from.name(), &to.name()),
                DiskOp::Remove { file } | DiskOp::Keep { file, .. } => {
                    self.disk.remove(&file.name());
                }
                DiskOp::SyncDir => self.disk.sync_dir(),
            }
        }
    }

    /// The responses of a history database that accepts every request.
    pub(crate) fn history(&mut self) -> Vec<Input> {
        let mut inputs = Vec::new();
        if self.wants_history.take().is_some() {
            let stored = self.node().map_or(0, |node| node.state().stored());
            inputs.push(Input::HistoryReady { epoch: 1, through: stored });
        }
        inputs.extend(
            self.stores.drain(..).map(|(epoch, through)| Input::HistoryStored { epoch, through }),
        );
        inputs
    }
}

/// The monotonic and wall clocks at `micros` after the start of 2026.
pub(crate) fn clock(micros: u64) -> Now {
    Now {
        mono: Instant::from_micros(1_000_000_000 + micros),
        wall: Timestamp::from_micros(1_767_225_600_000_000 + micros as i64),
    }
}
