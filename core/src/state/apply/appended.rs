//! Adds audit and wait entries.

use crate::id::Slot;
use crate::state::outbox::ChangeRef;
use crate::state::rows::appended::AppendedRow;
use crate::state::{Applied, AuditAction, AuditEntry, NO_ACTOR, State, WaitEntry, WaitEvent};

impl State {
    pub(in crate::state) fn append_row(&mut self, entry: AppendedRow) {
        let number = self.outbox.push(ChangeRef::Appended);
        self.appended.insert(number, entry);
    }

    /// Records an observation of the leader (P9.7). A leader's entry gets the time of its log entry,
    /// by which a restore recognizes the log that it belongs to (P14.6).
    pub(super) fn observe(&mut self, entry: &WaitEntry) -> Applied {
        let at = match entry.event {
            WaitEvent::Line { .. } | WaitEvent::Overdue { .. } => entry.at.min(self.meta.at),
            WaitEvent::Leader { .. } => self.meta.at,
        };
        self.append_row(AppendedRow::Wait(WaitEntry { at, event: entry.event.clone() }));
        Applied::Done
    }

    /// Audits what the cluster did to a task by itself.
    pub(in crate::state) fn audit_automatic(
        &mut self,
        slot: Slot,
        action: AuditAction,
        note: &str,
    ) {
        let Some(task) =
            self.records.require(slot).filter(|_| self.rules().audits_automatic_actions())
        else {
            return;
        };
        let entry = AuditEntry::new(self.meta.at, NO_ACTOR, action, task.body.id(), note);
        self.append_row(AppendedRow::Audit(entry));
    }
}
