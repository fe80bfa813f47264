//! L11: `dtask cluster doctor` reports every lasting fault and nothing else. After the healing, its
//! findings are compared periodically with the faults that the simulator has injected.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::api::{ClusterHealth, ClusterView, Finding, NodeHealth, NodeView, is_history_late};
use dtask_core::consensus::RaftRole;
use dtask_core::id::NodeId;

use super::World;
use super::degraded::DegradationKind;
use super::trace::Probe;
use crate::check::members::MemberRole;
use crate::check::{Verdict, hold};

/// How long the doctor may take to report a fault, or to stop reporting one.
const REPORT_MICROS: u64 = 14_000_000;

/// How long duplicates of a dead node's messages can still arrive.
pub(super) const ECHO_MICROS: u64 = 20_000_000;

/// A fault that the doctor can report, with the index of the affected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Diagnosis {
    NoLeader,
    Silent(usize),
    Diverged(usize),
    Clock(usize),
    Disk,
    Calendars,
    History,
    Paused,
    NoSpare,
}

/// When each fault was present.
#[derive(Debug, Default)]
pub(super) struct FaultTimeline {
    /// Since when each fault has certainly been present.
    since: BTreeMap<Diagnosis, u64>,
    /// When the doctor last had a reason to report each fault.
    last: BTreeMap<Diagnosis, u64>,
}

impl World {
    pub(super) fn l11_doctor_reports_faults(&mut self) -> Verdict {
        let (certain, arguable) = self.expected_findings();
        let Some(named) = self.diagnose() else { return Ok(()) };
        let led = self.nodes.iter().filter_map(|node| node.leads_since).max();
        let (at, chart) = (self.at, &mut self.fault_timeline);
        chart.since.retain(|ill, _| certain.contains(ill));
        chart.last.extend(certain.iter().chain(&arguable).map(|ill| (*ill, at)));
        for ill in certain {
            let mut since = *chart.since.entry(ill).or_insert(at);
            // Each new leader must detect these again.
            if matches!(ill, Diagnosis::Silent(_) | Diagnosis::NoSpare | Diagnosis::History) {
                since = since.max(led.unwrap_or(at));
            }
            if matches!(ill, Diagnosis::Silent(_) | Diagnosis::NoSpare)
                && self.config.net.duplicate_permille > 0
            {
                since += ECHO_MICROS;
            }
            if at > since + REPORT_MICROS && (led.is_some() || ill == Diagnosis::NoLeader) {
                hold!(
                    "L11",
                    named.contains(&ill),
                    "{ill:?} since {since} us; the doctor reports {named:?}"
                );
                self.probes.hit(Probe::FaultNamed);
            }
        }
        for ill in named {
            let last = chart.last.get(&ill).copied().unwrap_or(self.healed_at);
            hold!(
                "L11",
                at - last <= REPORT_MICROS,
                "the doctor reports {ill:?}, which ended at {last} us"
            );
        }
        Ok(())
    }

