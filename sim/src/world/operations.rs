//! The operations that clients perform on tasks, and the requests that they become.

use dtask_core::api::{Mutation, Request};
use dtask_core::namespace;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{NewTask, Schedule};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;

use super::World;
use super::client::Purpose;
use super::config::log_uniform;
use super::mix::Feature;
use super::names::pick;
use super::profile::FaultProfile;
use super::schedules::{draw_delayed, draw_recurring};
use super::specs::{Specs, draw_trace};

/// How many of its tasks a client remembers.
const KNOWN_MAX: usize = 200;
/// How many of a client's tasks count as its newest.
const NEWEST: usize = 6;
/// How many tasks that relate to others may exceed the limit, which ordinary submits keep reached.
const RELATED_TASKS: u64 = 30;

/// An operation on a task that a client has submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Submits the same id and spec again.
    Resend,
    /// Submits the same id with one field changed.
    Conflict,
    Cancel,
    Get,
    Wait,
    Trigger,
    Delete,
    /// Lists tasks, or reads attempts, queues or status.
    Read,
    Edit,
    Pause,
    Backfill,
    Event,
    /// Retries a run of a durable task with its journal.
    Retry,
    /// Submits a task that depends on it.
    Dependent,
    /// Submits a task with the same queue, type, key and conditions.
    Sibling,
    PauseQueue,
    LimitQueue,
}

/// The operations for the weights of `Load` that follow the 4 kinds of submit.
const WEIGHTED: [Operation; 8] = [
    Operation::Resend,
    Operation::Conflict,
    Operation::Cancel,
    Operation::Get,
    Operation::Wait,
    Operation::Trigger,
    Operation::Delete,
    Operation::Read,
];

impl Operation {
    pub(super) const fn purpose(self) -> Purpose {
        match self {
            Self::Edit | Self::Pause | Self::PauseQueue | Self::LimitQueue => Purpose::Change,
            _ => Purpose::Load,
        }
    }
}

impl World {
    /// Draws a client's next request by the seed's weights.
    pub(super) fn draw_request(&mut self, who: usize) -> Option<Request> {
        if self.config.profile == FaultProfile::Durable && self.clients[who].rng.chance(1, 5) {
            let tasks: Vec<_> = (0..4).filter_map(|_| self.draw_known(who, false)).collect();
            let is_live = |it: &&NewTask| {
                self.chain
                    .ledger()
                    .find(&it.id)
                    .is_some_and(|(_, it)| it.is_durable() && it.done.is_none())
            };
            let task = tasks.iter().find(is_live).or(tasks.first())?.clone();
            return self.draw_operation(who, Operation::Event, task);
        }
        if self.config.profile == FaultProfile::Durable
            && self.clients[who].rng.chance(1, 4)
            && let Some(task) = self.draw_known(who, false)
            && let Some(retry) = self.draw_operation(who, Operation::Retry, task)
        {
            return Some(retry);
        }
        let (now, weights) = (self.workload_now(), self.config.load.weights);
        let (may_submit, may_schedule) = (self.may_submit(0), self.may_schedule());
        let rng = &mut self.clients[who].rng;
        let mut draw = rng.below(weights.iter().sum());
        let mut choice = 0;
        while draw >= weights[choice] {
            draw -= weights[choice];
            choice += 1;
        }
        if choice < 4 && !may_submit || choice == 2 && !may_schedule {
            choice = 4 + rng.below(8) as usize;
        }
        let schedules = match choice {
            0 => vec![Schedule::Now],
            1 => vec![draw_delayed(rng, now)],
            2 => vec![draw_recurring(rng, now)],
            3 => vec![Schedule::Now; log_uniform(rng, 2, self.config.mix.batch_max()) as usize],
            _ => {
                let task = self.draw_known(who, false)?;
                return self.draw_operation(who, WEIGHTED[choice - 4], task);
            }
        };
        let tasks = schedules.into_iter().map(|schedule| self.draw_task(who, schedule)).collect();
        Some(self.submit(who, tasks))
    }

