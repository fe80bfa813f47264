//! Queries on queues: their contents, their remaining capacity, and why a run cannot start.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use crate::seeded_bugs::Bug;
use crate::spec::{Needs, Rate, steps};
use crate::state::State;
use crate::state::index::keys::KeyId;
use crate::state::index::queues::{ClassId, Queue, QueueId, Valve};
use crate::state::index::ready::ReadyClass;
use crate::state::rows::limits::ANY;
use crate::state::rows::record::flag;
use crate::state::view::{PauseView, TaskStatus, TaskView, WaitCode, WaitView};
use crate::stored_text;
use crate::time::Timestamp;

/// The kinds of work that describe a queue with no ready runs. Each is compared with every worker.
const IDLE_WORK_MAX: usize = 100;

/// The current status of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueView {
    /// The empty name is the whole cluster.
    pub name: Box<str>,
    pub paused: Option<PauseView>,
    /// The maximum number of open attempts.
    pub concurrency: Option<u32>,
    /// The maximum rate at which attempts start.
    pub rate: Option<Rate>,
    /// The maximum number of open attempts per concurrency key, or `None` for no limit.
    pub per_key: Option<u32>,
    /// The number of open attempts.
    pub running: u32,
    /// The number of runs that wait for a worker.
    pub ready: u64,
    /// The number of runs that wait for others with their concurrency key.
    pub behind: u64,
    /// The pause or limit that keeps all its runs from starting, however many workers there are.
    pub held: Option<WaitCode>,
    /// The ready runs, by type.
    pub types: Vec<TypeView>,
    /// What its ready runs require of a worker or, if none is ready, what its other tasks require.
    pub work: Vec<WorkView>,
}

