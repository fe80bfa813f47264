//! More rate-limited keys than one entry can handle, and as many as the cluster may have (P17.14).

use std::time::Duration;

use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::fair_queue::Principal;
use dtask_core::limits::ROWS_PER_COMMAND_MAX;
use dtask_core::spec::{AttemptOutcome, NewTask, Rate, SettingsUpdate, TaskDraft};
use dtask_core::state::{LimitsPatch, Patch};

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::{Verdict, Violation, hold};

const KEYS: usize = ROWS_PER_COMMAND_MAX + 2;

pub(super) fn run() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(hello(0, KEYS as u32));
    rig.mutate(key_rate(3_600_000));
    start_one_task_of_each_key(&mut rig, "first")?;
    rig.finish(session, KEYS, AttemptOutcome::Succeeded);
    rig.run_for(3 * STEP)?;

    // B1: a key without tasks keeps its row, and only a task that could add a row is refused.
    let mut update = SettingsUpdate::default();
    update.quotas.live_tasks_max = Some(KEYS as u64);
    rig.mutate(Mutation::UpdateSettings(Box::new(update.clone())));
    rig.run_for(3 * STEP)?;
    let is_full =
        [is_refused(&mut rig, keyed("old", 0))?, is_refused(&mut rig, keyed("new", KEYS))?];
    hold!("B1", is_full == [false, true], "an old and a new key are refused: {is_full:?}");
    update.quotas.live_tasks_max = Some(3 * KEYS as u64);
    rig.mutate(Mutation::UpdateSettings(Box::new(update)));

    // L16: no key waits for the rest of the hour.
    rig.mutate(key_rate(100));
    start_one_task_of_each_key(&mut rig, "second")
}

fn start_one_task_of_each_key(rig: &mut Rig, name: &str) -> Verdict {
    rig.run_for(3 * STEP)?;
    let tasks = Vec::from_iter((0..KEYS).map(|key| keyed(name, key)));
    tasks.chunks(KEYS / 2).for_each(|part| rig.submit(part.to_vec()));
    rig.run_for(Duration::from_secs(2))?;
    let running = rig.state().attempts_running();
    hold!("L16", running as usize == KEYS, "only {running} of {KEYS} keys start their {name} task");
    Ok(())
}

fn is_refused(rig: &mut Rig, task: NewTask) -> Result<bool, Violation> {
    rig.request(Principal::Connection(0), Request::Submit(vec![task]));
    Ok(rig.observe(3, STEP)?.iter().any(|effect| match effect {
        Effect::Reply { reply: Reply::Submitted(answers), .. } => {
            matches!(answers[..], [Err(Rejection::Full { .. })])
        }
        _ => false,
    }))
}

fn keyed(name: &str, key: usize) -> NewTask {
    task(&format!("{name}{key}"), TaskDraft { key: &format!("k{key}"), ..TaskDraft::default() })
}

fn key_rate(period_ms: u32) -> Mutation {
    let key_rate = Patch::Set(Rate { starts: 1, period_ms: period_ms as _ });
    let new = LimitsPatch { key_rate, ..LimitsPatch::default() };
    Mutation::SetQueueLimits { queue: "default".into(), new }
}
