//! Publishes what others must know from this node: its addresses to the leader, and its peer links
//! and access tokens to the host.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::NodeConfig;
use crate::consensus::{Consensus, Membership};
use crate::effect::{Effect, Links};
use crate::id::NodeId;
use crate::machine::Outbox;
use crate::state::State;
use crate::time::{Instant, Now};

/// The minimum time between announcements. A commit takes far less, and a lost message costs a
/// client at most one extra lookup.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(3);

/// Remembers what was last published, to avoid needless repeats.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The earliest time for the next announcement to the leader (P3.6).
    announce_at: Instant,
    links: Links,
    doors_told: bool,
}

impl Announcer {
    /// Publishes the recovered token grants in the first turn, and does nothing later.
    pub(super) fn start(&mut self, state: &State, out: &mut Outbox<Effect>) {
        if !self.doors_told {
            self.tell_door(state, out);
        }
    }

    pub(super) const fn on_leader_change(&mut self, now: Instant) {
        self.announce_at = now;
    }

    /// Sends this node's addresses and feature levels to the leader until they are replicated
    /// (P3.6, P15.2). Raft's ticks are frequent enough to drive the retries.
    pub(super) fn announce(
        &mut self,
        now: Now,
        config: &NodeConfig,
        state: &State,
        leader: Option<NodeId>,
        consensus: &mut Consensus,
    ) {
        let own = config.member(state.level());
        let agreed = state.member(config.id) == Some(&own);
        if agreed || own.grpc.is_empty() || now.mono < self.announce_at {
            return;
        }
        let Some(leader) = leader else { return };
        self.announce_at = now.mono + ANNOUNCE_EVERY;
        consensus.announce(leader, own);
    }

    /// Sends the replicated token grants to the host (P12.1).
    pub(super) fn tell_door(&mut self, state: &State, out: &mut Outbox<Effect>) {
        let passes = state.passes();
        // A host starts without grants, so an empty first set need not be sent.
        if self.doors_told || !passes.is_empty() {
            out.push(Effect::Passes(Box::new(passes.clone())));
        }
        self.doors_told = true;
    }

    /// Sends the host the peer addresses if they have changed (P13.6). They cover the members and
    /// any other node of this cluster that was heard recently. An address that a node reported
    /// itself comes first.
    pub(super) fn tell_links<'a>(
        &mut self,
        config: &NodeConfig,
        table: &Membership,
        heard: impl Iterator<Item = (NodeId, &'a str)>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let mut links = Links::new();
        let mut may_be = |id: NodeId, address: &str| {
            if id != config.id && !address.is_empty() {
                let known: &mut Vec<Box<str>> = links.entry(id).or_default();
                if !known.iter().any(|other| **other == *address) {
                    known.push(address.into());
                }
            }
        };
        for (id, address) in heard {
            may_be(id, address);
        }
        for id in table.ids() {
            may_be(id, state.addresses(id).map_or("", |(grpc, _)| grpc));
        }
        // A node that is not in its own membership does not know the current members yet.
        let is_old = !table.has(config.id);
        for (id, address) in &config.peers {
            if is_old || table.has(*id) {
                may_be(*id, address);
            }
        }
        if links != self.links {
            self.links.clone_from(&links);
            out.push(Effect::Links(links));
        }
    }
}
