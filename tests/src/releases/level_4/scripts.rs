//! Unfinished durable scripts. Each task runs the handler in `level-4.sh` that has its id as a name.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{Deployment, QUEUE, expect_repeated_key, until_step_waits};
use crate::releases::level_3::{durable, expect_effects, until_waiting};

const WAITING: [&str; 3] = ["released", "repeated", "identified"];

pub(super) fn write(site: &Deployment, dtask: &Path) -> Result<()> {
    // The pause lets the event arrive before the run fails.
    site.cli(dtask, &format!("queue pause {QUEUE}"))?;
    for id in WAITING.into_iter().chain(["retrying", "keyed", "uncompensated"]) {
        let options = format!("--durable --queue {QUEUE} --max-retries 0");
        site.cli(dtask, &format!("submit --id {id} {options} -- sh data/level-4.sh {id}"))?;
    }
    site.cli(dtask, "task send keyed early kept")?;
    site.cli(dtask, &format!("queue resume {QUEUE}"))?;
    WAITING.iter().try_for_each(|id| until_waiting(site, id, "event"))?;
    until_step_waits(site, "retrying")?;
    ["keyed", "uncompensated"].iter().try_for_each(|id| site.until_run(id, 1, "failed"))
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    site.cli(dtask, "task cancel released")?;
    site.cli(dtask, "task send repeated go --if-waiting")?;
    site.cli(dtask, "task send identified go --if-waiting")?;
    let compensation = site.until("the failed compensation is a trouble", || {
        let troubles = site.list("/v1/troubles", "troubles")?;
        let failed = troubles.iter().find(|it| it["kind"] == "compensation_failed");
        let id = failed.and_then(|it| it["task_ids"][0].as_str());
        id.map(str::to_owned).with_context(|| format!("{troubles:?}"))
    })?;
    ensure!(compensation.starts_with("uncompensated~"), "{compensation} has failed");
    site.cli(dtask, &format!("task retry {compensation}"))?;
    site.until_run(&compensation, 2, "succeeded")?;
    expect_effects(site, "uncompensated", &["charge", "refund", "refund"])?;

    site.until_run("released", 1, "cancelled")?;
    expect_effects(site, "released", &["charge", "refund"])?;
    site.until_run("repeated", 1, "succeeded")?;
    expect_effects(site, "repeated", &["a", "b", "c"])?;
    // The child has written its own id, and its parent the id in the handle.
    site.until_run("identified", 1, "succeeded")?;
    let child = durable::child(site, "identified")?;
    expect_effects(site, "identified", &[&child, &child])?;
    expect_repeated_key(site, "retrying", 1, "after")?;
    expect_repeated_key(site, "keyed", 2, "kept")
}
