//! Drains raft-rs's asynchronous `Ready`s at the end of a turn (an event-loop iteration; P3.1).

use alloc::vec::Vec;

use raft::eraftpb::{EntryType, Message, MessageType};
use raft::{ReadState, Ready, StateRole};

use super::convert;
use super::group::{HeldMessage, RaftGroup};
use super::message::{HardState, LogEntry, RaftMessage};
use super::turn::Turn;
use super::unsynced::{Appended, WriteReason};
use crate::consensus::RaftRole;
use crate::consensus::{LogMetadata, Persist};
use crate::id::NodeId;
use crate::seeded_bugs::Bug;

impl RaftGroup {
    /// Processes every pending `Ready`. Messages go to `outgoing`, and all other work to `turn`.
    pub(super) fn drain(&mut self, turn: &mut Turn, outgoing: &mut Vec<(NodeId, RaftMessage)>) {
        self.try_reads();
        self.release_held(outgoing);
        while self.raw.has_ready() {
            self.drain_ready(turn, outgoing);
            self.retry_reads_on_leader_change();
            // The leader or its first commit may have become known, so a dropped read can succeed.
            self.try_reads();
        }
        self.persist_compaction(turn);
        let commit = self.raw.raft.raft_log.committed;
        let overtaken = self.inbound.discard_through(commit);
        if turn.installed.is_none() {
            turn.refused_snapshot = overtaken;
        }
        self.poll_outbound_snapshots(outgoing);
        let role = self.current_role();
        if role != self.role {
            if role.role != RaftRole::Leader || role.term != self.role.term {
                self.outbound.clear();
            }
            self.role = role;
            turn.role = Some(role);
        }
    }

    fn drain_ready(&mut self, turn: &mut Turn, outgoing: &mut Vec<(NodeId, RaftMessage)>) {
        let mut ready = self.raw.ready();
        self.last_ready = ready.number();
        let before = self.hard_state;
        if let Some(state) = ready.hs() {
            self.hard_state = convert::hard_state_out(state);
        }
        if ready.must_sync() {
            self.persist_ready(&ready, before, turn);
        }
        let committed = ready.take_committed_entries();
        let reads = ready.take_read_states();
        let immediate = ready.take_messages();
        let after_persist = ready.take_persisted_messages();
        self.call(|raw| raw.advance_append_async(ready));
        if self.unsynced.is_empty() {
            // No write is pending. Without this call, raft-rs would keep every `Ready` forever.
            let number = self.last_ready;
            self.call(|raw| raw.on_persist_ready(number));
        }
        self.deliver_committed(committed, turn);
        for ReadState { index, request_ctx } in reads {
            self.reads.on_response(&request_ctx, index, &mut turn.reads);
        }
        // P3.3: a leader may send appends before its fsync, if its term and vote are durable.
        self.send_or_hold(self.unsynced.newest_vote(), immediate, turn, outgoing);
        // P3.2, upholds S4: a follower's or candidate's messages wait for every earlier `Persist`,
        // even if their own `Ready` wrote nothing. An append that is repeated during the fsync of
        // its first copy yields an empty `Ready` whose acknowledgement is not true yet.
        let until = self
            .unsynced
            .newest_ready_persist()
            .filter(|_| !Bug::FollowerRepliesBeforeFsync.is_on());
        self.send_or_hold(until, after_persist, turn, outgoing);
    }

    /// Emits the log record for a `Ready` that must be synced. A `Ready` that only advances the
    /// commit index writes nothing, and the next record carries that index (P3.1).
    fn persist_ready(&mut self, ready: &Ready, before: HardState, turn: &mut Turn) {
        let meta = (!ready.snapshot().is_empty()).then(|| convert::snapshot_out(ready.snapshot()));
        if let Some(meta) = &meta {
            self.raw.mut_store().reset(meta.clone());
            self.delivered_index = meta.index;
            self.members = meta.members.clone();
            turn.installed = Some(meta.clone());
        }
        self.raw.mut_store().append(ready.entries());
        let entries: Vec<LogEntry> =
            ready.entries().iter().cloned().map(convert::entry_out).collect();
        let adds = match &meta {
            Some(_) => Some(Appended::Snapshot),
            None => (!entries.is_empty()).then_some(Appended::Entries),
        };
        let after = self.hard_state;
        let votes = (before.term, before.vote) != (after.term, after.vote);
        let written = WriteReason::Ready { number: ready.number(), votes, adds };
        self.persist(written, entries, meta.map(LogMetadata::Reset), turn);
    }

