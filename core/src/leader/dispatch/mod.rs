//! Decides which ready run gets which free worker slot. It does not change the replicated state.
//!
//! Runs of all classes (a queue, a type and any worker requirements) are taken by priority and then
//! by age. A class without a free slot never blocks another. To prevent starvation, every 17th
//! start of a worker group goes to the oldest run that the group serves. A global count might never
//! reach some groups, and a count per worker would miss short-lived workers.

mod begin;
pub(super) mod dispatcher;
mod needs;
pub mod order;
mod refresh;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use self::needs::EligibleWorkers;
use super::workers::groups::{Capabilities, WorkerGroupId};
use super::workers::sessions::Sessions;
use crate::id::{InstanceId, RecordRef, SessionId};
use crate::spec::{WorkerRequirements, steps};
use crate::state::{KeyId, ReadyQueue, State};
use crate::time::{Instant, Timestamp};
use order::{Candidate, DispatchOrder};

/// One in this many starts of a group is chosen by age alone. It is prime because a queue with a
/// limit of 1 can alternate with others, and every 16th start would then find that queue full.
const BY_AGE_EVERY: u32 = 17;
/// The cache of classes is cleared once it holds this many stale entries.
const STALE_CLASSES_MAX: usize = 20_000;

/// The assignment of a ready run to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pairing {
    pub target: RecordRef,
    pub attempt: u16,
    pub instance: InstanceId,
    pub slots: u32,
    /// The run's concurrency key and its sequence number in the ready queue.
    pub key_position: Option<(KeyId, u64)>,
}

/// The free worker slots during a plan, from which each assignment is subtracted. It also caches,
/// from plan to plan, which worker groups serve each class.
#[derive(Debug, Default)]
pub struct SlotPool {
    groups: Vec<GroupSlots>,
    /// The number of worker groups ever formed, as of the last refresh.
    formed: u64,
    classes: Vec<ClassWorkers>,
    /// Indexes into `classes` by queue and type, for runs that do not exist yet.
    by_name: BTreeMap<Box<str>, BTreeMap<Box<str>, usize>>,
    /// The latest lookup by name. Neighbouring tasks of a batch usually share a class.
    last: usize,
    /// Indexes into `classes` by class id, each with its `generation` to detect a reused id.
    by_class: Vec<(u64, usize)>,
    /// The position of each worker that has a free slot. Built only when a run has requirements.
    positions: BTreeMap<InstanceId, WorkerIndex>,
    /// For each class, a run that goes first because it was chosen by age but did not fit.
    owed: BTreeMap<usize, RecordRef>,
    /// The workers whose slots the last plan took. The next refresh recounts them.
    taken: Vec<(SessionId, WorkerGroupId)>,
    /// No worker in the pool becomes unresponsive before this time. `None` forces a full refresh.
    valid_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct GroupSlots {
    capabilities: Arc<Capabilities>,
    /// The group's workers that have a free slot, sorted by session id.
    members: Vec<WorkerSlots>,
    free: u32,
    starts: u32,
    /// The round-robin position in `members`, which spreads runs evenly.
    next_member: usize,
    /// Ready runs may still need these slots, so new runs do not get them.
    wanted: bool,
}

#[derive(Debug)]
struct WorkerSlots {
    session: SessionId,
    instance: InstanceId,
    free: u32,
    /// The worker is listed in `SlotPool::taken`.
    taken: bool,
}

/// The worker groups that serve one class.
#[derive(Debug)]
struct ClassWorkers {
    queue: Box<str>,
    kind: Box<str>,
    /// Group indexes in ascending order.
    groups: Vec<usize>,
    /// Set if the class has requirements that only some workers of these groups meet.
    eligible: Option<EligibleWorkers>,
}

#[derive(Clone, Copy, Debug)]
struct WorkerIndex {
    group: usize,
    member: usize,
}

impl SlotPool {
    pub fn is_full(&self) -> bool {
        self.groups.iter().all(|group| group.free == 0)
    }

    /// Takes a slot that no ready run may need, for a run that does not exist yet (P2.2).
    pub fn take_unwanted(&mut self, queue: &str, kind: &str) -> Option<InstanceId> {
        let line = self.class_by_name(queue, kind);
        self.any_worker(line, true).map(|worker| self.take(worker, 1))
    }

    /// Marks the slots that the state's ready runs may need.
    pub fn mark_wanted(&mut self, at: Timestamp, state: &State) {
        for line in state.startable_queues(at) {
            if let Some(served) = self.class_of(state, &line) {
                self.want_in(served);
            }
        }
    }

    pub fn want(&mut self, queue: &str, kind: &str) {
        let line = self.class_by_name(queue, kind);
        self.want_in(line);
    }

    pub fn want_all(&mut self) {
        for group in &mut self.groups {
            group.wanted = true;
        }
    }

    fn want_in(&mut self, line: usize) {
        for &group in &self.classes[line].groups {
            self.groups[group].wanted = true;
        }
    }

    /// The index of a ready queue's class. Names are compared only on the first lookup.
    fn class_of(&mut self, state: &State, line: &ReadyQueue) -> Option<usize> {
        let number = line.class.0 as usize;
        if let Some(&(born, known)) = self.by_class.get(number)
            && born == line.generation
        {
            return Some(known);
        }
        let (queue, kind, needs) = state.names_of(line.class)?;
        // Workers never get these runs. Their steps have classes of their own.
        if kind == steps::KIND || needs.broadcast {
            return None;
        }
        let mut served = self.class_by_name(queue, kind);
        if *needs != WorkerRequirements::default() {
            let (groups, eligible) =
                (self.classes[served].groups.clone(), Some(EligibleWorkers::new(needs)));
            served = self.classes.len();
            self.classes.push(ClassWorkers {
                queue: queue.into(),
                kind: kind.into(),
                groups,
                eligible,
            });
        }
        if self.by_class.len() <= number {
            self.by_class.resize(number + 1, (0, 0));
        }
        self.by_class[number] = (line.generation, served);
        Some(served)
    }

