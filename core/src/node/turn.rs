//! The end of a turn (event-loop iteration): plan, propose, drain Raft, apply and reply (P1.2).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bytes::Bytes;

use super::reads::PendingRead;
use super::{Node, start};
use crate::api::Rejection;
use crate::consensus::{DigestCheckpoint, LogEntry, RaftRole, RoleState, Turn};
use crate::effect::{Effect, HaltCause, LogEvent};
use crate::leader::{EntryId, Leader, LeaderConfig};
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::ApplyError;
use crate::time::Now;

impl Node {
    pub(super) fn flush(&mut self, now: Now, out: &mut Outbox<Effect>) {
        self.consensus.wake(now);
        self.announcer.start(&self.state, out);
        self.check_health(now, out);
        let leader = self.other_leader();
        self.announcer.announce(now, &self.config, &self.state, leader, &mut self.consensus);
        self.announcer.forward_wanted(self.serving_leader(), &mut self.consensus);
        let applied = self.state.applied_index();
        // The loop ends because a proposal must be durable before it commits (P3.1), which takes a
        // later turn. The second pass therefore has nothing more to propose or read.
        loop {
            let asked = self.begin_reads();
            self.drain(now, out);
            if self.is_halted() || !(self.plan(now, out) || asked) {
                break;
            }
        }
        self.poll_transfer(now, out);
        for ticket in self.reads.take_expired(now.mono) {
            out.push(Effect::reject(ticket, Rejection::NoLeader));
        }
        if let Some(leader) = &mut self.leader {
            leader.end_turn(now, &self.state, out);
        }
        let fails = self.leader.as_ref().is_some_and(|leader| leader.history.trouble().is_some());
        let drops = self.leader.as_ref().is_some_and(|leader| leader.history.is_dropping());
        self.lag.observe_history(now.mono, &self.state, fails, drops);
        self.lag.observe_log(now.mono, &self.state, self.is_leading());
        self.sampler.end_turn(out);
        self.announcer.publish_strict_dedup(&self.state, out);
        if self.state.applied_index() > applied {
            out.push(Effect::Note(LogEvent::Applied { index: self.state.applied_index() }));
        }
        if !self.is_halted() {
            self.fitness.send_remaining_vitals(
                now,
                &self.config.addresses.grpc,
                &self.consensus,
                out,
            );
            self.advance_snapshot(out);
        }
    }

    fn begin_reads(&mut self) -> bool {
        if !self.reads.wants_round() || !self.may_read() {
            return false;
        }
        let Some(id) = self.consensus.read() else { return false };
        self.reads.begin_round(id);
        true
    }

    /// Raft drops a leader's reads until the first entry of its term is committed.
    fn may_read(&self) -> bool {
        match &self.leader {
            Some(leader) => leader.is_awake(),
            None if Bug::FollowerReadsTimeOut.is_on() && self.role.term > 1 => false,
            None => self.role.leader.is_some(),
        }
    }

    fn plan(&mut self, now: Now, out: &mut Outbox<Effect>) -> bool {
        let (stamped, split) = (self.fitness.corrected(now), self.fitness.digests().is_split());
        let is_below_floor = self.is_below_floor();
        let Some(leader) = &mut self.leader else { return false };
        // P5.3: every node takes a digest checkpoint at an empty entry.
        let force_checkpoint = self
            .fitness
            .digests_mut()
            .should_force_checkpoint(now.mono, self.state.applied_index());
        let asked = force_checkpoint && self.consensus.propose(Bytes::new()).is_ok();
        leader.set_suspended(split);
        leader.set_memory(self.memory);
        let mut unknown = Vec::new();
        if is_below_floor {
            leader.plan_floor(&Vec::from_iter(self.consensus.members().voters()), &self.state);
        } else {
            leader.plan(stamped, &self.state, &mut unknown, out);
        }
        let mut proposed = asked | self.plan_members(now, out);
        let Some(leader) = &mut self.leader else { return false };
        while let Some(data) = leader.next_proposal() {
            match self.consensus.propose(data) {
                Ok((term, index)) => {
                    leader.on_proposed(term, index);
                    proposed = true;
                }
                // The entry stays queued during a transfer, or while too much is uncommitted.
                Err(_) => break,
            }
        }
        for asked in unknown {
            self.reads.push(now.mono, PendingRead::UnknownTask(asked));
            proposed = true;
        }
        proposed
    }

