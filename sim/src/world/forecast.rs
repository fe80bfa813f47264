//! S83: a forecast predicts what a whole cluster does. A calm cluster with real workers runs a
//! scripted workload, and its history is compared with a forecast that has the same durations.

pub mod script;

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Mutation, Request};
use dtask_core::rng::Rng;
use dtask_core::spec::ReasonCode;
use dtask_core::spec::steps;
use dtask_core::state::view::{RunView, TaskStatus};
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{self, Event, Model, Options, RUNS_MAX, Start};

use self::script::{Script, TICK, key_of};
use super::call::ClientCall;
use super::client::Purpose;
use super::config::{Config, FaultProfile};
use super::event::{OperatorAction, SimEvent};
use super::trace::Probe;
use super::{Sabotage, World};
use crate::check::{Verdict, Violation, hold};

/// The comparison follows 1 of this many seeds. It does not depend on their faults.
const ONE_SEED_IN: u64 = 29;
const SECOND: u64 = 1_000_000;
/// When the workload starts. By then there is a leader, and it has all workers and schedules.
const FROM: u64 = 10 * SECOND;
/// The time by which every run has finished, even if they all wait for one slot.
const SPAN: u64 = 3_600 * SECOND;

/// A finished run, with its times in ticks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FinishedRun {
    pub finished: Option<i64>,
    pub key: String,
    pub due: i64,
    pub status: TaskStatus,
    /// The reason, unless it is a handler's error.
    pub reason: Box<str>,
    pub attempts: u16,
    /// When the last attempt started. A run that ends during a backoff may no longer know that.
    pub started: Option<i64>,
}

impl FinishedRun {
    fn new(key: String, run: &RunView) -> Self {
        let is_alarm =
            matches!(run.reason_code(), Some(ReasonCode::Deadline | ReasonCode::QueueTimeout));
        let has_reason = is_alarm || run.status == TaskStatus::Skipped;
        Self {
            finished: run.finished_at.map(tick),
            key,
            due: tick(run.scheduled_for),
            status: run.status,
            reason: if has_reason { run.reason.clone() } else { Box::default() },
            attempts: run.attempts,
            started: run
                .started_at
                .map(tick)
                .filter(|_| !is_alarm && run.status != TaskStatus::Cancelled),
        }
    }
}

/// The figures of one key, with waits in ticks.
#[derive(Debug, Default, PartialEq, Eq)]
struct Figures {
    runs: u64,
    skipped: u64,
    failed: u64,
    total_wait: i64,
    longest_wait: i64,
}

const fn tick(at: Timestamp) -> i64 {
    at.as_micros() / TICK
}

/// Checks S83 on the workload of `seed`, and returns the runs that both sides agree on.
pub fn compare(seed: u64) -> Result<Vec<FinishedRun>, Violation> {
    let mut config = Config::draw(seed, FaultProfile::Calm);
    (config.has_backlogs, config.backup_every) = (false, 0);
    let from = Timestamp::from_micros(config.epoch + FROM as i64);
    let mut world = World::new(config, Sabotage::Honest);
    let model = world.run_script(Script::draw(Rng::new(seed).fork("forecast"), from))?;

    let mut predicted = Vec::new();
    let mut collect = |event: Event<'_>| {
        let Event::Finished { task, run } = event else { return };
        let key =
            task.strip_prefix('@').map_or_else(|| key_of(task), |index| format!("job{index}"));
        predicted.push(FinishedRun::new(key, run));
    };
    let span = Duration::from_micros(SPAN);
    let options = Options { seed, span, overtime: Duration::ZERO, buckets: 1, runs_max: RUNS_MAX };
    let trial = forecast::run(&model, Start::Idle(from), &options, &mut collect)
        .map_err(|error| Violation::new("S83", format!("the forecast fails: {error}")))?;
    predicted.sort();

    let (actual, figures) = world.recorded_runs();
    let extra = |runs: &[FinishedRun], others: &[FinishedRun]| -> Vec<FinishedRun> {
        runs.iter().filter(|run| !others.contains(run)).take(3).cloned().collect()
    };
    hold!(
        "S83",
        predicted == actual,
        "the forecast has {:?}, but the cluster has {:?}",
        extra(&predicted, &actual),
        extra(&actual, &predicted)
    );
    let ticks = |span: Duration| span.as_micros() as i64 / TICK;
    for (key, actual) in &figures {
        let predicted = trial.tasks.get(&**key).map(|task| Figures {
            runs: task.runs,
            skipped: task.skipped.values().sum(),
            failed: task.failed,
            total_wait: ticks(task.total_wait),
            longest_wait: task.latest.map_or(0, |latest| ticks(latest.wait)),
        });
        hold!("S83", predicted.as_ref() == Some(actual), "{key} has {actual:?}, not {predicted:?}");
    }
    let (predicted, peak) = (trial.slots.peak(), world.recorded_peak_slots());
    hold!("S83", predicted == peak, "at most {peak} slots were in use, not {predicted}");
    Ok(actual)
}

