//! The ready queues: an intrusive FIFO list for each match class (queue, type and worker
//! requirements) and priority. Any run can be removed in constant time.
//!
//! Dispatch merges classes by each run's ready sequence, so a million runs that no worker can take
//! never block another class.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::keys::{KeyId, Keys};
use super::queues::{ClassId, Queue, QueueId, Queues};
use super::shares::{Shares, Weight};
use super::slab::Slab;
use crate::id::RecordRef;
use crate::spec::Needs;
use crate::state::rows::record::{NONE, Phase};
use crate::time::Timestamp;

/// Priorities range from 0 to 9.
pub(crate) const PRIORITIES: usize = 10;

#[derive(Clone, Copy, Debug)]
struct Ends {
    head: u32,
    tail: u32,
}

/// The ready runs that share a queue, a type and worker requirements.
#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) queue: QueueId,
    pub(crate) kind: Box<str>,
    pub(crate) needs: Needs,
    pub(crate) len: usize,
    /// Distinguishes this class from earlier ones with the same id. Caches must compare it.
    pub(crate) born: u64,
    lists: [Ends; PRIORITIES],
    refs: u32,
}

/// All match classes, with the indexes that profiles refer to. Derived.
#[derive(Debug, Default)]
pub(crate) struct Classes {
    classes: Vec<Option<Class>>,
    free: Vec<u32>,
    pub(crate) queues: Queues,
    pub(crate) keys: Keys,
    pub(crate) shares: Shares,
    nonempty: BTreeSet<ClassId>,
    /// How many classes were ever created.
    born: u64,
}

impl Classes {
    /// Finds or creates a class, and adds a profile's reference to it.
    pub(crate) fn retain(&mut self, queue: &str, kind: &str, needs: &Needs) -> ClassId {
        let sort = (kind.into(), needs.clone());
        if let Some(class) = self.queues.class(queue, &sort) {
            if let Some(held) = self.at_mut(class) {
                held.refs += 1;
            }
            return class;
        }
        let number = self.free.pop().unwrap_or_else(|| {
            self.classes.push(None);
            (self.classes.len() - 1) as u32
        });
        let class = ClassId(number);
        self.shares.add(queue, Weight::CLASS);
        let queue = self.queues.add_class(queue, &sort, class);
        let (kind, needs) = sort;
        self.born += 1;
        let lists = [Ends { head: NONE, tail: NONE }; PRIORITIES];
        let new = Class { queue, kind, needs, len: 0, born: self.born, lists, refs: 1 };
        self.classes[number as usize] = Some(new);
        class
    }

    /// Drops a profile's reference. A class without references has no runs and is removed.
    pub(crate) fn release(&mut self, class: ClassId) {
        let Some(held) = self.at_mut(class) else { return };
        held.refs -= 1;
        if held.refs > 0 {
            return;
        }
        if let Some(gone) = self.classes[class.0 as usize].take() {
            let queue = self.queues.at(gone.queue).map_or("", |queue| &queue.name);
            self.shares.subtract(queue, Weight::CLASS);
            self.queues.remove_class(gone.queue, &(gone.kind, gone.needs));
            self.free.push(class.0);
        }
    }

    pub(crate) fn at(&self, class: ClassId) -> Option<&Class> {
        self.classes.get(class.0 as usize)?.as_ref()
    }

    pub(crate) const fn len(&self) -> usize {
        self.classes.len() - self.free.len()
    }

    /// The classes that have a ready run, in order of id.
    pub(crate) fn nonempty(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.nonempty.iter().copied()
    }

    /// Appends a run to its list. Its phase must be `Ready`, with the sequence set.
    pub(crate) fn push(&mut self, slab: &mut Slab, class: ClassId, slot: u32) {
        let Some(record) = slab.at(slot) else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(held) = self.at_mut(class) else { return };
        let before = held.lists[priority].tail;
        held.lists[priority].tail = slot;
        if before == NONE {
            held.lists[priority].head = slot;
        }
        held.len += 1;
        if held.len == 1 {
            self.nonempty.insert(class);
        }
        link(slab, before, |_, next| *next = slot);
        link(slab, slot, |prev, next| (*prev, *next) = (before, NONE));
    }

