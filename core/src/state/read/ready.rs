//! Read access to the ready queues for dispatch. It uses numeric ids, so planning compares no
//! strings however many queues there are.

use crate::change_list::ChangeList;
use crate::id::{RecordRef, Slot};
use crate::limits;
use crate::spec::WorkerRequirements;
use crate::spec::destination::HTTP_KIND;
use crate::state::State;
use crate::state::index::keys::{KeyId, KeyWaiters};
use crate::state::index::queues::{ClassId, QueueId};
use crate::state::index::ready::{PRIORITIES, ReadyClass, ReadyRun};
use crate::state::index::requests::RequestLog;
use crate::state::rows::limits::AHEAD_MICROS;
use crate::state::rows::record::{Phase, Record};
use crate::time::Timestamp;

/// A match class with runs that may start now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyQueue {
    pub class: ClassId,
    pub queue: QueueId,
    /// How many runs the queue's limits allow to start, or `u32::MAX` without limits.
    pub capacity: u32,
}

/// A planner's position in one class: for each priority, the first run that it has not assigned.
#[derive(Clone, Copy, Debug)]
pub struct ReadyCursor([Slot; PRIORITIES]);

impl ReadyCursor {
    /// A cursor over only some runs of a class. `first` returns the first of them at a priority.
    pub(crate) fn starting_at(first: impl Fn(u8) -> Option<Slot>) -> Self {
        Self(core::array::from_fn(|priority| first(priority as u8).unwrap_or(Slot::NONE)))
    }

    /// Moves to the next run of a priority.
    pub(crate) fn move_to(&mut self, priority: u8, next: Option<Slot>) {
        self.0[usize::from(priority).min(PRIORITIES - 1)] = next.unwrap_or(Slot::NONE);
    }
}

