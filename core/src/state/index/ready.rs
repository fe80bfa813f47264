//! Ready runs: an intrusive first-in-first-out list for each match class (queue, type, needs) and
//! priority. Any run leaves in constant time; classes are merged by the ready sequence that each
//! run took, so a million runs that no worker can take never stand before another class.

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

/// 0..=9.
pub(crate) const PRIORITIES: usize = 10;

#[derive(Clone, Copy, Debug)]
struct Ends {
    head: u32,
    tail: u32,
}

/// The runs of one queue and type.
#[derive(Debug)]
pub(crate) struct Class {
    pub(crate) queue: QueueId,
    pub(crate) kind: Box<str>,
    pub(crate) needs: Needs,
    pub(crate) len: usize,
    /// Which class that has had this number: whoever remembers one by its number compares this.
    pub(crate) born: u64,
    lists: [Ends; PRIORITIES],
    refs: u32,
}

/// All match classes. Derived: rebuilt from the records' sequences.
#[derive(Debug, Default)]
pub(crate) struct Classes {
    classes: Vec<Option<Class>>,
    free: Vec<u32>,
    pub(crate) queues: Queues,
    pub(crate) keys: Keys,
    pub(crate) shares: Shares,
    nonempty: BTreeSet<ClassId>,
    /// Classes that ever were.
    born: u64,
}

impl Classes {
    /// Finds or makes a class and counts one more profile of it.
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

    /// Counts one profile less; a class without any is forgotten (its lists are empty then).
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

    /// How many there are.
    pub(crate) const fn len(&self) -> usize {
        self.classes.len() - self.free.len()
    }

    /// Classes that have a ready run, ascending.
    pub(crate) fn nonempty(&self) -> impl Iterator<Item = ClassId> + '_ {
        self.nonempty.iter().copied()
    }

    /// Appends a run to its list. Its phase is `Ready` with the sequence set.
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

    /// The same, before all others of its list.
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

    /// Takes a run out of its list, wherever it stands.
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

    /// The slots of a class by priority, then sequence.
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

    /// The first run of each priority, lowest first.
    pub(crate) fn heads(&self, class: ClassId) -> [u32; PRIORITIES] {
        self.at(class).map_or([NONE; PRIORITIES], |held| held.lists.map(|list| list.head))
    }

    /// Whether somebody stands in a queue.
    pub(crate) fn stand_in(&self, queue: QueueId) -> bool {
        let mut classes = self.queues.classes(queue).filter_map(|class| self.at(class));
        classes.any(|class| class.len > 0)
    }

    /// The queue of a class.
    pub(crate) fn queue_of(&self, class: ClassId) -> Option<&Queue> {
        self.queues.at(self.at(class)?.queue)
    }

    /// An attempt of the class has opened.
    pub(crate) fn opened(&mut self, class: ClassId) {
        if let Some(queue) =
            self.at(class).map(|held| held.queue).and_then(|it| self.queues.at_mut(it))
        {
            queue.open += 1;
        }
    }

    /// An attempt of the class has ended, however it did.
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
    /// Its number.
    pub class: ClassId,
    /// The queue.
    pub queue: &'a str,
    /// The type.
    pub kind: &'a str,
    /// What its runs need of workers.
    pub needs: &'a Needs,
    /// How many runs are ready.
    pub len: usize,
    /// The best of them.
    pub head: ReadyRun,
}

/// A ready run, as dispatch needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyRun {
    /// Its record.
    pub target: RecordRef,
    /// The number that its next attempt gets.
    pub attempt: u16,
    /// 0..=9, 9 first.
    pub priority: u8,
    /// Orders runs of equal priority across classes: smaller became ready earlier.
    pub sequence: u64,
    /// When it became ready.
    pub since: Timestamp,
    /// The key that it shares with others.
    pub key: Option<KeyId>,
}
