//! Diverged states (P5.3, L9). A bit flips between the network and the log of one node, or of so
//! many that no majority agrees. The checks here cover what a node must not do once it knows.

use bytes::Bytes;
use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::consensus::{Envelope, EnvelopeBody};
use dtask_core::frame::LeaderFrame;

use super::World;
use super::degraded::{BOUND_MICROS, Degradation, DegradationKind};
use super::event::{OperatorAction, SimEvent};
use super::trace::Probe;
use crate::check::{Verdict, Violation, hold};

/// How long the leader stays down after a node has detected its own divergence.
const LEADERLESS_MICROS: u64 = 4_000_000;
/// How long a split is observed after all nodes must know of it.
const SPLIT_MICROS: u64 = 8_000_000;
/// The time for a forced checkpoint, and for the voters to exchange it.
const REPAIR_SEEN_MICROS: u64 = 2_000_000;
/// The interval of the checks whether a split can start.
const RETRY_MICROS: u64 = 1_000_000;
/// The payload in which a degraded node flips a bit.
pub const FRAGILE: &[u8] = b"a payload that is easily mistaken";

impl World {
    /// Makes both followers diverge differently, or one diverge while the other stays down. Nothing
    /// is dispatched afterward, so this waits until the due tasks have finished.
    pub(super) fn split_states(&mut self, leader: Option<usize>) {
        let (Some(leader), true) = (leader, self.has_settled()) else {
            self.agenda.push(self.at + RETRY_MICROS, SimEvent::Fault(OperatorAction::Degrade));
            return;
        };
        let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
        self.note(first as u32 + 1, "starts to diverge", [0, 0, 0]);
        let also = self.rng.degradation.chance(1, 2).then_some(second);
        if also.is_some() {
            self.note(second as u32 + 1, "starts to diverge", [0, 0, 0]);
        } else {
            self.node_crash(second, false);
            // A restart that was scheduled before the healing would restore the majority.
            self.nodes[second].halted = true;
        }
        if let Some(odd) = &mut self.degradation {
            odd.injected = Some((first, self.at));
            odd.second_node = also;
        }
    }

    /// Flips a bit in each [`FRAGILE`] payload of a message that a degraded node receives.
    pub(super) fn corrupt_message(&mut self, who: usize, envelope: &mut Envelope) {
        let Some(odd) = &mut self.degradation else { return };
        let Some(bit) = odd.flips(who) else { return };
        let EnvelopeBody::Raft(messages) = &mut envelope.body else { return };
        for entry in messages.iter_mut().flat_map(|message| &mut message.entries) {
            let place = entry.data.windows(FRAGILE.len()).position(|window| window == FRAGILE);
            if let Some(place) = place {
                let mut data = entry.data.to_vec();
                data[place] ^= bit;
                entry.data = Bytes::from(data);
                odd.flipped.get_or_insert(self.at);
                (odd.last_corrupted, odd.repaired_nodes) = (odd.last_corrupted.max(entry.index), 0);
            }
        }
    }

    /// Notices that a node's state matches the log's again. If few finished ids are kept, the
    /// corrupted task can leave memory before the divergence is confirmed, and nothing is
    /// detectable until the next flip.
    pub(super) fn check_repaired(&mut self, who: usize) {
        let Some(driver) = &self.nodes[who].driver else { return };
        let state = driver.machine().state();
        let index = state.applied_index();
        let right = self.chain.s6_equal_index_equal_digest(who, index, state.digest()).is_ok();
        let Some(odd) = &mut self.degradation else { return };
        if !right || index > self.chain.len() || odd.reported.is_some() {
            return;
        }
        if index < odd.last_corrupted {
            // The next flip is in its log already, but until then it forms a majority with the leader.
            if odd.kind == DegradationKind::Split {
                (odd.flipped, odd.opened) = (Some(self.at), None);
            }
            return;
        }
        odd.repaired_nodes |= 1 << who;
        let struck = odd.injected.map(|(node, _)| node).into_iter().chain(odd.second_node);
        if struck.map(|node| 1 << node).all(|bit: u32| odd.repaired_nodes & bit != 0) {
            (odd.flipped, odd.opened, odd.repaired_at) = (None, None, Some(self.at));
        }
    }

