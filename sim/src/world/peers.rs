//! Messages between nodes. Each is checked when it is sent, may be lost, delayed or duplicated, and
//! is delivered to the incarnation that is running when it arrives.

use dtask_core::consensus::{Envelope, EnvelopeBody};
use dtask_core::id::NodeId;
use dtask_core::limits::{PEER_PROBE_INTERVAL, PEER_PROBES};
use dtask_core::node::Input;

use super::World;
use super::event::{ProcessRef, SimEvent};
use super::trace::Probe;

const PROBE_MICROS: u64 = PEER_PROBE_INTERVAL.as_micros() as u64;

impl World {
    pub(super) fn peer_send(&mut self, who: usize, envelope: Box<Envelope>) {
        let to = envelope.to;
        let from = NodeId(who as u64 + 1);
        if let EnvelopeBody::Raft(messages) = &envelope.body {
            for message in messages {
                let verdict = self
                    .wire
                    .sent(from, to, message)
                    .and_then(|()| self.nodes[who].image.s4_claims_are_durable(from, to, message))
                    .and_then(|()| self.check_message_to_follower(who, message));
                if let Err(violation) = verdict {
                    self.violate(violation);
                    return;
                }
            }
        }
        if self.nodes[who].header.is_none()
            || self.nodes[who].header.as_ref().is_some_and(|it| it.cluster != envelope.cluster)
        {
            let body = EnvelopeBody::Raft(Vec::new());
            let head = Envelope { body, vitals: None, ..(*envelope).clone() };
            self.nodes[who].header = Some(head);
        }
        let numbers = envelope_numbers(&envelope);
        self.note(who as u32 + 1, "sends", numbers);
        let place = (to.0 as usize).wrapping_sub(1);
        if place >= self.nodes.len() || !self.has_link(who, to) || self.loses_transfer(&envelope) {
            return;
        }
        let [first, again] = self.net.datagram(self.at, who, place);
        if let Some(at) = again {
            self.probes.hit(Probe::DuplicateAppend);
            if self.nodes[who].leads_since.is_some() {
                self.service.on_duplicate_from_leader(at, who);
            }
            self.agenda.push(at, SimEvent::Peer(place, envelope.clone()));
        }
        match first {
            Some(at) => self.agenda.push(at, SimEvent::Peer(place, envelope)),
            None if self.rng.net.chance(1, 8) => {
                let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
                let at = self.at + self.net.delay();
                self.agenda.push(at, SimEvent::Unreachable(life, to));
            }
            None => {}
        }
    }

    /// Resets the connection of node `who` to `peer`, after which its host probes that peer (P3.10).
    pub(super) fn reset_link(&mut self, who: usize, peer: usize) {
        if self.nodes[who].is_up() && self.has_link(who, NodeId(peer as u64 + 1)) {
            let life = ProcessRef { who, incarnation: self.nodes[who].incarnation };
            let at = self.at + self.node_faults.rng.below(2 * PROBE_MICROS);
            self.agenda.push(at, SimEvent::PeerProbe(life, peer, PEER_PROBES - 1));
        }
    }

    /// Reports a refusal, and probes again, unless the peer can be reached.
    pub(super) fn probe_peer(&mut self, life: ProcessRef, peer: usize, left: u32) {
        if self.nodes[peer].is_up() && self.net.is_reachable(self.at, life.who, peer) {
            return;
        }
        let to = NodeId(peer as u64 + 1);
        self.note(life.who as u32 + 1, "is refused", [to.0, 0, 0]);
        self.node_feed(life.who, Input::PeerUnreachable { to });
        self.node_feed(life.who, Input::PeerRefused { to });
        if let Some(left) = left.checked_sub(1) {
            self.agenda.push(self.at + PROBE_MICROS, SimEvent::PeerProbe(life, peer, left));
        }
    }

    /// P13.6: a host sends only to the peers that its node lists, and reaches them only at their
    /// current address.
    fn has_link(&self, who: usize, to: NodeId) -> bool {
        let there = self.membership.address(to);
        let addresses = self.nodes[who].links.get(&to);
        addresses.is_some_and(|all| all.contains(&there))
    }

    pub(super) fn on_peer_message(&mut self, who: usize, mut envelope: Box<Envelope>) {
        let at = self.at;
        let host = &mut self.nodes[who];
        if !host.is_up() {
            return;
        }
        if host.paused_until > at {
            host.backlog.push(SimEvent::Peer(who, envelope));
            return;
        }
        // Raft messages are many and alike, so a sample of them passes through the codec.
        if (at.is_multiple_of(8) || !matches!(envelope.body, EnvelopeBody::Raft(_)))
            && let Err(violation) = crate::check::codecs::s93_envelope_survives(&envelope)
        {
            return self.violate(violation);
        }
        if let Err(violation) = self.s23_stray_message_is_ignored(who, &envelope) {
            return self.violate(violation);
        }
        self.corrupt_message(who, &mut envelope);
        let numbers = envelope_numbers(&envelope);
        self.note(who as u32 + 1, envelope_name(&envelope), numbers);
        self.node_feed(who, Input::Peer(envelope));
    }
}

pub(super) fn envelope_name(envelope: &Envelope) -> &'static str {
    match &envelope.body {
        EnvelopeBody::Introduce { .. } => "receives introduction",
        EnvelopeBody::Reject { .. } => "receives rejection",
        EnvelopeBody::Founders { .. } => "receives founders",
        EnvelopeBody::Removed { .. } => "receives farewell",
        EnvelopeBody::Announce { .. } => "receives announcement",
        EnvelopeBody::HistoryWanted { .. } => "receives history request",
        EnvelopeBody::Raft(_) => "receives raft",
        EnvelopeBody::Snapshot(_) => "receives snapshot",
    }
}

/// The trace's numbers for a message: its recipient, a hash of its content, and its size.
pub(super) fn envelope_numbers(envelope: &Envelope) -> [u64; 3] {
    let mut hash = envelope.from.0.0;
    let size = match &envelope.body {
        EnvelopeBody::Introduce { voters, .. } => voters.len() as u64,
        EnvelopeBody::Reject { reason } => reason.len() as u64,
        EnvelopeBody::Founders { founders } => founders.len() as u64,
        EnvelopeBody::Removed { changes } => *changes,
        EnvelopeBody::HistoryWanted { change } => *change,
        EnvelopeBody::Announce(member) => (member.grpc.len() + member.http.len()) as u64,
        EnvelopeBody::Raft(messages) => {
            for message in messages {
                for word in [
                    u64::from(message.kind),
                    message.term,
                    message.index,
                    message.log_term,
                    message.commit,
                    u64::from(message.reject),
                    message.entries.last().map_or(0, |entry| entry.index),
                ] {
                    hash = dtask_core::rng::mix(hash ^ word);
                }
            }
            messages.first().map_or(0, |message| {
                u64::from(message.kind) * 1_000_000 + message.term * 1_000 + messages.len() as u64
            })
        }
        EnvelopeBody::Snapshot(piece) => piece.offset,
    };
    [envelope.to.0, hash & 0xffff, size]
}
