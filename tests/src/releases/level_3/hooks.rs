//! Hooks that have run, that are queued, and whose task has not finished.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{Deployment, effects};

pub(super) fn write(site: &Deployment, dtask: &Path) -> Result<()> {
    for line in [
        "--id hook-ran --queue flows -- true",
        "--id hook-queued --queue flows --hook-queue held --hook-retries 2 -- true",
        "--id hook-later --queue held --max-retries 0 -- exit 3",
    ] {
        site.cli(dtask, &format!("submit --on-finish record --on-failure record {line}"))?;
    }
    site.until_run("hook-queued", 1, "succeeded")?;
    until_recorded(site, "hook-ran", "succeeded", &[1])
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    // This task gets its hooks from its row in the history database.
    site.cli(dtask, "task trigger hook-ran")?;
    until_recorded(site, "hook-ran", "succeeded", &[1, 2])?;
    until_recorded(site, "hook-queued", "succeeded", &[1])?;
    // A failure creates both hooks.
    until_recorded(site, "hook-later", "failed", &[1, 1])
}

/// Waits until the hooks of a task have finished, and have received exactly the outcomes of `runs`.
fn until_recorded(site: &Deployment, id: &str, status: &str, runs: &[u32]) -> Result<()> {
    site.until(&format!("the hooks of {id} have run"), || {
        let mut hooks = site.list("/v1/tasks?type=record", "tasks")?;
        hooks.retain(|hook| hook["id"].as_str().is_some_and(|it| it.starts_with(id)));
        let have_run = hooks.iter().all(|hook| hook["status"] == "succeeded");
        ensure!(have_run && hooks.len() == runs.len(), "{}", Value::from(hooks));
        Ok(())
    })?;
    let outcomes = effects(site, id);
    ensure!(outcomes.len() == runs.len(), "the hooks of {id} received {outcomes:?}");
    for (outcome, run) in outcomes.iter().zip(runs) {
        let it: Value = serde_json::from_str(outcome)?;
        ensure!(it["task_id"] == id && it["status"] == status && it["run"] == *run, "{it}");
    }
    Ok(())
}
