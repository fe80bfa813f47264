//! B1: a leader's memory does not grow with the workers, attempts and queues that it has seen.

use std::time::Duration;

use dtask_core::frame::{Hello, Progress, WorkerFrame};
use dtask_core::id::SessionId;
use dtask_core::rng::Rng;
use dtask_core::spec::{ConditionsDraft, TaskDraft};

use super::rig::hello;
use super::solo::Solo;
use crate::check::{Verdict, hold};

/// Each round has more workers and queues than a leader remembers after they are gone.
const WORKERS: u64 = 40;
const TASKS: u64 = 1_200;

/// Runs equal rounds under new names, and one under the names that the leader has forgotten. The
/// leader's size is the number of values in its `Debug` text, so every field counts.
pub(super) fn run(_: &mut Rng) -> Verdict {
    let (mut solo, mut sizes) = (Solo::start()?, Vec::new());
    for (round, names) in [0, 1, 2, 0].into_iter().enumerate() {
        run_round(&mut solo, round as u64, names)?;
        sizes.extend(
            matches!(round, 1 | 2).then(|| format!("{:?}", solo.leader).matches(',').count()),
        );
    }
    hold!("B1", sizes[1] < sizes[0] + WORKERS as usize / 4, "equal rounds leave {sizes:?} values");
    Ok(())
}

fn run_round(solo: &mut Solo, round: u64, names: u64) -> Verdict {
    let name = |number: u64| format!("n{names}-{number}");
    let worker = |number: u64| {
        // Every other worker names its queues.
        let own = (number..TASKS).step_by(WORKERS as usize).filter(|_| number.is_multiple_of(2));
        let (queues, kinds) = (own.map(|it| name(it).into()).collect(), vec![name(number).into()]);
        let labels = vec![format!("own={}", name(number)).into()];
        Hello { queues, kinds, labels, ..hello(round * WORKERS + number, 100) }
    };
    let tasks = (0..TASKS).map(|number| {
        let (id, queue, kind) =
            (format!("t{round}-{number}"), name(number), name(number % WORKERS));
        let require = Vec::from_iter(number.is_multiple_of(3).then_some(("own", &*kind)));
        let (prefer, slots) = (vec![("queue", &*queue)], Some(2));
        let conditions = ConditionsDraft { require, prefer, slots, ..ConditionsDraft::default() };
        let (id, queue, kind, max_retries) = (&*id, &*queue, &*kind, Some(0));
        let draft = TaskDraft { id, queue, kind, max_retries, conditions, ..Default::default() };
        draft.check().expect("the task is valid")
    });
    solo.submit(tasks)?;
    (0..WORKERS).try_for_each(|number| solo.greet(worker(number)))?;
    let started = std::mem::take(&mut solo.starts);
    hold!("L16", started.len() as u64 == TASKS, "{} runs start in round {round}", started.len());
    for (number, hello) in (0..WORKERS).map(|it| (it, worker(it))) {
        let own = || started.iter().map(|it| &it.1).filter(|it| it.kind == hello.kinds[0]);
        let progress = own().map(|it| (it.token, Progress::new(1, "")));
        solo.send(SessionId(hello.instance.0), WorkerFrame::Progress(progress.collect()))?;
        // The other workers disconnect with their attempts, whose leases then expire.
        own().filter(|_| number % 4 < 2).try_for_each(|attempt| solo.finish(attempt))?;
        solo.greet(hello)?;
    }
    solo.run_for(Duration::from_secs(700))?;
    solo.evict()
}