    /// Returns the faults that must be reported in time, and those that may be reported.
    fn expected_findings(&self) -> (Vec<Diagnosis>, Vec<Diagnosis>) {
        let (table, state) = (self.chain.members().now(), self.chain.state());
        let is_up = |who: &usize| self.nodes.get(*who).is_some_and(|node| node.is_up());
        let members = || table.all(MemberRole::Voter).chain(table.all(MemberRole::Learner));
        let mut certain: Vec<Diagnosis> =
            members().filter(|who| !is_up(who)).map(Diagnosis::Silent).collect();
        let mut arguable = Vec::new();
        let (voters, living) = (
            table.all(MemberRole::Voter).count(),
            table.all(MemberRole::Voter).filter(is_up).count(),
        );
        certain.extend(
            (living <= voters / 2 + 1 && members().count() > 1).then_some(Diagnosis::NoSpare),
        );
        certain.extend((living <= voters / 2).then_some(Diagnosis::NoLeader));
        // A leader steps down when it reads a later term, but says so only at the end of its turn.
        let leader = self.leader().and_then(|who| self.nodes[who].driver.as_ref());
        let role = leader.map(|driver| driver.machine().consensus().role_state().role);
        if role != Some(RaftRole::Leader) {
            arguable.extend([Diagnosis::NoLeader, Diagnosis::History]);
        }
        certain.extend(state.pause_of("").map(|_| Diagnosis::Paused));
        let is_away = self.history.down_until > self.at || self.is_superseded();
        certain.extend((is_away && state.changes() > state.stored()).then_some(Diagnosis::History));
        arguable.extend((is_away || self.is_history_backlog_full()).then_some(Diagnosis::History));
        let Some((odd, (who, _))) = self.degradation.and_then(|odd| Some((odd, odd.injected?)))
        else {
            return (certain, arguable);
        };
        // The faulty node may fall behind.
        arguable.extend((odd.kind != DegradationKind::Clock).then_some(Diagnosis::NoSpare));
        match odd.kind {
            // A dead node cannot be asked for its clock or its disk.
            DegradationKind::Clock | DegradationKind::Disk if !is_up(&who) => {}
            // Of 2 clocks, either can be the wrong one.
            DegradationKind::Clock if living <= 2 => {
                arguable.extend(members().map(Diagnosis::Clock))
            }
            DegradationKind::Clock => certain.push(Diagnosis::Clock(who)),
            DegradationKind::Disk => certain.push(Diagnosis::Disk),
            DegradationKind::Stall => arguable.push(Diagnosis::Disk),
            DegradationKind::State | DegradationKind::Split => {
                certain.extend(odd.reported.map(|(who, _)| Diagnosis::Diverged(who)));
                certain
                    .extend(odd.opened.filter(|_| !odd.restored).map(|_| Diagnosis::Diverged(who)));
                let may = |it: &usize| *it == who || odd.kind == DegradationKind::Split;
                arguable.extend(members().filter(may).map(Diagnosis::Diverged));
            }
        }
        (certain, arguable)
    }

    /// Runs the doctor as the CLI does: it asks the leader, and each live node about itself.
    fn diagnose(&self) -> Option<BTreeSet<Diagnosis>> {
        let place = |id: NodeId| id.0 as usize - 1;
        let ask = |who: usize| -> Option<ClusterView> {
            Some(self.nodes.get(who)?.driver.as_ref()?.machine().cluster_view())
        };
        let members = (0..self.nodes.len()).filter(|who| !self.is_removed(*who));
        let view = self.leader().into_iter().chain(members).find_map(ask)?;
        let living = view.nodes.iter().filter(|node| node.alive == Some(true));
        let own: Vec<ClusterView> = living.filter_map(|node| ask(place(node.id))).collect();
        let admits = |id: NodeId| {
            let its = own.iter().filter(|view| view.node == id);
            its.flat_map(|view| &view.nodes).any(|node| node.id == id && node.diverged)
        };
        let node = |&NodeView { id, alive, diverged, clock_offset_ms, .. }: &NodeView| NodeHealth {
            id,
            alive,
            diverged: diverged || admits(id),
            clock_offset_ms,
        };
        let signs = ClusterHealth {
            has_leader: view.leader.is_some(),
            nodes: view.nodes.iter().map(node).collect(),
            unknown_time_zones: view.unknown_time_zones,
            history_late: is_history_late(view.history_age_ms, view.history_full),
            paused: view.paused.is_some(),
            troubles: own.iter().filter_map(ClusterView::trouble).collect(),
            fault_tolerance: view.fault_tolerance(),
        };
        let ill = |ailment| match ailment {
            Finding::NoLeader => Diagnosis::NoLeader,
            Finding::Unreachable(id) => Diagnosis::Silent(place(id)),
            Finding::Diverged(id) => Diagnosis::Diverged(place(id)),
            Finding::ClockOffset(id, _) => Diagnosis::Clock(place(id)),
            Finding::UnknownTimeZones(_) => Diagnosis::Calendars,
            Finding::HistoryLate => Diagnosis::History,
            Finding::Paused => Diagnosis::Paused,
            Finding::Reported(_) => Diagnosis::Disk,
            Finding::NoFaultTolerance => Diagnosis::NoSpare,
        };
        Some(signs.findings().into_iter().map(ill).collect())
    }

    /// Runs the cluster until the current faults must have been reported.
    pub(super) fn wait_for_doctor(&mut self) -> Verdict {
        self.l11_doctor_reports_faults()?;
        let until = self.at + REPORT_MICROS;
        self.run_until(|world| world.at > until);
        self.l11_doctor_reports_faults()
    }
}
