//! S130: the class of the error that failed a run reaches its parent and its dependents.

use dtask_core::spec::{ReasonCode, UpstreamOutcome, UpstreamResult};
use dtask_core::state::view::TaskStatus;

use super::children::own_reason;
use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

impl Ledger {
    /// The class that a finished run passes on. `None` for a workflow, whose attempt has no report.
    pub(super) fn error_class_of(&self, run: &LedgerRecord) -> Option<Box<str>> {
        let view = self.run_view(run);
        if view.status != TaskStatus::Failed
            || ReasonCode::parse(own_reason(&view.reason)).is_some()
        {
            return Some(Box::default());
        }
        Some(self.attempt(view.token?)?.result.as_ref()?.error_class.clone())
    }
}

impl LedgerRecord {
    /// S130: what history gives as the error of this one-off task, if anything, is its true error.
    pub fn s130_error_is_true(&self, told: &UpstreamResult) -> Verdict {
        let is_failure = told.outcome == UpstreamOutcome::Failed
            && matches!(self.kind, RecordKind::OneOff)
            && !self.deleted;
        let error = self.flow.outcome.error.as_deref().filter(|_| is_failure);
        // Of a workflow's error, the ledger knows only the start, which names the step.
        let is_right = error.zip(told.output.as_deref()).is_none_or(|(own, it)| {
            if self.profile.has_steps() { it.starts_with(own) } else { it == own }
        });
        hold!("S130", is_right, "history gives {told:?} for {self:?}");
        Ok(())
    }
}
