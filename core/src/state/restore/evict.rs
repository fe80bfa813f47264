//! Removes a task of the backup that has a newer row in history. Eviction bypasses `finish`, so it
//! triggers no notification and resolves no dependency.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::spec::codec::put_profile;
use crate::state::index::table::id_hash;
use crate::state::outbox::TaskRow;
use crate::state::rows::dedup::{DedupEntry, SpecTexts};
use crate::state::rows::record::Phase;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Start, State, keys};

/// The child runs and attempts of each record, by slot, since a record does not list them all. No
/// slot is reused while this map is in use.
#[derive(Debug, Default)]
pub(super) struct OwnedRows {
    runs: BTreeMap<Slot, Vec<Slot>>,
    tokens: BTreeMap<Slot, Vec<u64>>,
}

impl OwnedRows {
    pub(super) fn of(state: &State) -> Self {
        let mut owned = Self::default();
        for slot in state.records.slab().slots() {
            if let Some(task) = state.records.parent_of(slot) {
                owned.runs.entry(task.slot).or_default().push(slot);
            }
        }
        let mut next = 0;
        while let Some((token, attempt)) = state.attempts.first_from(next) {
            owned.tokens.entry(attempt.slot).or_default().push(token);
            next = token + 1;
        }
        owned
    }
}

pub(super) fn evict(state: &mut State, task: Option<Slot>, owned: &mut OwnedRows) {
    let Some(task) = task else { return };
    // Handle the task first, because it is freed together with its last run.
    for slot in [task].into_iter().chain(owned.runs.remove(&task).unwrap_or_default()) {
        state.edit(slot).touch();
        state.edit(slot).unlink();
        keys::unindex_debounced(state, slot);
        for token in owned.tokens.remove(&slot).unwrap_or_default() {
            state.release_capacity(token);
            state.attempts.remove(token, &mut state.walk);
        }
        let Some(record) = state.records.require(slot) else { continue };
        let serial = record.serial;
        if !record.is_done() {
            state.edit(slot).set_phase(Phase::Done(TaskStatus::Cancelled));
        }
        state.free_if_stored(slot, serial, u64::MAX);
        state.ids.flush();
    }
    keys::promote_touched_keys(state);
}

/// Adds a finished task to the dedup table. Upholds S9: a resent submit does not run it again.
pub(super) fn record_finished_id(state: &mut State, row: &TaskRow) -> Result<(), &'static str> {
    let view = &row.view;
    let id = id_hash(state.key, view.id.as_bytes());
    let start = match (&view.recurrence, view.at) {
        (Some(rule), _) => Start::Recurring {
            recurrence: Box::new(rule.clone()),
            next: None,
            position: Default::default(),
        },
        (None, Some(at)) => Start::At(at),
        (None, None) => Start::Ready,
    };
    let profile = retain_profile_of(state, view)?;
    let texts = SpecTexts { id: &view.id, name: &view.name, payload: &view.payload };
    let spec = state.spec_hash_of(texts, view.priority, profile, &start);
    state.release_profile(profile);
    let first = state.ids.finished(id).filter(|ended| ended.serial == view.serial);
    state.ids.push(DedupEntry {
        id,
        spec: first.map_or(spec, |first| first.spec),
        serial: view.serial,
        created_at: view.created_at,
        finished_at: view.finished_at.unwrap_or(view.updated_at),
        status: view.status,
        deleted: row.deleted,
        partition: state.partition_of(&view.id),
    });
    state.evict_dedup_entries();
    Ok(())
}

/// Interns a task's profile. The caller must release it.
pub(super) fn retain_profile_of(state: &mut State, view: &TaskView) -> Result<u32, &'static str> {
    let mut bytes = Vec::new();
    put_profile(&mut bytes, &view.profile);
    state.retain_profile(&bytes).map_err(|_| "the task definition cannot be decoded")
}
