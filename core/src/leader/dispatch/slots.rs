//! The free slots of each worker and worker group. A plan subtracts its assignments from them, and
//! the next refresh recounts only the workers that changed.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use slab::Slab;

use super::ids::{GroupId, LabelHash, WorkerId, remove_from};
use super::turns::{LastTurns, Turn};
use crate::change_list::ChangeList;
use crate::id::{InstanceId, SessionId};
use crate::leader::workers::groups::Capabilities;
use crate::leader::workers::sessions::{Sessions, WorkerSession};
use crate::seeded_bugs::Bug;
use crate::spec::conditions::WORKER_LABEL;
use crate::time::Instant;

/// All connected workers, including those that cannot take a run now.
#[derive(Debug, Default)]
pub(super) struct SlotTable {
    workers: Slab<Worker>,
    by_session: BTreeMap<SessionId, WorkerId>,
    by_label: BTreeMap<LabelHash, BTreeSet<WorkerId>>,
    groups: Vec<Group>,
    free: u64,
    /// The sessions that the next refresh recounts, apart from those that `Sessions` reports.
    recount: Vec<SessionId>,
    /// When each worker with free slots becomes unresponsive. A time may be too early.
    silences: BinaryHeap<Reverse<(Instant, SessionId)>>,
    worker_changes: ChangeList,
    group_changes: ChangeList,
}

#[derive(Debug)]
pub(super) struct Worker {
    pub(super) session: SessionId,
    pub(super) instance: InstanceId,
    pub(super) group: GroupId,
    pub(super) labels: Box<[LabelHash]>,
    pub(super) free: u32,
    /// Tells this session from a later one with the same id.
    arrival: u64,
    /// The worker is listed in `SlotTable::silences`.
    is_timed: bool,
    turns: LastTurns,
}

#[derive(Debug, Default)]
struct Group {
    /// `None` while the group has no workers.
    offer: Option<Arc<Capabilities>>,
    workers: BTreeSet<WorkerId>,
    /// The workers that had a free slot when the plan began, sorted by session id.
    members: Vec<u32>,
    /// The round-robin position in `members`, which spreads runs evenly.
    next_member: usize,
    free: u32,
    /// How many ready runs the group has started. A group that reuses the id continues the count,
    /// so that short-lived workers also reach a start by age.
    starts: u32,
    /// The latest turns of any member. A new worker continues from them, because short-lived
    /// workers would otherwise all serve the queue with the oldest run.
    turns: LastTurns,
}

/// A change that a refresh found, which other indexes must follow.
#[derive(Debug)]
pub(super) enum SlotEvent {
    GroupFormed(GroupId, Arc<Capabilities>),
    GroupEnded(GroupId),
    Arrived(WorkerId),
    /// The worker had no free slot, and now has one.
    Freed(WorkerId),
}

/// A group's free slots per member. Values compare as fractions.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreeShare {
    free: u64,
    members: u64,
}

impl SlotTable {
    pub(super) fn refresh(&mut self, now: Instant, sessions: &mut Sessions) -> Vec<SlotEvent> {
        let mut changed = core::mem::take(&mut self.recount);
        changed.extend(core::iter::from_fn(|| sessions.next_changed()));
        while let Some(&Reverse((_, id))) = self.silences.peek().filter(|it| it.0.0 <= now) {
            self.silences.pop();
            if let Some(&worker) = self.by_session.get(&id) {
                self.workers[worker].is_timed = false;
                changed.push(id);
            }
        }
        changed.sort_unstable();
        changed.dedup();
        let (mut events, mut shrunk, mut arrived) = (Vec::new(), Vec::new(), Vec::new());
        for id in changed.drain(..) {
            let session = sessions.session(id);
            if let Some(&worker) = self.by_session.get(&id) {
                match session.filter(|it| it.arrival == self.workers[worker].arrival) {
                    Some(session) => {
                        self.count(now, worker, session, sessions, &mut events);
                        continue;
                    }
                    None => shrunk.push(self.remove(worker)),
                }
            }
            arrived.extend(session.map(|session| (id, session)));
        }
        self.recount = changed;
        // Arrivals come after departures, because a new group may reuse the id of an old one.
        for (id, session) in arrived {
            let worker = self.add(id, session, sessions, &mut events);
            self.count(now, worker, session, sessions, &mut events);
        }
        for group in shrunk {
            let Group { offer, workers, .. } = &mut self.groups[group];
            let ended = offer.take_if(|_| workers.is_empty());
            events.extend(ended.map(|_| SlotEvent::GroupEnded(group)));
        }
        events
    }

