//! Fills the journal of a manual retry with the rows that `retry` has selected from history.

use alloc::boxed::Box;
use alloc::string::ToString;

use bytes::Bytes;

use super::entries::{forget_entries, record_entry};
use super::events::buffer_event;
use super::history::{append_change, journal_change};
use super::started::report_started;
use crate::id::Slot;
use crate::invariant::Assume;
use crate::state::command::durable::copy::{self, CopiedRow};
use crate::state::{JournalAction, JournalChange, State};

/// Gives the new run of a retry the entries that it reuses (P19.8).
pub(in crate::state) fn copy_journal(state: &mut State, slot: Slot, copy: &[u8]) {
    if copy.is_empty() || !state.records.is_durable(slot) {
        return;
    }
    let mut value = Bytes::new();
    for row in copy::read(copy).ok().assume("a retry's journal was checked").unwrap_or_default() {
        match row {
            CopiedRow::Entry(entry) => record_entry(state, slot, &entry, None),
            CopiedRow::Forget(scope) => forget_entries(state, slot, &scope, None),
            CopiedRow::Event { name, value } => buffer_event(state, slot, &name, value),
            CopiedRow::Started(step) => {
                state.edit(slot).journal(|journal| journal.head.started = Some(Box::new(step)));
                report_started(state, slot, None);
            }
            CopiedRow::KeyRun(run) => {
                state.edit(slot).journal(|journal| journal.head.key_run = Some(run));
                value = run.to_string().into();
            }
        }
    }
    let row = journal_change(state, slot, JournalAction::Copied, None);
    append_change(state, JournalChange { value, ..row });
}