    /// Draws the request for an operation on `task`. Returns `None` if it is not possible now.
    pub(super) fn draw_operation(
        &mut self,
        who: usize,
        operation: Operation,
        task: NewTask,
    ) -> Option<Request> {
        let forgets = self.evicts_ids_early();
        let rng = &mut self.clients[who].rng;
        let (rarely, sometimes) = (rng.chance(1, 8), rng.chance(1, 4));
        match operation {
            // A claim cannot be relied on if ids are evicted early.
            Operation::Resend if rarely && !forgets => Some(self.draw_claim(who, &task.id)),
            Operation::Resend if sometimes => self.resend(who, self.editors.latest(task)),
            Operation::Resend => self.resend(who, task),
            Operation::Conflict => {
                let other = self.specs(who).edit(task, 1);
                self.resend(who, other)
            }
            Operation::Cancel => {
                let id = self.task_or_step(who, task.id);
                let cancel = self.draw_cancel(who, id);
                self.or_repeat(who, cancel)
            }
            Operation::Get => {
                Some(Request::Task { id: self.task_or_step(who, task.id), stale: sometimes })
            }
            Operation::Wait => {
                let run = sometimes.then(|| self.draw_run(who, &task.id));
                Some(Request::Wait { id: self.task_or_step(who, task.id), run })
            }
            Operation::Trigger => {
                let trigger = self.draw_trigger(who, task.id);
                self.or_repeat(who, trigger)
            }
            Operation::Retry => {
                let retry = self.draw_trigger(who, task.id);
                let retry = self.with_reused_journal(retry)?;
                self.or_repeat(who, retry)
            }
            Operation::Backfill => {
                let backfill = self.draw_backfill(who, task.id);
                self.or_repeat(who, backfill)
            }
            Operation::Event => {
                let event = self.draw_event(who, task.id);
                self.or_repeat(who, event)
            }
            Operation::Delete => Some(Request::Mutate(Mutation::Delete {
                id: task.id,
                cancel: rng.chance(1, 2),
                past: None,
            })),
            Operation::Read => Some(self.draw_read(who, &task)),
            Operation::Edit => Some(self.draw_update(who, task)),
            Operation::Pause => Some(self.draw_pause(task)),
            Operation::PauseQueue => Some(self.draw_queue_pause(&task.profile.queue)),
            Operation::LimitQueue => Some(self.draw_queue_limit(&task.profile.queue)),
            Operation::Dependent | Operation::Sibling if !self.may_submit(RELATED_TASKS) => None,
            Operation::Dependent => {
                let id = self.new_id(who, namespace::of(&task.id));
                let (queue, after) = (&task.profile.queue, vec![task.id]);
                let dependent = self.specs(who).task(id, queue, Schedule::Now, after);
                Some(self.submit(who, vec![dependent]))
            }
            Operation::Sibling => {
                let (id, now) = (self.new_id(who, namespace::of(&task.id)), self.workload_now());
                let is_debounced = task.profile.debounce.is_some();
                if is_debounced {
                    // The next sibling comes before this one is due, so that a burst can reach its
                    // `postpone_max`.
                    self.follow_soon(&task.id, Operation::Sibling);
                }
                if task.profile.conditions().unique.is_some() {
                    // If the task has finished, the sibling then holds its key.
                    self.follow_soon(&task.id, Operation::Trigger);
                }
                let mut specs = self.specs(who);
                let schedule = match sometimes {
                    true => Schedule::Now,
                    false if is_debounced => Schedule::At(now.plus_micros(2_000_000)),
                    false => draw_delayed(specs.rng, now),
                };
                let sibling = specs.conform(NewTask { id, schedule, ..task });
                let sibling = if rarely { specs.edit(sibling, 1) } else { sibling };
                Some(self.submit(who, vec![sibling]))
            }
        }
    }

    pub(super) fn draw_task(&mut self, who: usize, schedule: Schedule) -> NewTask {
        let client = &mut self.clients[who];
        client.schedules += u64::from(matches!(schedule, Schedule::Recurring(_)));
        let rng = &mut client.rng;
        let queue = pick(rng, &self.config.names.queues);
        let home = if rng.chance(3, 4) { namespace::of(queue) } else { "" };
        let count = if self.config.mix.has(rng, Feature::After) { 1 + rng.below(3) } else { 0 };
        let newest = client.known.iter().rev().map(|task| task.id.clone());
        let reachable = newest.filter(|id| home.is_empty() || namespace::of(id) == home);
        let after = reachable.take(count as usize).collect();
        let id = self.new_id(who, home);
        self.specs(who).task(id, queue, schedule, after)
    }

    /// Draws a task that the client remembers: an unfinished one, one of its newest, or any.
    pub(super) fn draw_known(&mut self, who: usize, wants_schedule: bool) -> Option<NewTask> {
        let (state, client) = (self.chain.state(), &mut self.clients[who]);
        let (known, rng) = (&client.known[..], &mut client.rng);
        let is_unfinished = |task: &NewTask| {
            let glance = state.find(&task.id).and_then(|task| state.task_summary(task));
            glance.is_some_and(|glance| !glance.status.is_terminal())
        };
        let recurs = |task: &NewTask| matches!(task.schedule, Schedule::Recurring(_));
        let mode = rng.below(4);
        let start =
            if mode == 0 && !wants_schedule { known.len().saturating_sub(NEWEST) } else { 0 };
        let first = rng.range(start as u64, known.len() as u64) as usize;
        let mut candidates = known[first..].iter().chain(&known[..first]);
        let fits = |task: &&NewTask| {
            (!wants_schedule || recurs(task)) && (mode < 2 || is_unfinished(task))
        };
        candidates.find(fits).or(known.get(first)).cloned()
    }

