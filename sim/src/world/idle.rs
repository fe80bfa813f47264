//! L6: in a healthy cluster, no worker's slot stays free while a matching run is due, and no fire
//! time waits, even if nothing else happens.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::id::{InstanceId, Token};
use dtask_core::spec::Profile;
use dtask_core::time::Timestamp;

use super::World;
use crate::check::{Verdict, hold};

/// L6's time limit. Waiting for the previous plan and committing take a tenth of it.
const LATE_MICROS: u64 = 2_000_000;
/// The time after the healing until earlier slow syncs and broken connections are over.
const HEALED_MICROS: u64 = 8_000_000;
/// The time after an election until workers have reconnected.
const LED_MICROS: u64 = 5_000_000;
/// A worker counts as connected for this long after its last frame. Heartbeats come every 3 s.
const HEARD_MICROS: u64 = 4_000_000;
/// How far replicated time may lag behind true time: the 1 s of clock error that P6.2 allows, and a
/// margin.
const STAMP_MICROS: i64 = 1_250_000;

/// The serial of a run, and the time at which its next attempt was due.
type DueRun = (u64, Timestamp);

/// The state of the L6 check.
#[derive(Debug, Default)]
pub struct IdleSlots {
    /// Workers with a free slot while a matching run is due: since when, their latest attempt at
    /// that time, and the runs that have been due since then.
    workers: BTreeMap<InstanceId, (u64, Token, BTreeSet<DueRun>)>,
    /// When the log's latest timestamp was first seen, and that timestamp.
    stamped: (u64, Timestamp),
}

impl World {
    /// The leader to which L6 applies in the liveness phase.
    pub(super) fn undisturbed_leader(&self) -> Option<usize> {
        let is_calm = self.at - self.healed_at > HEALED_MICROS && self.flood_is_over();
        self.leader().filter(|_| is_calm && !self.is_split())
    }

    /// Checks L6. `leader` is `None` unless the cluster is healthy.
    pub(super) fn l6_no_slot_stays_idle(&mut self, leader: Option<usize>) -> Verdict {
        let stamped = self.chain.ledger().at();
        if self.idle.stamped.1 != stamped {
            self.idle.stamped = (self.at, stamped);
        }
        let Some(leader) = leader else {
            self.idle.workers.clear();
            return Ok(());
        };
        let led = self.at - self.nodes[leader].leads_since.unwrap_or(self.at);
        if led < LED_MICROS {
            self.idle.workers.clear();
            return Ok(());
        }
        let now = self.replicated_now(led);
        self.l6_no_fire_time_waits(now)?;
        let ledger = self.chain.ledger();
        let due: Vec<(DueRun, &Profile)> = ledger
            .unfinished()
            .filter(|(_, run)| run.open.is_none() && run.due_by <= now && ledger.may_start(run))
            .map(|(serial, run)| ((serial, run.due_by), &run.profile))
            .collect();
        let mut idle = BTreeMap::new();
        for (instance, offer) in self.nodes[leader].offers.connected() {
            let open = ledger.slots_of(instance);
            let makes_room = || ledger.multi_slot_runs().any(|run| offer.fits(&run.profile));
            let free = offer.drains_since.is_none()
                && offer.heard_at + HEARD_MICROS > self.at
                && open < offer.hello.slots
                && !(open > 0 && makes_room());
            let fitting = || due.iter().filter(|(_, profile)| free && offer.fits(profile));
            let Some((_, run)) = fitting().next() else { continue };
            let (newest, runs) = (ledger.newest_of(instance), fitting().map(|it| it.0).collect());
            // A worker may stay idle if others take every run as soon as it is due.
            let (since, runs) = match self.idle.workers.get(&instance) {
                Some((since, then, old)) if *then == newest && !old.is_disjoint(&runs) => {
                    (*since, old & &runs)
                }
                Some(_) | None => (self.at, runs),
            };
            hold!(
                "L6",
                self.at - since <= LATE_MICROS,
                "worker {} runs {open} of {} and gets nothing for {} us, while a run of type {} in \
                 queue {} is due",
                offer.hello.name,
                offer.hello.slots,
                self.at - since,
                run.kind,
                run.queue
            );
            idle.insert(instance, (since, newest, runs));
        }
        self.idle.workers = idle;
        Ok(())
    }

    /// L6: a fire time is consumed promptly.
    fn l6_no_fire_time_waits(&self, now: Timestamp) -> Verdict {
        let late = now.plus_micros(-(LATE_MICROS as i64));
        let waits = self.chain.ledger().fire_times().find(|(_, next)| *next < late);
        hold!("L6", waits.is_none(), "a fire time of {waits:?} has not been taken at {now}");
        Ok(())
    }

    /// A time that the leader's replicated time has certainly reached. While its clock is behind
    /// the log, replicated time runs at half speed (P6.1) from the latest entry or the election.
    pub(super) fn replicated_now(&self, led: u64) -> Timestamp {
        let (seen, stamped) = self.idle.stamped;
        let wall = Timestamp::from_micros(self.true_wall());
        if stamped <= wall {
            return wall.plus_micros(-STAMP_MICROS);
        }
        let since = (self.at - seen).min(led);
        stamped.plus_micros((since / 100 * 45) as i64)
    }
}