    fn add(
        &mut self,
        id: SessionId,
        session: &WorkerSession,
        sessions: &Sessions,
        events: &mut Vec<SlotEvent>,
    ) -> WorkerId {
        let (hello, number) = (&session.hello, session.group.0);
        if self.groups.len() <= number {
            self.groups.resize_with(number + 1, Group::default);
        }
        let group = &mut self.groups[number];
        let offer = sessions.groups().capabilities(session.group);
        if !group.offer.as_ref().is_some_and(|known| Arc::ptr_eq(known, offer)) {
            let ended = group.offer.replace(offer.clone());
            events.extend(ended.map(|_| SlotEvent::GroupEnded(number)));
            events.push(SlotEvent::GroupFormed(number, offer.clone()));
            group.next_member = 0;
        }
        let name = LabelHash::of(&format!("{WORKER_LABEL}{}", hello.name));
        let worker = self.workers.insert(Worker {
            session: id,
            instance: hello.instance,
            group: number,
            labels: hello.labels.iter().map(|label| LabelHash::of(label)).chain([name]).collect(),
            free: 0,
            arrival: session.arrival,
            is_timed: false,
            turns: LastTurns::default(),
        });
        group.workers.insert(worker);
        self.by_session.insert(id, worker);
        for label in &self.workers[worker].labels {
            self.by_label.entry(*label).or_default().insert(worker);
        }
        self.worker_changes.record(worker);
        events.push(SlotEvent::Arrived(worker));
        worker
    }

    /// Removes a worker whose session has ended, and returns its group.
    fn remove(&mut self, worker: WorkerId) -> GroupId {
        self.set_free(worker, 0);
        self.set_member(worker, false);
        let Worker { session, group, labels, .. } = self.workers.remove(worker);
        self.groups[group].workers.remove(&worker);
        self.by_session.remove(&session);
        for label in labels {
            remove_from(&mut self.by_label, &label, worker);
        }
        self.worker_changes.record(worker);
        group
    }

    fn count(
        &mut self,
        now: Instant,
        worker: WorkerId,
        session: &WorkerSession,
        sessions: &Sessions,
        events: &mut Vec<SlotEvent>,
    ) {
        let free = sessions.free_slots(now, session);
        let entry = &mut self.workers[worker];
        if free > 0 && !core::mem::replace(&mut entry.is_timed, true) {
            self.silences.push(Reverse((session.unresponsive_at(), entry.session)));
        }
        let had_none = entry.free == 0;
        if had_none && free > 0 {
            events.push(SlotEvent::Freed(worker));
        }
        self.set_free(worker, free);
        if had_none || free == 0 {
            self.set_member(worker, free > 0);
        }
    }

    fn set_free(&mut self, worker: WorkerId, free: u32) {
        let entry = &mut self.workers[worker];
        let before = core::mem::replace(&mut entry.free, free);
        if before != free {
            let group = &mut self.groups[entry.group];
            group.free = group.free + free - before;
            self.free = self.free + u64::from(free) - u64::from(before);
            self.worker_changes.record(worker);
            self.group_changes.record(entry.group);
        }
    }

    /// Moves at most 40 KB, because a group has at most `limits::WORKERS_MAX` members.
    fn set_member(&mut self, worker: WorkerId, is_member: bool) {
        let group = self.workers[worker].group;
        match (self.place_of(worker), is_member) {
            (Ok(place), false) => _ = self.groups[group].members.remove(place),
            (Err(place), true) => self.groups[group].members.insert(place, worker as u32),
            (Ok(_), true) | (Err(_), false) => return,
        }
        self.group_changes.record(group);
    }

