//! Clients that change what exists: they edit, pause and backfill tasks, pause and limit queues,
//! and manage access tokens, calendars and settings. Every pause and limit is lifted again later.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtask_core::api::{ExpectedVersion, Mutation, Request};
use dtask_core::grant::Principal;
use dtask_core::id::Serial;
use dtask_core::rng::Rng;
use dtask_core::spec::{NewTask, Rate, Schedule};
use dtask_core::state::{LimitsPatch, MissedFires, Patch};

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::config::{Config, FaultProfile, around, log_uniform};
use super::event::SimEvent;
use super::names::pick;
use super::operations::Operation;
use crate::check::ledger::LedgerRecord;

/// How many pauses and limits are lifted at a time after the healing.
const RESUMED_AT_ONCE: usize = 16;
/// The limits of a queue that was never limited.
const LIFTED: LimitsPatch = LimitsPatch {
    concurrency: Patch::Clear,
    rate: Patch::Clear,
    per_key: Patch::Set(1),
    key_rate: Patch::Clear,
    burst: Patch::Clear,
    ordered: Some(false),
};

/// A kind of change that recurs at random times.
#[derive(Clone, Copy, Debug)]
pub enum ChangeKind {
    Edit,
    Pause,
    PauseQueue,
    Backfill,
    Limit,
    AccessToken,
    Settings,
    /// A retry of a workflow in which only some steps succeeded.
    RetryWorkflow,
    /// A burst of tasks that debounce each other.
    Burst,
    Erase,
    Calendar,
    Session,
}

/// Each [`ChangeKind`] in order, with the range of its mean interval (ms) in a dense seed.
const CHANGES: [(ChangeKind, u64, u64); 12] = [
    (ChangeKind::Edit, 100, 2_000),
    (ChangeKind::Pause, 300, 5_000),
    (ChangeKind::PauseQueue, 4_000, 30_000),
    (ChangeKind::Backfill, 700, 10_000),
    (ChangeKind::Limit, 1_000, 15_000),
    (ChangeKind::AccessToken, 400, 5_000),
    (ChangeKind::Settings, 1_000, 10_000),
    (ChangeKind::RetryWorkflow, 500, 4_000),
    (ChangeKind::Burst, 4_000, 20_000),
    (ChangeKind::Erase, 1_000, 10_000),
    (ChangeKind::Calendar, 200, 2_000),
    (ChangeKind::Session, 300, 2_000),
];

/// The state of the clients that make changes.
#[derive(Debug)]
pub struct ChangeClients {
    pub(super) rng: Rng,
    /// The mean interval of each [`ChangeKind`], in microseconds. Zero disables it.
    intervals: [u64; CHANGES.len()],
    /// A principal for every access token that was ever requested, oldest first.
    pub(super) holders: Vec<Arc<Principal>>,
    /// The longest pause, in microseconds.
    pause_max: u64,
    /// Tasks that are paused at the healing stay paused, and must not count as overdue.
    keeps_tasks_paused: bool,
    /// The spec of the latest update that was sent for each task.
    latest_specs: BTreeMap<Box<str>, NewTask>,
}

impl ChangeClients {
    pub fn draw(mut rng: Rng, config: &Config) -> Self {
        let (quarters, scale) = match config.profile {
            FaultProfile::Calm => (0, 0),
            _ if config.mix.is_dense => (3, 1_000),
            _ => (2, 2_000),
        };
        let intervals = CHANGES.map(|(kind, low, high)| {
            let is_on = match kind {
                ChangeKind::Calendar | ChangeKind::Session => config.has_calendars_and_sessions(),
                _ => rng.chance(quarters, 4),
            };
            if is_on { scale * log_uniform(&mut rng, low, high) } else { 0 }
        });
        Self {
            intervals,
            holders: Vec::new(),
            pause_max: log_uniform(&mut rng, 1_000_000, 15_000_000),
            keeps_tasks_paused: rng.chance(1, 2),
            rng,
            latest_specs: BTreeMap::new(),
        }
    }

    /// The spec of the latest update of `task`, or `task` itself.
    pub(super) fn latest(&self, task: NewTask) -> NewTask {
        self.latest_specs.get(&task.id).cloned().unwrap_or(task)
    }
}

impl World {
    /// Schedules the first change of each kind.
    pub(super) fn start_changes(&mut self) {
        for (change, ..) in CHANGES {
            self.schedule_change(change);
        }
    }

    fn schedule_change(&mut self, change: ChangeKind) {
        let interval = self.editors.intervals[change as usize];
        if interval > 0 {
            let at = self.at + 1 + around(&mut self.editors.rng, interval);
            self.agenda.push(at, SimEvent::Change(change));
        }
    }

