//! A few concurrency keys whose runs fail, wait and are paused, while their queue's key rate, burst
//! and order keep changing (S112, S113). All runs must finish under the last limits.

use std::time::Duration;

use dtask_core::api::Mutation;
use dtask_core::frame::WorkerFrame;
use dtask_core::id::SessionId;
use dtask_core::node::Input;
use dtask_core::rng::Rng;
use dtask_core::spec::{AttemptOutcome, NewTask, Rate, TaskDraft};
use dtask_core::state::{LimitsPatch, MissedFires, Patch};
use dtask_core::time::Timestamp;

use super::Rig;
use super::rig::{STEP, hello, report, task};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

const TURNS: u64 = 120;
/// Enough for every task of the script to have one key at the slowest rate.
const DRAIN_TURNS_MAX: u64 = 2_000;

pub(super) fn run(rng: &mut Rng) -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let (session, mut tasks) = (rig.connect(hello(0, 4)), 0);
    rig.mutate(draw_limits(rng));
    for _ in 0..TURNS {
        let id = format!("t{}", rng.below(tasks + 1)).into();
        match rng.below(32) {
            0 => rig.mutate(draw_limits(rng)),
            1 => rig.mutate(Mutation::Pause { id, note: "".into() }),
            2 => rig.mutate(Mutation::Cancel { id, run: None, request: None, retry: false }),
            3..11 => {
                let (first, now) = (tasks, rig.now.wall);
                tasks += pick(rng, &[1, 1, 3]);
                rig.submit((first..tasks).map(|number| draw_task(rng, number, now)));
            }
            11..24 => end_attempt(&mut rig, session, rng),
            _ => {}
        }
        rig.turn(Duration::from_millis(rng.range(1, 100)))?;
    }
    rig.run_for(STEP * 2)?;
    for id in Vec::from_iter(rig.chain.ledger().paused().map(|task| task.id.clone())) {
        rig.mutate(Mutation::Resume { id, missed: MissedFires::Run, past: None });
    }
    for _ in 0..DRAIN_TURNS_MAX {
        if rig.state().live_tasks() > 0 {
            rig.finish(session, 4, AttemptOutcome::Succeeded);
            rig.turn(STEP)?;
        }
    }
    let left = rig.state().live_tasks();
    hold!("L16", left == 0, "{left} tasks never finish in {:?}", rig.state().queues());
    Ok(())
}

fn draw_limits(rng: &mut Rng) -> Mutation {
    let rate = Patch::Set(Rate { starts: 1, period_ms: pick(rng, &[40, 300, 900]) });
    let new = LimitsPatch {
        per_key: pick(rng, &[Patch::Set(1), Patch::Set(1), Patch::Set(2), Patch::Clear]),
        key_rate: pick(rng, &[Patch::Keep, Patch::Clear, rate, rate]),
        burst: pick(rng, &[Patch::Keep, Patch::Clear, Patch::Set(3)]),
        ordered: Some(rng.chance(2, 3)),
        ..LimitsPatch::default()
    };
    Mutation::SetQueueLimits { queue: "default".into(), new }
}

fn draw_task(rng: &mut Rng, number: u64, now: Timestamp) -> NewTask {
    let draft = TaskDraft {
        key: pick(rng, &["", "a", "a", "b", "c"]),
        priority: Some(pick(rng, &[2, 5, 5, 8])),
        at: rng.chance(1, 8).then_some(now + Duration::from_millis(700)),
        max_retries: Some(2),
        backoff_base_ms: Some(400),
        ..TaskDraft::default()
    };
    task(&format!("t{number}"), draft)
}

/// Ends the oldest attempt, often so that another one follows.
fn end_attempt(rig: &mut Rig, session: SessionId, rng: &mut Rng) {
    use AttemptOutcome::{Failed, Interrupted, Succeeded};
    let Some(token) = rig.workers.get_mut(&session).and_then(|it| it.attempts.pop_first()) else {
        return;
    };
    let mut report = report(token, pick(rng, &[Succeeded, Succeeded, Failed, Interrupted]));
    report.retryable = true;
    report.again_after_ms = (report.outcome == Interrupted && rng.chance(1, 2)).then_some(300);
    rig.feed(Input::Worker { session, frame: WorkerFrame::Reports(vec![report]) });
}
