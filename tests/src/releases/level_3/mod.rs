//! The features of level 3 in an archive: durable runs, calendars, hooks, and unique and ordered
//! keys. In each module, `write` runs on the release and leaves work unfinished, and `finish` runs
//! on the current binary.
//!
//! The release's clock is set to April 2026, so a timer or fire time that is pending in the archive
//! is due when a test opens it. Handlers append their effects to files in the archive, which shows
//! whether any is repeated.

pub(super) mod calendars;
pub(super) mod durable;
mod hooks;
mod keys;

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::clock::{Clock, seconds_until};
use super::deployment::Deployment;

/// The time at which the release's nodes start.
pub(super) const START: &str = "2026-04-01T08:00:00Z";
/// A time after the release's last change, and before any pending timer or fire time.
pub(super) const END: &str = "2026-04-02T12:00:00Z";
/// The tasks that change as soon as a node starts after [`END`].
pub(super) const OVERDUE: [&str; 3] = ["sleeping", "invoice", "order-1"];

/// The longest duration that a task accepts.
pub(super) const LONGEST: &str = "3650d";
const WORKER: &str = "flow-worker";

/// Leaves unfinished work of each feature. The release has no worker for the queue `held`.
pub(super) fn write(site: &mut Deployment, dtask: &Path, clock: &Clock) -> Result<()> {
    fs::create_dir(site.path("data/effects"))?;
    fs::write(site.path("data/flows.sh"), include_str!("flows.sh"))?;
    calendars::write(site, dtask, clock)?;
    site.start_worker(WORKER, dtask, "flows,ordered")?;
    durable::write(site, dtask)?;
    hooks::write(site, dtask)?;
    keys::write(site, dtask)?;
    site.stop(WORKER, Signal::TERM)?;
    durable::write_without_worker(site, dtask)
}

/// Completes the work of [`write()`], and checks its effects.
pub(super) fn finish(site: &mut Deployment, dtask: &Path) -> Result<()> {
    fs::write(site.path("upgraded"), "")?;
    site.start_worker(WORKER, dtask, "flows,ordered,held,calendars")?;
    durable::finish(site, dtask)?;
    hooks::finish(site, dtask)?;
    keys::finish(site, dtask)?;
    calendars::finish(site, dtask)
}

/// Starts a durable run whose journal reaches neither the backup nor the history database.
pub(super) fn write_unstored(site: &Deployment, dtask: &Path) -> Result<()> {
    site.cli(
        dtask,
        "submit --id unstored-flow --durable --queue work -- sh data/flows.sh waiting",
    )?;
    until_waiting(site, "unstored-flow", "event")
}

/// Completes the run of [`write_unstored`].
pub(super) fn finish_unstored(site: &Deployment, dtask: &Path) -> Result<()> {
    site.cli(dtask, "task send unstored-flow go --if-waiting")?;
    site.until_run("unstored-flow", 1, "succeeded")?;
    expect_effects(site, "unstored-flow", &["asked"])
}

/// Returns whether a period of [`LONGEST`] that began in the archive may have ended.
fn may_have_expired() -> Result<bool> {
    Ok(seconds_until("2036-03-29T00:00:00Z")? < 0)
}

/// Waits until the code of a task's wait reason is `code`.
pub(super) fn until_waiting(site: &Deployment, id: &str, code: &str) -> Result<()> {
    site.until(&format!("the wait reason of {id} is {code}"), || {
        let task = site.get(&format!("/v1/tasks/{id}"))?;
        ensure!(task["wait"]["code"] == code, "{task}");
        Ok(())
    })
}

/// The lines that handlers have appended to a file, under the release and since.
pub(super) fn effects(site: &Deployment, name: &str) -> Vec<String> {
    let text = fs::read_to_string(site.path(&format!("data/effects/{name}")));
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

pub(super) fn expect_effects(site: &Deployment, name: &str, expected: &[&str]) -> Result<()> {
    let found = effects(site, name);
    ensure!(found == expected, "the effects of {name} are {found:?} instead of {expected:?}");
    Ok(())
}
