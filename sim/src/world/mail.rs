//! Messages between nodes. Each is checked when it is sent, may be lost, delayed or duplicated, and
//! is delivered to the incarnation that is running when it arrives.

use dtask_core::consensus::{Body, Envelope};
use dtask_core::id::NodeId;
use dtask_core::node::Input;

use super::World;
use super::event::{Event, Life};
use super::trace::Probe;

impl World {
    pub(super) fn peer_send(&mut self, who: usize, envelope: Box<Envelope>) {
        let to = envelope.to;
        let from = NodeId(who as u64 + 1);
        if let Body::Raft(messages) = &envelope.body {
            for message in messages {
                let verdict = self
                    .wire
                    .sent(from, to, message)
                    .and_then(|()| self.nodes[who].image.s4_claims_are_durable(from, to, message))
                    .and_then(|()| self.judge_word_to_follower(who, message));
                if let Err(violation) = verdict {
                    self.violate(violation);
                    return;
                }
            }
        }
        if self.nodes[who].header.is_none()
            || self.nodes[who].header.as_ref().is_some_and(|it| it.cluster != envelope.cluster)
        {
            let body = Body::Raft(Vec::new());
            let head = Envelope { body, vitals: None, ..(*envelope).clone() };
            self.nodes[who].header = Some(head);
        }
        let numbers = super::envelope_numbers(&envelope);
        self.note(who as u32 + 1, "sends", numbers);
        let place = (to.0 as usize).wrapping_sub(1);
        if place >= self.nodes.len() || !self.has_link(who, to) {
            return;
        }
        let [first, again] = self.net.datagram(self.at, who, place);
        if let Some(at) = again {
            self.probes.hit(Probe::DuplicateAppend);
            self.agenda.push(at, Event::Peer(place, envelope.clone()));
        }
        match first {
            Some(at) => self.agenda.push(at, Event::Peer(place, envelope)),
            None if self.rng.net.chance(1, 8) => {
                let life = Life { who, life: self.nodes[who].life };
                let at = self.at + self.net.delay();
                self.agenda.push(at, Event::Unreachable(life, to));
            }
            None => {}
        }
    }

    /// P13.6: a host sends only to the peers that its node lists, and reaches them only at their
    /// current address.
    fn has_link(&self, who: usize, to: NodeId) -> bool {
        let there = self.enrolment.address(to);
        let addresses = self.nodes[who].links.get(&to);
        addresses.is_some_and(|all| all.contains(&there))
    }

    pub(super) fn peer_arrives(&mut self, who: usize, mut envelope: Box<Envelope>) {
        let at = self.at;
        let host = &mut self.nodes[who];
        if !host.is_up() {
            return;
        }
        if host.paused_until > at {
            host.backlog.push(Event::Peer(who, envelope));
            return;
        }
        self.mistake(who, &mut envelope);
        let numbers = super::envelope_numbers(&envelope);
        self.note(who as u32 + 1, super::envelope_name(&envelope), numbers);
        self.node_feed(who, Input::Peer(envelope));
    }
}
