//! Draws the workload on which a forecast is compared with the simulator, and scripts its handlers.
//!
//! The order of two simultaneous events depends on latency, which a forecast does not model. All
//! events therefore lie on a grid of `TICK`, and no two independent ones share a tick. Fire times
//! and arrivals have whole seconds of their own, deadlines have half seconds, and each handler
//! chooses an unused tick for its end and for the retry after it.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::rng::Rng;
use dtask_core::spec::role::Role;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{Backoff, NewTask, OnFailure, Overlap, TaskDraft};
use dtask_core::state::{LimitsPatch, Patch};
use dtask_core::time::Timestamp;
use dtask_core::worker::HandlerExit;
use dtask_explain::forecast::{
    Arrival, Model, ModelQueue, ModelTask, ModelWorker, Outcome, Sample,
};

use crate::world::handlers::{HandlerRun, result_of};
use crate::world::names::pick;

/// The grid, in microseconds. A calm cluster starts an attempt in about a twentieth of it.
pub(super) const TICK: i64 = 100_000;
/// How long schedules fire and tasks arrive. This includes a daylight saving change.
const SECONDS: u64 = 120;
const BACKOFF_TICKS: i64 = 22;
const QUEUES: [&str; 3] = ["default", "limited", "other"];
const OVERLAPS: [Overlap; 7] = [
    Overlap::Skip,
    Overlap::Allow,
    Overlap::BufferOne,
    Overlap::BufferAll,
    Overlap::BufferLatest,
    Overlap::CancelRunning,
    Overlap::TerminateRunning,
];

/// A model, into which the handlers write what they do.
#[derive(Debug)]
pub struct Script {
    pub(super) model: Model,
    rng: Rng,
    used_ticks: BTreeSet<i64>,
}

impl Script {
    /// Draws a workload that starts at `from`, a multiple of 10 seconds.
    pub(super) fn draw(mut rng: Rng, from: Timestamp) -> Self {
        let mut model = Model::default();
        // The first worker can run every task.
        for index in 0..rng.range(1, 4) {
            let is_general = index == 0 || rng.chance(1, 2);
            model.workers.push(ModelWorker {
                name: format!("w{index}").into(),
                slots: rng.range(if index == 0 { 2 } else { 1 }, 5) as u32,
                kinds: vec!["work".into()],
                queues: Vec::from_iter((!is_general).then(|| pick(&mut rng, &QUEUES).into())),
                labels: Vec::from_iter((index == 0).then(|| "gpu=1".into())),
            });
        }
        let concurrency = Patch::Set(rng.range(1, 3) as u32);
        let limits = LimitsPatch { concurrency, ..LimitsPatch::default() };
        model.queues.push(ModelQueue { name: "limited".into(), paused: false, limits });
        for second in 0..6 {
            let task = schedule(&mut rng, from, second);
            model.tasks.push(ModelTask { task, paused: false });
        }
        for second in (0..SECONDS).filter(|second| second % 10 >= 6) {
            if rng.chance(1, 3) {
                let (at, template) = (from + Duration::from_secs(second), model.templates.len());
                model.templates.push(checked(task(&mut rng, &format!("job{template}"))));
                model.arrivals.push(Arrival { at, template, ..Arrival::default() });
            }
        }
        Self { model, rng, used_ticks: BTreeSet::new() }
    }

