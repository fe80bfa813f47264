//! S130: the class of the error that failed a run reaches its parent and its dependents.

use dtask_core::spec::ReasonCode;
use dtask_core::state::view::TaskStatus;

use super::children::own_reason;
use super::{Ledger, LedgerRecord};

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
