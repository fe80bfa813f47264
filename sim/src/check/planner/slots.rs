//! The reference planner's free slots and its choice of workers. It recounts all workers for each
//! plan, and scans them for each choice.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtask_core::id::{InstanceId, RecordRef};
use dtask_core::leader::dispatch::{Pairing, Turn};
use dtask_core::leader::workers::groups::Capabilities;
use dtask_core::leader::workers::sessions::Sessions;
use dtask_core::spec::WorkerRequirements;
use dtask_core::state::{ClassId, ReadyQueue, ReadyRun};
use dtask_core::time::{Instant, Timestamp};

use super::parts::Part;

/// How long the first worker is kept clear for a large run (P17.8).
const CLEARING_SECONDS: u64 = 60;

/// The free slots during a plan, by worker group.
#[derive(Debug, Default)]
pub(super) struct Slots {
    groups: Vec<Group>,
    /// The workers whose free slots the latest pairing kept, each with the large run.
    pub(super) kept: BTreeMap<InstanceId, RecordRef>,
    /// The arrival number of each worker's latest session.
    arrivals: BTreeMap<InstanceId, u64>,
    /// The queue that was served last, by the arrival number of a session and by priority.
    turns: BTreeMap<(u64, u8), Turn>,
}

#[derive(Debug, Default)]
struct Group {
    capabilities: Arc<Capabilities>,
    /// The workers that had a free slot when the plan began, by session id, with their free slots.
    members: Vec<(InstanceId, u32)>,
    /// The round-robin position in `members`.
    next_member: usize,
    starts: u32,
    /// The queue that any member served last, by priority.
    turns: BTreeMap<u8, Turn>,
    /// New runs do not get these slots.
    withheld: bool,
    /// Nor do they get these, because a ready run may need them that no pairing has considered.
    is_wanted: bool,
}

/// The position of a worker that had a free slot when the plan began.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seat {
    group: usize,
    member: usize,
}

/// The workers of one ready class.
pub(super) struct ClassWorkers<'a> {
    pub(super) ready: ReadyQueue,
    pub(super) part: Part,
    pub(super) turn: Turn,
    needs: &'a WorkerRequirements,
    groups: Vec<usize>,
    /// If the class has requirements: each worker that meets them, with its preferred labels.
    eligible: Option<BTreeMap<InstanceId, usize>>,
}

impl Slots {
    pub(super) fn refresh(&mut self, now: Instant, sessions: &Sessions) {
        for group in &mut self.groups {
            group.members.clear();
            (group.withheld, group.is_wanted) = (false, false);
        }
        for (_, session) in sessions.iter() {
            if self.groups.len() <= session.group.0 {
                self.groups.resize_with(session.group.0 + 1, Group::default);
            }
            let group = &mut self.groups[session.group.0];
            let capabilities = sessions.groups().capabilities(session.group);
            if !Arc::ptr_eq(&group.capabilities, capabilities) {
                (group.capabilities, group.next_member) = (capabilities.clone(), 0);
            }
            self.arrivals.insert(session.hello.instance, session.arrival);
            let free = sessions.free_slots(now, session);
            group.members.extend((free > 0).then_some((session.hello.instance, free)));
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.groups.iter().all(|group| group.free() == 0)
    }

    pub(super) fn withhold(&mut self, queue: &str, kind: &str) {
        for group in &mut self.groups {
            group.withheld |= group.capabilities.serves(queue, kind);
        }
    }

    /// Marks the groups that have a free slot for a ready run of this queue and type.
    pub(super) fn want(&mut self, queue: &str, kind: &str) {
        for group in self.groups.iter_mut().filter(|group| !group.members.is_empty()) {
            group.is_wanted = group.is_wanted || group.capabilities.serves(queue, kind);
        }
    }

    pub(super) fn release_wanted(&mut self) {
        self.groups.iter_mut().for_each(|group| group.is_wanted = false);
    }

    pub(super) fn withhold_all(&mut self) {
        self.groups.iter_mut().for_each(|group| group.withheld = true);
    }

    pub(super) fn take_unwanted(&mut self, queue: &str, kind: &str) -> Option<InstanceId> {
        let is_spare = |group: &Group| !group.withheld && !group.is_wanted;
        let groups = self.serving(queue, kind).filter(|group| is_spare(&self.groups[*group]));
        self.any_worker(groups).map(|seat| self.take(seat, 1))
    }

    /// `None` if no group that serves the class has a free slot.
    pub(super) fn workers_of<'a>(
        &self,
        ready: ReadyQueue,
        part: Part,
        (queue, kind, needs): (&str, &str, &'a WorkerRequirements),
        sessions: &Sessions,
    ) -> Option<ClassWorkers<'a>> {
        let groups: Vec<usize> = self.serving(queue, kind).collect();
        groups.iter().find(|group| self.groups[**group].free() > 0)?;
        let prefix = if let Part::Under(prefix) = &part { Some(&**prefix) } else { None };
        let eligible = (*needs != WorkerRequirements::default() || prefix.is_some()).then(|| {
            let all = sessions.iter().map(|(_, session)| session);
            all.filter(|it| groups.contains(&it.group.0) && it.meets(needs))
                .filter(|it| {
                    it.hello.urls.as_ref().zip(prefix).is_none_or(|(urls, to)| urls.allows(to))
                })
                .map(|it| {
                    let preferred = needs.prefer.iter().filter(|label| it.has_label(label));
                    (it.hello.instance, preferred.count())
                })
                .collect()
        });
        Some(ClassWorkers { ready, part, turn: Turn::of(queue), needs, groups, eligible })
    }

