//! The overload phase, in which clients submit more than the cluster may have in flight. Reports
//! and fire times must not wait behind the new work (P8.4, L8).

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::{Serial, Token};
use dtask_core::limits;
use dtask_core::spec::{NewTask, Schedule};
use dtask_core::time::Timestamp;

use super::World;
use super::event::{ProcessRef, SimEvent};
use super::trace::Probe;
use crate::check::{Verdict, hold};

/// The flood is large enough only for proposal limits up to this.
const INFLIGHT_MAX: usize = 60_000;
/// The delay after the first leader, by which any slow sync from before the healing has ended.
const AFTER_MICROS: u64 = 6_000_000;
const FLOOD_MICROS: u64 = 5_000_000;
/// The duration of a sync during the flood, so that proposals stay in flight.
const SYNC_MICROS: u64 = 30_000;
/// The time between two submits.
const EVERY_MICROS: u64 = 4_000;
/// L8's time limit. A commit takes a few syncs and network delays, and waits behind at most one
/// proposal limit of data.
const WAIT_MICROS: u64 = 2_000_000;
/// One in this many tasks is due at once. The others are due after `LATER_MICROS`.
const RUNS_ONE_IN: u64 = 8;
const LATER_MICROS: i64 = 10_000_000_000;

/// The cluster counts as overloaded for this long after a refusal.
const REFUSED_MICROS: u64 = 100_000;
/// How many fire times are watched at once.
const FIRES_MAX: usize = 64;

/// The state of the overload phase.
#[derive(Debug, Default)]
pub struct Flood {
    /// When the flood ends, once it is scheduled.
    until: Option<u64>,
    /// The number of tasks submitted.
    submitted: u64,
    /// The sync duration to restore afterward.
    sync_micros: u64,
    refused_at: u64,
    /// Unacknowledged reports, and when each was first sent.
    reports: BTreeMap<Token, u64>,
    /// Fire times that are due, and when each was first seen.
    fires: BTreeMap<(Timestamp, Serial), u64>,
}

impl World {
    const fn is_floodable(&self) -> bool {
        self.config.inflight_bytes <= INFLIGHT_MAX
    }

    /// Whether the flood is over, or the seed has none.
    pub(super) fn flood_is_over(&self) -> bool {
        !self.is_floodable() || self.flood.until.is_some_and(|until| self.at > until)
    }

    /// Schedules the flood, once the healed cluster has a leader.
    pub(super) fn start_flood(&mut self) {
        if self.is_floodable() {
            self.flood.until = Some(self.at + AFTER_MICROS + FLOOD_MICROS);
            self.agenda.push(self.at + AFTER_MICROS, SimEvent::Flood);
        }
    }

    /// Checks L8 and sends the next submit.
    pub(super) fn flood_step(&mut self) -> Verdict {
        if self.flood.submitted == 0 {
            self.note(0, "a flood begins", [0, 0, 0]);
            self.flood.sync_micros =
                std::mem::replace(&mut self.config.disk.sync_micros, SYNC_MICROS);
        }
        self.l8_fires_do_not_wait()?;
        self.l8_reports_do_not_wait()?;
        if self.flood_is_over() {
            self.config.disk.sync_micros = self.flood.sync_micros;
            return Ok(());
        }
        self.agenda.push(self.at + EVERY_MICROS, SimEvent::Flood);
        self.flood.submitted += 1;
        let leader = self.nodes.iter().position(|node| node.leads_since.is_some());
        let Some(node) = leader else { return Ok(()) };
        let number = self.flood.submitted;
        let now = number.is_multiple_of(RUNS_ONE_IN);
        let later = Timestamp::from_micros(self.true_wall() + LATER_MICROS);
        let task = NewTask {
            id: format!("flood-{number}").into(),
            name: "".into(),
            payload: Bytes::from(vec![b'f'; self.config.inflight_bytes / 4 - 600]),
            priority: 9,
            schedule: if now { Schedule::Now } else { Schedule::At(later) },
            profile: self.fresh_profile(),
            archived_upstreams: Vec::new(),
            absent_as_of: Some(dtask_core::spec::task::Absence::GENERATED),
            trace: dtask_core::spec::TraceContext::default(),
        };
        self.send_probe(node, Request::Submit(vec![task]));
        Ok(())
    }

    pub(super) fn flood_on_reply(&mut self, reply: &Reply) {
        if matches!(reply, Reply::Rejected(Rejection::Full { .. })) {
            self.flood.refused_at = self.at;
        }
    }

    fn is_overloaded(&self) -> bool {
        self.flood.refused_at > 0 && self.at - self.flood.refused_at < REFUSED_MICROS
    }

    /// Records the reports that a worker sends to the leader.
    pub(super) fn flood_on_worker_frame(&mut self, node: ProcessRef, frame: &WorkerFrame) {
        let host = &self.nodes[node.who];
        // A frame for a dead process is never acknowledged.
        let watched = !self.flood_is_over()
            && host.leads_since.is_some()
            && host.incarnation == node.incarnation;
        if let WorkerFrame::Reports(reports) = frame
            && watched
            && self.flood.submitted > 0
        {
            for report in reports {
                self.flood.reports.entry(report.token).or_insert(self.at);
            }
        }
    }

    /// Removes the reports that the leader acknowledges.
    pub(super) fn flood_on_leader_frame(&mut self, frame: &LeaderFrame) {
        let LeaderFrame::Acknowledged(ranges) = frame else { return };
        let before = self.flood.reports.len();
        self.flood
            .reports
            .retain(|token, _| !ranges.iter().any(|(first, last)| first <= token && token <= last));
        if self.flood.reports.len() < before && self.is_overloaded() {
            self.probes.hit(Probe::ReportUnderLoad);
        }
    }

    /// Restarts the measurements after a leader change.
    pub(super) fn flood_on_leader_change(&mut self) {
        self.flood.reports.clear();
        self.flood.fires.clear();
    }

    /// L8: a report is committed in time despite the overload.
    fn l8_reports_do_not_wait(&self) -> Verdict {
        for (token, since) in &self.flood.reports {
            let waits = self.at - since;
            hold!("L8", waits <= WAIT_MICROS, "the report of {token} has waited for {waits} us");
        }
        Ok(())
    }

    /// L8: a fire time is consumed in time despite the overload.
    fn l8_fires_do_not_wait(&mut self) -> Verdict {
        if !self.nodes.iter().any(|node| node.leads_since.is_some()) {
            return Ok(());
        }
        let at = self.chain.ledger().at();
        let due = self.chain.state().due_schedules(at, FIRES_MAX, |_| true);
        let due: Vec<_> = due.iter().map(|it| (it.fire_time, it.task.serial)).collect();
        let consumed = self.flood.fires.extract_if(.., |fire, _| !due.contains(fire));
        let oldest = consumed.map(|(fire, _)| fire).min();
        if oldest.is_some() && self.is_overloaded() {
            self.probes.hit(Probe::FiredUnderLoad);
        }
        let missed = at.plus_micros(-1_000 * limits::FIRE_ON_TIME_MS as i64);
        for fire @ (time, _) in due {
            let since = self.flood.fires.entry(fire).or_insert(self.at);
            // A missed fire time waits for older ones, and not for the flood.
            if time <= missed && oldest.is_some_and(|oldest| oldest < fire) {
                *since = self.at;
            }
            let waits = self.at - *since;
            hold!("L8", waits <= WAIT_MICROS, "fire time {time} waits for {waits} us at {at}");
        }
        Ok(())
    }
}