    /// Emits the record that allows older segments to be deleted. It is the last one of the turn.
    fn persist_compaction(&mut self, turn: &mut Turn) {
        let Some(meta) = self.compacted.take() else { return };
        if meta.index < self.raw.store().snapshot_index() {
            // Upholds S25: a newer snapshot was installed in this turn and its record is already
            // emitted. The start of the log must not move back.
            return;
        }
        self.persist(WriteReason::Compaction, Vec::new(), Some(LogMetadata::Compacted(meta)), turn);
    }

    fn persist(
        &mut self,
        written: WriteReason,
        entries: Vec<LogEntry>,
        metadata: Option<LogMetadata>,
        turn: &mut Turn,
    ) {
        let (n, mut hard_state) = (self.next_persist, self.hard_state);
        if Bug::VoteNotPersisted.is_on() {
            hard_state.vote = 0;
        }
        self.next_persist += 1;
        self.unsynced.push(n, written);
        turn.persists.push(Persist { n, hard_state, entries, metadata });
    }

    fn deliver_committed(&mut self, committed: Vec<raft::eraftpb::Entry>, turn: &mut Turn) {
        for entry in committed {
            self.delivered_index = entry.index;
            if entry.entry_type != EntryType::EntryNormal {
                self.apply_conf_change(&entry.data);
            }
            turn.committed.push(convert::entry_out(entry));
        }
        self.advance_applied();
    }

    fn try_reads(&mut self) {
        if let Some(context) = self.reads.next_request(self.tick) {
            self.call(|raw| raw.read_index(context.to_vec()));
        }
    }

    /// Retries pending reads early when the leader changes or first commits in its term.
    fn retry_reads_on_leader_change(&mut self) {
        let raft = &self.raw.raft;
        let committed_own = raft.state == StateRole::Leader
            && self.committed_term < raft.term
            && raft.commit_to_current_term();
        if committed_own {
            self.committed_term = raft.term;
        }
        let leader = raft.leader_id;
        if committed_own || leader != self.read_leader {
            self.read_leader = leader;
            self.reads.retry_now();
        }
    }

    /// Queues messages for sending, or holds them until the `Persist` numbered `until` is durable.
    fn send_or_hold(
        &mut self,
        until: Option<u64>,
        messages: Vec<Message>,
        turn: &mut Turn,
        outgoing: &mut Vec<(NodeId, RaftMessage)>,
    ) {
        for message in messages {
            let to = NodeId(message.to);
            let snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
            let message = convert::message_out(message);
            if snapshot {
                turn.send_snapshots.extend(self.outbound.begin(to, message));
            } else if let Some(until) = until {
                self.held.push(HeldMessage { until, to, message });
            } else {
                outgoing.push((to, message));
            }
        }
    }

    /// Releases held messages whose `Persist` is durable.
    ///
    /// Upholds S4: an append response from an older term is dropped. Within one turn, the next
    /// leader may have truncated the acknowledged entries, which then never reached the disk
    /// (decision 11).
    ///
    /// Upholds S68: a transfer ends with the leadership. raft-rs queues an order to campaign even if
    /// a later input of that turn deposes the leader, and a slow fsync can then hold it for seconds.
    fn release_held(&mut self, outgoing: &mut Vec<(NodeId, RaftMessage)>) {
        let (durable, term) = (self.durable, self.raw.raft.term);
        let leads = self.raw.raft.state == StateRole::Leader;
        let released = self.held.extract_if(.., |held| held.until <= durable);
        let still_valid = released.filter(|HeldMessage { message, .. }| match message.kind {
            kind if kind == MessageType::MsgAppendResponse as u8 => message.term >= term,
            kind if kind == MessageType::MsgTimeoutNow as u8 => leads && message.term == term,
            _ => true,
        });
        outgoing.extend(still_valid.map(|HeldMessage { to, message, .. }| (to, message)));
    }

    fn poll_outbound_snapshots(&mut self, outgoing: &mut Vec<(NodeId, RaftMessage)>) {
        let raft = &self.raw.raft;
        let in_snapshot = |id: NodeId| {
            raft.state == StateRole::Leader
                && raft
                    .prs()
                    .get(id.0)
                    .is_some_and(|progress| progress.state == raft::ProgressState::Snapshot)
        };
        self.outbound.retain(in_snapshot);
        self.outbound.resend_due(self.tick, |to, message| outgoing.push((to, message)));
    }
}
