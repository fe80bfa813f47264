//! S27 for what only a leader knows: what it says that a task lacks is what its workers told it. The
//! reasons that follow from the log are the ledger's (`check/ledger/reasons.rs`).

use dtask_core::state::view::{TaskView, WaitCode};

use super::World;
use super::trace::Probe;
use crate::check::offers::Offer;
use crate::check::{Verdict, answers, hold};

/// An answer is as old as its question, and what a node hears may wait for its turn for so long.
const HEARD_MICROS: u64 = 2_000_000;

impl World {
    /// Judges the reason in a node's answer.
    pub(super) fn judge_reason(&mut self, who: usize, view: &TaskView) -> Verdict {
        let host = &self.nodes[who];
        answers::s27_a_waiting_task_has_a_reason(&view.id, view, host.leads_since.is_some())?;
        let Some(wait) = view.wait.as_ref().filter(|_| !view.profile.has_steps()) else {
            return Ok(());
        };
        let (profile, slots) = (&*view.profile, view.profile.conditions().needs.slots());
        let serves = |offer: &Offer| offer.serves(&profile.queue, &profile.kind);
        let fits = |offer: &Offer| offer.fits(profile) && slots <= offer.hello.slots;
        // Of these the leader must know; of the others it may.
        let sure = host.offers.connected().map(|(_, offer)| offer).filter(|offer| {
            let since = offer.welcomed_at.filter(|at| Some(*at) > host.leads_since);
            offer.drains_since.is_none()
                && !offer.dismissed
                && since.is_some_and(|at| at + HEARD_MICROS < self.at)
        });
        let sure: Vec<&Offer> = sure.collect();
        let right = match wait.code {
            WaitCode::NoWorkerForType => !sure.into_iter().any(serves),
            WaitCode::NoWorkerForLabels => {
                host.offers.all().any(serves) && !sure.into_iter().any(fits)
            }
            WaitCode::NoFreeSlot => host.offers.all().any(fits),
            // It is said in the turn in which a node is elected, too.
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

    /// A reason was found right.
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
            // All programs of the World have the same time zones.
            WaitCode::UnknownCalendar => return,
        });
    }
}
