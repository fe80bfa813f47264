//! Runs a cluster between two steps of a script. Such a *phase* is where the orders of messages,
//! crashes and timers are enumerated.
//!
//! By default, a phase delivers every message, and advances the clock only when none is left. A
//! deviation loses a message, stalls its channel, or ends the phase so that the next step is early.
//! A stall ends once nothing else is in flight, or after any later step. Timers keep firing.

use std::time::Duration;

use dtask_core::consensus::RaftRole;
use dtask_core::limits::TICK;
use dtask_core::member::FeatureLevels;
use dtask_core::node::Node;

use super::cluster::Cluster;
use super::explorer::{Explorer, Flow, fold};
use super::network::Process;
use crate::check::{Verdict, hold};

/// One step of the clock: the most Raft ticks that a node handles at once.
const STEP: Duration = TICK.saturating_mul(3);
/// The longest step that a leader does not take for a pause of its process.
const LONG_STEP: Duration = TICK.saturating_mul(5);
/// How long a cluster without faults may take to do what it is asked.
const PATIENCE: Duration = Duration::from_secs(30);
/// About 10 times what the longest schedule delivers. The clock stands still during a message loop.
const DELIVERIES_MAX: u32 = 10_000;

/// How a phase can end before its condition holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Early {
    /// Ending early is a deviation.
    Deviates,
    /// The next step races with this phase, so each of its positions is enumerated.
    Races,
    /// The script's last phase has no step to take early.
    Never,
}

impl<'a> Cluster<'a> {
    /// An idle cluster of `founders` nodes with a leader, at the newest feature level.
    pub(super) fn formed(explorer: &'a mut Explorer, founders: usize) -> Flow<Self> {
        let steps = explorer.steps.take();
        let mut cluster = Self::new(explorer, founders)?;
        cluster.restart()?;
        cluster.prepare(|it| it.checks.chain.state().level() == FeatureLevels::SUPPORTED.max)?;
        cluster.skip(Duration::ZERO)?;
        // A report omits how the cluster formed, which is the same in every schedule.
        cluster.explorer.steps = steps;
        Ok(cluster)
    }

    /// The node that has won the newest election, among those that are up.
    pub(super) fn elected(&self) -> Option<usize> {
        let nodes =
            (0..self.hosts.len()).filter_map(|who| Some((who, self.node(who)?.consensus())));
        let leaders = nodes.filter(|(_, raft)| raft.role() == RaftRole::Leader);
        leaders.max_by_key(|(_, raft)| raft.term()).map(|(who, _)| who)
    }

    /// The elected node, once it has committed an entry of its term.
    pub(super) fn leader(&self) -> Option<usize> {
        self.elected().filter(|who| self.node(*who).is_some_and(Node::is_leading))
    }

