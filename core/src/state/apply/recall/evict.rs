//! Removes a task of the backup that has a newer row in history. Eviction bypasses `finish`, so it
//! triggers no notification and resolves no dependency.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::InstanceId;
use crate::spec::codec::put_profile;
use crate::state::index::table::id_hash;
use crate::state::outbox::TaskRow;
use crate::state::rows::ended::Ended;
use crate::state::rows::record::{Phase, flag};
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Start, State};

/// The child runs and attempts of each record, by slot, since a record does not list them all. No
/// slot is reused while this map is in use.
#[derive(Debug, Default)]
pub(super) struct Remains {
    runs: BTreeMap<u32, Vec<u32>>,
    tokens: BTreeMap<u32, Vec<u64>>,
}

impl Remains {
    pub(super) fn of(state: &State) -> Self {
        let mut remains = Self::default();
        for slot in 0..state.slab.end() {
            if let Some(task) = state.parent_of(slot) {
                remains.runs.entry(task.slot.0).or_default().push(slot);
            }
        }
        let mut next = 0;
        while let Some((token, attempt)) = state.attempts.from(next) {
            remains.tokens.entry(attempt.slot).or_default().push(token);
            next = token + 1;
        }
        remains
    }
}

impl State {
    /// Removes a task with its runs and attempts.
    pub(super) fn evict(&mut self, task: Option<u32>, remains: &mut Remains) {
        let Some(task) = task else { return };
        // Handle the task first, because it is freed together with its last run.
        for slot in [task].into_iter().chain(remains.runs.remove(&task).unwrap_or_default()) {
            self.touch(slot);
            self.unlink(slot);
            for token in remains.tokens.remove(&slot).unwrap_or_default() {
                self.drop_open(token);
                self.drop_attempt(token);
            }
            let Some(record) = self.slab.at_mut(slot) else { continue };
            if !record.is_done() {
                record.phase = Phase::Done(TaskStatus::Cancelled);
                self.pinned.add_record(record.body.bytes().len() as u64);
                self.live_tasks -= u64::from(!record.has(flag::RUN));
            }
            let serial = record.serial;
            self.free_if_stored(slot, serial, u64::MAX);
            self.ids.settle();
        }
        self.settle_keys();
    }

    fn drop_open(&mut self, token: u64) {
        let Some(attempt) = self.attempts.take_open(token) else { return };
        if let Some(class) = self.class_at(attempt.slot)
            && attempt.instance != InstanceId::SCHEDULER
        {
            self.classes.closed(class);
        }
        if let Some(member) = self.keyed(attempt.slot) {
            self.classes.keys.closed(member.key, attempt.slot);
        }
        let row = self.digest.attempt(token, &attempt);
        self.digest.subtract(row);
        if let Some(instance) = self.instances.at_mut(attempt.instance) {
            instance.open -= 1;
            instance.held -= 1;
        }
    }

    /// Adds a finished task to the dedup table. Upholds S9: a resent submit does not run it again.
    pub(super) fn note_end(&mut self, row: &TaskRow) -> Result<(), &'static str> {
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
        let first = self.ids.ended(id).filter(|ended| ended.serial == view.serial);
        self.push_ended(Ended {
            id,
            spec: first.map_or(spec, |first| first.spec),
            serial: view.serial,
            created_at: view.created_at,
            ended_at: view.finished_at.unwrap_or(view.updated_at),
            status: view.status,
            deleted: row.deleted,
        });
        self.forget_ended();
        Ok(())
    }

    pub(super) fn push_ended(&mut self, ended: Ended) {
        let number = self.ids.push(ended);
        let row = self.digest.ended(number, &ended);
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
