//! Whether this node should lead, and who should instead.
//!
//! A node that is unfit still votes, replicates and, when nobody else can, leads: what it gives up
//! is the first try at an election, and the leadership once another voter can take it. So a rule of
//! fitness costs time at worst, never the cluster: a majority that is alive elects somebody.

use alloc::vec::Vec;
use core::time::Duration;

use super::marks::Finding;
use super::vitals::Rest;
use super::{Node, clocks};
use crate::ask::Reply;
use crate::consensus::{Body, Envelope, PeerProgress, Role};
use crate::effect::{Effect, Note, Unfit};
use crate::id::NodeId;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::time::Now;

/// Between two tries to hand leadership on: while one lasts, nothing is proposed.
const HAND_ON_EVERY: Duration = Duration::from_secs(3);

impl Node {
    /// Judges this node by what is known, before the turn plans.
    pub(super) fn weigh(&mut self, now: Now, out: &mut Outbox<Effect>) {
        if self.vitals.begin_turn(now, self.config.id, self.consensus.members()) {
            self.tell_links(now, out);
            self.watch_faults(now);
        }
        self.weigh_state(now, out);
        let (mut ahead, voters) = self.vitals.clocks(now);
        // P6.2
        self.clock_error = clocks::correction(&mut ahead, voters);
        let slow = self.syncs.slowest(now.mono) > self.sync_max();
        let unsettled = !self.vitals.is_settled(now);
        self.consensus.set_reluctant(self.clock_error != 0 || slow || unsettled);
        if self.diverged.is_some() {
            self.hand_on(now, Unfit::State, out);
        } else if self.clock_error != 0 {
            self.hand_on(now, Unfit::Clock, out);
        } else if self.syncs.waits(now.mono) > self.sync_max() {
            self.hand_on(now, Unfit::Disk, out);
        }
    }

    /// Shows the leader the health of the nodes, if a URL is set for their faults.
    fn watch_faults(&mut self, now: Now) {
        let is_wanted = self.state.settings().is_some_and(|row| row.values.notify.node.is_some());
        if !is_wanted || !self.is_leading() {
            return;
        }
        let (view, own_sync) = (self.cluster_view(), self.syncs.slowest(now.mono));
        let (own, vitals, sync_max) = (self.config.id, &self.vitals, self.sync_max());
        let has_slow_disk = |node| {
            let sync = if node == own { Some(own_sync) } else { vitals.sync(now, node) };
            sync.map(|sync| sync > sync_max)
        };
        if let Some(leader) = &mut self.leader {
            leader.faults.observe(now.mono, &view, has_slow_disk, &leader.history, &self.state);
        }
    }

    /// P5.3: what the marks prove.
    fn weigh_state(&mut self, now: Now, out: &mut Outbox<Effect>) {
        if self.diverged.is_some() || !self.marks_heard {
            return;
        }
        let voters: Vec<NodeId> = self.consensus.members().voters().collect();
        let finding = self.marks.judge(now.mono, self.config.id, &voters);
        self.marks_heard = finding != Finding::Sound;
        let before = self.split.take();
        match finding {
            Finding::Sound => {}
            Finding::Diverged(index) => self.diverge(index, out),
            Finding::Split(index) => {
                self.split = Some(index);
                if before.is_none() {
                    let text = alloc::format!(
                        "the voters' states differ at log index {index} and no majority agrees, \
                         so no task is dispatched; stop the nodes, keep copies of their data \
                         directories, and restore the newest backup"
                    );
                    out.push(Effect::Note(Note::Warning { text }));
                }
            }
        }
    }

    /// This node's state is proven wrong: from here on it serves nothing, while its log votes.
    pub(super) fn diverge(&mut self, index: u64, out: &mut Outbox<Effect>) {
        self.diverged = Some(index);
        self.consensus.bar();
        out.push(Effect::Note(Note::Diverged { index }));
        if self.leader.is_some() {
            self.step_down(out);
            let term = self.role.term;
            out.push(Effect::Note(Note::Following { term, leader: None }));
        }
        for ticket in self.waits.leave().into_iter().chain(self.snapshots.leave()) {
            let reply = Reply::Rejected(self.not_leader());
            out.push(Effect::Answer { ticket, reply });
        }
    }

