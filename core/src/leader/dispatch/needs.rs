//! Chooses workers for runs that require or prefer labels, or need several slots (P17.8). Labels
//! are compared only once for each class and worker.

use alloc::collections::BTreeMap;

use super::order::Next;
use super::{Floor, Seat};
use crate::id::InstanceId;
use crate::leader::workers::sessions::Sessions;
use crate::spec::Needs;
use crate::time::Timestamp;

/// How long one worker is kept clear for a large run before the next one is tried. The time doubles
/// for each worker, so that eventually it outlasts any running attempt.
const CLEARING_SECONDS: u64 = 60;

/// The workers that meet the requirements of one class.
#[derive(Debug)]
pub(super) struct Choosy {
    needs: Needs,
    /// Each eligible worker, with the number of preferred labels that it has.
    workers: BTreeMap<InstanceId, usize>,
    /// The number of worker arrivals that are already checked.
    arrivals: u64,
}

impl Choosy {
    pub(super) fn new(needs: &Needs) -> Self {
        Self { needs: needs.clone(), workers: BTreeMap::new(), arrivals: 0 }
    }
}

impl Floor {
    pub(super) fn know_workers(&mut self, line: usize, sessions: &Sessions) {
        let line = &mut self.lines[line];
        let Some(Choosy { needs, workers, arrivals }) = &mut line.choosy else { return };
        for worker in sessions.arrived_after(core::mem::replace(arrivals, sessions.arrivals())) {
            let instance = worker.hello.instance;
            if line.crews.binary_search(&worker.crew.0).is_ok() && worker.meets(needs) {
                workers.insert(instance, needs.prefer.iter().filter(|it| worker.has(it)).count());
            } else {
                // The worker may have reconnected with different labels.
                workers.remove(&instance);
            }
        }
        workers.retain(|worker, _| sessions.of(*worker).is_some());
        if self.seats.is_empty() {
            for (crew, held) in self.crews.iter().enumerate() {
                let members = held.members.iter().enumerate();
                self.seats.extend(members.map(|(member, it)| (it.instance, Seat { crew, member })));
            }
        }
    }

    /// A worker with enough free slots for `next`. If there is none, one worker is kept clear,
    /// because small runs would otherwise take every slot that frees up.
    pub(super) fn seat(&mut self, next: &Next, at: Timestamp) -> Option<Seat> {
        let line = next.served;
        let Some(Choosy { needs, workers, .. }) = &self.lines[line].choosy else {
            return self.any_seat(line, false);
        };
        let here =
            workers.iter().filter_map(|(worker, liked)| Some((*self.seats.get(worker)?, liked)));
        let roomy = here.filter(|(seat, _)| self.member(*seat).free >= needs.slots());
        if let Some((seat, _)) = roomy.max_by_key(|&(seat, liked)| (liked, self.member(seat).free))
        {
            return Some(seat);
        }
        let turn = (1 + at.since(next.run.since).as_secs() / CLEARING_SECONDS).ilog2();
        let cleared = *self.seats.get(workers.keys().cycle().nth(turn as usize)?)?;
        self.take(cleared, self.member(cleared).free);
        None
    }

    pub(super) fn slots(&self, line: usize) -> u32 {
        self.lines[line].choosy.as_ref().map_or(1, |it| it.needs.slots())
    }

    pub(super) fn has_anybody(&self, line: usize) -> bool {
        self.lines[line].choosy.as_ref().is_none_or(|it| !it.workers.is_empty())
    }

    /// Whether this worker meets the requirements of the class and has enough free slots.
    pub(super) fn fits(&self, seat: Seat, line: usize) -> bool {
        let member = self.member(seat);
        let meets = |it: &Choosy| it.workers.contains_key(&member.instance);
        self.lines[line].choosy.as_ref().is_none_or(meets) && member.free >= self.slots(line)
    }
}