impl World {
    /// Runs the comparison in some seeds, on a cluster of its own.
    pub(super) fn s83_forecast_matches_cluster(&mut self) -> Verdict {
        if self.config.seed % ONE_SEED_IN == 3 {
            compare(self.config.seed)?;
            self.probes.hit(Probe::ForecastCompared);
        }
        Ok(())
    }

    /// Runs a script until history has all its runs. Returns its model with the actual durations.
    fn run_script(&mut self, script: Script) -> Result<Model, Violation> {
        let model = script.model.clone();
        self.script = Some(script);
        for node in 0..self.config.nodes {
            self.agenda.push(0, SimEvent::Fault(OperatorAction::Restart(node)));
        }
        // Workers connect in the model's order, which breaks ties in dispatch.
        for (who, worker) in model.workers.iter().cloned().enumerate() {
            let config = &mut self.workers[who].config;
            (config.name, config.slots, config.kinds) = (worker.name, worker.slots, worker.kinds);
            (config.queues, config.labels) = (worker.queues, worker.labels);
            let start = SimEvent::Fault(OperatorAction::WorkerStart(who));
            self.agenda.push((5 + who as u64) * SECOND, start);
        }
        for queue in &model.queues {
            let limit = Mutation::SetQueueLimits { queue: queue.name.clone(), new: queue.limits };
            self.request_at(FROM - 2 * SECOND, Request::Mutate(limit));
        }
        let schedules = model.tasks.iter().map(|it| it.task.clone()).collect();
        self.request_at(FROM - SECOND, Request::Submit(schedules));
        let mut last = FROM;
        for (arrival, task) in model.arrivals.iter().zip(&model.templates) {
            last = (arrival.at.as_micros() - self.config.epoch) as u64;
            self.request_at(last, Request::Submit(vec![task.clone()]));
        }
        self.run_until(|world| {
            let state = world.chain.state();
            let is_done = state.live_tasks() == 0 && state.stored() == state.changes();
            world.at > last + SECOND && is_done || world.at > FROM + SPAN
        });
        let model = self.script.take().map_or(model, |script| script.model);
        self.failure.take().map_or(Ok(model), Err)
    }

    fn request_at(&mut self, at: u64, request: Request) {
        let call = ClientCall::new(0, Purpose::Probe, request, 0, at);
        self.agenda.push(at, SimEvent::Retry(Box::new(call)));
    }

    /// The runs in history, sorted, and the figures that follow from them.
    fn recorded_runs(&self) -> (Vec<FinishedRun>, BTreeMap<String, Figures>) {
        let first_attempts = self.history.attempts().filter(|row| row.view.attempt == 1);
        let starts: BTreeMap<_, _> =
            first_attempts.map(|row| ((&*row.task_id, row.run), row.view.opened_at)).collect();
        let one_offs = self.history.tasks().filter(|row| row.view.recurrence.is_none());
        let one_offs =
            one_offs.filter_map(|row| Some((&*row.view.id, row.view.last_run.as_ref()?)));
        let (mut runs, mut all) = (Vec::new(), BTreeMap::<String, Figures>::new());
        let rows = self.history.runs().map(|row| (&*row.task_id, &row.view)).chain(one_offs);
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|(id, run)| (*id, run.run));
        // A schedule is late from the first fire time whose run was replaced.
        let mut replaced_since = BTreeMap::new();
        for (id, run) in rows {
            runs.push(FinishedRun::new(key_of(id), run));
            let figures = all.entry(key_of(id)).or_default();
            figures.runs += 1;
            figures.failed += u64::from(run.status == TaskStatus::Failed);
            if run.status == TaskStatus::Skipped {
                figures.skipped += 1;
                if let Some(end) =
                    run.finished_at.filter(|_| run.reason_code() == Some(ReasonCode::Replaced))
                {
                    let since = *replaced_since.entry(id).or_insert(run.scheduled_for);
                    figures.longest_wait = (tick(end) - tick(since)).max(figures.longest_wait);
                }
            } else if let Some(end) = starts.get(&(id, run.run)).copied().or(run.finished_at) {
                figures.total_wait += tick(end) - tick(run.scheduled_for);
                let since = replaced_since.remove(id).unwrap_or(run.scheduled_for);
                figures.longest_wait = (tick(end) - tick(since)).max(figures.longest_wait);
            }
        }
        runs.sort();
        (runs, all)
    }

    fn recorded_peak_slots(&self) -> u64 {
        let mut changes = BTreeMap::<i64, i64>::new();
        for row in self.history.attempts() {
            let profile = self.history.task(&row.task_id).map(|task| &task.view.profile);
            let Some(profile) = profile.filter(|it| *it.kind != *steps::KIND) else { continue };
            let slots = i64::from(profile.conditions().needs.slots());
            *changes.entry(tick(row.view.opened_at)).or_default() += slots;
            *changes.entry(row.view.finished_at.map_or(i64::MAX, tick)).or_default() -= slots;
        }
        let in_use = changes.values().scan(0, |sum, change| {
            *sum += change;
            Some(*sum)
        });
        in_use.max().unwrap_or(0) as u64
    }
}
