//! Few workers and many long runs, with changes in rounds and quiet times between them. The leader
//! must then give every line its exact reason, and report every trouble (S27, S46, S81).

use std::time::Duration;

use dtask_core::api::{Mutation, Request};
use dtask_core::fair_queue::Principal;
use dtask_core::frame::{Hello, WorkerFrame};
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{
    AttemptOutcome, ConditionsDraft, Misfire, NewTask, Overlap, Rate, TaskDraft,
};
use dtask_core::state::{LimitsPatch, Patch};

use super::Rig;
use super::rig::{hello, task};
use crate::check::Verdict;
use crate::world::names::{pick, subset};

const ROUNDS: u64 = 6;
/// Long enough for wait entries to settle.
const QUIET: Duration = Duration::from_millis(7_200);
const QUEUES: [&str; 2] = ["a", "b"];
const HOUR_MS: i64 = 3_600_000;

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (mut workers, mut tasks) = (0, 0);
    for round in 0..ROUNDS {
        for _ in 0..if round == 0 { 12 } else { rng.range(1, 6) } {
            match rng.below(8) {
                0 if rig.workers.len() < 4 => {
                    workers += 1;
                    rig.connect(draw_worker(rng, workers));
                }
                0..3 if round > 0 => change_worker(&mut rig, rng),
                3 => rig.mutate(draw_mutation(rng, tasks)),
                _ => {
                    let first = tasks;
                    tasks += rng.range(1, 5);
                    rig.submit((first..tasks).map(|number| draw_task(rng, number)));
                }
            }
            rig.turn(Duration::from_millis(rng.range(1, 100)))?;
        }
        // Schedules fire and miss, pauses are forgotten, and reports of missed fire times expire.
        if rng.chance(1, 2) {
            rig.now.wall =
                rig.now.wall + Duration::from_secs(3_600 * pick(rng, &[1, 1, 23, 25, 50]));
        }
        rig.run_for(QUIET)?;
    }
    Ok(())
}

fn draw_worker(rng: &mut Rng, number: u64) -> Hello {
    let (labels, queues) = (subset(rng, &["gpu=1"], (1, 2)), subset(rng, &QUEUES, (1, 4)));
    let new = hello(number, pick(rng, &[1, 2, 3, 5]));
    // A worker that restarts keeps its name.
    let name = format!("w{}", rng.below(6)).into();
    Hello { name, labels, queues, lease: Duration::from_secs(pick(rng, &[15, 90, 90])), ..new }
}

fn change_worker(rig: &mut Rig, rng: &mut Rng) {
    let place = rng.below(rig.workers.len().max(1) as u64) as usize;
    let Some((&session, worker)) = rig.workers.iter_mut().nth(place) else { return };
    match rng.below(10) {
        0..3 => worker.heartbeat_at = worker.heartbeat_at.xor(Some(rig.now.mono)),
        3 => rig.disconnect(session),
        4 => rig.feed(Input::Worker { session, frame: WorkerFrame::Draining }),
        5 => {
            let worker = format!("w{}", rng.below(6)).into();
            rig.request(Principal::Reserved, Request::Dismiss { worker });
        }
        6..8 => rig.finish(session, 3, AttemptOutcome::Failed),
        _ => rig.finish(session, 1, AttemptOutcome::Succeeded),
    }
}

fn draw_task(rng: &mut Rng, number: u64) -> NewTask {
    let mut conditions = ConditionsDraft::default();
    match rng.below(8) {
        0 => conditions.require = vec![("gpu", "1")],
        1 => conditions.slots = Some(3),
        _ => {}
    }
    let mut draft = TaskDraft {
        queue: pick(rng, &QUEUES),
        priority: Some(pick(rng, &[2, 5, 5, 8])),
        key: pick(rng, &["", "", "", "k"]),
        run_timeout_ms: Some(1_000 * HOUR_MS),
        conditions,
        ..TaskDraft::default()
    };
    if rng.chance(1, 4) {
        (draft.every_ms, draft.catch_up_ms) = (Some(pick(rng, &[1, 1, 40]) * HOUR_MS), None);
        draft.misfire = Some(pick(rng, &[Misfire::Skip, Misfire::FireOnce]));
        draft.overlap = Some(pick(rng, &[Overlap::Skip, Overlap::Allow]));
    }
    task(&format!("t{number}"), draft)
}

fn draw_mutation(rng: &mut Rng, tasks: u64) -> Mutation {
    let (queue, note) = (pick(rng, &QUEUES).into(), pick(rng, &["", "audit"]).into());
    match rng.below(8) {
        0 => Mutation::SetQueuePause { queue, pause: rng.chance(2, 3).then_some(note) },
        1 => Mutation::SetQueuePause { queue: "".into(), pause: rng.chance(1, 3).then_some(note) },
        2..5 => Mutation::Pause { id: format!("t{}", rng.below(tasks.max(1))).into(), note },
        _ => {
            let rate = Patch::Set(Rate { starts: 1, period_ms: 60_000 });
            let new = LimitsPatch {
                concurrency: pick(rng, &[Patch::Clear, Patch::Set(1), Patch::Set(4)]),
                rate: pick(rng, &[Patch::Clear, Patch::Clear, rate]),
                per_key: pick(rng, &[Patch::Set(1), Patch::Set(2)]),
                ..LimitsPatch::default()
            };
            Mutation::SetQueueLimits { queue, new }
        }
    }
}
