//! Chooses workers for runs that require or prefer labels, or need several slots (P17.8). Labels
//! are compared only once for each class and worker.

use alloc::collections::BTreeMap;

use super::order::Candidate;
use super::{SlotPool, WorkerIndex};
use crate::id::InstanceId;
use crate::leader::workers::sessions::Sessions;
use crate::spec::WorkerRequirements;
use crate::time::Timestamp;

/// How long one worker is kept clear for a large run before the next one is tried. The time doubles
/// for each worker, so that eventually it outlasts any running attempt.
const CLEARING_SECONDS: u64 = 60;

/// The workers that meet the requirements of one class.
#[derive(Debug)]
pub(super) struct EligibleWorkers {
    needs: WorkerRequirements,
    /// Each eligible worker, with the number of preferred labels that it has.
    workers: BTreeMap<InstanceId, usize>,
    /// The number of worker arrivals that are already checked.
    arrivals: u64,
}

impl EligibleWorkers {
    pub(super) fn new(needs: &WorkerRequirements) -> Self {
        Self { needs: needs.clone(), workers: BTreeMap::new(), arrivals: 0 }
    }
}

impl SlotPool {
    pub(super) fn update_eligible(&mut self, line: usize, sessions: &Sessions) {
        let line = &mut self.classes[line];
        let Some(EligibleWorkers { needs, workers, arrivals }) = &mut line.eligible else { return };
        for worker in sessions.arrived_after(core::mem::replace(arrivals, sessions.arrivals())) {
            let instance = worker.hello.instance;
            if line.groups.binary_search(&worker.group.0).is_ok() && worker.meets(needs) {
                workers.insert(
                    instance,
                    needs.prefer.iter().filter(|it| worker.has_label(it)).count(),
                );
            } else {
                // The worker may have reconnected with different labels.
                workers.remove(&instance);
            }
        }
        workers.retain(|worker, _| sessions.id_of(*worker).is_some());
        if self.positions.is_empty() {
            for (group, held) in self.groups.iter().enumerate() {
                let members = held.members.iter().enumerate();
                self.positions.extend(
                    members.map(|(member, it)| (it.instance, WorkerIndex { group, member })),
                );
            }
        }
    }

    /// A worker with enough free slots for `next`. If there is none, one worker is kept clear,
    /// because small runs would otherwise take every slot that frees up.
    pub(super) fn choose_worker(&mut self, next: &Candidate, at: Timestamp) -> Option<WorkerIndex> {
        let line = next.served;
        let Some(EligibleWorkers { needs, workers, .. }) = &self.classes[line].eligible else {
            return self.any_worker(line, false);
        };
        let present = workers
            .iter()
            .filter_map(|(worker, preferred)| Some((*self.positions.get(worker)?, preferred)));
        let large_enough = present.filter(|(seat, _)| self.member(*seat).free >= needs.slots());
        if let Some((seat, _)) =
            large_enough.max_by_key(|&(seat, preferred)| (preferred, self.member(seat).free))
        {
            return Some(seat);
        }
        let turn = (1 + at.since(next.run.since).as_secs() / CLEARING_SECONDS).ilog2();
        let cleared = *self.positions.get(workers.keys().cycle().nth(turn as usize)?)?;
        self.take(cleared, self.member(cleared).free);
        None
    }

    pub(super) fn slots(&self, line: usize) -> u32 {
        self.classes[line].eligible.as_ref().map_or(1, |it| it.needs.slots())
    }

    pub(super) fn has_eligible_worker(&self, line: usize) -> bool {
        self.classes[line].eligible.as_ref().is_none_or(|it| !it.workers.is_empty())
    }

    /// Whether this worker meets the requirements of the class and has enough free slots.
    pub(super) fn fits(&self, seat: WorkerIndex, line: usize) -> bool {
        let member = self.member(seat);
        let meets = |it: &EligibleWorkers| it.workers.contains_key(&member.instance);
        self.classes[line].eligible.as_ref().is_none_or(meets) && member.free >= self.slots(line)
    }
}