    fn drain(&mut self, now: Now, out: &mut Outbox<Effect>) {
        let mut turn = core::mem::take(&mut self.turn);
        self.consensus.drain(now, &mut turn);
        self.handle_raft_output(now, &mut turn, out);
        self.turn = turn;
    }

    fn handle_raft_output(&mut self, now: Now, turn: &mut Turn, out: &mut Outbox<Effect>) {
        if let Some((cause, reason)) = turn.halt.take() {
            return self.halt(cause, reason, out);
        }
        for (node, member) in turn.announced.drain(..) {
            if let Some(leader) = &mut self.leader {
                leader.roster.on_announcement(node, member);
            }
        }
        for change in turn.history_wanted.drain(..) {
            if let Some(leader) = &mut self.leader {
                leader.history.on_wanted(change);
            }
        }
        for persist in turn.persists.drain(..) {
            self.fitness.syncs_mut().on_persist(now.mono, persist.n);
            out.push(Effect::Persist(persist));
        }
        for (topic, text) in turn.warnings.drain(..) {
            out.push(Effect::Note(LogEvent::Warning { topic, text }));
        }
        if let Some(cluster) = turn.formed.take() {
            if let Some(voters) = self.consensus.founders() {
                self.state = start::new_state(&self.config, voters);
            }
            out.push(Effect::Note(LogEvent::Formed { cluster }));
        }
        // Install before handling chunks: the first chunk of a newer snapshot may have arrived in
        // the same turn, and it discards the snapshot received before it.
        if let Some(meta) = turn.installed.take() {
            self.install(&meta, out);
        }
        for piece in turn.chunks.drain(..) {
            self.receive_chunk(piece, out);
        }
        if let Some(index) = turn.refused_snapshot.take() {
            self.refuse_snapshot(index, out);
        }
        for entry in turn.committed.drain(..) {
            if self.is_halted() {
                return;
            }
            self.apply(now, &entry, out);
        }
        for mut send in turn.sends.drain(..) {
            self.fitness.attach_vitals(now, &self.config.addresses.grpc, &mut send);
            out.push(Effect::Send(Box::new(send)));
        }
        for send in turn.send_snapshots.drain(..) {
            let (to, index, term) = (send.to, send.index, send.term);
            // P5.3: a diverged state must not spread to other nodes.
            if self.has_diverged() {
                self.consensus.snapshot_sent(to, false);
                continue;
            }
            out.push(Effect::SendSnapshot { to, index, term });
        }
        // Entries are applied first, because they were proposed under the old role (P3.6).
        if let Some(change) = turn.role.take() {
            self.on_role_change(now, change, out);
        }
        for (id, index) in turn.reads.drain(..) {
            self.reads.complete_round(id, index);
        }
        for question in self.reads.take_ready(self.state.applied_index()) {
            self.resolve(now, question, out);
        }
    }

    fn apply(&mut self, now: Now, entry: &LogEntry, out: &mut Outbox<Effect>) {
        let data: &[u8] = if entry.conf_change { &[] } else { &entry.data };
        self.changes.clear();
        if let Err(error) = self.state.apply(entry.index, data, &mut self.changes) {
            // P5.1: an entry that cannot be applied is never skipped.
            let cause = match error {
                ApplyError::Level { .. } => HaltCause::Level,
                ApplyError::Frame { .. } => HaltCause::Damage,
            };
            return self.halt(cause, alloc::format!("{error}"), out);
        }
        // Grants are updated before any reply, so a revoked access token is refused (P12.1).
        if self.changes.grants_changed
            && !(Bug::LastRevokeNotEnforced.is_on() && self.state.grants().is_empty())
        {
            self.announcer.publish_grants(&self.state, out);
        }
        self.snapshots.applied(entry);
        self.failures.record(&self.state, &self.changes);
        self.sampler.applied(entry.term, &self.state, &self.changes);
        if self.fitness.digests().is_checkpoint(entry.index, data) {
            let (level, digest) = (self.state.level(), self.state.digest());
            self.fitness.digests_mut().record_own(DigestCheckpoint {
                index: entry.index,
                level,
                digest,
            });
        }
        let may_wake = !self.is_below_floor();
        if let Some(leader) = &mut self.leader {
            let applied = EntryId { term: entry.term, index: entry.index };
            leader.on_applied(now, applied, &self.state, &self.changes, out);
            if may_wake && !leader.is_awake() && entry.term == leader.term() {
                leader.wake(now, &self.state, out);
            }
        }
        self.pushes.on_applied(&self.state, &self.changes, out);
        if self.waits.is_empty() {
            return;
        }
        // Hundreds of runs of one task may finish at once, so its waiters are checked only once.
        let tasks = self.changes.finished.iter().map(|finished| finished.task);
        for task in tasks.filter(|task| self.waits.is_awaited(*task)).collect::<BTreeSet<_>>() {
            for (ticket, reply) in self.waits.take_finished(task, &self.state) {
                out.push(Effect::Reply { ticket, reply });
            }
        }
    }

