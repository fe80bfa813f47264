//! Queries on queues: their contents, their remaining capacity, and why a run cannot start.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::seeded_bugs::Bug;
use crate::spec::workflows::steps;
use crate::spec::{Rate, WorkerRequirements};
use crate::state::index::queues::{ClassId, QueueGate, QueueId, QueueState};
use crate::state::index::ready::ReadyClass;
use crate::state::rows::limits::UNLIMITED;
use crate::state::rows::waits::LineReason;
use crate::state::view::{PauseView, TaskStatus, TaskView, WaitCode, WaitView};
use crate::state::{State, keys};
use crate::stored_text;
use crate::time::Timestamp;

/// The limit on `work` for a queue with no ready runs. Each item is compared with every worker.
const IDLE_WORK_MAX: usize = 100;

/// The current status of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueView {
    /// The empty name is the whole cluster.
    pub name: Box<str>,
    pub paused: Option<PauseView>,
    /// The maximum number of open attempts.
    pub concurrency: Option<u32>,
    pub rate: Option<Rate>,
    /// The maximum number of open attempts per concurrency key, or `None` for no limit.
    pub per_key: Option<u32>,
    /// The rate limit of each concurrency key.
    pub key_rate: Option<Rate>,
    /// How many starts each rate limit allows at once, or `None` for 1.
    pub burst: Option<u32>,
    /// Whether the runs of a concurrency key start in order.
    pub ordered: bool,
    /// The number of runs that are delayed, wait for a retry or are held.
    pub waiting: u64,
    /// The number of open attempts.
    pub running: u32,
    /// The number of runs that wait for a worker.
    pub ready: u64,
    /// The number of runs that wait for others with their concurrency key.
    pub waiting_for_key: u64,
    /// The pause or limit that keeps all its runs from starting, however many workers there are.
    pub blocked_by: Option<WaitCode>,
    pub types: Vec<TypeView>,
    /// The worker requirements of its ready runs or, if none is ready, of its other tasks.
    pub work: Vec<WorkView>,
}

/// The worker requirements that some tasks of a queue share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkView {
    pub kind: Box<str>,
    pub needs: WorkerRequirements,
}

/// The ready runs of one type in a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeView {
    pub kind: Box<str>,
    pub ready: u64,
    /// When the oldest of them became ready.
    pub since: Timestamp,
}

impl State {
    /// The pause of a queue. The empty name is the whole cluster.
    pub fn pause_of(&self, queue: &str) -> Option<&PauseView> {
        // This is a fast path: there are usually no pauses.
        if self.cluster.pauses.is_empty() { None } else { self.cluster.pauses.get(queue) }
    }

    pub(crate) fn has_pauses_or_limits(&self) -> bool {
        !(self.cluster.pauses.is_empty() && self.cluster.limits.is_empty())
    }

    /// How many runs of this queue may start now, given its pause and limits.
    pub fn capacity_of(&self, queue: &str) -> u32 {
        self.capacity_at(queue, self.meta.at)
    }

    pub(super) fn capacity_at(&self, queue: &str, at: Timestamp) -> u32 {
        if !self.has_pauses_or_limits() {
            return u32::MAX;
        }
        // A paused or limited queue is in the index even if it has no tasks.
        let queue =
            self.classes.queues.find(queue).and_then(|queue| self.classes.queues.get(queue));
        match queue {
            Some(queue) => self.queue_capacity(queue, at),
            None if self.pause_of("").is_some() => 0,
            None => u32::MAX,
        }
    }

    /// How many runs of the class's queue may start at `at`.
    pub(crate) fn class_capacity(&self, class: ClassId, at: Timestamp) -> u32 {
        if !self.has_pauses_or_limits() {
            return u32::MAX;
        }
        self.classes.queue_of(class).map_or(0, |queue| self.queue_capacity(queue, at))
    }

    fn queue_capacity(&self, queue: &QueueState, at: Timestamp) -> u32 {
        let QueueGate { paused, limits } = queue.gate;
        if paused || self.pause_of("").is_some() {
            return 0;
        }
        let places = limits.concurrency.map_or(u32::MAX, |max| max.saturating_sub(queue.open));
        places.min(limits.starts_at(at))
    }

