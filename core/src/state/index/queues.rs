//! The index of queues, with the open attempts, pause and limits of each. It is derived, and a
//! queue exists while a profile, a pause or a limit refers to it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::spec::Needs;
use crate::state::rows::limits::Limits;

/// Identifies a queue on one node. The id is reused once nothing refers to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// Identifies a match class on one node: the runs with the same queue, type and worker
/// requirements. The id is reused once the class has no tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassId(pub u32);

/// A copy of a queue's replicated pause and limits, so that dispatch needs no lookup by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Valve {
    pub(crate) paused: bool,
    pub(crate) limits: Limits,
}

/// The type and worker requirements that distinguish the classes of a queue.
pub(super) type Sort = (Box<str>, Needs);

/// The derived state of one queue.
#[derive(Debug)]
pub(crate) struct Queue {
    pub(crate) name: Box<str>,
    /// The number of open attempts.
    pub(crate) open: u32,
    pub(crate) valve: Valve,
    kinds: BTreeMap<Sort, ClassId>,
}

/// All queues, by id and by name.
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

    /// Removes a queue that has no class, pause or limit.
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

    /// The number of open attempts of each queue that has any.
    pub(crate) fn all_open(&self) -> BTreeMap<QueueId, u32> {
        let queues = (0..).map(QueueId).zip(&self.queues);
        let open = queues.filter_map(|(id, queue)| Some((id, queue.as_ref()?.open)));
        open.filter(|(_, open)| *open > 0).collect()
    }
}
