//! What level 4 adds to an archive, and the journals of the Rust SDK. As in [`super::level_3`],
//! `write` runs on the release and leaves work unfinished, and `finish` runs on the current binary.

mod rust;
mod scripts;

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;

use super::clock::Clock;
use super::deployment::Deployment;
use super::level_3::{LONGEST, calendars, effects, expect_effects};

/// The tasks that change as soon as a node starts after the release's last change.
pub(super) const OVERDUE: [&str; 3] = ["retrying", "rust-retrying", "rust-sleeping"];

const WORKER: &str = "level-4-worker";
const QUEUE: &str = "level-4";
const FREEZE: &str = "windows: [{from: 2026-04-03T00:00:00Z, until: 2026-04-05T00:00:00Z}]";

/// Leaves unfinished work of each feature. The clock must be before 10:00 on April 2, 2026.
pub(super) fn write(site: &mut Deployment, dtask: &Path, clock: &Clock) -> Result<()> {
    fs::write(site.path("data/level-4.sh"), include_str!("level-4.sh"))?;
    // The fire times of April 3 and 4 move to April 2, and share its run.
    calendars::apply(site, dtask, "easter", FREEZE)?;
    let schedule = "--cron 0+0+11+2-4,10+4+*+2026 --calendar easter --on-closed previous";
    let options = format!("--queue {QUEUE} --misfire fire-all --catch-up {LONGEST}");
    site.cli(dtask, &format!("submit --id frozen {schedule} {options} -- true"))?;
    clock.set("2026-04-02T11:00:00Z")?;
    site.start_worker(WORKER, dtask, QUEUE)?;
    site.until_run("frozen", 1, "succeeded")?;
    site.cli(dtask, "task pause frozen")?;

    for id in ["bulk-1", "bulk-2"] {
        site.cli(dtask, &format!("submit --id {id} --queue bulk -- true"))?;
    }
    site.converge()?;
    site.cli(dtask, "task cancel --queue bulk --yes")?;

    scripts::write(site, dtask)?;
    site.stop(WORKER, Signal::TERM)?;
    rust::write(site, dtask)?;
    site.converge()?;
    // These retries have copied their journals, but have not started.
    site.cli(dtask, "task retry keyed")?;
    site.cli(dtask, "task retry rust-keyed").map(drop)
}

/// Completes the work of [`write()`], and checks its effects.
pub(super) fn finish(site: &mut Deployment, dtask: &Path) -> Result<()> {
    fs::write(site.path("upgraded"), "")?;
    site.start_worker(WORKER, dtask, QUEUE)?;
    scripts::finish(site, dtask)?;
    rust::finish(site, dtask)?;

    let moved = site.get("/v1/tasks/payroll/runs/1")?;
    ensure!(moved["moved_from"] == "2026-04-03T09:00:00Z", "{moved}");
    // A lane's last number is the day that owns the shared run. Level 3 did not store it.
    let frozen = site.get("/v1/tasks/frozen")?;
    let position = frozen["calendar_position"].as_str().context("frozen has no position")?;
    let lanes: serde_json::Value = serde_json::from_str(position)?;
    ensure!(lanes[0][3].is_number(), "{position}");
    // An edit moves no run into the past, so lifting the freeze this late repeats nothing.
    calendars::apply(site, dtask, "easter", "dates: []")?;
    site.cli(dtask, "task resume frozen --missed run")?;
    let days = ["2026-04-02", "2026-04-10"];
    calendars::until_ended(site, "frozen", &days, "11:00")
}

/// Waits until a step has failed once, and waits for its own retry.
fn until_step_waits(site: &Deployment, id: &str) -> Result<()> {
    site.until(&format!("a step of {id} waits for its retry"), || {
        let changes = site.list(&format!("/v1/tasks/{id}/journal"), "changes")?;
        ensure!(changes.iter().any(|it| it["action"] == "waiting"), "{changes:?}");
        Ok(())
    })
}

/// Waits until a run has succeeded. Its second step must have run under both releases, with one
/// idempotency key, and the steps before and after it once.
fn expect_repeated_key(site: &Deployment, id: &str, run: u32, last: &str) -> Result<()> {
    site.until_run(id, run, "succeeded")?;
    let key = effects(site, id).get(1).cloned().context("the step never started")?;
    ensure!(key.starts_with(&format!("{id}:1:")), "{key} is not an idempotency key of {id}");
    expect_effects(site, id, &["before", &key, &key, last])
}
