//! The index of queues, with the open attempts, pause and limits of each. It is derived, and a
//! queue exists while a profile, a pause or a limit refers to it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::change_list::ChangeList;
use crate::spec::WorkerRequirements;
use crate::state::digest::Sign;
use crate::state::rows::limits::QueueLimits;
use crate::time::Timestamp;

/// Identifies a queue on one node. The id is reused once nothing refers to the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// Identifies a match class on one node: the runs with the same queue, type and worker
/// requirements. The id is reused once the class has no tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClassId(pub u32);

/// A copy of a queue's replicated pause and limits, so that dispatch needs no lookup by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueGate {
    pub(crate) paused: bool,
    pub(crate) limits: QueueLimits,
}

/// The type and worker requirements that distinguish the classes of a queue.
pub(super) type ClassKey = (Box<str>, WorkerRequirements);

#[derive(Debug)]
pub(crate) struct QueueState {
    pub(crate) name: Box<str>,
    /// The number of open attempts.
    pub(crate) open: u32,
    /// The number of runs that wait for a time or are held.
    pub(crate) waiting: u64,
    pub(crate) gate: QueueGate,
    /// The number of classes that have a ready run.
    pub(super) ready_classes: u32,
    classes: BTreeMap<ClassKey, ClassId>,
}

/// All queues, by id and by name.
#[derive(Debug, Default)]
pub(crate) struct QueueIndex {
    queues: Vec<Option<QueueState>>,
    free: Vec<u32>,
    by_name: BTreeMap<Box<str>, QueueId>,
    /// Records each change to a queue that is restricted before or after it.
    changes: ChangeList,
    /// Each queue's [`QueueState::next_rated_start`].
    rated_starts: BTreeSet<(Timestamp, QueueId)>,
}

impl QueueState {
    /// Whether the queue has a pause, a concurrency limit or a rate limit.
    pub(crate) const fn is_restricted(&self) -> bool {
        let QueueGate { paused, limits } = &self.gate;
        *paused || limits.concurrency.is_some() || limits.rate.is_some()
    }

    /// Whether the pause or the concurrency limit allows no start, so that waiting does not help.
    pub(crate) fn is_blocked(&self) -> bool {
        self.gate.paused || self.gate.limits.concurrency.is_some_and(|max| self.open >= max)
    }

    /// When the rate limit allows the next start, if a run is ready and nothing else blocks it.
    fn next_rated_start(&self) -> Option<Timestamp> {
        self.gate.limits.opens_at().filter(|_| self.ready_classes > 0 && !self.is_blocked())
    }
}

impl QueueIndex {
    pub(crate) fn find(&self, name: &str) -> Option<QueueId> {
        self.by_name.get(name).copied()
    }

    pub(crate) fn get(&self, queue: QueueId) -> Option<&QueueState> {
        self.queues.get(queue.0 as usize)?.as_ref()
    }

    fn get_mut(&mut self, queue: QueueId) -> Option<&mut QueueState> {
        self.queues.get_mut(queue.0 as usize)?.as_mut()
    }

    /// Changes a queue's gate or counts, and updates the indexes that depend on them.
    pub(super) fn update(&mut self, id: QueueId, change: impl FnOnce(&mut QueueState)) {
        let Some(queue) = self.get_mut(id) else { return };
        let (was_restricted, before) = (queue.is_restricted(), queue.next_rated_start());
        change(queue);
        if !was_restricted && !queue.is_restricted() {
            return;
        }
        let after = queue.next_rated_start();
        self.changes.record(id.0 as usize);
        if let Some(start) = before {
            self.rated_starts.remove(&(start, id));
        }
        self.rated_starts.extend(after.map(|start| (start, id)));
    }

    pub(crate) fn count_waiting(&mut self, sign: Sign, queue: QueueId) {
        if let Some(queue) = self.get_mut(queue) {
            sign.apply(&mut queue.waiting, 1);
        }
    }

    pub(crate) fn set_gate(&mut self, name: &str, gate: QueueGate) {
        let queue = self.find_or_insert(name);
        self.update(queue, |entry| entry.gate = gate);
        self.remove_if_unused(queue);
    }

    pub(crate) const fn changes(&self) -> &ChangeList {
        &self.changes
    }

    /// The earliest time later than `after` at which a rate limit allows a ready run to start.
    pub(crate) fn next_rated_start(&self, after: Timestamp) -> Option<Timestamp> {
        self.rated_starts.range((after.plus_micros(1), QueueId(0))..).next().map(|it| it.0)
    }

    pub(super) fn class(&self, name: &str, key: &ClassKey) -> Option<ClassId> {
        self.get(self.find(name)?)?.classes.get(key).copied()
    }

    pub(super) fn add_class(&mut self, name: &str, key: &ClassKey, class: ClassId) -> QueueId {
        let queue = self.find_or_insert(name);
        if let Some(entry) = self.get_mut(queue) {
            entry.classes.insert(key.clone(), class);
        }
        queue
    }

    pub(super) fn remove_class(&mut self, queue: QueueId, key: &ClassKey) {
        if let Some(entry) = self.get_mut(queue) {
            entry.classes.remove(key);
        }
        self.remove_if_unused(queue);
    }

    pub(crate) fn classes(&self, queue: QueueId) -> impl Iterator<Item = ClassId> + '_ {
        self.get(queue).into_iter().flat_map(|entry| entry.classes.values().copied())
    }

    fn find_or_insert(&mut self, name: &str) -> QueueId {
        if let Some(queue) = self.find(name) {
            return queue;
        }
        let gate = QueueGate::default();
        let new = QueueState {
            name: name.into(),
            open: 0,
            waiting: 0,
            gate,
            ready_classes: 0,
            classes: BTreeMap::new(),
        };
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
    fn remove_if_unused(&mut self, queue: QueueId) {
        let named =
            |entry: &QueueState| !entry.classes.is_empty() || entry.gate != QueueGate::default();
        if self.get(queue).is_none_or(named) {
            return;
        }
        if let Some(removed) = self.queues[queue.0 as usize].take() {
            self.by_name.remove(&removed.name);
            self.free.push(queue.0);
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (QueueId, &QueueState)> {
        (0..).map(QueueId).zip(&self.queues).filter_map(|(id, queue)| Some((id, queue.as_ref()?)))
    }
}
