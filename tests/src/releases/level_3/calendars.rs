//! Schedules whose calendars have moved their runs. The archive is from April 2, 2026.
//!
//! | Schedule | Fire time | In the archive |
//! |---|---|---|
//! | `payroll` | April 3, moved to April 2 | It has run, and the next fire time is April 10 |
//! | `invoice` | April 1, moved to April 4 | It is pending, after its original time |
//! | `bonus` | April 3, 2099, moved to April 2 | It is pending |
//! | `closing` | The third business day of April 2099 | It is pending |

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::{Clock, Deployment, LONGEST, WORKER, may_have_expired};

const WINDOW: &str = "windows: [{from: 2026-04-01T00:00:00Z, until: 2026-04-04T00:00:00Z}]";

pub(super) fn write(site: &mut Deployment, dtask: &Path, clock: &Clock) -> Result<()> {
    apply(site, dtask, "bank", "dates: [{date: 04-03, name: Holiday}]")?;
    apply(site, dtask, "freeze", WINDOW)?;
    for line in [
        "payroll --cron 0+0+9+3,10+4+*+2026 --calendar bank --on-closed previous",
        "invoice --cron 0+0+9+1+4+*+2026 --calendar freeze --on-closed next",
        "bonus --cron 0+0+9+3+4+*+2099 --calendar bank --on-closed previous",
        "closing --cron 0+0+9+*+4+*+2099 --calendar bank --business-day 3",
    ] {
        let options = format!("--queue calendars --misfire fire-all --catch-up {LONGEST}");
        site.cli(dtask, &format!("submit --id {line} {options} -- true"))?;
    }
    clock.set("2026-04-02T09:00:00Z")?;
    site.start_worker(WORKER, dtask, "calendars")?;
    site.until_run("payroll", 1, "succeeded")?;
    // The pause lets `finish` edit the calendar before the schedule continues.
    site.cli(dtask, "task pause payroll")?;
    until_next_run(site, "invoice", "2026-04-04")?;
    site.stop(WORKER, Signal::TERM)
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    until_ended(site, "invoice", &["2026-04-04"], "09:00")?;
    until_next_run(site, "bonus", "2099-04-02")?;
    until_next_run(site, "closing", "2099-04-04")?;

    // Reopening April 3 moves the pending runs back, but does not repeat the one that has run.
    apply(site, dtask, "bank", "dates: []")?;
    until_next_run(site, "bonus", "2099-04-03")?;
    until_next_run(site, "closing", "2099-04-03")?;
    site.cli(dtask, "task resume payroll --missed run")?;
    until_ended(site, "payroll", &["2026-04-02", "2026-04-10"], "09:00")
}

pub(in crate::releases) fn apply(
    site: &Deployment,
    dtask: &Path,
    name: &str,
    closed: &str,
) -> Result<()> {
    // A schedule catches up only at an open time, and the test can run on any weekday.
    let calendar = format!("calendar: {name}\nweekdays: [mon-sun]\n{closed}\n");
    fs::write(site.path("calendar.yaml"), calendar)?;
    site.cli(dtask, "apply -f calendar.yaml").map(drop)
}

fn until_next_run(site: &Deployment, id: &str, day: &str) -> Result<()> {
    site.until(&format!("the next run of {id} is on {day}"), || {
        let task = site.get(&format!("/v1/tasks/{id}"))?;
        ensure!(task["next_run_at"] == format!("{day}T09:00:00Z"), "{task}");
        Ok(())
    })
}

/// Waits until a schedule has no fire time left, and has run on exactly these days, at `time`.
pub(in crate::releases) fn until_ended(
    site: &Deployment,
    id: &str,
    days: &[&str],
    time: &str,
) -> Result<()> {
    site.until(&format!("{id} has run on {days:?}"), || {
        let task = site.get(&format!("/v1/tasks/{id}"))?;
        ensure!(task["next_run_at"].is_null(), "{task}");
        let runs = site.list(&format!("/v1/tasks/{id}/runs"), "runs")?;
        ensure!(runs.len() == days.len(), "{}", Value::from(runs));
        for (run, day) in runs.iter().zip(days) {
            let is_too_old = run["status"] == "skipped" && may_have_expired()?;
            ensure!(run["status"] == "succeeded" || is_too_old, "{run}");
            ensure!(run["scheduled_for"] == format!("{day}T{time}:00Z"), "{run}");
        }
        Ok(())
    })
}
