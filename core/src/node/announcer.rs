//! Publishes this node's addresses and the changes that its readers wait for to the leader, and its
//! peers, access tokens and the kinds of submits that need history to the host.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::NodeConfig;
use crate::consensus::{Consensus, Membership};
use crate::effect::{Effect, LogEvent, PeerAddresses};
use crate::id::NodeId;
use crate::machine::Outbox;
use crate::spec::StrictDedup;
use crate::state::State;
use crate::time::{Instant, Now};

/// The minimum time between announcements. A commit takes far less, and a lost message costs a
/// client at most one extra lookup.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(3);

/// Remembers what was last published, to avoid needless repeats.
#[derive(Debug, Default)]
pub(super) struct Announcer {
    /// The earliest time for the next announcement to the leader (P3.6).
    announce_at: Instant,
    peers: PeerAddresses,
    grants_published: bool,
    strict_dedup: StrictDedup,
    checks_chosen_ids: bool,
    /// The newest change that a reader of history has asked for in this turn.
    wanted: Option<u64>,
}

impl Announcer {
    /// Publishes the recovered token grants in the first turn, and does nothing later.
    pub(super) fn start(&mut self, state: &State, out: &mut Outbox<Effect>) {
        if !self.grants_published {
            self.publish_grants(state, out);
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
        let replicated = state.member(config.id) == Some(&own);
        if replicated || now.mono < self.announce_at {
            return;
        }
        let Some(leader) = leader else { return };
        self.announce_at = now.mono + ANNOUNCE_INTERVAL;
        consensus.announce(leader, own);
    }

    /// Records that a reader waits for the history database to have `change`.
    pub(super) fn want_history(&mut self, change: u64, state: &State) {
        if change > state.stored() && change <= state.changes() {
            self.wanted = self.wanted.max(Some(change));
        }
    }

    /// Passes this turn's wanted change to the leader (P9.6).
    pub(super) fn forward_wanted(&mut self, leader: Option<NodeId>, consensus: &mut Consensus) {
        if let (Some(change), Some(leader)) = (self.wanted.take(), leader) {
            consensus.want_history(leader, change);
        }
    }

    /// Sends the replicated token grants to the host (P12.1).
    pub(super) fn publish_grants(&mut self, state: &State, out: &mut Outbox<Effect>) {
        let grants = state.grants();
        // A host starts without grants, so an empty first set need not be sent.
        if self.grants_published || !grants.is_empty() {
            out.push(Effect::SetTokenGrants(Box::new(grants.clone())));
        }
        self.grants_published = true;
    }

    /// Tells the host which unmarked submits may need history, if that has changed.
    pub(super) fn publish_strict_dedup(&mut self, state: &State, out: &mut Outbox<Effect>) {
        if self.checks_chosen_ids != state.checks_chosen_ids() {
            self.checks_chosen_ids = !self.checks_chosen_ids;
            out.push(Effect::Note(LogEvent::ChosenIdsChecked(self.checks_chosen_ids)));
        }
        let current = &state.quotas().strict_dedup;
        if self.strict_dedup != *current {
            self.strict_dedup = current.clone();
            out.push(Effect::Note(LogEvent::StrictDedup(current.clone())));
        }
    }

    /// Sends the host the addresses of all members and recently heard nodes if they have changed
    /// (P13.6). An address that a node reported itself comes first.
    pub(super) fn publish_peers<'a>(
        &mut self,
        config: &NodeConfig,
        membership: &Membership,
        heard: impl Iterator<Item = (NodeId, &'a str)>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let mut links = PeerAddresses::new();
        let mut add_address = |id: NodeId, address: &str| {
            if id != config.id && !address.is_empty() {
                let known: &mut Vec<Box<str>> = links.entry(id).or_default();
                if !known.iter().any(|other| **other == *address) {
                    known.push(address.into());
                }
            }
        };
        for (id, address) in heard {
            add_address(id, address);
        }
        for id in membership.ids() {
            add_address(id, state.addresses(id).map_or("", |(grpc, _)| grpc));
        }
        // A node that is not in its own membership does not know the current members yet.
        let is_old = !membership.contains(config.id);
        for (id, address) in &config.peers {
            if is_old || membership.contains(*id) {
                add_address(*id, address);
            }
        }
        if links != self.peers {
            self.peers.clone_from(&links);
            out.push(Effect::Links(links));
        }
    }
}
