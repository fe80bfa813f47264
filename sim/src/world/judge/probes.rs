//! Counts the ledger's observations as coverage probes.

use dtask_core::spec::AttemptOutcome;

use crate::check::ledger::{After, Meaning};
use crate::world::World;
use crate::world::trace::Probe;

/// A leader counts as new for this long.
const NEW_LEADER_MICROS: u64 = 2_000_000;

impl World {
    pub(super) fn probe_meaning(&mut self, who: usize, meaning: Meaning) {
        let probe = match meaning {
            Meaning::Nothing | Meaning::Repeated | Meaning::Conflict | Meaning::Stored { .. } => {
                return;
            }
            Meaning::RepeatedAfterEdit => Probe::RepeatedAfterEdit,
            Meaning::Edited { running, in_line, due } => {
                let met = [
                    (running, Probe::EditedRunning),
                    (in_line, Probe::EditedInLine),
                    (due, Probe::EditedDue),
                ];
                for (_, probe) in met.into_iter().filter(|(met, _)| *met) {
                    self.probes.hit(probe);
                }
                return;
            }
            Meaning::EditOvertaken => Probe::EditOvertaken,
            Meaning::Resumed { missed, retried } => {
                if retried {
                    self.probes.hit(Probe::RetryHeld);
                }
                if !missed {
                    return;
                }
                Probe::ResumedAfterMisses
            }
            Meaning::PauseMet => Probe::PauseMet,
            Meaning::SkippedAhead => Probe::SkippedAhead,
            Meaning::Waits(code) => return self.probe_reason(code),
            Meaning::LimitMet => {
                let leads = self.nodes[who].leads_since;
                let new = leads.is_some_and(|since| self.at - since < NEW_LEADER_MICROS);
                if new { Probe::LimitKept } else { Probe::LimitMet }
            }
            Meaning::RequestRepeated => Probe::RequestRepeated,
            Meaning::RequestReused => Probe::RequestReused,
            Meaning::Created { serial, .. } if self.chain.ledger().is_at_its_bound(serial) => {
                Probe::DebounceBound
            }
            Meaning::Created { after: After::Deletion, .. } => Probe::SubmittedAnew,
            Meaning::Created { opened: true, .. } => Probe::OpenedAtOnce,
            Meaning::Created { opened: false, .. } => return,
            Meaning::Closed { token: _, outcome, retried } => {
                match outcome {
                    AttemptOutcome::TimedOut => self.probes.hit(Probe::TimedOut),
                    AttemptOutcome::Interrupted => self.probes.hit(Probe::Interrupted),
                    AttemptOutcome::Succeeded
                    | AttemptOutcome::Failed
                    | AttemptOutcome::Lost
                    | AttemptOutcome::Cancelled => {}
                }
                if self.is_full_of_history() {
                    self.probes.hit(Probe::ClosedBeyondBound);
                }
                if !retried {
                    return;
                }
                Probe::Retried
            }
            Meaning::Fired { skipped } => {
                let leads = self.nodes[who].leads_since;
                if leads.is_some_and(|since| self.at - since < NEW_LEADER_MICROS) {
                    self.probes.hit(Probe::FiredAfterElection);
                }
                if self.is_full_of_history() {
                    self.probes.hit(Probe::FiredBeyondBound);
                }
                if skipped { Probe::FireSkipped } else { Probe::Fired }
            }
            Meaning::Triggered => Probe::Triggered,
            Meaning::Backfilled => Probe::Backfilled,
            Meaning::Rerun { from_history: false } => Probe::RanAgain,
            Meaning::Rerun { from_history: true } => Probe::RanAgainFromHistory,
            Meaning::Revived => Probe::Revived,
            Meaning::StaleRow => Probe::StaleRow,
            Meaning::CancelledWaiting => Probe::CancelledWaiting,
            Meaning::CancelledRunning => Probe::CancelledRunning,
            Meaning::CancelTooLate => Probe::CancelTooLate,
            Meaning::StaleReport => Probe::StaleReportRefused,
            Meaning::Deleted { serial } => {
                self.promises.deleted(serial, self.at);
                Probe::Deleted
            }
            Meaning::DeletedSince => Probe::DeletedSince,
            Meaning::Dropped => Probe::ChangesDropped,
            Meaning::Forbidden => Probe::Forbidden,
            Meaning::Notified => Probe::Notified,
            Meaning::NotifiedByDefault => Probe::NotifiedByDefault,
            Meaning::TimeRanOut => Probe::TimeRanOut,
            Meaning::UpstreamEnded => Probe::UpstreamEnded,
            Meaning::Broadcast => Probe::Broadcast,
            Meaning::StepsStopped => Probe::StepsStopped,
            Meaning::StepBegan { cleans: true, .. } => Probe::CleanedUp,
            Meaning::StepBegan { joins: true, .. } => Probe::StepJoins,
            Meaning::StepBegan { .. } => return,
        };
        self.probes.hit(probe);
    }
}