    /// Chooses the duration and the outcome of a handler that starts at `now`, and records them.
    pub(in crate::world) fn handler(
        &mut self,
        run: HandlerRun,
        attempt: &Assignment,
        now: i64,
    ) -> HandlerRun {
        let (start, lag) = (now / TICK, now % TICK);
        let timeout = attempt.run_timeout_ms as i64 * 1_000 / TICK;
        let ticks = loop {
            let ticks = self.rng.range(5, 160) as i64;
            let end = start + ticks.min(timeout);
            let is_free = |tick: &i64| tick % 5 != 0 && !self.used_ticks.contains(tick);
            // A timeout counts from the real start, so a chain of them would drift off the grid.
            let is_clear = ticks < timeout || ticks > timeout + 1 && lag < TICK / 4;
            if is_clear && [end, end + BACKOFF_TICKS].iter().all(is_free) {
                self.used_ticks.extend([end, end + BACKOFF_TICKS]);
                break ticks;
            }
        };
        let (outcome, ending) = match self.rng.below(10) {
            0 => (Outcome::FailedPermanently, HandlerExit::failure("scripted", false)),
            1 | 2 => (Outcome::Failed, HandlerExit::failure("scripted", true)),
            _ => (Outcome::Succeeded, HandlerExit::success(result_of(attempt.token))),
        };
        let Model { templates, arrivals, actual, .. } = &mut self.model;
        let attempts = match templates.iter().position(|task| task.id == attempt.task_id) {
            Some(index) => &mut arrivals[index].attempts,
            None => {
                let runs = actual.entry(key_of(&attempt.task_id).into()).or_default();
                runs.entry(attempt.scheduled_for).or_default()
            }
        };
        attempts.push(Sample { duration: Duration::from_micros((ticks * TICK) as u64), outcome });
        HandlerRun { ending, length: (ticks * TICK - lag) as u64, ignores_term: false, ..run }
    }
}

/// A task's id, without the fencing token in that of a step.
pub(super) fn key_of(id: &str) -> String {
    Role::of(id).step().map_or_else(|| id.into(), |step| format!("{}~{}", step.workflow, step.name))
}

fn checked(draft: TaskDraft<'_>) -> NewTask {
    draft.check().expect("the script draws valid tasks")
}

fn task<'a>(rng: &mut Rng, id: &'a str) -> TaskDraft<'a> {
    let mut draft = TaskDraft {
        id,
        kind: "work",
        queue: pick(rng, &QUEUES),
        key: pick(rng, &["", "", "key"]),
        priority: Some(pick(rng, &[2, 5, 5, 8])),
        max_retries: Some(rng.below(3) as u32),
        backoff: Some(Backoff::Fixed),
        backoff_base_ms: Some(BACKOFF_TICKS * TICK / 1_000),
        run_timeout_ms: Some(pick(rng, &[6_300, 9_700, 60_000])),
        ..TaskDraft::default()
    };
    // Only the first worker takes large runs. A choice among several depends on their random ids.
    if rng.chance(1, 4) {
        draft.conditions.require.push(("gpu", "1"));
        draft.conditions.slots = rng.chance(1, 2).then_some(2);
    }
    draft
}

/// A schedule that fires `second` seconds after a multiple of 10 seconds.
fn schedule(rng: &mut Rng, from: Timestamp, second: u64) -> NewTask {
    let (id, cron) = (format!("s{second}"), format!("{second},{} * * * * *", second + 30));
    let mut draft = task(rng, &id);
    match rng.below(6) {
        0 => draft.conditions.deadline_ms = Some(pick(rng, &[10_500, 20_500])),
        // A retry would restart the queue timeout between two half seconds.
        1 => (draft.conditions.queue_timeout_ms, draft.max_retries) = (Some(10_500), Some(0)),
        2 => {
            draft = TaskDraft {
                id: &id,
                kind: steps::KIND,
                payload: workflow(rng),
                ..Default::default()
            }
        }
        _ => {}
    }
    // Stopping a workflow would end several steps in one tick.
    let overlaps = if draft.kind == steps::KIND { &OVERLAPS[..5] } else { &OVERLAPS };
    draft.overlap = Some(pick(rng, overlaps));
    if rng.chance(1, 4) {
        (draft.cron, draft.timezone) = (Some(&*cron), Some("Europe/Paris"));
    } else {
        draft.every_ms = Some(pick(rng, &[10_000, 20_000, 30_000]));
    }
    draft.starts_at = Some(from + Duration::from_secs(second));
    draft.ends_at = Some(from + Duration::from_secs(SECONDS));
    checked(draft)
}

fn workflow(rng: &mut Rng) -> Bytes {
    let mut step = |name: &str, after: &[&str]| {
        let NewTask { priority, profile, .. } = checked(task(rng, name));
        let work = StepTask { priority, profile, payload: Bytes::new(), reused_result: None };
        let after = after.iter().map(|name| (*name).into()).collect();
        WorkflowStep { name: name.into(), after, on_failure: OnFailure::Skip, work }
    };
    let table = [step("a", &[]), step("b", &[]), step("join", &["a", "b"])];
    steps::table(&table).expect("the script draws valid steps")
}