    fn class_by_name(&mut self, queue: &str, kind: &str) -> usize {
        let is = |line: &ClassWorkers| *line.queue == *queue && *line.kind == *kind;
        if self.classes.get(self.last).is_some_and(is) {
            return self.last;
        }
        let known = self.by_name.get(queue).and_then(|kinds| kinds.get(kind));
        self.last = match known {
            Some(known) => *known,
            None => {
                let groups = self.groups.iter().enumerate();
                let groups = groups.filter(|(_, group)| group.capabilities.serves(queue, kind));
                let groups = groups.map(|(number, _)| number).collect();
                let line = self.classes.len();
                self.classes.push(ClassWorkers {
                    queue: queue.into(),
                    kind: kind.into(),
                    groups,
                    eligible: None,
                });
                self.by_name.entry(queue.into()).or_default().insert(kind.into(), line);
                line
            }
        };
        self.last
    }

    fn has_free_slot(&self, line: usize) -> bool {
        self.classes[line].groups.iter().any(|&group| self.groups[group].free > 0)
    }

    /// A worker with a free slot for a run without requirements.
    fn any_worker(&self, line: usize, unwanted: bool) -> Option<WorkerIndex> {
        let free = self.classes[line].groups.iter().copied().filter(|&group| {
            let group = &self.groups[group];
            group.free > 0 && !(unwanted && group.wanted)
        });
        // Prefer the group with the most free slots per worker, and the first on a tie.
        let number = free.reduce(|a, b| {
            let (one, other) = (&self.groups[a], &self.groups[b]);
            let more = u64::from(other.free) * one.members.len() as u64
                > u64::from(one.free) * other.members.len() as u64;
            if more { b } else { a }
        })?;
        let group = &self.groups[number];
        let len = group.members.len();
        let mut places = (0..len).map(|step| (group.next_member + step) % len);
        let member = places.find(|&place| group.members[place].free > 0)?;
        Some(WorkerIndex { group: number, member })
    }

    fn member(&self, worker: WorkerIndex) -> &WorkerSlots {
        &self.groups[worker.group].members[worker.member]
    }

    fn take(&mut self, worker: WorkerIndex, slots: u32) -> InstanceId {
        let group = &mut self.groups[worker.group];
        (group.next_member, group.free) = (worker.member + 1, group.free - slots);
        let member = &mut group.members[worker.member];
        member.free -= slots;
        if !core::mem::replace(&mut member.taken, true) {
            self.taken.push((member.session, WorkerGroupId(worker.group)));
        }
        member.instance
    }

    /// Assigns slots to a ready run. Only such starts count towards [`BY_AGE_EVERY`], because a run
    /// that never queued has overtaken no other.
    fn start(&mut self, worker: WorkerIndex, next: &Candidate) -> Pairing {
        let starts = &mut self.groups[worker.group].starts;
        *starts = starts.wrapping_add(1);
        let slots = self.slots(next.served);
        Pairing {
            target: next.run.target,
            attempt: next.run.attempt,
            instance: self.take(worker, slots),
            slots,
            key_position: next.run.key.map(|key| (key, next.run.sequence)),
        }
    }

    /// The oldest run that this worker can take, if its group's next start is chosen by age.
    /// Upholds L12.
    fn by_age(&mut self, worker: WorkerIndex, order: &mut DispatchOrder<'_>) -> Option<Candidate> {
        if !self.groups[worker.group].starts.wrapping_add(1).is_multiple_of(BY_AGE_EVERY) {
            return None;
        }
        let oldest = order.oldest(|line| {
            self.classes[line].groups.contains(&worker.group)
                && self.has_eligible_worker(line)
                && !self.owed.contains_key(&line)
        })?;
        if self.fits(worker, oldest.served) {
            return Some(oldest);
        }
        self.owed.insert(oldest.served, oldest.run.target);
        order.oldest(|line| {
            self.classes[line].groups.contains(&worker.group) && self.fits(worker, line)
        })
    }
}

/// Pairs at most `max` ready runs with free slots. The flag tells whether every possible pairing
/// was made, in which case no ready run needs the remaining slots.
pub fn pair(
    at: Timestamp,
    state: &State,
    (pool, sessions): (&mut SlotPool, &Sessions),
    max: usize,
) -> (Vec<Pairing>, bool) {
    let mut pairings = Vec::new();
    if pool.is_full() {
        return (pairings, true);
    }
    let mut order = DispatchOrder::of(state, at, |line| {
        let line = pool.class_of(state, line).filter(|line| pool.has_free_slot(*line))?;
        pool.update_eligible(line, sessions);
        Some(line)
    });
    pool.owed.retain(|_, run| state.is_ready(*run));
    for (line, run) in pool.owed.clone() {
        if let Some(next) = order.oldest(|other| other == line).filter(|it| it.run.target == run)
            && let Some(worker) = pool.choose_worker(&next, at)
        {
            order.take(&next);
            pairings.push(pool.start(worker, &next));
        }
    }
    while let Some(first) = order.first() {
        if pairings.len() >= max {
            return (pairings, false);
        }
        let Some(worker) = pool.choose_worker(&first, at) else { continue };
        let next = pool.by_age(worker, &mut order).unwrap_or(first);
        order.take(&next);
        order.advance(&first, &next);
        pairings.push(pool.start(worker, &next));
    }
    (pairings, true)
}