    /// Whether the leader may still see no majority that agrees. It learns of a repair only from
    /// the next checkpoints that it receives (P5.3).
    pub(super) fn may_seem_diverged(&self) -> bool {
        self.degradation.is_some_and(|odd| {
            let is_recent = odd.repaired_at.is_some_and(|at| self.at < at + REPAIR_SEEN_MICROS);
            odd.flipped.is_some() || odd.kind == DegradationKind::Split && is_recent
        })
    }

    /// Whether the node's state may differ from the log's.
    pub(super) fn may_have_diverged(&self, who: usize) -> bool {
        self.degradation.is_some_and(|odd| odd.flipped.is_some() && odd.flips(who).is_some())
    }

    /// Records that a node has installed a snapshot, which repairs its state.
    pub(super) fn on_state_replaced(&mut self, who: usize) {
        if let Some(odd) = &mut self.degradation
            && odd.flipped.is_some()
            && odd.flips(who).is_some()
        {
            odd.restored = true;
        }
    }

    /// Whether the seed makes so many nodes diverge that no majority agrees.
    pub(super) fn is_split(&self) -> bool {
        self.degradation.is_some_and(|odd| odd.kind == DegradationKind::Split)
    }

    fn knows_of_divergence(&self, who: usize) -> bool {
        self.degradation.and_then(|odd| odd.reported).is_some_and(|(node, _)| node == who)
    }

    /// Handles a node's report that its state has diverged.
    pub(super) fn on_divergence_report(&mut self, who: usize) {
        let mistook = |odd: &&mut Degradation| odd.last_corrupted > 0 && odd.flips(who).is_some();
        let Some(odd) = self.degradation.as_mut().filter(mistook) else {
            self.fail("S6", format!("node {} reports a false divergence", who + 1));
            return;
        };
        odd.flipped.get_or_insert(self.at);
        odd.reported = Some((who, self.at));
        if odd.kind == DegradationKind::Split {
            return;
        }
        self.probes.hit(Probe::Diverged);
        // Forces an election, which the diverged node must not win.
        let mut others = (0..self.config.nodes).filter(|&node| node != who);
        if let Some(leader) = others.find(|&node| self.nodes[node].leads_since.is_some()) {
            self.node_crash(leader, false);
            let back = self.at + LEADERLESS_MICROS;
            self.agenda.push(back, SimEvent::Fault(OperatorAction::Restart(leader)));
        }
    }

    /// L9: a node that knows of its divergence does not lead.
    pub(super) fn l9_diverged_node_does_not_lead(&self, who: usize) -> Verdict {
        let knows = self.knows_of_divergence(who);
        hold!("L9", !knows, "node {} leads although it knows that it has diverged", who + 1);
        Ok(())
    }

    /// L9: a node that knows of its divergence only redirects or refuses requests, apart from
    /// reporting the cluster's status.
    pub(super) fn l9_diverged_node_serves_nothing(
        &mut self,
        who: usize,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        if !self.knows_of_divergence(who) {
            return Ok(());
        }
        let silent = match reply {
            Reply::Rejected(rejection) => matches!(
                rejection,
                Rejection::NotLeader { .. }
                    | Rejection::NoLeader
                    | Rejection::Unavailable { .. }
                    | Rejection::OutcomeUnknown
            ),
            Reply::Cluster(_) => true,
            Reply::Submitted(_)
            | Reply::Task(_)
            | Reply::Claimed { .. }
            | Reply::Tasks { .. }
            | Reply::Upcoming { .. }
            | Reply::Attempts { .. }
            | Reply::NotLive { .. }
            | Reply::Repeated { .. }
            | Reply::Output { .. }
            | Reply::Event(_)
            | Reply::Queues(_)
            | Reply::Workers(_)
            | Reply::Joined(_)
            | Reply::BackupChunk { .. }
            | Reply::Results(_)
            | Reply::Troubles { .. }
            | Reply::Settings(_)
            | Reply::Calendars { .. }
            | Reply::Applied { .. } => false,
        };
        hold!(
            "L9",
            silent,
            "node {} answers {request:?} although it knows that it has diverged: {reply:?}",
            who + 1
        );
        Ok(())
    }