/// What some tasks of a queue require of a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkView {
    pub kind: Box<str>,
    /// The required labels and slots.
    pub needs: Needs,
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
        if self.pauses.is_empty() { None } else { self.pauses.get(queue) }
    }

    /// Whether any queue has a pause or a limit, which is rare.
    pub(crate) fn has_valves(&self) -> bool {
        !(self.pauses.is_empty() && self.limits.is_empty())
    }

    /// How many runs of this queue may start now, given its pause and limits.
    pub fn room_in(&self, queue: &str) -> u32 {
        self.room_in_at(queue, self.meta.at)
    }

    pub(super) fn room_in_at(&self, queue: &str, at: Timestamp) -> u32 {
        if !self.has_valves() {
            return u32::MAX;
        }
        // A paused or limited queue is in the index even if it has no tasks.
        let queue = self.classes.queues.find(queue).and_then(|queue| self.classes.queues.at(queue));
        match queue {
            Some(queue) => self.room(queue, at),
            None if self.pause_of("").is_some() => 0,
            None => u32::MAX,
        }
    }

    /// How many runs of the class's queue may start at `at`.
    pub(crate) fn room_for(&self, class: ClassId, at: Timestamp) -> u32 {
        if !self.has_valves() {
            return u32::MAX;
        }
        self.classes.queue_of(class).map_or(0, |queue| self.room(queue, at))
    }

    fn room(&self, queue: &Queue, at: Timestamp) -> u32 {
        let Valve { paused, limits } = queue.valve;
        if paused || self.pause_of("").is_some() {
            return 0;
        }
        let places = limits.concurrency.map_or(u32::MAX, |most| most.saturating_sub(queue.open));
        places.min(limits.starts_at(at))
    }

    /// How many more attempts with this concurrency key may start.
    pub fn room_of_key(&self, key: KeyId) -> u32 {
        let Some(held) = self.classes.keys.at(key) else { return 0 };
        let most = self.classes.queues.at(held.queue).map_or(1, |it| it.valve.limits.per_key);
        most.saturating_sub(held.open)
    }

    /// Whether the key is at its limit, so that dispatch skips its queued runs.
    pub fn is_key_full(&self, key: Option<KeyId>) -> bool {
        key.is_some_and(|key| self.room_of_key(key) == 0)
    }

    /// The number of queued runs in each class that a full key, not a lack of workers, blocks.
    pub fn passed(&self) -> BTreeMap<ClassId, usize> {
        let keys = &self.classes.keys;
        let full = keys.running().filter(|key| self.is_key_full(Some(*key)));
        let mut passed = BTreeMap::new();
        for run in full.flat_map(|key| keys.standing(key)).filter_map(|slot| self.keyed(slot)) {
            *passed.entry(run.class).or_default() += 1;
        }
        passed
    }

    /// The wait reason of a run that is blocked by its concurrency key.
    pub(super) fn wait_for_key(&self, slot: u32, since: Timestamp) -> Option<WaitView> {
        let member = self.keyed(slot)?;
        let key = self.classes.keys.at(member.key)?;
        let limits = self.classes.queues.at(key.queue)?.valve.limits;
        let holder = self.classes.keys.holder(&member).and_then(|slot| self.slab.at(slot));
        let task = holder.map(|run| match run.has(flag::RUN) {
            true => self.slab.at(run.body.run_head().parent.slot.0).map_or("", |it| it.body.id()),
            false => run.body.id(),
        });
        let go = match limits.per_key {
            1 => format!("concurrency key {} allows 1 run at a time", key.name),
            ANY => {
                format!("runs of concurrency key {} start round-robin with other keys", key.name)
            }
            most => format!("concurrency key {} allows {most} runs at a time", key.name),
        };
        let message = match task {
            Some(task) => format!("{go}, and task {task} is ahead of this one"),
            None => go,
        };
        Some(WaitView { code: WaitCode::KeyLimit, message, since, until: None, position: None })
    }

    /// A queue's pause and limits, from the replicated rows.
    pub(crate) fn valve_of(&self, queue: &str) -> Valve {
        let paused = self.pauses.contains_key(queue);
        Valve { paused, limits: self.limits.get(queue).copied().unwrap_or_default() }
    }

    /// The queues that are paused or limited, or have running or ready runs, sorted by name.
    pub fn queues(&self) -> Vec<QueueView> {
        let mut types: BTreeMap<&str, Vec<TypeView>> = BTreeMap::new();
        let passed = self.passed();
        for class in self.lines() {
            types.entry(class.queue).or_default().extend(self.type_view(&class, &passed));
        }
        for queue in self.pauses.keys().chain(self.limits.keys()) {
            types.entry(queue).or_default();
        }
        let behind = self.behind_keys(&passed);
        let busy = behind.keys().copied().chain(self.classes.queues.all_open().into_keys());
        for queue in busy.filter_map(|queue| self.classes.queues.at(queue)) {
            types.entry(&queue.name).or_default();
        }
        types.into_iter().map(|(name, types)| self.queue_with(name, types, &behind)).collect()
    }

    /// The number of runs in each queue that their concurrency key blocks, whether queued or not.
    fn behind_keys(&self, passed: &BTreeMap<ClassId, usize>) -> BTreeMap<QueueId, u64> {
        let mut behind = self.classes.keys.waiting().clone();
        for (&class, &runs) in passed {
            if let Some(held) = self.classes.at(class) {
                *behind.entry(held.queue).or_default() += runs as u64;
            }
        }
        behind
    }

    pub fn queue(&self, name: &str) -> QueueView {
        let passed = self.passed();
        let types = self.lines().filter(|class| class.queue == name);
        let types = types.filter_map(|class| self.type_view(&class, &passed)).collect();
        self.queue_with(name, types, &self.behind_keys(&passed))
    }

    fn type_view(
        &self,
        class: &ReadyClass<'_>,
        passed: &BTreeMap<ClassId, usize>,
    ) -> Option<TypeView> {
        let since = self.oldest_ready(class.class)?;
        let ready = class.len - passed.get(&class.class).copied().unwrap_or(0);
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
        let behind = self.classes.queues.find(name).and_then(|queue| behind.get(&queue));
        let limits = self.valve_of(name).limits;
        QueueView {
            name: name.into(),
            paused: self.pause_of(name).cloned(),
            concurrency: limits.concurrency,
            rate: limits.rate,
            per_key: Some(limits.per_key).filter(|most| *most != ANY),
            running: self.open_in(name),
            ready: types.iter().map(|of_type| of_type.ready).sum(),
            behind: behind.copied().unwrap_or(0),
            held: self.explain_queue(name, self.meta.at).map(|wait| wait.code),
            work: self.work_in(name, !types.is_empty()),
            types,
        }
    }

    fn work_in(&self, queue: &str, only_ready: bool) -> Vec<WorkView> {
        let queues = &self.classes.queues;
        let classes = queues.find(queue).into_iter().flat_map(|queue| queues.classes(queue));
        let classes = classes.filter_map(|class| self.classes.at(class));
        // The leader runs a workflow itself, and its steps are tasks of their own.
        let classes = classes.filter(|it| *it.kind != *steps::KIND && (it.len > 0 || !only_ready));
        let work = classes.map(|it| WorkView { kind: it.kind.clone(), needs: it.needs.clone() });
        work.take(if only_ready { usize::MAX } else { IDLE_WORK_MAX }).collect()
    }

    fn open_in(&self, queue: &str) -> u32 {
        let queue = self.classes.queues.find(queue).and_then(|queue| self.classes.queues.at(queue));
        queue.map_or(0, |queue| queue.open)
    }

    /// Adds the wait reasons that come from a queue, a concurrency key or a cluster pause.
    pub(super) fn explain_pause(&self, task: u32, mut view: TaskView) -> TaskView {
        if let (Some(_), Some(pause)) = (&view.recurrence, self.pause_of("")) {
            let waits = view.status == TaskStatus::Waiting && view.paused.is_none();
            let why = waits.then(|| paused(WaitCode::PausedCluster, "the cluster", pause));
            view = TaskView { wait: why.or(view.wait), next_run_at: None, ..view };
        }
        if view.status == TaskStatus::Ready
            && let Some(run) = self.in_line(task)
            && let Some(wait) = self.explain_line(run, view.updated_at)
        {
            view.wait = Some(wait);
        }
        view
    }

    /// Why a queued run cannot start on any worker. A run that has started before stays in its
    /// original queue, even if its task was moved.
    fn explain_line(&self, run: u32, since: Timestamp) -> Option<WaitView> {
        let held = self.profiles.at(self.slab.at(run)?.profile)?;
        let key = held.key.filter(|_| !Bug::FullKeyNotReported.is_on());
        let full = || self.is_key_full(key).then(|| self.wait_for_key(run, since)).flatten();
        self.explain_queue(&held.profile.queue, since).or_else(full)
    }

    /// The wait reason of a run that has been ready since `since`, if its queue can start nothing.
    fn explain_queue(&self, queue: &str, since: Timestamp) -> Option<WaitView> {
        match (self.pause_of(""), self.pause_of(queue)) {
            (Some(pause), _) => Some(paused(WaitCode::PausedCluster, "the cluster", pause)),
            (None, Some(pause)) => {
                Some(paused(WaitCode::PausedQueue, &format!("queue {queue}"), pause))
            }
            (None, None) => self.explain_limit(queue, since),
        }
    }

    fn explain_limit(&self, queue: &str, since: Timestamp) -> Option<WaitView> {
        let limits = self.limits.get(queue).filter(|_| self.room_in(queue) == 0)?;
        let (code, message, until) = match (limits.concurrency, limits.rate) {
            (_, Some(rate)) if limits.starts_at(self.meta.at) == 0 => {
                let next = limits.next_start;
                let message = format!(
                    "queue {queue} is at its rate limit of {rate}; the next run can start at \
                     {next}"
                );
                (WaitCode::RateLimit, message, Some(next))
            }
            (Some(most), _) => {
                let message = format!("queue {queue} is at its concurrency limit of {most}");
                (WaitCode::QueueLimit, message, None)
            }
            (None, _) => return None,
        };
        Some(WaitView { code, message, since, until, position: None })
    }
}

/// The wait reason for a pause.
pub(super) fn paused(code: WaitCode, what: &str, pause: &PauseView) -> WaitView {
    let message = match &*pause.note {
        "" => format!("{what} is paused"),
        note => format!("{what} is paused: {}", stored_text::display(note)),
    };
    WaitView { code, message, since: pause.since, until: None, position: None }
}