impl State {
    /// The classes with ready runs that may start now, in order of id.
    pub fn ready_classes(&self) -> impl Iterator<Item = ReadyClass<'_>> {
        self.nonempty_classes().filter(|class| self.class_capacity(class.class, self.meta.at) > 0)
    }

    /// All classes with ready runs, including those of paused or full queues.
    pub(crate) fn nonempty_classes(&self) -> impl Iterator<Item = ReadyClass<'_>> {
        self.classes.nonempty().filter_map(|class| self.ready_class(class))
    }

    pub(super) fn ready_class(&self, class: ClassId) -> Option<ReadyClass<'_>> {
        let entry = self.classes.get(class)?;
        let head = self.ready(class).next()?;
        let queue = &self.classes.queue_of(class)?.name;
        Some(ReadyClass {
            class,
            queue,
            kind: &entry.kind,
            needs: &entry.needs,
            len: entry.len,
            head,
        })
    }

    /// The ready runs of a class, by descending priority and then oldest first.
    pub fn ready(&self, class: ClassId) -> impl Iterator<Item = ReadyRun> + '_ {
        self.classes.walk(self.records.slab(), class).filter_map(|slot| self.ready_run(slot))
    }

    pub(crate) fn ready_run(&self, slot: Slot) -> Option<ReadyRun> {
        let record = self.records.get(slot)?;
        let Phase::Ready { sequence, .. } = record.phase else { return None };
        Some(self.run_of_record(slot, record, sequence))
    }

    fn run_of_record(&self, slot: Slot, record: &Record, sequence: u64) -> ReadyRun {
        ReadyRun {
            target: record.reference(slot),
            attempt: record.attempts.saturating_add(1),
            priority: record.priority,
            sequence,
            since: record.updated_at,
            key: self.records.profile(record.profile).and_then(|entry| entry.key),
        }
    }

    pub fn is_ready(&self, run: RecordRef) -> bool {
        self.ready_class_of(run).is_some()
    }

    /// The class in whose ready queue the run is.
    pub fn ready_class_of(&self, run: RecordRef) -> Option<ClassId> {
        let record = self.record(run).filter(|it| matches!(it.phase, Phase::Ready { .. }))?;
        Some(self.records.profile(record.profile)?.class)
    }

    /// All classes with ready runs, including those of paused or full queues, in order of id.
    pub fn ready_class_ids(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.classes.nonempty()
    }

    /// The classes with ready runs whose id is `first` or higher, in order of id.
    pub(crate) fn ready_class_ids_from(&self, first: ClassId) -> impl Iterator<Item = ClassId> {
        self.classes.nonempty_from(first)
    }

    /// The number of ready runs in a class.
    pub(crate) fn ready_count(&self, class: ClassId) -> usize {
        self.classes.get(class).map_or(0, |entry| entry.len)
    }

    /// The class's queue, unless a pause or limit allows no start at `at`.
    pub fn startable(&self, class: ClassId, at: Timestamp) -> Option<ReadyQueue> {
        let (queue, capacity) = (self.queue_of_class(class)?, self.class_capacity(class, at));
        (capacity > 0).then_some(ReadyQueue { class, queue, capacity })
    }

    /// A number that distinguishes the class from earlier ones with the same id.
    pub fn class_generation(&self, class: ClassId) -> Option<u64> {
        Some(self.classes.get(class)?.generation)
    }

    pub fn queue_of_class(&self, class: ClassId) -> Option<QueueId> {
        Some(self.classes.get(class)?.queue)
    }

    pub(crate) fn queue_id(&self, name: &str) -> Option<QueueId> {
        self.classes.queues.find(name)
    }

    pub(crate) fn classes_in(&self, queue: QueueId) -> impl Iterator<Item = ClassId> + '_ {
        self.classes.queues.classes(queue)
    }

    /// Records the id of each class in which a run is queued or removed.
    pub(crate) const fn class_changes(&self) -> &ChangeList {
        self.classes.changes()
    }

    /// Records the runs of the classes that [send requests](Self::sends_requests).
    pub(crate) const fn request_changes(&self) -> &RequestLog {
        &self.classes.requests
    }

    /// Whether the runs of a class are `http` tasks that take a slot.
    pub(crate) fn sends_requests(&self, class: ClassId) -> bool {
        self.classes.get(class).is_some_and(|entry| entry.sends_requests)
    }

    /// The payload of a run of the type `http`.
    pub fn request_of(&self, run: RecordRef) -> Option<&[u8]> {
        (*self.profile_of(run)?.kind == *HTTP_KIND).then(|| self.records.payload_of(run.slot))
    }

    /// Records the id of each queue for which [`Self::is_restricted`] or [`Self::closed_until`] may
    /// have changed.
    pub(crate) const fn queue_changes(&self) -> &ChangeList {
        self.classes.queues.changes()
    }

    /// Whether the queue has its own pause, a concurrency limit or a rate limit.
    pub(crate) fn is_restricted(&self, queue: QueueId) -> bool {
        self.classes.queues.get(queue).is_some_and(|queue| queue.is_restricted())
    }

    /// `None` if the queue's own pause and limits allow a start at `at`. Otherwise the time at
    /// which they do, which is `Timestamp::MAX` if the state must change first.
    pub fn closed_until(&self, queue: QueueId, at: Timestamp) -> Option<Timestamp> {
        let queue = self.classes.queues.get(queue)?;
        if queue.is_blocked() {
            return Some(Timestamp::MAX);
        }
        let limits = &queue.gate.limits;
        Some(limits.opens_at().filter(|_| limits.starts_at(at) == 0)?.plus_micros(-AHEAD_MICROS))
    }

    /// The earliest time at which a rate limit releases a ready run that nothing else blocks.
    pub fn next_start(&self, at: Timestamp) -> Option<Timestamp> {
        let next = self.classes.queues.next_rated_start(at.plus_micros(AHEAD_MICROS));
        next.filter(|_| self.pause_of("").is_none())
    }

    /// The position of a task's queued run, from 1. `None` if it has none within `POSITION_MAX`.
    pub fn position_of(&self, task: RecordRef) -> Option<u32> {
        self.record(task)?;
        let run = self.queued_run(task.slot)?;
        let class = self.records.profile(self.records.get(run)?.profile)?.class;
        let mut line = self.classes.walk(self.records.slab(), class).take(limits::POSITION_MAX);
        let before = line.position(|slot| slot == run)?;
        u32::try_from(before + 1).ok()
    }

    /// The task's newest queued run.
    pub(crate) fn queued_run_of(&self, task: RecordRef) -> Option<RecordRef> {
        Some(self.ready_run(self.queued_run(task.slot)?)?.target)
    }

    /// The slot of the task's newest queued run.
    pub(super) fn queued_run(&self, task: Slot) -> Option<Slot> {
        let ready = |slot: &Slot| {
            self.records.get(*slot).is_some_and(|run| matches!(run.phase, Phase::Ready { .. }))
        };
        match self.records.series(task) {
            Some(schedule) => schedule.live.values().copied().rfind(ready),
            None => Some(task).filter(ready),
        }
    }

    pub fn names_of(&self, class: ClassId) -> Option<(&str, &str, &WorkerRequirements)> {
        let entry = self.classes.get(class)?;
        Some((&self.classes.queue_of(class)?.name, &entry.kind, &entry.needs))
    }

    pub fn ready_cursor(&self, class: ClassId) -> ReadyCursor {
        ReadyCursor(self.classes.heads(class))
    }

    /// The oldest remaining run of the highest priority.
    pub fn first_of(&self, cursor: &ReadyCursor) -> Option<ReadyRun> {
        let first = cursor.0.iter().rev().find(|slot| **slot != Slot::NONE);
        first.and_then(|slot| self.ready_run(*slot))
    }

    /// The oldest remaining run of any priority.
    pub fn oldest_of(&self, cursor: &ReadyCursor) -> Option<ReadyRun> {
        let heads = cursor.0.iter().filter(|slot| **slot != Slot::NONE);
        heads.filter_map(|slot| self.ready_run(*slot)).min_by_key(|run| run.sequence)
    }

    /// The runs that wait behind others of this key, class and priority, oldest first.
    pub fn key_waiters(&self, key: KeyId, class: ClassId, priority: u8) -> KeyWaiters<'_> {
        self.classes.keys.waiters((key, class, priority))
    }

    /// A run that waits for its key, as it will appear once it is queued.
    pub fn key_waiter(&self, slot: Slot) -> Option<ReadyRun> {
        let record = self.records.get(slot).filter(|record| record.phase == Phase::BehindKey)?;
        Some(self.run_of_record(slot, record, 0))
    }

    /// Advances the cursor past `run`, which must be the first of its priority.
    pub fn advance_cursor(&self, cursor: &mut ReadyCursor, run: &ReadyRun) {
        let next = match self.records.get(run.target.slot).map(|record| record.phase) {
            Some(Phase::Ready { next, .. }) => next,
            Some(
                Phase::Waiting { .. }
                | Phase::Held
                | Phase::BehindKey
                | Phase::Running
                | Phase::Scheduled
                | Phase::Done(_),
            )
            | None => Slot::NONE,
        };
        cursor.move_to(run.priority, Some(next));
    }
}