    pub(super) fn change(&mut self, change: ChangeKind) {
        if self.healed {
            return;
        }
        self.schedule_change(change);
        let rng = &mut self.editors.rng;
        let who = rng.below(self.config.load.clients as u64) as usize;
        let (queue, heads) = (pick(rng, &self.config.names.queues), rng.chance(1, 2));
        let request = match change {
            ChangeKind::Edit => return self.change_task(who, Operation::Edit, heads),
            ChangeKind::Pause => return self.change_task(who, Operation::Pause, heads),
            ChangeKind::Backfill => return self.change_task(who, Operation::Backfill, true),
            ChangeKind::RetryWorkflow => {
                return self.change_newest(who, Operation::Trigger, |world, task| {
                    let view = task.profile.has_steps().then(|| world.lookup(&task.id)).flatten();
                    view.is_some_and(|view| world.steps_for_retry(&view).is_some())
                });
            }
            ChangeKind::Burst => {
                let is_debounced = |_: &Self, task: &NewTask| task.profile.debounce.is_some();
                return self.change_newest(who, Operation::Sibling, is_debounced);
            }
            ChangeKind::PauseQueue => self.draw_queue_pause(if heads { "" } else { queue }),
            ChangeKind::Erase => {
                // Mostly a deleted task, and otherwise one that `apply` may have to refuse.
                let recent = Vec::from_iter(self.chain.ledger().records().rev().take(200));
                let fits = |(_, task): &&(u64, &LedgerRecord)| task.deleted || !heads;
                let mut tasks = recent.iter().filter(fits).filter_map(|(_, task)| {
                    self.chain
                        .ledger()
                        .find(&task.id)
                        .map(|(serial, _)| (task.id.clone(), Serial(serial)))
                });
                let Some((id, serial)) = tasks.nth(rng.below(2) as usize) else { return };
                Request::Mutate(Mutation::Erase { id, serial })
            }
            ChangeKind::Limit => self.draw_queue_limit(queue),
            ChangeKind::AccessToken => self.draw_token_request(),
            ChangeKind::Calendar => self.draw_calendar_request(),
            ChangeKind::Session => return self.log_in_or_out(who),
            ChangeKind::Settings if rng.chance(1, 3) => {
                let request = super::settings::draw_quotas(rng, &self.config);
                self.undo_later(super::settings::lift_quotas());
                request
            }
            ChangeKind::Settings => super::settings::draw_request(rng),
        };
        self.send_request(who, request, Purpose::Change, 0);
    }

    fn change_task(&mut self, who: usize, operation: Operation, wants_schedule: bool) {
        let task = self.draw_known(who, wants_schedule);
        if let Some(request) = task.and_then(|task| self.draw_operation(who, operation, task)) {
            self.send_request(who, request, operation.purpose(), 0);
        }
    }

    /// Performs `operation` on the newest of a client's tasks that `fits`.
    fn change_newest(
        &mut self,
        who: usize,
        operation: Operation,
        fits: fn(&Self, &NewTask) -> bool,
    ) {
        let task = self.clients[who].known.iter().rev().find(|task| fits(self, task)).cloned();
        if let Some(request) = task.and_then(|task| self.draw_operation(who, operation, task)) {
            self.send_request(who, request, operation.purpose(), 0);
        }
    }

    /// Draws an update with a current, stale, future or missing revision. Sometimes a second client
    /// updates the same revision concurrently.
    pub(super) fn draw_update(&mut self, who: usize, task: NewTask) -> Request {
        let found = self.lookup(&task.id);
        let (serial, newest) = found.map_or((0, 1), |view| (view.serial, view.revision));
        let rng = &mut self.editors.rng;
        let revision = match rng.below(16) {
            0..=3 => None,
            4 | 5 => Some(newest.saturating_sub(1).max(1)),
            6 => Some(newest + 1),
            _ => Some(newest),
        };
        let serial = Serial(serial + u64::from(rng.chance(1, 16)));
        let expected = ExpectedVersion { serial: rng.chance(1, 2).then_some(serial), revision };
        let (has_rival, fields) = (rng.chance(1, 4), pick(rng, &[0, 1, 1, 1, 2, 2, 3, 6]));
        let base = if rng.chance(2, 3) { self.editors.latest(task) } else { task };
        if has_rival {
            let task = Box::new(self.specs(who).edit(base.clone(), 2));
            self.send_request(
                who,
                Request::Mutate(Mutation::Update { task, expected }),
                Purpose::Change,
                0,
            );
        }
        let task = self.specs(who).edit(base, fields);
        self.editors.latest_specs.insert(task.id.clone(), task.clone());
        Request::Mutate(Mutation::Update { task: Box::new(task), expected })
    }

    /// Draws a pause of a task, and schedules its resume.
    pub(super) fn draw_pause(&mut self, NewTask { id, schedule, .. }: NewTask) -> Request {
        let missed = pick(&mut self.editors.rng, &[MissedFires::Skip, MissedFires::Run]);
        self.undo_later(Request::Mutate(Mutation::Resume { id: id.clone(), missed, past: None }));
        // A resume also reactivates a schedule that was cancelled by mistake.
        match matches!(schedule, Schedule::Recurring(_)) && self.editors.rng.chance(1, 3) {
            true => {
                Request::Mutate(Mutation::Cancel { id, run: None, request: None, retry: false })
            }
            false => {
                Request::Mutate(Mutation::Pause { id, note: draw_note(&mut self.editors.rng) })
            }
        }
    }

