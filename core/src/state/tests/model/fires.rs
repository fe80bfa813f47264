//! Fire times and the creation of runs in the reference model.

use super::{ModelPhase, ModelRecord, ReferenceModel};
use crate::id::InstanceId;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Fire, Refusal, Rerun};

impl ReferenceModel {
    pub(super) fn fire(&mut self, fire: &Fire<'_>) -> Result<Applied, Refusal> {
        let serial = self.find(fire.target)?;
        let task = &self.records[&serial];
        if task.overlap.is_none() {
            return Err(Refusal::Malformed);
        }
        if matches!(task.phase, ModelPhase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if task.paused || self.pauses.contains("") {
            return Err(Refusal::Paused);
        }
        let planned = fire.revision == task.revision && task.next == Some(fire.fire_time);
        let later = fire.next.is_none_or(|next| next > fire.fire_time);
        if !planned || !later || fire.fire_time > self.at {
            return Err(Refusal::Stale);
        }
        let skip = fire.skip.is_some() || self.overlaps(serial);
        self.at_mut(serial).next = fire.next;
        Ok(self.run(serial, None, skip, fire.open))
    }

    /// Creates a child run. `rerun` is set for a manual one.
    pub(super) fn run(
        &mut self,
        parent: u64,
        rerun: Option<Rerun<'_>>,
        skip: bool,
        open: Option<InstanceId>,
    ) -> Applied {
        let own = rerun.and_then(|rerun| rerun.payload);
        let slot = self.lowest_slot();
        let task = self.at_mut(parent);
        task.runs += 1;
        let child = ModelRecord {
            slot,
            parent: Some(parent),
            number: task.runs,
            is_manual: rerun.is_some(),
            concurrent: rerun.is_some_and(|rerun| rerun.concurrent),
            own_payload: own.is_some(),
            payload: own.map_or_else(|| task.payload.clone(), Into::into),
            paused: false,
            overlap: None,
            next: None,
            backfill: None,
            deleted: false,
            id_released: false,
            ..task.clone()
        };
        let serial = self.insert(child);
        if skip {
            self.finish(serial, TaskStatus::Skipped);
            return Applied::Fired { run: None, opened: None };
        }
        let opened = self.ready(serial, open);
        if !self.records[&serial].concurrent {
            self.displace_earlier_runs(parent, serial);
        }
        Applied::Fired { run: Some(self.reference(serial)), opened }
    }
}