    /// A queue's pause and limits, from the replicated rows.
    pub(crate) fn gate_of(&self, queue: &str) -> QueueGate {
        let paused = self.cluster.pauses.contains_key(queue);
        QueueGate { paused, limits: self.cluster.limits.get(queue).copied().unwrap_or_default() }
    }

    /// The queues that are paused or limited, or have unfinished runs, sorted by name.
    pub fn queues(&self) -> Vec<QueueView> {
        let mut types: BTreeMap<&str, Vec<TypeView>> = BTreeMap::new();
        let blocked = self.blocked_by_key();
        for class in self.nonempty_classes() {
            types.entry(class.queue).or_default().extend(self.type_view(&class, &blocked));
        }
        for queue in self.cluster.pauses.keys().chain(self.cluster.limits.keys()) {
            types.entry(queue).or_default();
        }
        let behind = self.key_waiters_by_queue(&blocked);
        for (id, queue) in self.classes.queues.all() {
            if queue.open > 0 || queue.waiting > 0 || behind.contains_key(&id) {
                types.entry(&queue.name).or_default();
            }
        }
        types.into_iter().map(|(name, types)| self.queue_with(name, types, &behind)).collect()
    }

    /// The number of runs in each queue that their concurrency key blocks, whether queued or not.
    fn key_waiters_by_queue(&self, blocked: &BTreeMap<ClassId, usize>) -> BTreeMap<QueueId, u64> {
        let mut behind = self.classes.keys.waiting().clone();
        for (&class, &runs) in blocked {
            if let Some(entry) = self.classes.get(class) {
                *behind.entry(entry.queue).or_default() += runs as u64;
            }
        }
        behind
    }

    pub fn queue(&self, name: &str) -> QueueView {
        let blocked = self.blocked_by_key();
        let classes = self.queue_id(name).into_iter().flat_map(|queue| self.classes_in(queue));
        let types = classes.filter_map(|class| self.ready_class(class));
        let types = types.filter_map(|class| self.type_view(&class, &blocked)).collect();
        self.queue_with(name, types, &self.key_waiters_by_queue(&blocked))
    }

    fn type_view(
        &self,
        class: &ReadyClass<'_>,
        blocked: &BTreeMap<ClassId, usize>,
    ) -> Option<TypeView> {
        let since = self.oldest_ready(class.class)?;
        let ready = class.len - blocked.get(&class.class).copied().unwrap_or(0);
        Some(TypeView { kind: class.kind.into(), ready: ready as u64, since })
    }

    fn queue_with(
        &self,
        name: &str,
        mut types: Vec<TypeView>,
        behind: &BTreeMap<QueueId, u64>,
    ) -> QueueView {
        types.sort_by(|a, b| a.kind.cmp(&b.kind));
        // Runs of one type can be in several classes, if their requirements differ.
        types.dedup_by(|other, first| {
            let same = other.kind == first.kind;
            if same {
                (first.ready, first.since) =
                    (first.ready + other.ready, first.since.min(other.since));
            }
            same
        });
        let id = self.queue_id(name);
        let behind = id.and_then(|id| behind.get(&id));
        let limits = self.gate_of(name).limits;
        QueueView {
            name: name.into(),
            paused: self.pause_of(name).cloned(),
            concurrency: limits.concurrency,
            rate: limits.rate,
            per_key: Some(limits.per_key).filter(|max| *max != UNLIMITED),
            key_rate: limits.key_rate,
            burst: Some(limits.burst).filter(|burst| *burst > 1),
            ordered: limits.ordered,
            waiting: id.and_then(|id| self.classes.queues.get(id)).map_or(0, |it| it.waiting),
            running: self.open_in(name),
            ready: types.iter().map(|of_type| of_type.ready).sum(),
            waiting_for_key: behind.copied().unwrap_or(0),
            blocked_by: self.explain_queue(name, self.meta.at).map(|wait| wait.code),
            work: self.work_in(name, !types.is_empty()),
            types,
        }
    }

