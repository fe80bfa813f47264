//! A leader transfers its leadership exactly when it is asked to or is unfit, and only to a fit
//! voter. While it keeps leading, it stamps no entry with a clock that is proven wrong (L9).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::Request;
use dtask_core::consensus::PeerProgress;
use dtask_core::effect::{LogEvent, UnfitReason};
use dtask_core::id::NodeId;
use dtask_core::node::{Input, Node};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::time::{Instant, Now, Timestamp};

use super::peers::{Peers, SYNC_MAX};
use super::{NodeTurn, millis};
use crate::check::wire::kind;
use crate::check::{Verdict, hold};

/// Raft gives a transfer up after 500 ms. Ticks and pauses add to that.
const TRANSFER_MAX: Duration = millis(800);

#[derive(Debug, Default)]
pub(super) struct Leadership {
    pub(super) is_stopping: bool,
    /// A transfer was requested in this turn.
    is_asked: bool,
    /// The run time at which the latest transfer may have begun.
    began: Option<Duration>,
    /// When the node last logged a transfer of its own accord.
    logged_at: Option<Instant>,
    /// The run time at which each follower was last told to campaign.
    told: BTreeMap<NodeId, Duration>,
    /// This follower, or else any, must have been told to campaign by the end of the turn.
    must_tell: Option<Option<NodeId>>,
    /// The latest timestamp that the node can have used, and when.
    stamp_max: (Timestamp, Instant),
}

impl Leadership {
    pub(super) fn on_input(&mut self, node: &Node, now: Now, input: &Input, peers: &Peers) {
        let to = match input {
            Input::Shutdown => None,
            Input::Request { request: Request::Transfer { to }, .. } if !self.is_stopping => *to,
            _ => return,
        };
        (self.is_asked, self.is_stopping) = (true, *input == Input::Shutdown);
        let (raft, mut fit) = (node.consensus(), peers.successors(node, now));
        let is_possible = fit.any(|it| to.is_none_or(|to| to == it.id))
            && raft.progress().iter().all(|it| it.match_index == raft.last_index());
        self.must_tell = is_possible.then_some(to);
    }

    /// Whether a transfer may be in progress, during which nothing can be proposed.
    pub(super) fn may_be_transferring(&self, turn: &NodeTurn<'_>) -> bool {
        self.is_stopping || self.began.is_some_and(|at| turn.ran - at <= TRANSFER_MAX)
    }

    /// Whether it is too early for the next transfer of the node's own accord.
    pub(super) fn is_pausing(&self, turn: &NodeTurn<'_>) -> bool {
        self.logged_at.is_some_and(|at| turn.now.mono.since(at) < millis(3_000))
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>, peers: &Peers) -> Verdict {
        let (raft, now) = (turn.node.consensus(), turn.now);
        let flaw = match peers.clock_error {
            _ if turn.has_diverged => Some(UnfitReason::State),
            0 => peers.syncs.stays_slow(now.mono).then_some(UnfitReason::Disk),
            _ => Some(UnfitReason::Clock),
        };
        let has_fast_disk = |it: &PeerProgress| {
            let peer = &peers.known[&it.id];
            peer.silence(now) <= Some(millis(1_000))
                && peer.fresh(now).is_some_and(|vitals| vitals.sync <= SYNC_MAX)
                && it.match_index > raft.durable_index()
        };
        let fit = |why| {
            let all = peers.successors(turn.node, now);
            all.filter(move |it| why != UnfitReason::Disk || has_fast_disk(it))
        };
        let is_steady = turn.leads() && turn.world.agrees && *raft.members() == turn.before.members;
        for note in turn.notes() {
            let &LogEvent::TransferringLeadership { to, why } = note else { continue };
            let successor = fit(why).find(|it| it.id == to);
            let is_removed = why == UnfitReason::Removed;
            let is_due = (flaw == Some(why) || is_removed) && !self.is_pausing(turn);
            let is_fit = successor.is_some() || !is_steady;
            hold!("L9", is_due && is_fit, "leadership goes to node {to} for {why:?}");
            (self.logged_at, self.is_asked) = (Some(now.mono), true);
            // A leader that is to be removed sends its message in the next turn.
            let is_ready = |it: &PeerProgress| it.match_index == raft.last_index() && !is_removed;
            self.must_tell = successor.filter(is_ready).map(|_| Some(to));
        }
        self.began = std::mem::take(&mut self.is_asked).then_some(turn.ran).or(self.began);
        if let Some(why) = flaw.filter(|_| is_steady && !self.is_pausing(turn)) {
            let successor = fit(why).next();
            hold!("L9", successor.is_none(), "a leader keeps its {why:?} despite {successor:?}");
        }
        for (to, _) in turn.messages().filter(|(_, it)| it.kind == kind::TIMEOUT_NOW) {
            hold!("S68", self.may_be_transferring(turn), "node {to} is told to campaign");
            self.told.insert(to, turn.ran);
        }
        // An earlier transfer can still be in progress.
        if let Some(to) = self.must_tell.take().filter(|_| is_steady) {
            let mut told = self.told.iter().filter(|(_, at)| turn.ran - **at <= TRANSFER_MAX);
            let is_told = told.any(|(id, _)| to.is_none_or(|to| to == *id));
            hold!("L16", is_told, "leadership is not transferred to {to:?}");
        }

        // P6.1: replicated time keeps advancing from a timestamp that is ahead of the clock.
        let earlier = match turn.leads() {
            true => self.stamp_max.0 + now.mono.since(self.stamp_max.1),
            false => turn.node.state().at(),
        };
        let max = earlier.max(now.wall.plus_micros(peers.clock_error));
        let may_have_stamped =
            !turn.leads() || self.may_be_transferring(turn) || turn.proposals().next().is_some();
        self.stamp_max = (if may_have_stamped { max } else { earlier }, now.mono);
        for entry in turn.proposals().filter_map(|entry| EntryRef::parse(&entry.data).ok()) {
            hold!("L9", entry.at() <= max, "an entry is stamped {}, after {max}", entry.at());
        }
        Ok(())
    }
}
