//! The audit and wait entries by change number, until history has stored them.

use alloc::collections::BTreeMap;

use super::RunningSnapshot;
use super::small::{AnyTable, Table};
use crate::id::IndexKey;
use crate::invariant::Assume;
use crate::state::rows::appended::AppendedRow;

#[derive(Debug)]
pub(crate) struct AppendedRows {
    entries: Table<u64, AppendedRow>,
    /// The size of the entries' variable parts.
    bytes: u64,
}

impl AppendedRows {
    pub(crate) fn new(key: IndexKey) -> Self {
        let entries = Table::new(key, AppendedRow::kind, |out, number, it| it.put(out, *number));
        Self { entries, bytes: 0 }
    }

    pub(crate) fn entries(&self) -> &BTreeMap<u64, AppendedRow> {
        &self.entries
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn sum(&self) -> u128 {
        self.entries.sum()
    }

    pub(crate) fn insert(&mut self, number: u64, entry: AppendedRow) {
        self.bytes += entry.bytes();
        self.entries.insert(number, entry);
    }

    /// Removes the oldest entry, which has this number.
    pub(crate) fn remove(&mut self, number: u64, walk: &mut RunningSnapshot) {
        let removed = self.entries.remove(&number);
        let Some(entry) = removed.assume("the outbox refers to an appended row") else { return };
        if let Some(walk) = walk {
            walk.keep_appended_row(number, &entry);
        }
        self.bytes -= entry.bytes();
    }
}
