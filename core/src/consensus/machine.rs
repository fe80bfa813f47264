//! [`Consensus`], the node's interface to Raft. It covers bootstrap and normal operation.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::bootstrap::{self, Bootstrap};
use super::config::ConsensusConfig;
use super::group::RaftGroup;
use super::membership::ConfChangeEntry;
use super::message::{Envelope, EnvelopeBody, RaftMessage, SnapshotChunk, SnapshotMeta};
use super::turn::{ProposeError, ReadId, RoleState, Turn};
use super::validate::InvalidMessage;
use crate::cause::{HaltCause, Topic};
use crate::consensus::RaftRole;
use crate::consensus::{LogMetadata, Persist, Recovered};
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::limits;
use crate::member::NodeInfo;
use crate::time::{Instant, Now};

/// The most ticks that are replayed after a pause, so that a suspended node reads its messages
/// before it starts an election.
const CATCH_UP_TICKS: u32 = 3;
/// Entry bytes in one envelope: more than one append, and far below `limits::MESSAGE_BYTES_MAX`.
const ENVELOPE_BYTES_MAX: usize = 4 << 20;
/// The most warnings in one turn.
const WARNINGS_MAX: usize = 4;

/// One node's Raft instance. The node feeds it with `step_peer`, `persisted`, `wake` and similar
/// calls, and collects the resulting work with `drain` once per turn (event-loop iteration).
pub struct Consensus {
    pub(super) config: ConsensusConfig,
    recovered: Recovered,
    /// The cluster id and the founders, once bootstrap is complete.
    pub(super) formed: Option<(ClusterId, Vec<(NodeId, Incarnation)>)>,
    pub(super) stage: ConsensusStage,
    next_tick: Option<Instant>,
    /// This field and the following ones buffer output until the next `drain`.
    pub(super) replies: Vec<Envelope>,
    outgoing: Vec<(NodeId, RaftMessage)>,
    chunks: Vec<SnapshotChunk>,
    announced: Vec<(NodeId, NodeInfo)>,
    history_wanted: Vec<u64>,
    warnings: Vec<(Topic, String)>,
    pub(super) halt: Option<(HaltCause, String)>,
    newly_formed: Option<ClusterId>,
}

pub(super) enum ConsensusStage {
    Bootstrapping { bootstrap: Bootstrap, tick: u64 },
    Running(Box<RaftGroup>),
}

impl Consensus {
    /// Resumes from the recovered log, or starts bootstrap if there is no cluster yet (P4.1).
    pub fn new(config: ConsensusConfig, recovered: &Recovered) -> Self {
        let formed = recovered.formed.clone();
        let stage = match &formed {
            Some((_, voters)) => {
                ConsensusStage::Running(Box::new(RaftGroup::new(&config, recovered, voters, 1)))
            }
            None => ConsensusStage::Bootstrapping { bootstrap: Bootstrap::new(&config), tick: 0 },
        };
        // The group has copied the rest. Only the boot count is needed once bootstrap completes.
        let recovered = Recovered { boot_count: recovered.boot_count, ..Recovered::default() };
        Self {
            config,
            recovered,
            formed,
            stage,
            next_tick: None,
            replies: Vec::new(),
            outgoing: Vec::new(),
            chunks: Vec::new(),
            announced: Vec::new(),
            history_wanted: Vec::new(),
            warnings: Vec::new(),
            halt: None,
            newly_formed: None,
        }
    }