    /// The task's committed state, or its row in history if it has left memory.
    pub(super) fn lookup(&self, id: &str) -> Option<TaskView> {
        let state = self.chain.state();
        let stored =
            || self.history.task(id).filter(|row| !row.deleted).map(|row| row.view.clone());
        state.find(id).and_then(|task| state.task_view(task)).or_else(stored)
    }

    /// The time around which clients draw due times. It follows the replicated time, so that they
    /// stay near even if clock faults move that far from the true time.
    pub(super) fn workload_now(&self) -> Timestamp {
        match self.chain.state().at() {
            at if at == Timestamp::default() => Timestamp::from_micros(self.true_wall()),
            at => at,
        }
    }

    pub(super) fn specs(&mut self, who: usize) -> Specs<'_> {
        let now = self.workload_now();
        Specs { rng: &mut self.clients[who].rng, config: &self.config, now }
    }

    /// Whether clients are less than `extra` tasks above the seed's limit.
    fn may_submit(&self, extra: u64) -> bool {
        let tasks: u64 = self.clients.iter().map(|client| client.ids.len() as u64).sum();
        tasks < extra + self.config.mix.tasks_max(self.at, self.config.safety_micros)
    }

    fn may_schedule(&self) -> bool {
        let schedules: u64 = self.clients.iter().map(|client| client.schedules).sum();
        schedules < self.config.mix.schedules_max(self.at, self.config.safety_micros)
    }

    /// Draws an unused id in the namespace `home`. It often resembles the client's previous id.
    fn new_id(&mut self, who: usize, home: &str) -> Box<str> {
        let client = &mut self.clients[who];
        let number = client.id_number;
        let similar = match client.rng.below(8) {
            0 => format!("C{who}-{number}"),
            1 => format!("c{who}.{number}"),
            2 => format!("c{who}-{number}.1"),
            _ => format!("c{who}-{number}"),
        };
        let mut id: Box<str> = namespace::qualify(home, &similar).into();
        while !client.ids.insert(id.clone()) {
            client.id_number += 1;
            id = namespace::qualify(home, &format!("c{who}-{}", client.id_number)).into();
        }
        id
    }

    /// Makes a submit, and lets the client remember its first task. Later requests for that task
    /// belong to another trace.
    fn submit(&mut self, who: usize, tasks: Vec<NewTask>) -> Request {
        let (client, mut first) = (&mut self.clients[who], tasks[0].clone());
        if !first.trace.is_empty() {
            first.trace = draw_trace(&mut client.rng);
        }
        if client.known.len() == KNOWN_MAX {
            client.known.remove(client.rng.below(KNOWN_MAX as u64 / 2) as usize);
        }
        client.known.push(first);
        Request::Submit(tasks)
    }

    /// Sends a known id again. If ids are evicted early, only a marked resend is safe, and only
    /// while no unmarked one is in flight. Under `strict_dedup` or with a chosen id, every submit
    /// is safe (P8.2).
    fn resend(&mut self, who: usize, task: NewTask) -> Option<Request> {
        let ledger = self.chain.ledger();
        if ledger.is_strict(&task.id) || self.evicts_ids_early() && ledger.is_chosen(&task) {
            return Some(Request::Submit(vec![task]));
        }
        if self.evicts_ids_early() {
            // Half of the seeds with a small table turn the setting on.
            let wants_strict = self.config.ended_ids_max % 2 == 1;
            let is_strict = self.chain.ledger().is_strict("team/");
            if wants_strict && !is_strict && self.clients[who].rng.chance(1, 2) {
                return Some(super::settings::enable_strict_dedup());
            }
            return (!self.calls.has_submit_of(&task.id)).then(|| Request::Resubmit(vec![task]));
        }
        let marked = self.clients[who].rng.chance(1, 2);
        Some(if marked { Request::Resubmit(vec![task]) } else { Request::Submit(vec![task]) })
    }

    /// Returns `id`, or sometimes the id of a step if the task is a workflow that has started.
    fn task_or_step(&mut self, who: usize, id: Box<str>) -> Box<str> {
        let view = self.clients[who].rng.chance(1, 3).then(|| self.lookup(&id)).flatten();
        let step = view.and_then(|view| {
            let (token, rows) = (view.last_run?.token?, steps::rows(&view.payload).ok()?);
            Some(steps::id_of(&id, token, pick(&mut self.clients[who].rng, &rows).name))
        });
        step.unwrap_or(id)
    }
}
