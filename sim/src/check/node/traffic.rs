//! The messages that DTask adds to Raft are sent when they are due (L16) and no more often (S68):
//! those of snapshot transfers (P10.2) and of reads. A node obeys the notice of its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::consensus::{Envelope, EnvelopeBody};
use dtask_core::effect::{Effect, Topic};
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node};
use dtask_core::time::Instant;

use super::peers::Peers;
use super::{NodeTurn, millis};
use crate::check::wire::kind;
use crate::check::{Verdict, hold};

/// The least and the most time for the 10 Raft ticks between two repeats of a message.
const REPEAT: [Duration; 2] = [millis(300), millis(800)];

/// A snapshot that this leader is sending.
#[derive(Debug, Default)]
struct Outbound {
    index: u64,
    /// When its chunks were delivered and when it was last offered, by the clock and the run time.
    delivered: Option<(Instant, Duration)>,
    offered: Option<(Instant, Duration)>,
    has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Traffic {
    outbound: BTreeMap<NodeId, Outbound>,
    /// The snapshot whose first chunk has arrived in this turn.
    begun: Option<u64>,
    /// The latest snapshot whose chunks have all arrived, and whether it was corrupt.
    complete: Option<(u64, bool)>,
    /// A snapshot, and how often it was offered since the latest chunk or response.
    offers: (u64, u32),
    answered_reads: BTreeSet<Bytes>,
    must_halt: bool,
}

impl Traffic {
    pub(super) fn on_input(&mut self, now: (Instant, Duration), input: &Input) {
        match input {
            Input::SnapshotSent { to, delivered } if let Some(sent) = self.outbound.get_mut(to) => {
                (sent.delivered, sent.offered) = (delivered.then_some(now), None);
                sent.has_failed |= !delivered;
            }
            Input::PeerUnreachable { to } if let Some(sent) = self.outbound.get_mut(to) => {
                sent.has_failed |= sent.delivered.is_some();
            }
            _ => {}
        }
    }

    /// Records an envelope from a member.
    pub(super) fn on_envelope(&mut self, node: &Node, envelope: &Envelope) {
        let raft = node.consensus();
        let messages = match &envelope.body {
            EnvelopeBody::Removed { changes } => {
                return self.must_halt |= *changes > raft.members().changes;
            }
            EnvelopeBody::Snapshot(chunk) => {
                let is_new = chunk.index > raft.commit_index()
                    && self.complete != Some((chunk.index, false));
                self.begun = (chunk.offset == 0 && is_new).then_some(chunk.index).or(self.begun);
                return self.offers.1 = 0;
            }
            EnvelopeBody::Raft(messages) => messages,
            _ => return,
        };
        for message in messages.iter().filter(|it| it.term == raft.term()) {
            if let Some(sent) = self.outbound.get_mut(&envelope.from.0) {
                sent.has_failed |=
                    sent.delivered.is_some() && message.request_snapshot == sent.index;
            }
            if let Some(meta) =
                message.snapshot.as_ref().filter(|it| it.members.contains(envelope.to))
            {
                self.offers =
                    (meta.index, if self.offers.0 == meta.index { self.offers.1 + 1 } else { 1 });
            }
        }
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        hold!("L16", !self.must_halt, "a node keeps running after it is told of its removal");
        for (to, message) in turn.messages() {
            let is_response =
                message.kind == kind::APPEND_RESPONSE && message.term == turn.role.term;
            if is_response && message.reject == (message.request_snapshot == self.offers.0) {
                self.offers.1 = 0;
            }
            // Responses to the heartbeats for a first copy would confirm later reads.
            for read in message.entries.iter().filter(|_| message.kind == kind::READ_INDEX_RESPONSE)
            {
                let is_first = self.answered_reads.insert(read.data.clone());
                hold!("S19", is_first, "a read of node {to} is confirmed twice");
            }
        }
        // A follower takes each snapshot that it lacks, and reports lost chunks.
        let commit = turn.node.consensus().commit_index();
        for effect in turn.effects {
            match effect {
                Effect::SnapshotWrite { index, .. } => drop(self.begun.take_if(|it| it == index)),
                Effect::SnapshotFinish { index } if *index > commit => {
                    self.complete = Some((*index, false));
                }
                Effect::SnapshotAbort { index } if turn.warns(Topic::UnreadableSnapshot) => {
                    self.complete = Some((*index, true));
                }
                _ => {}
            }
        }
        hold!("L16", self.begun.is_none(), "the first chunk of {:?} is ignored", self.begun);
        let (index, offers) = self.offers;
        if !peers.syncs.pending.is_empty() || self.complete.is_some_and(|it| it.0 == index) {
            self.offers.1 = 0;
        }
        hold!("L16", self.offers.1 < 3, "{offers} offers of snapshot {index} get no response");
        self.check_outbound(turn, peers)
    }

    /// A leader repeats its offer until the follower responds, the transfer fails or 30 s pass.
    fn check_outbound(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        let (raft, now) = (turn.node.consensus(), turn.now.mono);
        let begun = || {
            turn.effects.iter().filter_map(|effect| match effect {
                Effect::SendSnapshot { to, index, .. } => Some((*to, *index)),
                _ => None,
            })
        };
        let is_sending = |to: NodeId| raft.progress().iter().any(|it| it.id == to && it.snapshot);
        for (&to, sent) in &mut self.outbound {
            if !is_sending(to) || begun().any(|it| it.0 == to) {
                let acknowledged = peers.known.get(&to).map(|it| it.acknowledged);
                let has_cause = sent.has_failed
                    || acknowledged >= Some((turn.role.term, sent.index))
                    || sent.delivered.is_some_and(|at| now.since(at.0) >= millis(29_500))
                    || !(turn.role.role == turn.before.role.role && raft.members().contains(to));
                hold!("S68", has_cause, "{sent:?} to node {to} ends without a cause");
                continue;
            }
            if turn.messages().any(|(id, it)| id == to && it.kind == kind::SNAPSHOT) {
                let is_due = sent.offered.is_none_or(|at| now.since(at.0) >= REPEAT[0]);
                hold!("S68", is_due && sent.delivered.is_some(), "{sent:?} is offered early");
                sent.offered = Some((now, turn.ran));
            }
            let is_stalled = sent.delivered.is_some_and(|at| {
                turn.ran - at.1 > millis(31_000)
                    || sent.offered.is_none_or(|at| turn.ran - at.1 > REPEAT[1])
            });
            hold!("L16", !(is_stalled || sent.has_failed), "{sent:?} to node {to} stalls");
        }
        self.outbound
            .extend(begun().map(|(to, index)| (to, Outbound { index, ..Outbound::default() })));
        self.outbound.retain(|to, _| is_sending(*to));
        let is_right = raft.transferring() != self.outbound.is_empty();
        hold!("B1", is_right, "compaction waits for other transfers than {:?}", self.outbound);
        Ok(())
    }
}
