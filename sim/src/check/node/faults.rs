//! A leader reports a node's fault or recovery once its own status has shown it without
//! interruption for `node_fault_after` (L16), and not before (S68, P17.11).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::ClusterView;
use dtask_core::id::NodeId;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{ClusterFault, Command, FaultKind};
use dtask_core::time::Instant;

use super::peers::{Peers, SYNC_MAX};
use super::{NodeTurn, millis};
use crate::check::{Verdict, hold};

/// How long a report can be late, because leadership transfers block all proposals.
const OVERDUE_MAX: Duration = Duration::from_secs(15);

/// What one leadership has observed.
#[derive(Debug, Default)]
pub(super) struct FaultReports {
    /// The time, applied index and `node_fault_after` of the latest observation.
    observed: (Instant, u64, Duration),
    /// When each current observation began, and for how long the leader could have reported it.
    streaks: BTreeMap<(ClusterFault, bool), (Instant, Duration)>,
    /// The longest time for which each observation has lasted.
    longest: BTreeMap<(ClusterFault, bool), Duration>,
    delay_min: Option<Duration>,
}

impl FaultReports {
    /// `view` is the status, if the node has sent its vitals and so looked for faults in this turn.
    pub(super) fn check_turn(
        &mut self,
        turn: &NodeTurn<'_>,
        view: Option<&ClusterView>,
        peers: &Peers,
        history_fails: bool,
    ) -> Verdict {
        if !turn.leads() {
            *self = Self::default();
        } else if let Some((view, delay)) = view.zip(turn.before.fault_delay) {
            self.observe(turn, view, delay, observations(turn, view, peers, history_fails))?;
        }
        let Some(delay) = self.delay_min else { return Ok(()) };
        let entries = turn.proposals().filter_map(|entry| EntryRef::parse(&entry.data).ok());
        for command in entries.flat_map(|entry| entry.commands().flatten()) {
            let Command::Fault { fault, active, .. } = command else { continue };
            self.streaks.entry((fault, active)).and_modify(|it| it.1 = Duration::ZERO);
            let lasted = self.longest.get(&(fault, active));
            let is_peer = fault.node != turn.config.id && turn.before.members.contains(fault.node);
            let is_due = match fault.kind {
                FaultKind::Diverged => !turn.world.is_sound,
                _ => !is_peer || lasted >= Some(&delay),
            };
            hold!("S68", is_due, "{command:?} is proposed after {lasted:?} of {delay:?}");
        }
        Ok(())
    }

    fn observe(
        &mut self,
        turn: &NodeTurn<'_>,
        view: &ClusterView,
        delay: Duration,
        observed: Vec<(ClusterFault, bool)>,
    ) -> Verdict {
        let (now, applied) = (turn.now.mono, view.applied_index);
        let before = std::mem::replace(&mut self.observed, (now, applied, delay));
        let is_unbroken = now.since(before.0) <= millis(5_000);
        self.streaks.retain(|seen, _| is_unbroken && observed.contains(seen));
        self.delay_min = Some(delay.min(self.delay_min.unwrap_or(delay)));
        let commits = applied > before.1 || applied == turn.node.consensus().last_index();
        let reported = turn.node.state().settings().map_or(&[][..], |row| &row.faults);
        for (fault, active) in observed {
            let (since, due) = self.streaks.entry((fault, active)).or_insert((now, Duration::ZERO));
            let longest = self.longest.entry((fault, active)).or_default();
            *longest = now.since(*since).max(*longest);
            if reported.contains(&fault) == active || delay != before.2 {
                *due = Duration::ZERO;
            } else if commits {
                *due += millis(500);
            }
            hold!(
                "L16",
                *due <= delay + OVERDUE_MAX,
                "{fault:?} is {active} for {due:?} unreported"
            );
        }
        Ok(())
    }
}

/// The faults that are known to be present or absent.
fn observations(
    turn: &NodeTurn<'_>,
    view: &ClusterView,
    peers: &Peers,
    history_fails: bool,
) -> Vec<(ClusterFault, bool)> {
    let is_current = view.history_age_ms < 250 && !view.history_full;
    let history = (history_fails || is_current).then_some(history_fails);
    let mut observed = vec![(FaultKind::History, NodeId(0), history)];
    for member in &view.nodes {
        let vitals = match member.id == view.node {
            true => turn.sends().find_map(|envelope| envelope.vitals.as_deref()),
            false => peers.known.get(&member.id).and_then(|peer| peer.fresh(turn.now)),
        };
        observed.extend([
            (FaultKind::Unreachable, member.id, member.alive.map(|alive| !alive)),
            (
                FaultKind::Diverged,
                member.id,
                member.alive.filter(|it| *it).map(|_| member.diverged),
            ),
            (FaultKind::Clock, member.id, member.clock_offset_ms.map(|ms| ms.abs() > 1_000)),
            (FaultKind::SlowDisk, member.id, vitals.map(|it| it.sync > SYNC_MAX)),
        ]);
    }
    let known =
        |(kind, node, active): (_, _, Option<bool>)| Some((ClusterFault { kind, node }, active?));
    observed.into_iter().filter_map(known).collect()
}
