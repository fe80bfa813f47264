//! S27 for the replies to clients: a waiting task has a reason, and a leader never blames the lack
//! of one. `check/ledger/reasons.rs` and `check/leader/lines.rs` check the other reasons.

use dtask_core::state::view::{TaskView, WaitCode};

use super::World;
use super::trace::Probe;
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
        match wait.code {
            WaitCode::NoWorkerForType | WaitCode::NoWorkerForLabels | WaitCode::NoFreeSlot => {}
            // A node also gives this reason in the iteration in which it is elected.
            WaitCode::NoLeader => {
                let is_true = host.leads_since.is_none_or(|at| at + HEARD_MICROS > self.at);
                hold!("S27", is_true, "leader {} says that {} lacks a leader", who + 1, view.id);
            }
            _ => return Ok(()),
        }
        self.probe_reason(wait.code);
        Ok(())
    }

    /// Counts a wait reason.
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
            WaitCode::Sleep => Probe::WaitsForTimer,
            WaitCode::Event => Probe::WaitsForEvent,
            WaitCode::Diverged => Probe::WaitsForCode,
            WaitCode::Children => Probe::WaitsForChildren,
            WaitCode::Compensating => Probe::WaitsForUndo,
            // The seeded bugs of S155 and L33 show that holds occur.
            WaitCode::UnknownCalendar => return,
        });
    }
}
