//! The rate limit state of concurrency keys, indexed by when each row is due.

use alloc::collections::{BTreeMap, BTreeSet};

use super::KEY_CLAIM_COST;
use super::small::{AnyTable, Table};
use crate::id::IndexKey;
use crate::state::State;
use crate::state::rows::key_rates::{KeyRate, KeyRateId};
use crate::state::rows::tags::kind;
use crate::time::Timestamp;

#[derive(Debug)]
pub(crate) struct KeyRates {
    rows: Table<KeyRateId, KeyRate>,
    /// The rows by [`KeyRate::due`]. Derived.
    due: BTreeSet<(Timestamp, KeyRateId)>,
}

impl KeyRates {
    pub(crate) fn new(key: IndexKey) -> Self {
        let rows = Table::new(key, |_| kind::KEY_RATE, |out, id, it: &KeyRate| it.put(out, *id));
        Self { rows, due: BTreeSet::new() }
    }

    pub(crate) fn rows(&self) -> &BTreeMap<KeyRateId, KeyRate> {
        &self.rows
    }

    pub(crate) fn table(&self) -> &dyn AnyTable {
        &self.rows
    }

    pub(crate) fn first_due(&self) -> Option<(Timestamp, KeyRateId)> {
        self.due.first().copied()
    }
}

impl State {
    /// Adds, replaces or removes a row. Its namespace pays as much for it as for a claim (P12.10).
    pub(crate) fn put_key_rate(&mut self, id: KeyRateId, row: Option<KeyRate>) {
        let (KeyRates { rows, due }, usage) = (&mut self.key_rates, &mut self.classes.usage);
        if let Some(walk) = &mut self.walk {
            walk.keep_key_rate(id, rows.get(&id));
        }
        if let Some(before) = rows.remove(&id) {
            due.remove(&(before.due(), id));
            usage.subtract(&before.queue, KEY_CLAIM_COST);
        }
        if let Some(row) = row {
            due.insert((row.due(), id));
            usage.add(&row.queue, KEY_CLAIM_COST);
            rows.insert(id, row);
        }
    }
}
