//! Keeps the step that has started but not succeeded (P19.11). It is not an entry: it counts against
//! no limit, is no progress, and reaches history only if it outlives an attempt.

use alloc::boxed::Box;

use crate::id::{Slot, Token};
use crate::journal::{EntryKind, EntryState, Identity, JournalChanges, StartedStep};
use crate::state::rows::journal::Journal;
use crate::state::{JournalAction, JournalChange, State};

/// The started step of a journal after another write. A retry writes its reset children on the way
/// to that step.
pub(super) fn after_write(journal: &Journal, new: &JournalChanges) -> Option<Box<StartedStep>> {
    let step = journal.head.started.as_ref()?;
    let is_reset = |name| journal.state_of(name) == Some(EntryState::Reset);
    new.entries.iter().all(|it| step.has_failed_in(it) || is_reset(&it.name)).then(|| step.clone())
}

impl State {
    /// Gives history the run's started step, if it has one, because a manual retry needs it.
    pub(in crate::state::apply) fn report_started(&mut self, slot: Slot, token: Option<Token>) {
        let journal = self.records.journal(slot);
        let Some(step) = journal.and_then(|it| it.head.started.as_deref()) else { return };
        let row = JournalChange {
            name: step.name.clone(),
            kind: Some(EntryKind::Step),
            value: if step.reads_key { "key" } else { "" }.into(),
            identity: Identity { fingerprint: step.input, child_number: 0 },
            ..self.journal_change(slot, JournalAction::Started, token)
        };
        self.append_change(row);
    }
}
