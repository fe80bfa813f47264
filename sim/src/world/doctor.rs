//! L11: `dtask cluster doctor` reports every lasting fault and nothing else. After the healing, its
//! findings are compared periodically with the faults that the simulator has injected.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::ask::{Ailment, ClusterView, NodeSigns, NodeView, Signs, is_history_late};
use dtask_core::id::NodeId;

use super::World;
use super::odd::Kind;
use super::trace::Probe;
use crate::check::members::Part;
use crate::check::{Verdict, hold};

/// How long the doctor may take to report a fault, or to stop reporting one.
const NAMED_MICROS: u64 = 14_000_000;

/// How long duplicates of a dead node's messages can still arrive.
const ECHO_MICROS: u64 = 20_000_000;

/// A fault that the doctor can report, with the index of the affected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ill {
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
pub(super) struct Chart {
    /// Since when each fault has certainly been present.
    since: BTreeMap<Ill, u64>,
    /// When the doctor last had a reason to report each fault.
    last: BTreeMap<Ill, u64>,
}

impl World {
    pub(super) fn l11_the_doctor_is_right(&mut self) -> Verdict {
        let (certain, arguable) = self.ills();
        let Some(named) = self.diagnose() else { return Ok(()) };
        let led = self.nodes.iter().filter_map(|node| node.leads_since).max();
        let (at, chart) = (self.at, &mut self.chart);
        chart.since.retain(|ill, _| certain.contains(ill));
        chart.last.extend(certain.iter().chain(&arguable).map(|ill| (*ill, at)));
        for ill in certain {
            let mut since = *chart.since.entry(ill).or_insert(at);
            // Each new leader must detect these again.
            if matches!(ill, Ill::Silent(_) | Ill::NoSpare | Ill::History) {
                since = since.max(led.unwrap_or(at));
            }
            if matches!(ill, Ill::Silent(_) | Ill::NoSpare)
                && self.config.net.duplicate_permille > 0
            {
                since += ECHO_MICROS;
            }
            if at > since + NAMED_MICROS && (led.is_some() || ill == Ill::NoLeader) {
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
                at - last <= NAMED_MICROS,
                "the doctor reports {ill:?}, which ended at {last} us"
            );
        }
        Ok(())
    }

    /// Returns the faults that must be reported in time, and those that may be reported.
    fn ills(&self) -> (Vec<Ill>, Vec<Ill>) {
        let (table, state) = (self.chain.members().now(), self.chain.state());
        let is_up = |who: &usize| self.nodes.get(*who).is_some_and(|node| node.is_up());
        let members = || table.all(Part::Votes).chain(table.all(Part::Learns));
        let mut certain: Vec<Ill> = members().filter(|who| !is_up(who)).map(Ill::Silent).collect();
        let mut arguable = Vec::new();
        let (voters, living) =
            (table.all(Part::Votes).count(), table.all(Part::Votes).filter(is_up).count());
        certain.extend((living <= voters / 2 + 1 && members().count() > 1).then_some(Ill::NoSpare));
        certain.extend((living <= voters / 2).then_some(Ill::NoLeader));
        arguable
            .extend([Ill::NoLeader, Ill::History].into_iter().filter(|_| self.leading().is_none()));
        certain.extend(state.pause_of("").map(|_| Ill::Paused));
        let is_away = self.history.down_until > self.at || self.has_heir();
        certain.extend((is_away && state.changes() > state.stored()).then_some(Ill::History));
        arguable.extend((is_away || self.is_full_of_history()).then_some(Ill::History));
        let Some((odd, (who, _))) = self.odd.and_then(|odd| Some((odd, odd.struck?))) else {
            return (certain, arguable);
        };
        // The faulty node may fall behind.
        arguable.extend((odd.kind != Kind::Clock).then_some(Ill::NoSpare));
        match odd.kind {
            // A dead node cannot be asked for its clock or its disk.
            Kind::Clock | Kind::Disk if !is_up(&who) => {}
            Kind::Clock => certain.push(Ill::Clock(who)),
            Kind::Disk => certain.push(Ill::Disk),
            Kind::State | Kind::Split => {
                certain.extend(odd.told.map(|(who, _)| Ill::Diverged(who)));
                certain.extend(odd.opened.filter(|_| !odd.restored).map(|_| Ill::Diverged(who)));
                let may = |it: &usize| *it == who || odd.kind == Kind::Split;
                arguable.extend(members().filter(may).map(Ill::Diverged));
            }
        }
        (certain, arguable)
    }

    /// Runs the doctor as the CLI does: it asks the leader, and each live node about itself.
    fn diagnose(&self) -> Option<BTreeSet<Ill>> {
        let place = |id: NodeId| id.0 as usize - 1;
        let ask = |who: usize| -> Option<ClusterView> {
            Some(self.nodes.get(who)?.driver.as_ref()?.machine().cluster_view())
        };
        let members = (0..self.nodes.len()).filter(|who| !self.is_gone(*who));
        let view = self.leading().into_iter().chain(members).find_map(ask)?;
        let living = view.nodes.iter().filter(|node| node.alive == Some(true));
        let own: Vec<ClusterView> = living.filter_map(|node| ask(place(node.id))).collect();
        let admits = |id: NodeId| {
            let its = own.iter().filter(|view| view.node == id);
            its.flat_map(|view| &view.nodes).any(|node| node.id == id && node.diverged)
        };
        let node = |&NodeView { id, alive, diverged, clock_offset_ms, .. }: &NodeView| NodeSigns {
            id,
            alive,
            diverged: diverged || admits(id),
            clock_offset_ms,
        };
        let signs = Signs {
            led: view.leader.is_some(),
            nodes: view.nodes.iter().map(node).collect(),
            unknown_calendars: view.unknown_calendars,
            history_late: is_history_late(view.history_age_ms, view.history_full),
            paused: view.paused.is_some(),
            troubles: own.iter().filter_map(ClusterView::trouble).collect(),
            spare: view.spare(),
        };
        let ill = |ailment| match ailment {
            Ailment::NoLeader => Ill::NoLeader,
            Ailment::Silent(id) => Ill::Silent(place(id)),
            Ailment::Diverged(id) => Ill::Diverged(place(id)),
            Ailment::Clock(id, _) => Ill::Clock(place(id)),
            Ailment::UnknownCalendars(_) => Ill::Calendars,
            Ailment::HistoryLate => Ill::History,
            Ailment::Paused => Ill::Paused,
            Ailment::Told(_) => Ill::Disk,
            Ailment::NoSpare => Ill::NoSpare,
        };
        Some(signs.ailments().into_iter().map(ill).collect())
    }

    /// Runs the cluster until the current faults must have been reported.
    pub(super) fn doctor_watches(&mut self) -> Verdict {
        self.l11_the_doctor_is_right()?;
        let until = self.at + NAMED_MICROS;
        self.run_until(|world| world.at > until);
        self.l11_the_doctor_is_right()
    }
}
