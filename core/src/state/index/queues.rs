//! Queues by number: how many attempts of each are open, and what it lets start. Derived: a queue is
//! here while a profile names it, or a pause or a limit does.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::spec::Needs;
use crate::state::rows::limits::Limits;

/// A queue's number. It is local to a node's state, and given to another queue once nothing names
/// this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// A match class: ready runs of one queue and type. Its number is local to a node's state and
/// may be reused when no task of the class is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassId(pub u32);

/// What a queue lets start, as its agreed rows say: here it is found without a look at any text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Valve {
    /// Nothing.
    pub(crate) paused: bool,
    pub(crate) limits: Limits,
}

/// What tells the classes of a queue apart.
pub(super) type Sort = (Box<str>, Needs);

/// One queue.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) name: Box<str>,
    /// Attempts of its runs that are open.
    pub(crate) open: u32,
    pub(crate) valve: Valve,
    /// Its classes by type and needs.
    kinds: BTreeMap<Sort, ClassId>,
}

/// All of them.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    queues: Vec<Option<Queue>>,
    free: Vec<u32>,
    by_name: BTreeMap<Box<str>, QueueId>,
}

impl Queues {
    pub(crate) fn find(&self, name: &str) -> Option<QueueId> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn at(&self, queue: QueueId) -> Option<&Queue> {
        self.queues.get(queue.0 as usize)?.as_ref()
    }

    pub(crate) fn at_mut(&mut self, queue: QueueId) -> Option<&mut Queue> {
        self.queues.get_mut(queue.0 as usize)?.as_mut()
    }

    /// Says what a queue lets start.
    pub(crate) fn set_valve(&mut self, name: &str, valve: Valve) {
        let queue = self.enter(name);
        if let Some(held) = self.at_mut(queue) {
            held.valve = valve;
        }
        self.leave(queue);
    }

    pub(super) fn class(&self, name: &str, sort: &Sort) -> Option<ClassId> {
        self.at(self.find(name)?)?.kinds.get(sort).copied()
    }

    pub(super) fn add_class(&mut self, name: &str, sort: &Sort, class: ClassId) -> QueueId {
        let queue = self.enter(name);
        if let Some(held) = self.at_mut(queue) {
            held.kinds.insert(sort.clone(), class);
        }
        queue
    }

    pub(super) fn remove_class(&mut self, queue: QueueId, sort: &Sort) {
        if let Some(held) = self.at_mut(queue) {
            held.kinds.remove(sort);
        }
        self.leave(queue);
    }

    /// Its classes.
    pub(crate) fn classes(&self, queue: QueueId) -> impl Iterator<Item = ClassId> + '_ {
        self.at(queue).into_iter().flat_map(|held| held.kinds.values().copied())
    }

    fn enter(&mut self, name: &str) -> QueueId {
        if let Some(queue) = self.find(name) {
            return queue;
        }
        let valve = Valve::default();
        let new = Queue { name: name.into(), open: 0, valve, kinds: BTreeMap::new() };
        let queue = match self.free.pop() {
            Some(number) => {
                self.queues[number as usize] = Some(new);
                QueueId(number)
            }
            None => {
                self.queues.push(Some(new));
                QueueId((self.queues.len() - 1) as u32)
            }
        };
        self.by_name.insert(name.into(), queue);
        queue
    }

    /// Forgets a queue that nothing names.
    fn leave(&mut self, queue: QueueId) {
        let named = |held: &Queue| !held.kinds.is_empty() || held.valve != Valve::default();
        if self.at(queue).is_none_or(named) {
            return;
        }
        if let Some(gone) = self.queues[queue.0 as usize].take() {
            self.by_name.remove(&gone.name);
            self.free.push(queue.0);
        }
    }

    /// Queues with open attempts, and how many.
    pub(crate) fn all_open(&self) -> BTreeMap<QueueId, u32> {
        let queues = (0..).map(QueueId).zip(&self.queues);
        let open = queues.filter_map(|(id, queue)| Some((id, queue.as_ref()?.open)));
        open.filter(|(_, open)| *open > 0).collect()
    }
}