    fn place_of(&self, worker: WorkerId) -> Result<usize, usize> {
        let Worker { session, group, .. } = &self.workers[worker];
        let members = &self.groups[*group].members;
        members.binary_search_by_key(session, |member| self.workers[*member as usize].session)
    }

    /// Subtracts free slots from a worker until the next refresh, and ends its round-robin turn.
    pub(super) fn take(&mut self, worker: WorkerId, slots: u32) -> InstanceId {
        let Worker { session, instance, group, free, .. } = self.workers[worker];
        if let Ok(place) = self.place_of(worker) {
            self.groups[group].next_member = place + 1;
        }
        self.set_free(worker, free - slots);
        if self.recount.last() != Some(&session) {
            self.recount.push(session);
        }
        instance
    }

    /// The group's next worker in round-robin order that has a free slot.
    pub(super) fn next_in_turn(&self, group: GroupId) -> Option<WorkerId> {
        let Group { members, next_member, .. } = &self.groups[group];
        let (passed, rest) = members.split_at(next_member.checked_rem(members.len())?);
        let mut turns = rest.iter().chain(passed).map(|member| *member as usize);
        turns.find(|worker| self.workers[*worker].free > 0)
    }

    pub(super) fn starts(&self, group: GroupId) -> u32 {
        self.groups[group].starts
    }

    pub(super) fn count_start(&mut self, group: GroupId) {
        self.groups[group].starts = self.groups[group].starts.wrapping_add(1);
    }

    /// The queue that a worker served last at this priority. `None` if it has only one queue.
    pub(super) fn last_turn(&self, worker: WorkerId, priority: u8) -> Option<Turn> {
        let Worker { group, turns, .. } = &self.workers[worker];
        let group = &self.groups[*group];
        let offer = group.offer.as_ref().filter(|_| !Bug::QueueMissesItsTurn.is_on());
        offer.filter(|offer| !offer.has_one_queue())?;
        turns.at(priority).or_else(|| group.turns.at(priority))
    }

    pub(super) fn count_turn(&mut self, worker: WorkerId, priority: u8, turn: Turn) {
        let Worker { group, turns, .. } = &mut self.workers[worker];
        turns.set(priority, turn);
        self.groups[*group].turns.set(priority, turn);
    }

    pub(super) const fn is_full(&self) -> bool {
        self.free == 0
    }

    pub(super) fn worker(&self, worker: WorkerId) -> &Worker {
        &self.workers[worker]
    }

    /// The worker at a position from [`Self::worker_changes`], unless it has left.
    pub(super) fn find(&self, worker: WorkerId) -> Option<&Worker> {
        self.workers.get(worker)
    }

    pub(super) fn workers_in(&self, group: GroupId) -> &BTreeSet<WorkerId> {
        &self.groups[group].workers
    }

    pub(super) fn workers_with(&self, label: LabelHash) -> Option<&BTreeSet<WorkerId>> {
        self.by_label.get(&label)
    }

    pub(super) fn count_with(&self, label: LabelHash) -> usize {
        self.workers_with(label).map_or(0, BTreeSet::len)
    }

    /// `None` if the group has no free slot.
    pub(super) fn free_share(&self, group: GroupId) -> Option<FreeShare> {
        let Group { free, members, .. } = &self.groups[group];
        (*free > 0).then_some(FreeShare { free: u64::from(*free), members: members.len() as u64 })
    }

    /// Records each arrival, departure and change of free slots.
    pub(super) const fn worker_changes(&self) -> &ChangeList {
        &self.worker_changes
    }

    /// Records each change of a group's [`FreeShare`].
    pub(super) const fn group_changes(&self) -> &ChangeList {
        &self.group_changes
    }
}

impl Ord for FreeShare {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.free * other.members).cmp(&(other.free * self.members))
    }
}

impl PartialOrd for FreeShare {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for FreeShare {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for FreeShare {}