    /// Runs a phase until `done` holds, or for at most `limit`.
    pub(super) fn explore(
        &mut self,
        early: Early,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> Flow {
        self.phase += 1;
        let deadline = self.now.mono + limit;
        self.offer_release(0);
        // The stalls from this position on began since the network was last idle.
        let mut recent = self.network.stalled.len();
        while !done(self) {
            let next = self.network.next();
            if let Some(place) = next.filter(|place| !self.is_decision(*place)) {
                self.deliver_at(place)?;
                continue;
            }
            let recent_stalls = self.network.stalled.len() - recent;
            self.visit(fold(deadline.as_micros(), recent_stalls as u64))?;
            let is_over = next.is_none() && self.now.mono >= deadline;
            if next.is_none() && recent_stalls > 0 && !(is_over && early == Early::Never) {
                self.offer_release(recent);
                recent = self.network.stalled.len();
            } else if is_over || self.ends_early(early) {
                break;
            } else if let Some(place) = next {
                self.decide_delivery(place)?;
            } else {
                self.advance(STEP)?;
            }
        }
        Ok(())
    }

    /// Runs a phase until no message is left, without advancing the clock.
    pub(super) fn settle(&mut self, early: Early) -> Flow {
        self.explore(early, Duration::ZERO, |_| false)
    }

    fn is_decision(&self, place: usize) -> bool {
        let event = self.network.event(place);
        !event.is_routine() && !matches!(event.to, Process::Node(who) if self.node(who).is_none())
    }

    fn ends_early(&mut self, early: Early) -> bool {
        match early {
            Early::Deviates => self.explorer.bounded(2) == 1,
            Early::Races => self.explorer.free(2) == 1,
            Early::Never => false,
        }
    }

    fn decide_delivery(&mut self, place: usize) -> Verdict {
        let event = self.network.event(place);
        match self.explorer.bounded(2 + usize::from(event.can_be_lost())) {
            0 => return self.deliver_at(place),
            1 => {
                self.explorer.note(|| format!("STALLED {event}"));
                self.network.stalled.push((event.from, event.to));
            }
            _ => {
                self.explorer.note(|| format!("LOST {event}"));
                self.network.lose(place);
            }
        }
        Ok(())
    }

    /// Lets each stall from position `first` on either end or continue.
    fn offer_release(&mut self, first: usize) {
        for (from, to) in self.network.stalled.split_off(first) {
            match self.explorer.free(2) {
                0 => self.explorer.note(|| format!("RELEASED {from} -> {to}")),
                _ => self.network.stalled.push((from, to)),
            }
        }
    }

    fn deliver_at(&mut self, place: usize) -> Verdict {
        let event = self.network.take(place);
        hold!("B4", self.network.deliveries < DELIVERIES_MAX, "messages never end: {event}");
        if !event.is_routine() {
            self.explorer.note(|| event.to_string());
        }
        self.deliver(event)
    }

    fn visit(&mut self, position: u64) -> Flow {
        let words = [self.phase, position, self.now.mono.as_micros()];
        self.explorer.visit(words.into_iter().fold(self.network.fingerprint(), fold))
    }

    /// Runs in the default order until `done` holds, which must happen in time.
    pub(super) fn prepare(&mut self, done: impl Fn(&Self) -> bool) -> Verdict {
        let deadline = self.now.mono + PATIENCE;
        while !done(self) {
            let Some(place) = self.network.next() else {
                hold!(
                    "L1",
                    self.now.mono < deadline,
                    "nothing has come of {PATIENCE:?} without faults: the leader is {:?}, {} \
                     requests are unanswered, and the task is {:?}",
                    self.leader().map(|who| who + 1),
                    self.pending.len() + usize::from(self.call.is_some()),
                    self.checks.status()
                );
                self.advance(STEP)?;
                continue;
            };
            self.deliver_at(place)?;
        }
        Ok(())
    }

    /// Runs in the default order for `span`.
    pub(super) fn skip(&mut self, span: Duration) -> Verdict {
        let until = self.now.mono + span;
        loop {
            match self.network.next() {
                Some(place) => self.deliver_at(place)?,
                None if self.now.mono >= until => return Ok(()),
                None => self.advance(LONG_STEP)?,
            }
        }
    }

    /// Ends all faults. Every request must then be answered, every member must apply the whole log,
    /// and `done` must hold.
    pub(super) fn finish(&mut self, done: impl Fn(&Self) -> bool) -> Flow {
        self.explorer.note(|| "all faults end".into());
        self.network.stalled.clear();
        (self.network.paused, self.network.is_worker_isolated) = (None, false);
        self.restart()?;
        self.visit(u64::MAX)?;
        let is_over = |it: &Self| it.pending.is_empty() && it.call.is_none() && it.has_converged();
        Ok(self.prepare(|it| it.network.next().is_none() && is_over(it) && done(it))?)
    }

    fn has_converged(&self) -> bool {
        let Some(leader) = self.leader().and_then(|who| self.node(who)) else { return false };
        let raft = leader.consensus();
        let mut members = raft.members().ids().filter_map(|id| self.node(id.0 as usize - 1));
        members.all(|node| node.state().applied_index() == raft.last_index())
    }
}
