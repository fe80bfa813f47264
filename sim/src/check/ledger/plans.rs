//! Finds the entries in which `apply` refused a plan that it would refuse again. The leader must
//! pause its planning after them, and only after them (S68, L16).

use dtask_core::spec::AttemptOutcome;
use dtask_core::state::{Applied, Command, Refusal};
use dtask_core::stored_text::LEASE_EXPIRED;

use super::Ledger;

/// Whether the leader derives the command from its state on its own initiative (P2.3).
pub fn is_planned(command: &Command<'_>) -> bool {
    match command {
        Command::Open(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::Begin { .. } => true,
        Command::Close(close) => {
            close.outcome == AttemptOutcome::Lost && close.error == LEASE_EXPIRED
        }
        _ => false,
    }
}

impl Ledger {
    pub(super) fn note_refused_plan(&mut self, command: &Command<'_>, answer: Applied) {
        let Applied::Refused(why) = answer else { return };
        let was_outdated = matches!(
            why,
            Refusal::NotFound
                | Refusal::Stale
                | Refusal::StaleToken
                | Refusal::Terminal
                | Refusal::Paused
                | Refusal::RevisionMismatch
                | Refusal::AlreadyStarted
        );
        if is_planned(command) && !was_outdated {
            self.refused_plans.insert(self.index);
        }
    }

    /// Whether the entry at `index` has a planned command that was refused for a lasting reason.
    pub fn has_refused_plan(&self, index: u64) -> bool {
        self.refused_plans.contains(&index)
    }
}