    /// Handles an envelope from a peer. raft-rs sees only messages that are addressed to this node
    /// and come from a member of this cluster.
    pub fn step_peer(&mut self, now: Now, envelope: Envelope) {
        self.wake(now);
        if self.halt.is_some()
            || envelope.group != self.config.group
            || envelope.to != self.config.id
            || envelope.from.0 == self.config.id
        {
            return;
        }
        let (from, cluster) = (envelope.from, envelope.cluster);
        match envelope.body {
            EnvelopeBody::Introduce { voters, wants_reply } => {
                self.on_introduction(from, &voters, wants_reply)
            }
            EnvelopeBody::Reject { reason } => self.on_rejected(from.0, cluster, &reason),
            EnvelopeBody::Founders { founders } => {
                if let ConsensusStage::Bootstrapping { bootstrap, .. } = &mut self.stage {
                    bootstrap.on_founders(&self.config, founders);
                }
            }
            EnvelopeBody::Removed { changes } if self.is_member(from, cluster) => {
                self.on_removed(changes)
            }
            _ if self.was_removed(from, cluster) => self.notify_removed(from.0),
            EnvelopeBody::Raft(messages) if self.is_member(from, cluster) => {
                for message in messages {
                    self.step_raft(from.0, message);
                }
            }
            EnvelopeBody::Snapshot(chunk) if self.is_member(from, cluster) => {
                if let ConsensusStage::Running(group) = &mut self.stage {
                    let commit = group.raw.raft.raft_log.committed;
                    if group.inbound.accepts(from.0, &chunk, commit) {
                        self.chunks.push(chunk);
                    }
                }
            }
            EnvelopeBody::Announce(member) if self.is_member(from, cluster) => {
                if self.announced.len() < limits::NODES_MAX {
                    self.announced.push((from.0, member));
                }
            }
            EnvelopeBody::HistoryWanted { change } if self.is_member(from, cluster) => {
                if self.history_wanted.len() < limits::NODES_MAX {
                    self.history_wanted.push(change);
                }
            }
            EnvelopeBody::Raft(_)
            | EnvelopeBody::Snapshot(_)
            | EnvelopeBody::HistoryWanted { .. }
            | EnvelopeBody::Announce(_)
            | EnvelopeBody::Removed { .. } => {}
        }
    }

    /// Whether an envelope is addressed to this node and comes from a member of its cluster.
    pub fn is_from_member(&self, envelope: &Envelope) -> bool {
        envelope.group == self.config.group
            && envelope.to == self.config.id
            && envelope.from.0 != self.config.id
            && self.is_member(envelope.from, envelope.cluster)
    }

    /// An envelope to `to` that contains no Raft messages.
    pub fn empty_envelope(&self, to: NodeId) -> Envelope {
        self.envelope(to, EnvelopeBody::Raft(Vec::new()))
    }

