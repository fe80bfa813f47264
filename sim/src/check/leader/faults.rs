//! S68: a leader reports that a node is unreachable, or is back, only after that has been true for
//! the setting `node_fault_after`. The evidence is the messages that the leader has received.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::consensus::EnvelopeBody;
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node};
use dtask_core::state::{Command, FaultKind, State};
use dtask_core::time::Instant;

use super::mentions;
use crate::check::wire::kind::{APPEND_RESPONSE, HEARTBEAT_RESPONSE};
use crate::check::{Verdict, hold};

/// The leader looks at its peers twice a second, so it notices whatever lasts this long.
const NOTICED: Duration = Duration::from_millis(900);
/// Turns and responses count as continuous if they are at most this far apart.
const GAP_MAX: Duration = Duration::from_millis(200);
/// A peer counts as alive for at most this long after its last message.
const ALIVE_MAX: Duration = Duration::from_millis(1_100);

/// What an active leader has heard from its peers.
#[derive(Debug, Default)]
pub(super) struct PeerContact {
    peers: BTreeMap<NodeId, Contact>,
    last_turn: Instant,
    /// Since when the leader has watched for faults without a pause.
    watching_since: Instant,
    /// The smallest `node_fault_after` of this leadership.
    delay: Option<Duration>,
}

#[derive(Debug, Default)]
struct Contact {
    heard: Instant,
    /// The first and the last of the latest continuous responses.
    responding: (Instant, Instant),
    /// The latest times since which the leader has certainly seen the peer alive, and not alive.
    seen_alive: Option<Instant>,
    seen_dead: Option<Instant>,
}

impl PeerContact {
    pub(super) fn on_input(&mut self, now: Instant, node: &Node, input: &Input) {
        // The fault of a node that was removed ends without any contact.
        self.peers.retain(|id, _| node.consensus().members().contains(*id));
        let Input::Peer(envelope) = input else { return };
        if !node.is_leading() {
            return;
        }
        let contact = self.peers.entry(envelope.from.0).or_default();
        contact.heard = now;
        if let EnvelopeBody::Raft(messages) = &envelope.body
            && node.consensus().is_from_member(envelope)
            && messages.iter().any(|it| {
                [APPEND_RESPONSE, HEARTBEAT_RESPONSE].contains(&it.kind)
                    && it.term == node.consensus().term()
            })
        {
            let (first, last) = contact.responding;
            contact.responding = (if now.since(last) > GAP_MAX { now } else { first }, now);
        }
    }

    pub(super) fn on_turn(&mut self, now: Instant, state: &State) {
        let settings = state.settings().map(|row| &row.values);
        let delay = settings.map(|it| Duration::from_millis(it.node_fault_after_ms));
        self.delay = self.delay.into_iter().chain(delay).min();
        let has_paused = now.since(std::mem::replace(&mut self.last_turn, now)) > GAP_MAX;
        if has_paused || settings.is_none_or(|it| it.notify.node.is_none()) {
            self.watching_since = now;
        }
        if now.since(self.watching_since) < NOTICED {
            return;
        }
        let from = Instant::from_micros(now.as_micros() - NOTICED.as_micros() as u64);
        for contact in self.peers.values_mut() {
            if contact.responding.0 <= from && now.since(contact.responding.1) <= GAP_MAX {
                contact.seen_alive = Some(from);
            } else if contact.heard + ALIVE_MAX <= from {
                contact.seen_dead = Some(from);
            }
        }
    }

    pub(super) fn s68_faults_have_lasted(&self, now: Instant, commands: &[Command<'_>]) -> Verdict {
        for command in commands {
            let Command::Fault { fault, active, text } = command else { continue };
            let names_node = mentions(text, &fault.node.0.to_string());
            let is_true = (names_node || fault.kind == FaultKind::History)
                && text.contains("`dtask cluster doctor`") == *active;
            hold!("S48", is_true, "{command:?} has the wrong text");
            let contact = self.peers.get(&fault.node);
            let is_about_contact = fault.kind == FaultKind::Unreachable;
            let opposite =
                contact.and_then(|it| if *active { it.seen_alive } else { it.seen_dead });
            let lasted = opposite.filter(|_| is_about_contact).map(|at| now.since(at));
            hold!(
                "S68",
                lasted.is_none() || lasted >= self.delay,
                "{command:?} is proposed after at most {lasted:?} of {:?}",
                self.delay
            );
        }
        Ok(())
    }
}