    fn on_role_change(&mut self, now: Now, change: RoleState, out: &mut Outbox<Effect>) {
        let leads = change.role == RaftRole::Leader;
        let known = (self.role.term, self.role.leader);
        if known.1 != change.leader {
            self.announcer.on_leader_change(now.mono);
        }
        self.role = change;
        if self.leader.as_ref().is_some_and(|leader| !leads || leader.term() != change.term) {
            self.step_down(out);
        }
        if leads && self.leader.is_none() && !self.has_diverged() {
            self.become_leader(now, change.term);
        }
        if !leads && known != (change.term, change.leader) {
            let (term, leader) = (change.term, change.leader);
            out.push(Effect::Note(LogEvent::Following { term, leader }));
        }
    }

    pub(super) fn become_leader(&mut self, now: Now, term: u64) {
        let Some(cluster) = self.consensus.cluster_id() else { return };
        let terms = LeaderConfig {
            cluster,
            node: self.config.id,
            member: self.config.member(self.state.level()),
            heartbeat: self.config.lease_heartbeat,
            inflight_bytes_max: self.config.inflight_bytes_max,
            delivery_bytes_max: self.config.delivery_bytes_max,
            outbox_bytes_max: self.config.outbox_bytes_max,
            finished_kept: self.config.finished_kept,
            history_pacing: self.config.history_pacing,
        };
        self.sampler.lead(term);
        let leader = Leader::new(terms, term, now).with_destinations(self.config.read_destination);
        self.leader = Some(Box::new(leader));
        if self.is_stopping() {
            self.transfer_to_successor();
        }
    }

    pub(super) fn step_down(&mut self, out: &mut Outbox<Effect>) {
        let Some(leader) = self.leader.take() else { return };
        let not_leader = self.not_leader();
        // If another leader is known, the request is repeated there, which is safe.
        let unknown = not_leader == Rejection::NoLeader
            && self.membership_requests.has_step_in_flight(self.state.applied_index());
        let why = if unknown { Rejection::OutcomeUnknown } else { not_leader.clone() };
        for ticket in self.membership_requests.step_down() {
            out.push(Effect::reject(ticket, why.clone()));
        }
        for ticket in self.reads.step_down() {
            out.push(Effect::reject(ticket, not_leader.clone()));
        }
        leader.step_down(&not_leader, &self.not_leader_frame(), out);
    }

    fn resolve(&mut self, now: Now, question: PendingRead, out: &mut Outbox<Effect>) {
        match question {
            PendingRead::Request(ticket, _) if self.has_diverged() => {
                out.push(Effect::reject(ticket, self.not_leader()));
            }
            PendingRead::Request(ticket, request) => self.serve_read(ticket, request, out),
            PendingRead::Confirm(confirm) => {
                if let Some(leader) = &mut self.leader {
                    leader.on_confirmed(now, confirm, &self.state, out);
                }
            }
            PendingRead::UnknownTask(asked) => match &mut self.leader {
                Some(leader) => leader.mutate(asked, &self.state, out),
                None => {
                    out.push(Effect::reject(asked.ticket, self.not_leader()));
                }
            },
        }
    }
}
