//! Removes a task of the backup that has a newer row in history. Eviction bypasses `finish`, so it
//! triggers no notification and resolves no dependency.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::InstanceId;
use crate::spec::codec::put_profile;
use crate::state::index::table::id_hash;
use crate::state::outbox::TaskRow;
use crate::state::rows::dedup::DedupEntry;
use crate::state::rows::record::{Phase, flag};
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Start, State};

/// The child runs and attempts of each record, by slot, since a record does not list them all. No
/// slot is reused while this map is in use.
#[derive(Debug, Default)]
pub(super) struct OwnedRows {
    runs: BTreeMap<u32, Vec<u32>>,
    tokens: BTreeMap<u32, Vec<u64>>,
}

impl OwnedRows {
    pub(super) fn of(state: &State) -> Self {
        let mut owned = Self::default();
        for slot in 0..state.slab.end() {
            if let Some(task) = state.parent_of(slot) {
                owned.runs.entry(task.slot.0).or_default().push(slot);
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

impl State {
    pub(super) fn evict(&mut self, task: Option<u32>, owned: &mut OwnedRows) {
        let Some(task) = task else { return };
        // Handle the task first, because it is freed together with its last run.
        for slot in [task].into_iter().chain(owned.runs.remove(&task).unwrap_or_default()) {
            self.touch(slot);
            self.unlink(slot);
            self.unindex_debounced(slot);
            for token in owned.tokens.remove(&slot).unwrap_or_default() {
                self.drop_open(token);
                self.drop_attempt(token);
            }
            let Some(record) = self.slab.get_mut(slot) else { continue };
            if !record.is_done() {
                record.phase = Phase::Done(TaskStatus::Cancelled);
                self.backlog.add_record(record.body.bytes().len() as u64);
                self.live_tasks -= u64::from(!record.has(flag::RUN));
            }
            let serial = record.serial;
            self.free_if_stored(slot, serial, u64::MAX);
            self.ids.flush();
        }
        self.promote_touched_keys();
    }

    fn drop_open(&mut self, token: u64) {
        let Some(attempt) = self.attempts.take_open(token) else { return };
        if let Some(class) = self.class_at(attempt.slot)
            && attempt.instance != InstanceId::SCHEDULER
        {
            self.classes.closed(class);
        }
        if let Some(member) = self.keyed_run(attempt.slot) {
            self.classes.keys.closed(member);
        }
        let row = self.digest.attempt(token, &attempt);
        self.digest.subtract(row);
        if let Some(instance) = self.instances.get_mut(attempt.instance) {
            instance.open -= 1;
            instance.attempts -= 1;
        }
    }

    /// Adds a finished task to the dedup table. Upholds S9: a resent submit does not run it again.
    pub(super) fn record_finished_id(&mut self, row: &TaskRow) -> Result<(), &'static str> {
        let view = &row.view;
        let id = id_hash(self.key, view.id.as_bytes());
        let start = match (&view.recurrence, view.at) {
            (Some(rule), _) => Start::Recurring { recurrence: Box::new(rule.clone()), next: None },
            (None, Some(at)) => Start::At(at),
            (None, None) => Start::Ready,
        };
        let profile = self.retain_profile_of(view)?;
        let texts = (&*view.id, &*view.name, &*view.payload);
        let spec = self.spec_hash_of(texts, view.priority, profile, &start);
        self.release_profile(profile);
        let first = self.ids.finished(id).filter(|ended| ended.serial == view.serial);
        self.push_dedup_entry(DedupEntry {
            id,
            spec: first.map_or(spec, |first| first.spec),
            serial: view.serial,
            created_at: view.created_at,
            finished_at: view.finished_at.unwrap_or(view.updated_at),
            status: view.status,
            deleted: row.deleted,
            partition: self.partition_of(&view.id),
        });
        self.evict_dedup_entries();
        Ok(())
    }

    pub(super) fn push_dedup_entry(&mut self, ended: DedupEntry) {
        let number = self.ids.push(ended);
        let row = self.digest.dedup_entry(number, &ended);
        self.digest.add(row);
    }

    /// Interns a task's profile. The caller must release it.
    pub(super) fn retain_profile_of(&mut self, view: &TaskView) -> Result<u32, &'static str> {
        let mut bytes = Vec::new();
        put_profile(&mut bytes, &view.profile);
        self.profiles
            .retain(&bytes, &mut self.classes)
            .map_err(|_| "the task definition cannot be decoded")
    }
}