    /// L9: a node that knows of its divergence accepts no worker session.
    pub(super) fn l9_diverged_node_takes_no_session(
        &self,
        who: usize,
        frame: &LeaderFrame,
    ) -> Verdict {
        let away = matches!(frame, LeaderFrame::NotLeader { .. });
        hold!(
            "L9",
            away || !self.knows_of_divergence(who),
            "node {} says {frame:?} to a worker although it knows that it has diverged",
            who + 1
        );
        Ok(())
    }

    /// L9: a node detects its divergence in time. Returns whether the phase is over.
    pub(super) fn l9_divergence_is_detected(
        &mut self,
        who: usize,
        odd: &Degradation,
    ) -> Result<bool, Violation> {
        let struck = odd.injected.map_or(0, |(_, since)| since);
        let flipped = odd.flipped.unwrap_or(struck + BOUND_MICROS);
        hold!(
            "L9",
            odd.reported.is_some() || self.at < flipped + BOUND_MICROS,
            "node {} does not know {} s after the fault that it has diverged",
            who + 1,
            (self.at - struck) / 1_000_000
        );
        self.query_degraded_node(who);
        Ok(odd.reported.is_some_and(|(_, told)| self.at - told > 2 * LEADERLESS_MICROS))
    }

    /// L9: nothing is dispatched unless a majority agrees on the state. Returns whether the phase
    /// is over.
    pub(super) fn l9_split_cluster_dispatches_nothing(&mut self) -> Result<bool, Violation> {
        let opened = self.chain.state().attempts_opened();
        let Some(odd) = &mut self.degradation else { return Ok(true) };
        if odd.restored {
            return Ok(true);
        }
        let Some(known) = odd.flipped.map(|flipped| flipped + BOUND_MICROS) else {
            return Ok(false);
        };
        if self.at < known {
            return Ok(false);
        }
        let before = *odd.opened.get_or_insert(opened);
        hold!(
            "L9",
            opened == before,
            "{} attempts are opened although no majority agrees on a state",
            opened - before
        );
        let over = self.at > known + SPLIT_MICROS;
        if over && self.has_fresh_open() {
            self.probes.hit(Probe::Split);
        }
        Ok(over)
    }

    /// Sends the degraded node the next kind of read.
    fn query_degraded_node(&mut self, node: usize) {
        let Some(odd) = &mut self.degradation else { return };
        odd.asked += 1;
        let id: Box<str> = "fresh-0".into();
        let request = match odd.asked % 7 {
            0 => Request::Task { id, stale: true },
            1 => Request::Task { id, stale: false },
            2 => Request::Tasks {
                ids: None,
                filter: Box::default(),
                cursor: 0,
                limit: 50,
                stale: true,
            },
            3 => Request::Attempts { id, with_output: None, stale: true },
            4 => Request::Wait { id, run: None },
            5 => Request::Workers,
            _ => Request::Barrier,
        };
        if self.knows_of_divergence(node) {
            self.probes.hit(Probe::DivergedAsked);
        }
        self.send_probe(node, request);
    }
}

impl Degradation {
    /// The mask of the bit that this node flips, if it is affected.
    fn flips(&self, who: usize) -> Option<u8> {
        match self.kind {
            DegradationKind::Clock | DegradationKind::Disk | DegradationKind::Stall => None,
            DegradationKind::State | DegradationKind::Split
                if self.injected.is_some_and(|(node, _)| node == who) =>
            {
                Some(1)
            }
            DegradationKind::State | DegradationKind::Split => {
                (self.second_node == Some(who)).then_some(2)
            }
        }
    }
}