    /// A worker with enough free slots for `run`. If there is none, one worker is kept clear.
    pub(super) fn choose(
        &mut self,
        class: &ClassWorkers<'_>,
        run: &ReadyRun,
        at: Timestamp,
    ) -> Option<Seat> {
        let Some(workers) = &class.eligible else {
            return self.any_worker(class.groups.iter().copied());
        };
        let present =
            workers.iter().filter_map(|(it, preferred)| Some((self.seat(*it)?, preferred)));
        let large_enough = present.filter(|(seat, _)| self.free(*seat) >= class.needs.slots());
        let best = large_enough.max_by_key(|&(seat, preferred)| (preferred, self.free(seat)));
        if let Some((seat, _)) = best {
            return Some(seat);
        }
        let turn = (1 + at.since(run.since).as_secs() / CLEARING_SECONDS).ilog2();
        let cleared = self.seat(*workers.keys().cycle().nth(turn as usize)?)?;
        if self.free(cleared) > 0 {
            let worker = self.take(cleared, self.free(cleared));
            self.kept.insert(worker, run.target);
        }
        None
    }

    pub(super) fn start(
        &mut self,
        seat: Seat,
        class: &ClassWorkers<'_>,
        run: &ReadyRun,
    ) -> Pairing {
        self.groups[seat.group].starts = self.starts(seat).wrapping_add(1);
        let slots = class.needs.slots();
        Pairing {
            target: run.target,
            attempt: run.attempt,
            instance: self.take(seat, slots),
            slots,
            key_position: run.key.map(|key| (key, run.sequence)),
        }
    }

    /// How many ready runs the worker's group has started.
    pub(super) fn starts(&self, seat: Seat) -> u32 {
        self.groups[seat.group].starts
    }

    pub(super) fn fits(&self, seat: Seat, class: &ClassWorkers<'_>) -> bool {
        let (instance, free) = self.groups[seat.group].members[seat.member];
        class.is_served_by_group_of(seat)
            && class.eligible.as_ref().is_none_or(|workers| workers.contains_key(&instance))
            && free >= class.needs.slots()
    }

    /// Whether the class fits this worker, and prefers no other that has enough free slots.
    pub(super) fn suits(&self, seat: Seat, class: &ClassWorkers<'_>) -> bool {
        let own = self.groups[seat.group].members[seat.member].0;
        self.fits(seat, class)
            && class.eligible.as_ref().is_none_or(|workers| {
                let mut better = workers.iter().filter(|(_, labels)| **labels > workers[&own]);
                better.all(|(other, _)| self.seat(*other).is_none_or(|it| !self.fits(it, class)))
            })
    }

    /// The queue that this worker served last at a priority, or else any worker of its group.
    pub(super) fn last_turn(&self, seat: Seat, priority: u8) -> Option<Turn> {
        let own = self.turns.get(&(self.arrival(seat), priority));
        own.or(self.groups[seat.group].turns.get(&priority)).copied()
    }

    pub(super) fn count_turn(&mut self, seat: Seat, priority: u8, turn: Turn) {
        self.turns.insert((self.arrival(seat), priority), turn);
        self.groups[seat.group].turns.insert(priority, turn);
    }

    fn arrival(&self, seat: Seat) -> u64 {
        self.arrivals[&self.groups[seat.group].members[seat.member].0]
    }

    fn serving(&self, queue: &str, kind: &str) -> impl Iterator<Item = usize> {
        (0..self.groups.len()).filter(move |it| self.groups[*it].capabilities.serves(queue, kind))
    }

    /// The next worker in turn, in the first group with the most free slots per worker.
    fn any_worker(&self, groups: impl Iterator<Item = usize>) -> Option<Seat> {
        let number = groups.filter(|group| self.groups[*group].free() > 0).reduce(|a, b| {
            let (one, other) = (&self.groups[a], &self.groups[b]);
            let more =
                other.free() * one.members.len() as u64 > one.free() * other.members.len() as u64;
            if more { b } else { a }
        })?;
        let Group { members, next_member, .. } = &self.groups[number];
        let mut places = (0..members.len()).map(|step| (next_member + step) % members.len());
        Some(Seat { group: number, member: places.find(|place| members[*place].1 > 0)? })
    }

    fn seat(&self, instance: InstanceId) -> Option<Seat> {
        self.groups.iter().enumerate().find_map(|(group, it)| {
            Some(Seat { group, member: it.members.iter().position(|it| it.0 == instance)? })
        })
    }

    fn free(&self, seat: Seat) -> u32 {
        self.groups[seat.group].members[seat.member].1
    }

    fn take(&mut self, seat: Seat, slots: u32) -> InstanceId {
        let group = &mut self.groups[seat.group];
        group.next_member = seat.member + 1;
        let (instance, free) = &mut group.members[seat.member];
        *free -= slots;
        *instance
    }
}

impl Group {
    fn free(&self) -> u64 {
        self.members.iter().map(|(_, free)| u64::from(*free)).sum()
    }
}

impl ClassWorkers<'_> {
    pub(super) const fn is_large(&self) -> bool {
        self.needs.slots() > 1
    }

    pub(super) fn key(&self) -> (ClassId, Part) {
        (self.ready.class, self.part.clone())
    }

    /// Whether the group of this worker serves the class.
    pub(super) fn is_served_by_group_of(&self, seat: Seat) -> bool {
        self.groups.contains(&seat.group)
    }

    pub(super) fn has_eligible_worker(&self) -> bool {
        self.eligible.as_ref().is_none_or(|workers| !workers.is_empty())
    }
}
