//! Read access to the ready queues for dispatch. It uses numeric ids, so planning compares no
//! strings however many queues there are.

use crate::id::RecordRef;
use crate::limits;
use crate::spec::WorkerRequirements;
use crate::state::State;
use crate::state::index::keys::{KeyId, KeyWaiters};
use crate::state::index::queues::{ClassId, QueueId};
use crate::state::index::ready::{PRIORITIES, ReadyClass, ReadyRun};
use crate::state::rows::record::{NONE, Phase, Record};
use crate::time::Timestamp;

/// A match class with runs that may start now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyQueue {
    pub class: ClassId,
    /// Distinguishes the class from earlier ones with the same id.
    pub generation: u64,
    pub queue: QueueId,
    /// How many runs the queue's limits allow to start, or `u32::MAX` without limits.
    pub capacity: u32,
}

/// A planner's position in one class: for each priority, the first run that it has not assigned.
#[derive(Clone, Copy, Debug)]
pub struct ReadyCursor([u32; PRIORITIES]);

impl State {
    /// The classes with ready runs that may start now, in order of id.
    pub fn ready_classes(&self) -> impl Iterator<Item = ReadyClass<'_>> {
        self.nonempty_classes().filter(|class| self.class_capacity(class.class, self.meta.at) > 0)
    }

    /// All classes with ready runs, including those of paused or full queues.
    pub(crate) fn nonempty_classes(&self) -> impl Iterator<Item = ReadyClass<'_>> {
        self.classes.nonempty().filter_map(|class| {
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
        })
    }

    /// The ready runs of a class, by descending priority and then oldest first.
    pub fn ready(&self, class: ClassId) -> impl Iterator<Item = ReadyRun> + '_ {
        self.classes.walk(&self.slab, class).filter_map(|slot| self.ready_run(slot))
    }

    fn ready_run(&self, slot: u32) -> Option<ReadyRun> {
        let record = self.slab.get(slot)?;
        let Phase::Ready { sequence, .. } = record.phase else { return None };
        Some(self.run_of_record(slot, record, sequence))
    }

    fn run_of_record(&self, slot: u32, record: &Record, sequence: u64) -> ReadyRun {
        ReadyRun {
            target: record.reference(slot),
            attempt: record.attempts.saturating_add(1),
            priority: record.priority,
            sequence,
            since: record.updated_at,
            key: self.profiles.get(record.profile).and_then(|entry| entry.key),
        }
    }

    pub fn is_ready(&self, run: RecordRef) -> bool {
        self.record(run).is_some_and(|record| matches!(record.phase, Phase::Ready { .. }))
    }

    /// The classes with ready runs that may start at `at`, in order of id.
    pub fn startable_queues(&self, at: Timestamp) -> impl Iterator<Item = ReadyQueue> + '_ {
        self.classes.nonempty().filter_map(move |class| {
            let entry = self.classes.get(class)?;
            let capacity = self.class_capacity(class, at);
            (capacity > 0).then_some(ReadyQueue {
                class,
                generation: entry.generation,
                queue: entry.queue,
                capacity,
            })
        })
    }

    /// The number of classes, including those without ready runs.
    pub const fn classes_len(&self) -> usize {
        self.classes.len()
    }

    /// The earliest time at which a rate limit releases a ready run that nothing else blocks.
    pub fn next_start(&self, at: Timestamp) -> Option<Timestamp> {
        let closed = self.limits.iter().filter(|(_, limits)| limits.starts_at(at) == 0);
        let waited_for = closed.filter(|(name, limits)| {
            let queue = self.classes.queues.find(name);
            queue.is_some_and(|queue| self.classes.has_ready(queue))
                && self.capacity_at(name, limits.next_start) > 0
        });
        waited_for.map(|(_, limits)| limits.next_start).min()
    }

    /// The position of a task's queued run, from 1. `None` if it has none within `POSITION_MAX`.
    pub fn position_of(&self, task: RecordRef) -> Option<u32> {
        self.record(task)?;
        let run = self.queued_run(task.slot.0)?;
        let class = self.profiles.get(self.slab.get(run)?.profile)?.class;
        let mut line = self.classes.walk(&self.slab, class).take(limits::POSITION_MAX);
        let before = line.position(|slot| slot == run)?;
        u32::try_from(before + 1).ok()
    }

    /// The slot of the task's newest queued run.
    pub(super) fn queued_run(&self, task: u32) -> Option<u32> {
        let ready = |slot: &u32| {
            self.slab.get(*slot).is_some_and(|run| matches!(run.phase, Phase::Ready { .. }))
        };
        match self.schedules.get(task) {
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
        let first = cursor.0.iter().rev().find(|slot| **slot != NONE);
        first.and_then(|slot| self.ready_run(*slot))
    }

    /// The oldest remaining run of any priority.
    pub fn oldest_of(&self, cursor: &ReadyCursor) -> Option<ReadyRun> {
        let heads = cursor.0.iter().filter(|slot| **slot != NONE);
        heads.filter_map(|slot| self.ready_run(*slot)).min_by_key(|run| run.sequence)
    }

    /// The runs that wait behind others of this key, class and priority, oldest first.
    pub fn key_waiters(&self, key: KeyId, class: ClassId, priority: u8) -> KeyWaiters<'_> {
        self.classes.keys.waiters((key, class, priority))
    }

    /// A run that waits for its key, as it will appear once it is queued.
    pub fn key_waiter(&self, slot: u32) -> Option<ReadyRun> {
        let record = self.slab.get(slot).filter(|record| record.phase == Phase::BehindKey)?;
        Some(self.run_of_record(slot, record, 0))
    }

    /// Advances the cursor past `run`, which must be the first of its priority.
    pub fn advance_cursor(&self, cursor: &mut ReadyCursor, run: &ReadyRun) {
        let next = match self.slab.get(run.target.slot.0).map(|record| record.phase) {
            Some(Phase::Ready { next, .. }) => next,
            Some(
                Phase::Waiting { .. }
                | Phase::Held
                | Phase::BehindKey
                | Phase::Running
                | Phase::Scheduled
                | Phase::Done(_),
            )
            | None => NONE,
        };
        cursor.0[usize::from(run.priority).min(PRIORITIES - 1)] = next;
    }
}