    /// Draws a pause of `queue`, or of the cluster if the name is empty, and schedules its resume.
    pub(super) fn draw_queue_pause(&mut self, queue: &str) -> Request {
        let resume = match queue.is_empty() && self.editors.rng.chance(1, 2) {
            true => Request::Mutate(Mutation::SkipAhead),
            false => Request::Mutate(Mutation::SetQueuePause { queue: queue.into(), pause: None }),
        };
        self.undo_later(resume);
        Request::Mutate(Mutation::SetQueuePause {
            queue: queue.into(),
            pause: Some(draw_note(&mut self.editors.rng)),
        })
    }

    /// Draws mostly tight limits for `queue`, and schedules their removal.
    pub(super) fn draw_queue_limit(&mut self, queue: &str) -> Request {
        let rng = &mut self.editors.rng;
        let (starts, period_ms) = (log_uniform(rng, 1, 50) as u32, log_uniform(rng, 100, 10_000));
        let (concurrency, per_key) = (1 + rng.below(4) as u32, 1 + rng.below(3) as u32);
        let key_rate =
            Rate { starts: 1 + rng.below(3) as u32, period_ms: log_uniform(rng, 100, 20_000) };
        let burst = 1 + rng.below(4) as u32;
        let new = LimitsPatch {
            concurrency: draw_limit(rng, concurrency),
            rate: draw_limit(rng, Rate { starts, period_ms }),
            per_key: draw_limit(rng, per_key),
            key_rate: draw_limit(rng, key_rate),
            burst: draw_limit(rng, burst),
            ordered: pick(rng, &[None, Some(false), Some(true), Some(true)]),
        };
        let new = match rng.chance(1, 4) {
            true => LimitsPatch { key_rate: Patch::Keep, burst: Patch::Keep, ordered: None, ..new },
            false => new,
        };
        if rng.chance(3, 4) {
            self.undo_later(Request::Mutate(Mutation::SetQueueLimits {
                queue: queue.into(),
                new: LIFTED,
            }));
        }
        Request::Mutate(Mutation::SetQueueLimits { queue: queue.into(), new })
    }

    /// Schedules the request that ends a pause or a limit, and sometimes a read before it.
    fn undo_later(&mut self, undo: Request) {
        let rng = &mut self.editors.rng;
        let length = log_uniform(rng, 50_000, self.editors.pause_max);
        let read = Request::Queues { only: None, stale: rng.chance(1, 4) };
        let read = rng.chance(1, 4).then(|| (1 + rng.below(length), read));
        for (delay, request) in read.into_iter().chain([(length, undo)]) {
            let call = ClientCall::new(0, Purpose::Change, request, 0, self.at);
            self.agenda.push(self.at + delay, SimEvent::Retry(Box::new(call)));
        }
    }

    /// After the healing, lifts the pauses and limits that the log shows, a few at a time. Some
    /// seeds leave tasks paused.
    pub(super) fn resume_all(&mut self) {
        let Some(leader) = self.nodes.iter().position(|node| node.leads_since.is_some()) else {
            return;
        };
        let ledger = self.chain.ledger();
        let valves = ledger.paused_queues().map(|queue| {
            Request::Mutate(Mutation::SetQueuePause { queue: queue.into(), pause: None })
        });
        let tasks =
            ledger.paused().filter(|task| !self.editors.keeps_tasks_paused && !task.deleted);
        let missed = if self.core.len() == 1 { MissedFires::Run } else { MissedFires::Skip };
        let tasks = tasks.map(|task| {
            Request::Mutate(Mutation::Resume { id: task.id.clone(), missed, past: None })
        });
        let limits = ledger.limited_queues();
        let limits = limits.map(|queue| {
            Request::Mutate(Mutation::SetQueueLimits { queue: queue.into(), new: LIFTED })
        });
        let quotas = ledger.has_lowered_quotas().then(super::settings::lift_quotas);
        let requests: Vec<Request> =
            valves.chain(quotas).chain(limits).chain(tasks).take(RESUMED_AT_ONCE).collect();
        for request in requests {
            self.send_probe(leader, request);
        }
    }

    /// Whether every pause and limit that the healing should lift is gone.
    pub(super) fn is_all_resumed(&self) -> bool {
        let ledger = self.chain.ledger();
        let tasks = self.editors.keeps_tasks_paused || ledger.paused().all(|task| task.deleted);
        tasks
            && !ledger.has_lowered_quotas()
            && ledger.paused_queues().next().is_none()
            && ledger.limited_queues().next().is_none()
    }
}

fn draw_note(rng: &mut Rng) -> Box<str> {
    pick(rng, &["", "maintenance", "incident"]).into()
}

fn draw_limit<T: Copy>(rng: &mut Rng, value: T) -> Patch<T> {
    let (same, set) = (Patch::Keep, Patch::Set(value));
    pick(rng, &[same, same, Patch::Clear, set, set, set])
}
