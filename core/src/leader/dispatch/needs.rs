//! Seats for runs that require labels, prefer some, or take several slots (P17.8). Labels are compared once
//! for a line and a worker.

use alloc::collections::BTreeMap;

use super::order::Next;
use super::{Floor, Seat};
use crate::id::InstanceId;
use crate::leader::workers::sessions::Sessions;
use crate::spec::Needs;
use crate::time::Timestamp;

/// How long one worker starts nothing else for a large run, before another one tries. Each further one
/// has twice as long, so that in the end one outlasts whatever it runs.
const CLEARING_SECONDS: u64 = 60;

/// A line whose runs have needs.
#[derive(Debug)]
pub(super) struct Choosy {
    needs: Needs,
    /// Who could run them, and how many of the preferred labels each has.
    workers: BTreeMap<InstanceId, usize>,
    /// As of so many arrivals.
    arrivals: u64,
}

impl Choosy {
    pub(super) fn new(needs: &Needs) -> Self {
        Self { needs: needs.clone(), workers: BTreeMap::new(), arrivals: 0 }
    }
}

impl Floor {
    /// Works out who could run what stands in a line, and where they are.
    pub(super) fn know_workers(&mut self, line: usize, sessions: &Sessions) {
        let line = &mut self.lines[line];
        let Some(Choosy { needs, workers, arrivals }) = &mut line.choosy else { return };
        for worker in sessions.arrived_after(core::mem::replace(arrivals, sessions.arrivals())) {
            let instance = worker.hello.instance;
            if line.crews.binary_search(&worker.crew.0).is_ok() && worker.meets(needs) {
                workers.insert(instance, needs.prefer.iter().filter(|it| worker.has(it)).count());
            } else {
                // It may have come back with other labels.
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

    /// Room for the next run of a line. Where a large one finds none, a worker starts nothing else: small
    /// runs would take each slot that comes free.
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

    /// How many slots a run of a line takes.
    pub(super) fn slots(&self, line: usize) -> u32 {
        self.lines[line].choosy.as_ref().map_or(1, |it| it.needs.slots())
    }

    /// Whether any worker meets the needs of a line.
    pub(super) fn has_anybody(&self, line: usize) -> bool {
        self.lines[line].choosy.as_ref().is_none_or(|it| !it.workers.is_empty())
    }

    /// Whether this one does, and has room.
    pub(super) fn fits(&self, seat: Seat, line: usize) -> bool {
        let member = self.member(seat);
        let meets = |it: &Choosy| it.workers.contains_key(&member.instance);
        self.lines[line].choosy.as_ref().is_none_or(meets) && member.free >= self.slots(line)
    }
}
