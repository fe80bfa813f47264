//! Models the step that has started but not succeeded (P19.11). S118 finds it in each assignment.

use dtask_core::id::Token;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry};
use dtask_core::state::JournalAction;

use super::Ledger;
use super::journals::is_inside;

impl Ledger {
    /// Applies the entries of a write, except a new start, to the run's started step.
    pub(super) fn end_started_step(&mut self, run: u64, entries: &[JournalEntry], token: Token) {
        let (journal, Some(new)) = (self.journal(run), entries.first()) else { return };
        let has_used_key = journal.started.as_ref().is_some_and(|started| {
            *started.name == *"#started" && started.value == new.name.as_bytes()
        });
        let is_child = self.records[&self.task_of(run)].id.contains("~child.");
        if has_used_key && (is_child || !self.family(run).undos.is_empty()) {
            self.expect_started_step(run, Some(token));
        }
        let journal = self.journal(run);
        let was_reset = journal.entries.contains_key(&new.name);
        journal.started.take_if(|started| {
            let step = String::from_utf8_lossy(&started.value);
            let has_failed = *new.name == *step && new.state == EntryState::Failed;
            !(was_reset || has_failed || is_inside(&new.name, &step))
        });
    }

    /// Expects the row of the run's started step, if it has one.
    pub(super) fn expect_started_step(&mut self, run: u64, token: Option<Token>) {
        let journal = self.records.get(&run).map(|it| &it.flow.journal);
        let Some(entry) = journal.and_then(|it| it.started.clone()) else { return };
        let step = String::from_utf8_lossy(&entry.value);
        let is_first = token.is_some() && !self.records[&run].has_entries();
        let payload_hash = is_first.then(|| self.payload_hash_of(run) >> 1);
        let row =
            self.expect_row(run, token, JournalAction::Started, (&step, Some(EntryKind::Step)));
        (row.identity, row.payload_hash) = (entry.identity, payload_hash);
        row.value = if *entry.name == *"#started" { "key" } else { "" }.into();
    }
}