    /// Like [`Self::push`], but inserts the run at the front.
    pub(crate) fn push_front(&mut self, slab: &mut Slab, class: ClassId, slot: u32) {
        let Some(record) = slab.at(slot) else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(held) = self.at_mut(class).filter(|held| held.lists[priority].head != NONE) else {
            return self.push(slab, class, slot);
        };
        let behind = core::mem::replace(&mut held.lists[priority].head, slot);
        held.len += 1;
        link(slab, behind, |prev, _| *prev = slot);
        link(slab, slot, |prev, next| (*prev, *next) = (NONE, behind));
    }

    /// Removes a run from any position in its list.
    pub(crate) fn remove(&mut self, slab: &mut Slab, class: ClassId, slot: u32) {
        let Some(record) = slab.at(slot) else { return };
        let Phase::Ready { prev, next, .. } = record.phase else { return };
        let priority = usize::from(record.priority).min(PRIORITIES - 1);
        let Some(held) = self.at_mut(class) else { return };
        if prev == NONE {
            held.lists[priority].head = next;
        }
        if next == NONE {
            held.lists[priority].tail = prev;
        }
        held.len -= 1;
        if held.len == 0 {
            self.nonempty.remove(&class);
        }
        link(slab, prev, |_, link| *link = next);
        link(slab, next, |link, _| *link = prev);
    }

    /// The slots of a class's ready runs, by descending priority and then by sequence.
    pub(crate) fn walk<'a>(
        &'a self,
        slab: &'a Slab,
        class: ClassId,
    ) -> impl Iterator<Item = u32> + 'a {
        self.heads(class).into_iter().rev().flat_map(move |head| {
            core::iter::successors((head != NONE).then_some(head), move |&slot| {
                match slab.at(slot)?.phase {
                    Phase::Ready { next, .. } if next != NONE => Some(next),
                    Phase::Ready { .. }
                    | Phase::Waiting { .. }
                    | Phase::Held
                    | Phase::Behind
                    | Phase::Running
                    | Phase::Scheduled
                    | Phase::Done(_) => None,
                }
            })
        })
    }

    /// The slot of the first run of each priority, indexed by priority.
    pub(crate) fn heads(&self, class: ClassId) -> [u32; PRIORITIES] {
        self.at(class).map_or([NONE; PRIORITIES], |held| held.lists.map(|list| list.head))
    }

    /// Whether a queue has a ready run.
    pub(crate) fn stand_in(&self, queue: QueueId) -> bool {
        let mut classes = self.queues.classes(queue).filter_map(|class| self.at(class));
        classes.any(|class| class.len > 0)
    }

    pub(crate) fn queue_of(&self, class: ClassId) -> Option<&Queue> {
        self.queues.at(self.at(class)?.queue)
    }

    /// Counts a started attempt against the class's queue.
    pub(crate) fn opened(&mut self, class: ClassId) {
        if let Some(queue) =
            self.at(class).map(|held| held.queue).and_then(|it| self.queues.at_mut(it))
        {
            queue.open += 1;
        }
    }

    /// Releases the count of an attempt that has finished.
    pub(crate) fn closed(&mut self, class: ClassId) {
        if let Some(queue) =
            self.at(class).map(|held| held.queue).and_then(|it| self.queues.at_mut(it))
        {
            queue.open -= 1;
        }
    }

    fn at_mut(&mut self, class: ClassId) -> Option<&mut Class> {
        self.classes.get_mut(class.0 as usize)?.as_mut()
    }
}

fn link(slab: &mut Slab, slot: u32, change: impl FnOnce(&mut u32, &mut u32)) {
    if let Some(record) = slab.derived_mut(slot)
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
    /// The labels and slots that its runs require of a worker.
    pub needs: &'a Needs,
    /// The number of ready runs.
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
    /// The run's concurrency key.
    pub key: Option<KeyId>,
}
