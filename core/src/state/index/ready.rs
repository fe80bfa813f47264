//! The ready queues: an intrusive FIFO list for each match class (queue, type and worker
//! requirements) and priority. Any run can be removed in constant time.
//!
//! Dispatch merges classes by each run's ready sequence, so a million runs that no worker can take
//! never block another class.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::keys::{KeyId, KeyIndex};
use super::queues::{ClassId, QueueId, QueueIndex, QueueState};
use super::requests::RequestLog;
use super::slab::Slab;
use super::usage::NamespaceUsage;
use crate::change_list::ChangeList;
use crate::id::{RecordRef, Slot};
use crate::invariant::Assume;
use crate::spec::WorkerRequirements;
use crate::spec::destination::HTTP_KIND;
use crate::state::rows::record::Phase;
use crate::time::Timestamp;

/// Priorities range from 0 to 9.
pub(crate) const PRIORITIES: usize = 10;

#[derive(Clone, Copy, Debug)]
struct ListEnds {
    head: Slot,
    tail: Slot,
}

/// The ready runs that share a queue, a type and worker requirements.
#[derive(Debug)]
pub(crate) struct MatchClass {
    pub(crate) queue: QueueId,
    pub(crate) kind: Box<str>,
    pub(crate) needs: WorkerRequirements,
    /// The runs are `http` tasks that take a slot.
    pub(crate) sends_requests: bool,
    pub(crate) len: usize,
    /// Distinguishes this class from earlier ones with the same id. Caches must compare it.
    pub(crate) generation: u64,
    lists: [ListEnds; PRIORITIES],
    refs: u32,
}

/// All match classes, with the indexes that profiles refer to. Derived.
#[derive(Debug, Default)]
pub(crate) struct Classes {
    classes: Vec<Option<MatchClass>>,
    free: Vec<u32>,
    pub(crate) queues: QueueIndex,
    pub(crate) keys: KeyIndex,
    pub(crate) usage: NamespaceUsage,
    nonempty: BTreeSet<ClassId>,
    /// Records each class in which a run is queued or removed.
    changes: ChangeList,
    pub(crate) requests: RequestLog,
    /// How many classes were ever created.
    generation: u64,
}

impl Classes {
    /// Finds or creates a class, and adds a profile's reference to it.
    pub(crate) fn retain(
        &mut self,
        queue: &str,
        kind: &str,
        needs: &WorkerRequirements,
    ) -> ClassId {
        let sort = (kind.into(), needs.clone());
        if let Some(class) = self.queues.class(queue, &sort) {
            if let Some(entry) = self.get_mut(class) {
                entry.refs += 1;
            }
            return class;
        }
        let number = self.free.pop().unwrap_or_else(|| {
            self.classes.push(None);
            (self.classes.len() - 1) as u32
        });
        let class = ClassId(number);
        self.usage.add_class(queue, kind, needs);
        let queue = self.queues.add_class(queue, &sort, class);
        let (kind, needs) = sort;
        self.generation += 1;
        let lists = [ListEnds { head: Slot::NONE, tail: Slot::NONE }; PRIORITIES];
        let sends_requests = *kind == *HTTP_KIND && !needs.broadcast;
        let new = MatchClass {
            queue,
            kind,
            needs,
            sends_requests,
            len: 0,
            generation: self.generation,
            lists,
            refs: 1,
        };
        self.classes[number as usize] = Some(new);
        class
    }

    /// Drops a profile's reference. A class without references has no runs and is removed.
    pub(crate) fn release(&mut self, class: ClassId) {
        let Some(entry) = self.get_mut(class).assume("a profile's class exists") else { return };
        entry.refs -= 1;
        if entry.refs > 0 {
            return;
        }
        if let Some(removed) = self.classes[class.0 as usize].take() {
            let queue = self.queues.get(removed.queue).map_or("", |queue| &queue.name);
            self.usage.remove_class(queue, &removed.kind, &removed.needs);
            self.queues.remove_class(removed.queue, &(removed.kind, removed.needs));
            self.free.push(class.0);
        }
    }

    pub(crate) fn get(&self, class: ClassId) -> Option<&MatchClass> {
        self.classes.get(class.0 as usize)?.as_ref()
    }

    pub(crate) const fn changes(&self) -> &ChangeList {
        &self.changes
    }

    /// Logs a change of a run, if its class sends requests.
    pub(crate) fn record_request(&mut self, class: ClassId, slot: Slot) {
        if self.get(class).is_some_and(|entry| entry.sends_requests) {
            self.requests.record(slot);
        }
    }

    /// The classes that have a ready run, in order of id.
    pub(crate) fn nonempty(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.nonempty.iter().copied()
    }

    pub(crate) fn nonempty_from(&self, first: ClassId) -> impl Iterator<Item = ClassId> {
        self.nonempty.range(first..).copied()
    }

