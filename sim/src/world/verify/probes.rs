//! Counts the ledger's observations as coverage probes.

use dtask_core::id::Token;
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::EntryKind;
use dtask_core::state::view::TaskStatus;

use crate::check::ledger::{Holder, LedgerEvent, PriorTask};
use crate::world::World;
use crate::world::trace::Probe;

/// A leader counts as new for this long.
const NEW_LEADER_MICROS: u64 = 2_000_000;

impl World {
    pub(super) fn probe_observation(&mut self, who: usize, meaning: LedgerEvent) {
        let probe = match meaning {
            LedgerEvent::Nothing
            | LedgerEvent::Repeated
            | LedgerEvent::Conflict
            | LedgerEvent::EndingFinished { .. }
            | LedgerEvent::JournalReused { .. }
            | LedgerEvent::Stored { .. } => {
                return;
            }
            LedgerEvent::RepeatedAfterEdit => Probe::RepeatedAfterEdit,
            LedgerEvent::Edited { running, queued, due } => {
                let met = [
                    (running, Probe::EditedRunning),
                    (queued, Probe::EditedInLine),
                    (due, Probe::EditedDue),
                ];
                for (_, probe) in met.into_iter().filter(|(met, _)| *met) {
                    self.probes.hit(probe);
                }
                return;
            }
            LedgerEvent::EditOvertaken => Probe::EditOvertaken,
            LedgerEvent::Resumed { missed, retried } => {
                if retried {
                    self.probes.hit(Probe::RetryHeld);
                }
                if !missed {
                    return;
                }
                Probe::ResumedAfterMisses
            }
            LedgerEvent::RefusedByPause => Probe::PauseMet,
            LedgerEvent::SkippedAhead => Probe::SkippedAhead,
            LedgerEvent::Waits(code) => return self.probe_reason(code),
            LedgerEvent::LimitReached => {
                let leads = self.nodes[who].leads_since;
                let new = leads.is_some_and(|since| self.at - since < NEW_LEADER_MICROS);
                if new { Probe::LimitKept } else { Probe::LimitMet }
            }
            LedgerEvent::RequestRepeated => Probe::RequestRepeated,
            LedgerEvent::RequestReused => Probe::RequestReused,
            LedgerEvent::Created { serial, .. }
                if self.chain.ledger().is_debounce_capped(serial) =>
            {
                Probe::DebounceBound
            }
            LedgerEvent::Created { after: PriorTask::Deleted, .. } => Probe::SubmittedAnew,
            LedgerEvent::Created { opened: true, .. } => Probe::OpenedAtOnce,
            LedgerEvent::Created { opened: false, .. } => return,
            LedgerEvent::Closed { token, outcome, retried } => {
                match outcome {
                    AttemptOutcome::Lost if retried && self.has_lost_retries(token) => {
                        self.probes.hit(Probe::LossRetried);
                    }
                    AttemptOutcome::TimedOut => self.probes.hit(Probe::TimedOut),
                    AttemptOutcome::Interrupted => self.probes.hit(Probe::Interrupted),
                    AttemptOutcome::Succeeded
                    | AttemptOutcome::Failed
                    | AttemptOutcome::Lost
                    | AttemptOutcome::Cancelled => {}
                }
                if self.is_history_backlog_full() {
                    self.probes.hit(Probe::ClosedBeyondBound);
                }
                if !retried {
                    return;
                }
                Probe::Retried
            }
            LedgerEvent::Fired { skipped } => {
                let leads = self.nodes[who].leads_since;
                if leads.is_some_and(|since| self.at - since < NEW_LEADER_MICROS) {
                    self.probes.hit(Probe::FiredAfterElection);
                }
                if self.is_history_backlog_full() {
                    self.probes.hit(Probe::FiredBeyondBound);
                }
                if skipped { Probe::FireSkipped } else { Probe::Fired }
            }
            LedgerEvent::WriteRepeated => Probe::WriteRepeated,
            LedgerEvent::EventDelivered => Probe::EventDelivered,
            LedgerEvent::EarlyEventTaken => Probe::EarlyEventTaken,
            LedgerEvent::EventNotAwaited => Probe::EventNotAwaited,
            LedgerEvent::RaceWon(EntryKind::Child) => Probe::RaceWonByChild,
            LedgerEvent::RaceWon(_) => Probe::RaceWonByEvent,
            LedgerEvent::SuccessReplaced => Probe::SuccessReplaced,
            LedgerEvent::CompensationFailed => Probe::CompensationFailed,
            LedgerEvent::Triggered => Probe::Triggered,
            LedgerEvent::Backfilled => Probe::Backfilled,
            LedgerEvent::Rerun { from_history: false } => Probe::RanAgain,
            LedgerEvent::Rerun { from_history: true } => Probe::RanAgainFromHistory,
            LedgerEvent::Revived => Probe::Revived,
            LedgerEvent::StaleRow => Probe::StaleRow,
            LedgerEvent::CancelledWaiting => Probe::CancelledWaiting,
            LedgerEvent::CancelledRunning => Probe::CancelledRunning,
            LedgerEvent::CancelTooLate => Probe::CancelTooLate,
            LedgerEvent::StaleReport => Probe::StaleReportRefused,
            LedgerEvent::Deleted { serial } => {
                self.promises.deleted(serial, self.at);
                Probe::Deleted
            }
            LedgerEvent::DeletedSince => Probe::DeletedSince,
            LedgerEvent::Dropped => Probe::ChangesDropped,
            LedgerEvent::Forbidden => Probe::Forbidden,
            LedgerEvent::Hooked { status: TaskStatus::Cancelled, .. } => Probe::HookAfterCancel,
            LedgerEvent::Hooked { has_attempt: false, .. } => Probe::HookWithoutAttempt,
            LedgerEvent::Hooked { status: TaskStatus::Failed, .. } => Probe::HookAfterFailure,
            LedgerEvent::Hooked { .. } => Probe::Hooked,
            LedgerEvent::MetHolder(Holder::Answered(_)) => Probe::HolderAnsweredAgain,
            LedgerEvent::MetHolder(Holder::Unfinished(_)) => Probe::HolderUnfinished,
            LedgerEvent::MetHolder(Holder::Stopping(_)) => Probe::HolderStopping,
            LedgerEvent::MetHolder(Holder::Finished(_)) => Probe::HolderFinished,
            LedgerEvent::RerunMetHolder => Probe::RerunMetHolder,
            LedgerEvent::Notified => Probe::Notified,
            LedgerEvent::NotifiedByDefault => Probe::NotifiedByDefault,
            LedgerEvent::AlarmExpired => Probe::TimeRanOut,
            LedgerEvent::FinishedByUpstream => Probe::UpstreamEnded,
            LedgerEvent::Broadcast => Probe::Broadcast,
            LedgerEvent::StepsStopped => Probe::StepsStopped,
            LedgerEvent::StepBegan { is_cleanup: true, .. } => Probe::CleanedUp,
            LedgerEvent::StepBegan { joins: true, .. } => Probe::StepJoins,
            LedgerEvent::StepBegan { .. } => return,
        };
        self.probes.hit(probe);
    }

    fn has_lost_retries(&self, token: Token) -> bool {
        let ledger = self.chain.ledger();
        let run = ledger.attempt(token).and_then(|attempt| ledger.record(attempt.serial));
        run.is_some_and(|run| run.profile.conditions().lost_retries.is_some())
    }
}