    fn work_in(&self, queue: &str, only_ready: bool) -> Vec<WorkView> {
        let queues = &self.classes.queues;
        let classes = queues.find(queue).into_iter().flat_map(|queue| queues.classes(queue));
        let classes = classes.filter_map(|class| self.classes.get(class));
        // The leader runs a workflow itself, and its steps are tasks of their own.
        let classes = classes.filter(|it| *it.kind != *steps::KIND && (it.len > 0 || !only_ready));
        let work = classes.map(|it| WorkView { kind: it.kind.clone(), needs: it.needs.clone() });
        work.take(if only_ready { usize::MAX } else { IDLE_WORK_MAX }).collect()
    }

    fn open_in(&self, queue: &str) -> u32 {
        let queue =
            self.classes.queues.find(queue).and_then(|queue| self.classes.queues.get(queue));
        queue.map_or(0, |queue| queue.open)
    }

    /// Adds the wait reasons that come from a queue, a concurrency key or a cluster pause.
    pub(super) fn explain_pause(&self, task: Slot, mut view: TaskView) -> TaskView {
        if let (Some(_), Some(pause)) = (&view.recurrence, self.pause_of("")) {
            let waits = view.status == TaskStatus::Waiting && view.paused.is_none();
            let why = waits.then(|| paused(WaitCode::PausedCluster, "the cluster", pause));
            view = TaskView { wait: why.or(view.wait), next_run_at: None, ..view };
        }
        if view.status == TaskStatus::Ready
            && let Some(run) = self.queued_run(task)
            && let Some(wait) = self.explain_queued(run, view.updated_at)
        {
            view.wait = Some(wait);
        }
        view
    }

    /// Why a queued run cannot start on any worker. A run that has started before stays in its
    /// original queue, even if its task was moved.
    pub(super) fn explain_queued(&self, run: Slot, since: Timestamp) -> Option<WaitView> {
        let entry = self.records.profile(self.records.get(run)?.profile)?;
        let key = entry.key.filter(|_| !Bug::FullKeyNotReported.is_on());
        let full = || self.is_key_full(key).then(|| keys::wait_for_key(self, run, since)).flatten();
        self.explain_queue(&entry.profile.queue, since).or_else(full)
    }

    /// The pause or limit that keeps a queue from starting `runs` runs at `at`, if there is one.
    pub(crate) fn restriction(
        &self,
        queue: &str,
        runs: usize,
        at: Timestamp,
    ) -> Option<LineReason> {
        let capacity = self.capacity_at(queue, at);
        if capacity as usize >= runs {
            return None;
        }
        let QueueGate { paused, limits } = self.gate_of(queue);
        Some(if self.pause_of("").is_some() {
            LineReason::new(WaitCode::PausedCluster)
        } else if paused {
            LineReason::new(WaitCode::PausedQueue)
        } else if limits.starts_at(at) == capacity {
            LineReason { rate: limits.rate, ..LineReason::new(WaitCode::RateLimit) }
        } else {
            let (used, limit) = (self.open_in(queue), limits.concurrency?);
            LineReason { used, limit, ..LineReason::new(WaitCode::QueueLimit) }
        })
    }

    /// The wait reason of a run that has been ready since `since`, if its queue can start nothing.
    fn explain_queue(&self, queue: &str, since: Timestamp) -> Option<WaitView> {
        let LineReason { code, limit, rate, .. } = self.restriction(queue, 1, self.meta.at)?;
        if let Some(pause) = self.pause_of("") {
            return Some(paused(code, "the cluster", pause));
        } else if let Some(pause) = self.pause_of(queue) {
            return Some(paused(code, &format!("queue {queue}"), pause));
        }
        let until = rate.and_then(|_| self.gate_of(queue).limits.opens_at());
        let message = match rate.zip(until) {
            Some((rate, next)) => format!(
                "queue {queue} is at its rate limit of {rate}; the next run can start at {next}"
            ),
            None => format!("queue {queue} is at its concurrency limit of {limit}"),
        };
        Some(WaitView { code, message, since, until, position: None })
    }
}

pub(super) fn paused(code: WaitCode, what: &str, pause: &PauseView) -> WaitView {
    let message = match &*pause.note {
        "" => format!("{what} is paused"),
        note => format!("{what} is paused: {}", stored_text::display(note)),
    };
    WaitView { code, message, since: pause.since, until: None, position: None }
}