    /// Appends a run to its list. Its phase must be `Ready`, with the sequence set.
    pub(crate) fn push(&mut self, slab: &mut Slab, class: ClassId, slot: Slot) {
        let Some(record) = slab.get(slot).assume("a queued run exists") else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(entry) = self.get_mut(class).assume("a profile's class exists") else { return };
        let before = entry.lists[priority].tail;
        entry.lists[priority].tail = slot;
        if before == Slot::NONE {
            entry.lists[priority].head = slot;
        }
        entry.len += 1;
        if entry.len == 1 {
            self.nonempty.insert(class);
            self.update_queue(class, |queue| queue.ready_classes += 1);
        }
        self.changes.record(class.0 as usize);
        self.record_request(class, slot);
        link(slab, before, |_, next| *next = slot);
        link(slab, slot, |prev, next| (*prev, *next) = (before, Slot::NONE));
    }

    pub(crate) fn push_front(&mut self, slab: &mut Slab, class: ClassId, slot: Slot) {
        let Some(record) = slab.get(slot).assume("a queued run exists") else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(entry) =
            self.get_mut(class).filter(|entry| entry.lists[priority].head != Slot::NONE)
        else {
            return self.push(slab, class, slot);
        };
        let behind = core::mem::replace(&mut entry.lists[priority].head, slot);
        entry.len += 1;
        self.changes.record(class.0 as usize);
        self.record_request(class, slot);
        link(slab, behind, |prev, _| *prev = slot);
        link(slab, slot, |prev, next| (*prev, *next) = (Slot::NONE, behind));
    }

    /// Removes a run from any position in its list.
    pub(crate) fn remove(&mut self, slab: &mut Slab, class: ClassId, slot: Slot) {
        let Some(record) = slab.get(slot).assume("a queued run exists") else { return };
        let Phase::Ready { prev, next, .. } = record.phase else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(entry) = self.get_mut(class).assume("a profile's class exists") else { return };
        if prev == Slot::NONE {
            entry.lists[priority].head = next;
        }
        if next == Slot::NONE {
            entry.lists[priority].tail = prev;
        }
        entry.len -= 1;
        if entry.len == 0 {
            self.nonempty.remove(&class);
            self.update_queue(class, |queue| queue.ready_classes -= 1);
        }
        self.changes.record(class.0 as usize);
        self.record_request(class, slot);
        link(slab, prev, |_, link| *link = next);
        link(slab, next, |link, _| *link = prev);
    }

    /// The slots of a class's ready runs, by descending priority and then by sequence.
    pub(crate) fn walk<'a>(
        &'a self,
        slab: &'a Slab,
        class: ClassId,
    ) -> impl Iterator<Item = Slot> + 'a {
        self.heads(class).into_iter().rev().flat_map(move |head| {
            core::iter::successors((head != Slot::NONE).then_some(head), move |&slot| {
                match slab.get(slot)?.phase {
                    Phase::Ready { next, .. } if next != Slot::NONE => Some(next),
                    Phase::Ready { .. }
                    | Phase::Waiting { .. }
                    | Phase::Held
                    | Phase::BehindKey
                    | Phase::Running
                    | Phase::Scheduled
                    | Phase::Done(_) => None,
                }
            })
        })
    }

    /// The slot of the first run of each priority, indexed by priority.
    pub(crate) fn heads(&self, class: ClassId) -> [Slot; PRIORITIES] {
        self.get(class).map_or([Slot::NONE; PRIORITIES], |entry| entry.lists.map(|list| list.head))
    }

    pub(crate) fn queue_of(&self, class: ClassId) -> Option<&QueueState> {
        self.queues.get(self.get(class)?.queue)
    }

    pub(crate) fn opened(&mut self, class: ClassId) {
        self.update_queue(class, |queue| queue.open += 1);
    }

    pub(crate) fn closed(&mut self, class: ClassId) {
        self.update_queue(class, |queue| queue.open -= 1);
    }

    fn update_queue(&mut self, class: ClassId, change: impl FnOnce(&mut QueueState)) {
        if let Some(queue) = self.get(class).map(|entry| entry.queue) {
            self.queues.update(queue, change);
        }
    }

    fn get_mut(&mut self, class: ClassId) -> Option<&mut MatchClass> {
        self.classes.get_mut(class.0 as usize)?.as_mut()
    }
}

fn link(slab: &mut Slab, slot: Slot, change: impl FnOnce(&mut Slot, &mut Slot)) {
    if let Some(record) = slab.get_mut(slot)
        && let Phase::Ready { prev, next, .. } = &mut record.phase
    {
        change(prev, next);
    }
}

/// A match class with at least one ready run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyClass<'a> {
    pub class: ClassId,
    pub queue: &'a str,
    pub kind: &'a str,
    pub needs: &'a WorkerRequirements,
    pub len: usize,
    /// The oldest run of the highest priority.
    pub head: ReadyRun,
}

/// The fields of a ready run that dispatch needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyRun {
    pub target: RecordRef,
    /// The number of its next attempt.
    pub attempt: u16,
    /// From 0 to 9, where 9 runs first.
    pub priority: u8,
    /// Orders runs of equal priority across classes. Lower values go first.
    pub sequence: u64,
    /// When the run became ready.
    pub since: Timestamp,
    pub key: Option<KeyId>,
}
