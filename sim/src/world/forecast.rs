//! S83: a forecast predicts what a whole cluster does. A calm cluster with real workers runs a
//! scripted workload, and its history is compared with a forecast that has the same durations.

mod figures;
pub mod script;

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Mutation, Request};
use dtask_core::id::InstanceId;
use dtask_core::rng::Rng;
use dtask_core::spec::ReasonCode;
use dtask_core::state::view::{RunCause, RunView, TaskStatus};
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{self, Arrival, Event, Model, Options, RUNS_MAX, Start, Trial};

use self::script::{Script, TICK, key_of};
use super::call::ClientCall;
use super::client::Purpose;
use super::config::{Config, FaultProfile};
use super::event::{OperatorAction, SimEvent};
use super::trace::Probe;
use super::{Sabotage, World};
use crate::check::{Verdict, Violation, hold};

/// The comparison follows 1 of this many seeds. It does not depend on their faults.
const ONE_SEED_IN: u64 = 13;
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

    let span = Duration::from_micros(SPAN);
    let options = Options { seed, span, overtime: Duration::ZERO, buckets: 1, runs_max: RUNS_MAX };
    let (trial, predicted) = predict(&model, Start::Idle(from), &options)?;
    let runs = world.recorded_runs().into_iter();
    let mut actual: Vec<_> = runs.map(|(id, run)| FinishedRun::new(key_of(id), run)).collect();
    actual.sort();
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
    world.check_figures(&trial, &options)?;
    super::why::examples::s82_examples_hold(&world.chain, &world.history)?;

    // A shorter window counts only its own runs, and follows them to their end or not at all.
    let seconds = Rng::new(seed).fork("window").range(30, 85);
    let short =
        Options { span: Duration::from_secs(seconds), buckets: seconds as usize, ..options };
    for options in [short, Options { overtime: span, ..short }] {
        world.check_figures(&predict(&model, Start::Idle(from), &options)?.0, &options)?;
    }
    // A model with a repeated id, a worker without a name or a missing template has no forecast.
    let mut invalid = [model.clone(), model.clone(), model.clone()];
    invalid[0].tasks.push(model.tasks[0].clone());
    invalid[1].workers[0].name = "".into();
    invalid[2].arrivals.push(Arrival { template: model.templates.len(), ..Arrival::default() });
    let accepted = invalid.iter().position(|it| predict(it, Start::Idle(from), &short).is_ok());
    hold!("S83", accepted.is_none(), "the invalid model {accepted:?} has a forecast");
    world.check_backup(model, from + short.span, &options)?;
    Ok(actual)
}

/// A trial, and its finished runs in order.
fn predict(
    model: &Model,
    start: Start,
    options: &Options,
) -> Result<(Trial, Vec<FinishedRun>), Violation> {
    let mut runs = Vec::new();
    let mut collect = |event: Event<'_>| {
        let Event::Finished { task, run } = event else { return };
        let key =
            task.strip_prefix('@').map_or_else(|| key_of(task), |index| format!("job{index}"));
        runs.push(FinishedRun::new(key, run));
    };
    let trial = forecast::run(model, start, options, &mut collect)
        .map_err(|error| Violation::new("S83", format!("the forecast fails: {error}")))?;
    runs.sort();
    Ok((trial, runs))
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

    /// The runs in history with their task ids, in the order of ids and numbers.
    fn recorded_runs(&self) -> Vec<(&str, &RunView)> {
        let one_offs = self.history.tasks().filter(|row| row.view.recurrence.is_none());
        let one_offs =
            one_offs.filter_map(|row| Some((&*row.view.id, row.view.last_run.as_ref()?)));
        let rows = self.history.runs().map(|row| (&*row.task_id, &row.view)).chain(one_offs);
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|(id, run)| (*id, run.run));
        rows
    }

    /// A forecast from a backup continues the running attempts, also on a worker that the model
    /// lacks, and counts each unfinished and each later run once.
    fn check_backup(&self, mut model: Model, at: Timestamp, options: &Options) -> Verdict {
        let Some(state) = self.state_at(at) else { return Ok(()) };
        let (at, runs) = (state.at(), self.recorded_runs());
        for (job, arrival) in model.templates.iter().zip(std::mem::take(&mut model.arrivals)) {
            let times = runs.iter().filter(|it| *it.0 == *job.id).map(|it| it.1.scheduled_for);
            model
                .actual
                .insert(job.id.clone(), times.map(|at| (at, arrival.attempts.clone())).collect());
        }
        model.workers.truncate(2);
        model.tasks.truncate(3);
        let open = state.open_attempts().filter(|it| it.instance != InstanceId::SCHEDULER);
        let open: Vec<_> = open.map(|it| Some(it.token)).collect();
        let (trial, predicted) = predict(&model, Start::Backup(Box::new(state)), options)?;
        let mut counts = BTreeMap::<&str, u64>::new();
        for (id, run) in runs.iter().filter(|(_, run)| run.finished_at > Some(at)) {
            let actual = FinishedRun::new(key_of(id), run);
            // A run that expires between attempts depends on others, and one that was ending has
            // outlasted its sample.
            let is_certain = open.contains(&run.token)
                && actual.started.is_some()
                && actual.finished > Some(tick(at) + 1);
            hold!(
                "S83",
                !is_certain || predicted.contains(&actual),
                "a backup at {at} loses {actual:?}"
            );
            let is_known = run.cause == RunCause::Schedule || run.scheduled_for <= at;
            *counts.entry(id).or_default() += u64::from(is_known);
        }
        for (id, runs) in counts.into_iter().filter(|(id, _)| !id.contains('~')) {
            let it = trial.tasks.get(id).cloned().unwrap_or_default();
            let ended = it.succeeded + it.failed + it.cancelled + it.skipped.values().sum::<u64>();
            let is_right = it.runs == runs && runs == ended + it.unstarted + it.unfinished;
            hold!("S83", is_right, "{id} has {runs} runs from {at} on, not {it:?}");
        }
        Ok(())
    }
}
