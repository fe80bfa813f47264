//! S27 for the wait reasons that only a leader knows: they must match what its workers told it.
//! `check/ledger/reasons.rs` checks the reasons that follow from the log.

use dtask_core::state::view::{TaskView, WaitCode};

use super::World;
use super::trace::Probe;
use crate::check::offers::WorkerOffer;
use crate::check::{Verdict, hold, replies};

/// The tolerance for a reply that is as old as its request, and for inputs that wait for the end of
/// an event-loop iteration.
const HEARD_MICROS: u64 = 2_000_000;

impl World {
    /// Checks the wait reason in a node's reply.
    pub(super) fn check_wait_reason(&mut self, who: usize, view: &TaskView) -> Verdict {
        let host = &self.nodes[who];
        replies::s27_a_waiting_task_has_a_reason(&view.id, view, host.leads_since.is_some())?;
        let Some(wait) = view.wait.as_ref().filter(|_| !view.profile.has_steps()) else {
            return Ok(());
        };
        // A run that has begun keeps its profile after an edit. `check/leader/lines.rs` follows it.
        if view.revision > 1 && wait.code != WaitCode::NoLeader {
            return Ok(());
        }
        let (profile, slots) = (&*view.profile, view.profile.conditions().needs.slots());
        let serves = |offer: &WorkerOffer| offer.serves(&profile.queue, &profile.kind);
        let fits = |offer: &WorkerOffer| offer.fits(profile) && slots <= offer.hello.slots;
        // The leader must know of these workers, and may know of the others.
        let sure = host.offers.connected().map(|(_, offer)| offer).filter(|offer| {
            let since = offer.welcomed_at.filter(|at| Some(*at) > host.leads_since);
            offer.drains_since.is_none()
                && !offer.dismissed
                && since.is_some_and(|at| at + HEARD_MICROS < self.at)
        });
        let sure: Vec<&WorkerOffer> = sure.collect();
        let right = match wait.code {
            WaitCode::NoWorkerForType => !sure.into_iter().any(serves),
            WaitCode::NoWorkerForLabels => {
                host.offers.all().any(serves) && !sure.into_iter().any(fits)
            }
            WaitCode::NoFreeSlot => host.offers.all().any(fits),
            // A node also gives this reason in the iteration in which it is elected.
            WaitCode::NoLeader => host.leads_since.is_none_or(|at| at + HEARD_MICROS > self.at),
            _ => return Ok(()),
        };
        hold!(
            "S27",
            right,
            "node {} says of {} that {}; it was told {:?}",
            who + 1,
            view.id,
            wait.message,
            host.offers
        );
        self.probe_reason(wait.code);
        Ok(())
    }

    /// Counts a wait reason that was verified.
    pub(super) fn probe_reason(&mut self, code: WaitCode) {
        self.probes.hit(match code {
            WaitCode::NotDue => Probe::WaitsNotDue,
            WaitCode::Backoff => Probe::WaitsBackoff,
            WaitCode::NoWorkerForType => Probe::WaitsForType,
            WaitCode::NoWorkerForLabels => Probe::WaitsForLabels,
            WaitCode::Dependency => Probe::WaitsForUpstream,
            WaitCode::NoFreeSlot => Probe::WaitsForSlot,
            WaitCode::PreviousRun => Probe::WaitsForRun,
            WaitCode::PausedTask => Probe::WaitsForTask,
            WaitCode::PausedQueue => Probe::WaitsForQueue,
            WaitCode::PausedCluster => Probe::WaitsForCluster,
            WaitCode::QueueLimit => Probe::WaitsForPlace,
            WaitCode::RateLimit => Probe::WaitsForRate,
            WaitCode::KeyLimit => Probe::WaitsForKey,
            WaitCode::NoLeader => Probe::WaitsForLeader,
            // All simulated releases have the same time zone tables.
            WaitCode::UnknownCalendar => return,
        });
    }
}