    /// With a `delay`, this node lets others campaign first. It still starts an election if none of
    /// them becomes the leader.
    pub fn set_election_delay(&mut self, delay: super::ElectionDelay) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.election_delay = delay;
        }
    }

    /// Permanently stops this node from campaigning or accepting a leadership transfer, because its
    /// state has diverged (P5.3). It still replicates the log and votes.
    pub fn disable_campaigning(&mut self) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.never_campaign = true;
        }
    }

    /// Records that every `Persist` up to `n` is durable.
    pub fn persisted(&mut self, now: Now, n: u64) {
        match &mut self.stage {
            ConsensusStage::Running(group) => group.persisted(n),
            ConsensusStage::Bootstrapping { bootstrap, .. } => {
                if let Some(voters) = bootstrap.forming.take() {
                    self.start(voters);
                }
            }
        }
        self.wake(now);
    }

    /// Runs the Raft ticks that are due, up to a limit.
    pub fn wake(&mut self, now: Now) {
        let tick = self.config.tick;
        let mut next = self.next_tick.unwrap_or(now.mono + tick);
        for _ in 0..CATCH_UP_TICKS {
            if now.mono < next {
                break;
            }
            next = next + tick;
            match &mut self.stage {
                ConsensusStage::Running(group) if self.halt.is_none() => {
                    group.tick();
                    group.follow_restart(now.mono);
                }
                ConsensusStage::Bootstrapping { tick, .. } => *tick += 1,
                ConsensusStage::Running(_) => {}
            }
        }
        // The remaining ticks of a longer pause are dropped.
        self.next_tick = Some(if now.mono < next { next } else { now.mono + tick });
    }

    /// Reports that the connection to a peer broke or could not be opened.
    pub fn unreachable(&mut self, id: NodeId) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.unreachable(id);
        }
    }

    /// Reports that a peer's address refused a connection, and that the peer has no stream open. If
    /// that is the leader, further reports start an election early (P3.10).
    pub fn refused(&mut self, now: Now, id: NodeId) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.refused(now.mono, id, self.config.tick);
        }
    }

    /// Reports that a peer's process has restarted. If that is the leader, an election starts at
    /// once (P3.10).
    pub fn restarted(&mut self, now: Now, id: NodeId) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.restarted(now.mono, id, self.config.tick);
        }
    }

    /// Reports whether a snapshot file was delivered to `to`.
    pub fn snapshot_sent(&mut self, to: NodeId, delivered: bool) {
        if let ConsensusStage::Running(group) = &mut self.stage
            && let Some(message) = group.snapshot_sent(to, delivered)
        {
            self.outgoing.push((to, message));
        }
    }

    /// Reports that the received snapshot at `index` is decoded and its file is durable, so that
    /// raft-rs may install it. `Turn::installed` or `Turn::refused_snapshot` follows.
    pub fn snapshot_received(&mut self, index: u64) {
        if let ConsensusStage::Running(group) = &mut self.stage
            && group.inbound.decoded(index)
        {
            group.step_held_snapshot();
        }
    }

    /// Reports that snapshot `index` could not be decoded or saved. The leader will resend it.
    pub fn snapshot_failed(&mut self, index: u64) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.inbound.failed(index);
        }
    }

    /// Discards the log up to a local snapshot whose file is durable. While
    /// [`Self::transferring`], that follower will then need another snapshot (P10.3).
    pub fn compact(&mut self, meta: SnapshotMeta) {
        if let ConsensusStage::Running(group) = &mut self.stage {
            group.compact(meta);
        }
    }

    /// Proposes an entry and returns its term and index. If an entry of another term is applied at
    /// that index, the proposal was lost (P3.6).
    pub fn propose(&mut self, data: Bytes) -> Result<(u64, u64), ProposeError> {
        match &mut self.stage {
            ConsensusStage::Running(group) => group.propose(data),
            ConsensusStage::Bootstrapping { .. } => Err(ProposeError::NotLeader),
        }
    }

    /// Starts a linearizable read (ReadIndex) on any member. It is retried internally until it
    /// appears in `Turn::reads`. Returns `None` during bootstrap.
    pub fn read(&mut self) -> Option<ReadId> {
        match &mut self.stage {
            ConsensusStage::Running(group) => Some(group.reads.begin()),
            ConsensusStage::Bootstrapping { .. } => None,
        }
    }

    /// Like [`Self::propose`], for a membership change. Once its index is applied, the membership
    /// shows whether it took effect.
    pub fn propose_conf_change(
        &mut self,
        step: ConfChangeEntry,
    ) -> Result<(u64, u64), ProposeError> {
        match &mut self.stage {
            ConsensusStage::Running(group) => group.propose_conf_change(step),
            ConsensusStage::Bootstrapping { .. } => Err(ProposeError::NotLeader),
        }
    }

    /// Transfers leadership to `to`, or to the most up-to-date live voter. Returns false if there
    /// is no such voter or this node is not the leader.
    pub fn transfer_leader(&mut self, to: Option<NodeId>) -> bool {
        match &mut self.stage {
            ConsensusStage::Running(group) => group.transfer_leader(to),
            ConsensusStage::Bootstrapping { .. } => false,
        }
    }

    /// Sends this node's addresses and feature levels to `to`, except during bootstrap (P3.6).
    pub fn announce(&mut self, to: NodeId, member: NodeInfo) {
        if self.formed.is_some() {
            self.replies.push(self.envelope(to, EnvelopeBody::Announce(member)));
        }
    }

    /// Tells `to` that a reader waits for the history database to have `change` (P9.6).
    pub fn want_history(&mut self, to: NodeId, change: u64) {
        self.replies.push(self.envelope(to, EnvelopeBody::HistoryWanted { change }));
    }

    /// Ends the turn, and appends all resulting work to `turn`.
    pub fn drain(&mut self, now: Now, turn: &mut Turn) {
        self.wake(now);
        turn.halt = self.halt.clone();
        turn.warnings.append(&mut self.warnings);
        if turn.halt.is_some() {
            return;
        }
        turn.formed = self.newly_formed.take();
        turn.chunks.append(&mut self.chunks);
        turn.announced.append(&mut self.announced);
        turn.history_wanted.append(&mut self.history_wanted);
        match &mut self.stage {
            ConsensusStage::Bootstrapping { bootstrap, tick } => {
                turn.sends.append(&mut self.replies);
                turn.sends.append(&mut bootstrap.introductions(&self.config, *tick));
                if let Some(voters) = bootstrap.complete(&self.config) {
                    bootstrap.forming = Some(voters.clone());
                    turn.persists.push(Persist {
                        n: 1,
                        hard_state: super::HardState::default(),
                        entries: Vec::new(),
                        metadata: Some(LogMetadata::Formed {
                            cluster: bootstrap::cluster_id(&voters),
                            voters,
                        }),
                    });
                }
            }
            ConsensusStage::Running(group) => {
                group.drain(turn, &mut self.outgoing);
                turn.sends.append(&mut self.replies);
                let outgoing = core::mem::take(&mut self.outgoing);
                self.pack(outgoing, &mut turn.sends);
            }
        }
        turn.sends.sort_by_key(|envelope| envelope.to);
    }

    pub fn role(&self) -> RaftRole {
        self.role_state().role
    }

    pub fn leader(&self) -> Option<NodeId> {
        self.role_state().leader
    }

    pub fn term(&self) -> u64 {
        self.role_state().term
    }

    /// The current role, term and leader. The next `drain` reports a change in `Turn::role`.
    pub fn role_state(&self) -> RoleState {
        match &self.stage {
            ConsensusStage::Running(group) => group.current_role(),
            ConsensusStage::Bootstrapping { .. } => {
                RoleState { role: RaftRole::Follower, term: 0, leader: None }
            }
        }
    }

    /// The cluster id, once bootstrap is complete.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.formed.as_ref().map(|(cluster, _)| *cluster)
    }

    pub fn founders(&self) -> Option<&[(NodeId, Incarnation)]> {
        self.formed.as_ref().map(|(_, voters)| &**voters)
    }

    /// When the next tick is due. `None` until a call has supplied the time.
    pub const fn next_deadline(&self) -> Option<Instant> {
        self.next_tick
    }

    /// The minimum election timeout. An isolated leader also steps down after this long.
    pub fn election_timeout(&self) -> Duration {
        self.config.tick * u32::try_from(self.config.election_ticks).unwrap_or(u32::MAX)
    }

    pub(super) fn group(&self) -> Option<&RaftGroup> {
        match &self.stage {
            ConsensusStage::Running(group) => Some(group),
            ConsensusStage::Bootstrapping { .. } => None,
        }
    }

    fn start(&mut self, voters: Vec<(NodeId, Incarnation)>) {
        let cluster = bootstrap::cluster_id(&voters);
        let group = RaftGroup::new(&self.config, &self.recovered, &voters, 2);
        self.stage = ConsensusStage::Running(Box::new(group));
        self.formed = Some((cluster, voters));
        self.newly_formed = Some(cluster);
    }

    fn step_raft(&mut self, from: NodeId, message: RaftMessage) {
        let ConsensusStage::Running(group) = &mut self.stage else { return };
        match group.step(from, message) {
            Ok(()) | Err(InvalidMessage::Stale) => {}
            Err(InvalidMessage::Malformed(why)) => {
                let line = format!("rejected an invalid Raft message from node {from}: {why}");
                self.warn(Topic::InvalidMessage, line);
            }
            Err(InvalidMessage::LostTail(why)) => {
                self.halt = Some((HaltCause::Damage, RaftGroup::lost_tail_message(&why)))
            }
        }
    }

    pub(super) fn warn(&mut self, topic: Topic, line: String) {
        let warning = (topic, line);
        if self.warnings.len() < WARNINGS_MAX && !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// Packs messages into envelopes of limited size, preserving their order for each recipient.
    fn pack(&self, mut outgoing: Vec<(NodeId, RaftMessage)>, sends: &mut Vec<Envelope>) {
        outgoing.sort_by_key(|(to, _)| *to);
        let mut batch: Vec<RaftMessage> = Vec::new();
        let mut bytes = 0;
        let mut recipient = None;
        for (to, message) in outgoing {
            let size: usize = message.entries.iter().map(|entry| entry.data.len() + 32).sum();
            if recipient.is_some_and(|id| id != to)
                || (bytes + size > ENVELOPE_BYTES_MAX && !batch.is_empty())
            {
                self.seal(recipient, &mut batch, sends);
                bytes = 0;
            }
            recipient = Some(to);
            bytes += size;
            batch.push(message);
        }
        self.seal(recipient, &mut batch, sends);
    }

    fn seal(&self, to: Option<NodeId>, batch: &mut Vec<RaftMessage>, sends: &mut Vec<Envelope>) {
        let Some(to) = to else { return };
        if batch.is_empty() {
            return;
        }
        sends.push(self.envelope(to, EnvelopeBody::Raft(core::mem::take(batch))));
    }

    pub(super) fn envelope(&self, to: NodeId, body: EnvelopeBody) -> Envelope {
        Envelope {
            group: self.config.group,
            cluster: self.cluster_id(),
            from: (self.config.id, self.config.incarnation),
            to,
            body,
            vitals: None,
        }
    }
}