    /// The time that a leader stamps with: its own clock, or where the voters' median is at least
    /// (P6.2).
    pub(super) fn stamped(&self, now: Now) -> Now {
        let error = if Bug::WrongClockStampsEntries.is_on() { 0 } else { self.clock_error };
        Now { mono: now.mono, wall: now.wall.plus_micros(error) }
    }

    /// Tells the members that are due how this node is, on the way with `envelope` if it goes to
    /// one of them.
    pub(super) fn tell_vitals(&mut self, now: Now, envelope: &mut Envelope) {
        if matches!(envelope.body, Body::Raft(_)) && self.vitals.is_due(envelope.to) {
            let (marks, sync) = (self.marks.newest(), self.syncs.slowest(now.mono));
            let rest = Rest { marks, sync, grpc: self.config.addresses.grpc.clone() };
            envelope.vitals = self.vitals.speak(now, envelope.to, rest).map(Into::into);
        }
    }

    /// Tells the others that are due, which no message went to.
    pub(super) fn tell_rest(&mut self, now: Now, out: &mut Outbox<Effect>) {
        while let Some(to) = self.vitals.untold() {
            let mut envelope = self.consensus.empty_envelope(to);
            self.tell_vitals(now, &mut envelope);
            out.push(Effect::Send(envelope.into()));
        }
    }

    fn hand_on(&mut self, now: Now, why: Unfit, out: &mut Outbox<Effect>) {
        if self.consensus.role() != Role::Leader || now.mono < self.hand_on_at {
            return;
        }
        // Without a better one leadership stays: handed to and fro it would serve nobody.
        let Some(to) = self.successor(now, why) else { return };
        if self.consensus.transfer_leader(Some(to)) {
            self.hand_on_at = now.mono + HAND_ON_EVERY;
            out.push(Effect::Note(Note::HandsOn { to, why }));
        }
    }

    /// The most caught-up voter that is better where this node is not fit, as far as is known for
    /// certain.
    pub(super) fn successor(&self, now: Now, why: Unfit) -> Option<NodeId> {
        let peers = self.consensus.progress();
        let fit = peers.iter().filter(|peer| self.fits(now, peer, why));
        let best = fit.max_by_key(|peer| (peer.match_index, core::cmp::Reverse(peer.id)));
        best.map(|peer| peer.id)
    }

    /// Whether this voter is among those.
    pub(super) fn is_fit(&self, now: Now, id: NodeId, why: Unfit) -> bool {
        let peers = self.consensus.progress();
        peers.iter().any(|peer| peer.id == id && self.fits(now, peer, why))
    }

    fn fits(&self, now: Now, peer: &PeerProgress, why: Unfit) -> bool {
        let off = self.vitals.ahead(now, peer.id).map(|ahead| ahead - self.clock_error);
        let clock = off.is_some_and(|off| off.abs() <= clocks::TOLERANCE);
        // Whoever has acknowledged what the own disk does not hold yet is faster.
        let disk = self.vitals.sync(now, peer.id).is_some_and(|sync| sync <= self.sync_max())
            && peer.match_index > self.consensus.durable_index();
        let fit = match why {
            Unfit::State => true,
            Unfit::Clock | Unfit::Leaves => clock && !self.marks.differs(peer.id),
            Unfit::Disk => clock && disk && !self.marks.differs(peer.id),
        };
        self.votes(peer.id) && peer.alive && fit
    }

    pub(super) fn votes(&self, id: NodeId) -> bool {
        self.consensus.members().place(id).is_some_and(|place| place.votes)
    }

    /// A leader's disk may take this long to sync (P3.9).
    pub(super) fn sync_max(&self) -> Duration {
        self.consensus.election_timeout() / 2
    }
}
