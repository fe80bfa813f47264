//! A running Raft group: the wrapper around raft-rs's `RawNode`.
//!
//! It holds votes and acknowledgements until they are durable, delays elections while the log is
//! being synced, and makes the election timeout deterministic.

use alloc::string::String;
use alloc::vec::Vec;

use raft::eraftpb::{Message, MessageType};
use raft::{Config, RawNode, SnapshotStatus, StateRole};

use super::config::ConsensusConfig;
use super::convert;
use super::inbound::InboundSnapshot;
use super::liveness::Liveness;
use super::membership::{ConfChangeEntry, Membership};
use super::message::{HardState, RaftMessage, SnapshotMeta};
use super::outbound::OutboundSnapshots;
use super::reads::PendingReads;
use super::storage::MemoryLog;
use super::suspicion::LinkFailures;
use super::timeout::election_timeout;
use super::turn::RoleState;
use super::unsynced::Unsynced;
use super::validate::{self, InvalidMessage, RaftView};
use crate::consensus::RaftRole;
use crate::consensus::Recovered;
use crate::id::{Incarnation, NodeId};
use crate::member::REPLACE;
use crate::seeded_bugs::Bug;

/// Entry bytes in one append message, which a follower writes with one fsync.
const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Unacknowledged append messages per follower.
const APPENDS_MAX: usize = 256;
/// Committed entry bytes in one `Ready`. A drain can process several.
const COMMITTED_BYTES_MAX: u64 = 4 << 20;

/// How much longer than usual a node waits before it campaigns, in minimum election timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionDelay {
    None = 0,
    /// Enough for one campaign of a fitter voter.
    Short = 2,
    /// Enough for several.
    Long = 8,
}

/// An outgoing message that depends on state that is not durable yet.
pub(super) struct HeldMessage {
    /// The number of the `Persist` that must be durable first.
    pub(super) until: u64,
    pub(super) to: NodeId,
    pub(super) message: RaftMessage,
}

/// The Raft state of a node whose cluster is bootstrapped.
pub(super) struct RaftGroup {
    pub(super) raw: RawNode<MemoryLog>,
    /// The membership as of the last delivered entry.
    pub(super) members: Membership,
    seed: u64,
    pub(super) id: NodeId,
    incarnation: Incarnation,
    pub(super) election_ticks: usize,
    campaigns: u64,
    /// Lets other nodes campaign first.
    pub(super) election_delay: ElectionDelay,
    /// Set once the node's state has diverged (P5.3).
    pub(super) never_campaign: bool,
    /// Ticks skipped to defer an election since this node last had a leader.
    deferred_ticks: usize,
    pub(super) tick: u64,
    pub(super) liveness: Liveness,
    pub(super) links: LinkFailures,
    pub(super) next_persist: u64,
    /// Every `Persist` up to this one is durable.
    pub(super) durable: u64,
    pub(super) unsynced: Unsynced,
    pub(super) held: Vec<HeldMessage>,
    pub(super) last_ready: u64,
    /// The hard state of the latest `Ready`.
    pub(super) hard_state: HardState,
    /// The last index that was delivered for applying, or installed by a snapshot.
    pub(super) delivered_index: u64,
    timeout_now: Option<Message>,
    pub(super) reads: PendingReads,
    pub(super) outbound: OutboundSnapshots,
    pub(super) inbound: InboundSnapshot,
    pub(super) compacted: Option<SnapshotMeta>,
    pub(super) role: RoleState,
    /// The latest term in which this node committed an entry as leader, which ReadIndex requires.
    pub(super) committed_term: u64,
    /// The leader at the time that pending reads were last retried.
    pub(super) read_leader: u64,
}

