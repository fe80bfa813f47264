//! The claims of unique keys, indexed by their expiry.

use alloc::collections::{BTreeMap, BTreeSet};

use super::small::{AnyTable, Table};
use crate::id::IndexKey;
use crate::limits;
use crate::state::State;
use crate::state::index::usage::Cost;
use crate::state::rows::claims::{Claim, ClaimId};
use crate::state::rows::tags::kind;
use crate::time::Timestamp;

/// The charge for a claim of a key against the quota of its task's namespace (P12.10).
pub(crate) const KEY_CLAIM_COST: Cost = Cost { bytes: limits::RECORD_COST, result_bytes: 0 };

#[derive(Debug)]
pub(crate) struct Claims {
    rows: Table<ClaimId, Claim>,
    /// The claims of keys, by expiry. Derived.
    keys: BTreeSet<(Timestamp, ClaimId)>,
    /// The claims of answers, by expiry. Derived.
    answers: BTreeSet<(Timestamp, ClaimId)>,
}

impl Claims {
    pub(crate) fn new(key: IndexKey) -> Self {
        let rows = Table::new(key, |_| kind::CLAIM, |out, id, it: &Claim| it.put(out, *id));
        Self { rows, keys: BTreeSet::new(), answers: BTreeSet::new() }
    }

    pub(crate) fn rows(&self) -> &BTreeMap<ClaimId, Claim> {
        &self.rows
    }

    pub(crate) fn table(&self) -> &dyn AnyTable {
        &self.rows
    }

    pub(crate) fn keys_len(&self) -> usize {
        self.keys.len()
    }

    /// A claim that has expired at `at`, or the oldest answer if there are too many.
    pub(crate) fn next_to_remove(&self, at: Timestamp) -> Option<ClaimId> {
        let is_over = self.answers.len() > limits::UNIQUE_ANSWERS_MAX;
        let answer = self.answers.first().filter(|(until, _)| is_over || *until <= at);
        answer.or(self.keys.first().filter(|(until, _)| *until <= at)).map(|(_, id)| *id)
    }
}

impl State {
    /// Adds, replaces or removes a claim.
    pub(crate) fn set_claim(&mut self, id: ClaimId, claim: Option<Claim>) {
        let (Claims { rows, keys, answers }, usage) = (&mut self.claims, &mut self.classes.usage);
        if let Some(walk) = &mut self.walk {
            walk.keep_claim(id, rows.get(&id));
        }
        let is_key = matches!(id, ClaimId::Key(_));
        let by_expiry = if is_key { keys } else { answers };
        if let Some(before) = rows.remove(&id) {
            by_expiry.remove(&(before.until, id));
            if is_key {
                usage.subtract(&before.task, KEY_CLAIM_COST);
            }
        }
        if let Some(claim) = claim {
            by_expiry.insert((claim.until, id));
            if is_key {
                usage.add(&claim.task, KEY_CLAIM_COST);
            }
            rows.insert(id, claim);
        }
    }
}