impl RaftGroup {
    pub(super) fn new(
        config: &ConsensusConfig,
        recovered: &Recovered,
        formed: &[(NodeId, Incarnation)],
        next_persist: u64,
    ) -> Self {
        let snapshot = recovered.meta.clone().unwrap_or_else(|| SnapshotMeta {
            members: Membership::from_founders(formed),
            ..SnapshotMeta::default()
        });
        let (applied, members) = (snapshot.index, snapshot.members.clone());
        let storage = MemoryLog::new(recovered.hard_state, snapshot, &recovered.entries);
        assert!(
            recovered.hard_state.commit <= storage.last(),
            "recovery yields commit {} beyond the log's end {}",
            recovered.hard_state.commit,
            storage.last()
        );
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config(config, applied), storage, &logger)
            .expect("the configuration is a constant and recovery yields a valid log");
        let term = raw.raft.term;
        let mut group = Self {
            raw,
            members,
            seed: config.seed,
            id: config.id,
            incarnation: config.incarnation,
            election_ticks: config.election_ticks,
            campaigns: 0,
            election_delay: ElectionDelay::None,
            never_campaign: false,
            deferred_ticks: 0,
            tick: 0,
            liveness: Liveness::new(config.election_ticks),
            links: LinkFailures::default(),
            next_persist,
            durable: next_persist - 1,
            unsynced: Unsynced::default(),
            held: Vec::new(),
            last_ready: 0,
            hard_state: recovered.hard_state,
            delivered_index: applied,
            timeout_now: None,
            reads: PendingReads::new(config.id, recovered.boot_count),
            outbound: OutboundSnapshots::default(),
            inbound: InboundSnapshot::default(),
            compacted: None,
            role: RoleState { role: RaftRole::Follower, term, leader: None },
            committed_term: 0,
            read_leader: 0,
        };
        group.reset_election_timeout();
        group
    }

    /// Calls into raft-rs, then replaces any election timeout that it drew at random (P3.5).
    pub(super) fn call<R>(&mut self, act: impl FnOnce(&mut RawNode<MemoryLog>) -> R) -> R {
        let result = act(&mut self.raw);
        self.reset_election_timeout();
        result
    }

    fn reset_election_timeout(&mut self) {
        let ticks = self.deterministic_timeout();
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    pub(super) fn deterministic_timeout(&self) -> usize {
        election_timeout(
            self.seed,
            self.id,
            self.incarnation,
            self.raw.raft.term,
            self.campaigns,
            self.election_ticks,
        )
    }

    pub(super) fn tick(&mut self) {
        self.tick += 1;
        self.liveness.expire(self.tick);
        self.links.expire(self.tick, self.election_ticks);
        let raft = &self.raw.raft;
        let waits = raft.state != StateRole::Leader && raft.promotable();
        let elects = waits && raft.election_elapsed + 1 >= raft.randomized_election_timeout();
        if self.election_delay != ElectionDelay::None && waits && (elects || raft.leader_id == 0) {
            // Count from the moment the leader is lost. Otherwise all nodes that defer for the same
            // reason would campaign together when the reason ends.
            if self.deferred_ticks < self.election_delay as usize * self.election_ticks {
                self.deferred_ticks += 1;
                return;
            }
        } else if raft.leader_id != 0 {
            self.deferred_ticks = 0;
        }
        if elects && self.never_campaign {
            return;
        }
        if elects {
            // P3.4: raft-rs panics if it campaigns while entries or a snapshot are being synced.
            // Skip the tick, so that the campaign starts after the sync.
            if !self.is_log_synced() {
                return;
            }
            self.campaigns += 1;
        }
        self.call(RawNode::tick);
        if let Some(to) = self.outbound.expired(self.tick) {
            self.call(|raw| raw.report_snapshot(to.0, SnapshotStatus::Failure));
        }
    }

    pub(super) fn is_log_synced(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted == log.last_index() && !self.unsynced.adds_to_log()
    }

    /// Validates a member's message and passes it to raft-rs.
    pub(super) fn step(
        &mut self,
        from: NodeId,
        message: RaftMessage,
    ) -> Result<(), InvalidMessage> {
        let Some(kind) = validate::kind_of(message.kind) else {
            return Err(InvalidMessage::Malformed(alloc::format!(
                "a message of kind {}",
                message.kind
            )));
        };
        let raft = &self.raw.raft;
        let view = RaftView {
            me: self.id,
            term: raft.term,
            last_index: raft.raft_log.last_index(),
            leading: raft.state == StateRole::Leader,
            matched: raft.prs().get(from.0).map_or(0, |progress| progress.matched),
        };
        validate::validate(kind, &message, &view)?;
        if message.term == view.term {
            self.liveness.record(from, kind, self.tick);
        }
        self.review_suspicion(from, kind, &message);
        if kind == MessageType::MsgAppendResponse
            && view.leading
            && message.term == view.term
            && message.request_snapshot != 0
        {
            self.on_snapshot_lost(from, message.request_snapshot);
            return Ok(());
        }
        if kind == MessageType::MsgReadIndex && view.leading {
            let is_member = |node| self.raw.raft.prs().get(node).is_some();
            let mut contexts = message.entries.iter();
            if !contexts.all(|context| self.reads.take_once(&context.data, is_member)) {
                return Ok(());
            }
        }
        let Some(message) = convert::message_in(from, self.id, message) else { return Ok(()) };
        match kind {
            // P3.4, P5.3, P10.2
            MessageType::MsgTimeoutNow if self.never_campaign => {}
            MessageType::MsgTimeoutNow if !self.is_log_synced() => self.timeout_now = Some(message),
            MessageType::MsgSnapshot if self.covers_snapshot(&message) => self.step_now(message),
            MessageType::MsgSnapshot => {
                self.request_snapshot_resend(from, &message);
                self.inbound.hold(message);
                self.step_held_snapshot();
            }
            _ => self.step_now(message),
        }
        Ok(())
    }

    /// Whether the log already covers the snapshot in `message`. Then raft-rs needs no snapshot
    /// data and only replies. The leader waits for that reply, because its log starts after this
    /// node's known match index.
    fn covers_snapshot(&self, message: &Message) -> bool {
        let meta = message.get_snapshot().get_metadata();
        let log = &self.raw.raft.raft_log;
        meta.index <= log.committed || log.match_term(meta.index, meta.term)
    }

    /// Asks the leader to resend its snapshot if chunks were lost, using Raft's `request_snapshot`
    /// field. The message acknowledges nothing, and is held until its term is durable (P3.2).
    fn request_snapshot_resend(&mut self, leader: NodeId, message: &Message) {
        let meta = message.get_snapshot().get_metadata();
        if message.term != self.raw.raft.term
            || message.term != self.hard_state.term
            || !self.inbound.detect_loss(meta.index, meta.term)
        {
            return;
        }
        let mut reply = Message::default();
        reply.set_msg_type(MessageType::MsgAppendResponse);
        reply.to = leader.0;
        reply.term = message.term;
        reply.reject = true;
        reply.reject_hint = self.raw.raft.raft_log.last_index();
        reply.request_snapshot = meta.index;
        let (until, message) = (self.next_persist - 1, convert::message_out(reply));
        self.held.push(HeldMessage { until, to: leader, message });
    }

    /// Handles a follower that lost delivered chunks of the snapshot at `index`. Reporting a
    /// failure makes raft-rs probe the follower and resend a snapshot. The request is not passed
    /// on, because it would tie raft-rs to an index that the newest snapshot may not have.
    fn on_snapshot_lost(&mut self, to: NodeId, index: u64) {
        if self.outbound.lost(to, index) {
            self.call(|raw| raw.report_snapshot(to.0, SnapshotStatus::Failure));
        }
    }

    /// Steps the held `MsgSnapshot` if its data has been decoded and saved.
    pub(super) fn step_held_snapshot(&mut self) {
        if let Some(message) = self.inbound.release() {
            self.step_now(message);
        }
    }

    fn step_now(&mut self, message: Message) {
        // An error means that raft-rs ignored the message, for example from an unknown peer.
        let _ = self.call(|raw| raw.step(message));
    }

    /// Records that every `Persist` up to `n` is durable.
    pub(super) fn persisted(&mut self, n: u64) {
        self.durable = self.durable.max(n);
        let installed = self.unsynced.confirm(n);
        // A `Ready` that wrote nothing is durable once all earlier records are.
        let number = self.unsynced.oldest_ready().map_or(self.last_ready, |next| next - 1);
        self.call(|raw| raw.on_persist_ready(number));
        if installed {
            self.advance_applied();
        }
        if self.is_log_synced()
            && let Some(message) = self.timeout_now.take()
        {
            self.step_now(message);
        }
    }

    /// Advances raft-rs's applied index. The node applies all delivered entries before the next
    /// step. This waits while a snapshot is being synced (P3.4).
    pub(super) fn advance_applied(&mut self) {
        if !self.unsynced.has_snapshot() {
            let handed = self.delivered_index;
            self.call(|raw| raw.advance_apply_to(handed));
        }
    }

    pub(super) fn unreachable(&mut self, id: NodeId) {
        self.links.record_break(id, self.tick);
        self.call(|raw| raw.report_unreachable(id.0));
        // The follower may have crashed while decoding the snapshot, and would then never reply.
        if self.outbound.awaits_reply(id) && self.outbound.end(id) {
            self.call(|raw| raw.report_snapshot(id.0, SnapshotStatus::Failure));
        }
    }

    pub(super) fn snapshot_sent(&mut self, to: NodeId, delivered: bool) -> Option<RaftMessage> {
        if delivered {
            return self.outbound.delivered(to, self.tick);
        }
        if self.outbound.end(to) {
            self.call(|raw| raw.report_snapshot(to.0, SnapshotStatus::Failure));
        }
        None
    }

    pub(super) fn compact(&mut self, meta: SnapshotMeta) {
        assert!(
            meta.index <= self.delivered_index,
            "a snapshot at {} of a state at {}",
            meta.index,
            self.delivered_index
        );
        if meta.index <= self.raw.store().snapshot_index() {
            // A newer snapshot was installed while this one was being written.
            return;
        }
        self.raw.mut_store().compact(meta.clone());
        self.compacted = Some(meta);
    }

    /// P13.2: applies a committed membership change. A change that is undecodable or invalid for
    /// the current membership is ignored on every node.
    pub(super) fn apply_conf_change(&mut self, data: &[u8]) {
        let Some(next) =
            ConfChangeEntry::decode(data).and_then(|change_entry| self.members.after(change_entry))
        else {
            return;
        };
        if let Some(change) = convert::change_in(&self.members, &next) {
            self.call(|raw| raw.apply_conf_change(&change))
                .expect("the membership accepts only changes that raft-rs accepts");
        }
        self.members = next;
        let votes = self.members.get(self.id).is_some_and(|member| member.votes);
        if !votes && self.raw.raft.state == StateRole::Leader {
            // P13.2: raft-rs would let a removed leader continue, and panic at its next commit.
            let term = self.raw.raft.term;
            self.call(|raw| raw.raft.become_follower(term, 0));
        }
    }

    pub(super) fn current_role(&self) -> RoleState {
        let raft = &self.raw.raft;
        let role = match raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
            StateRole::Follower if raft.promotable() => RaftRole::Follower,
            StateRole::Follower => RaftRole::Learner,
        };
        let leader = (raft.leader_id != 0).then_some(NodeId(raft.leader_id));
        RoleState { role, term: raft.term, leader }
    }

    pub(super) fn lost_tail_message(why: &str) -> String {
        alloc::format!(
            "this node's disk has lost acknowledged log entries ({why}), so it must not vote \
             again; {REPLACE}"
        )
    }
}

/// raft-rs's defaults are unsafe: no quorum check, no pre-vote, no limits (P3.5).
fn raft_config(config: &ConsensusConfig, applied: u64) -> Config {
    Config {
        id: config.id.0,
        election_tick: config.election_ticks,
        heartbeat_tick: config.heartbeat_ticks,
        applied,
        max_size_per_msg: APPEND_BYTES_MAX.min(config.uncommitted_bytes_max as u64),
        max_inflight_msgs: APPENDS_MAX,
        check_quorum: true,
        pre_vote: !Bug::ReturningNodeDeposesLeader.is_on(),
        max_uncommitted_size: config.uncommitted_bytes_max as u64,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..Config::default()
    }
}
