//! Unfinished durable runs. Each task runs the handler in `flows.sh` that has its id as a name.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use super::{Deployment, effects, expect_effects, until_waiting};

/// The journal changes that the archive has for the latest run of each task, as `KIND ACTION`.
const JOURNALS: [(&str, &str); 11] = [
    (
        "settled",
        "step succeeded, step failed, timer succeeded, event succeeded, event timed_out, \
         event cancelled, event buffered, change succeeded, loop succeeded, child succeeded, \
         child failed, child cancelled, map succeeded, first succeeded, undo succeeded",
    ),
    ("sleeping", "timer waiting"),
    ("looping", "loop succeeded, event waiting"),
    ("calling", "child waiting"),
    ("mapping", "map succeeded, child waiting"),
    ("racing", "first waiting, event waiting, child waiting"),
    ("saga", "undo succeeded, event waiting"),
    ("compensating", "compensation succeeded, compensation waiting"),
    ("interrupted", "step succeeded"),
    ("stuck", "child failed"),
    ("reset", "step succeeded"),
];

pub(super) fn write(site: &Deployment, dtask: &Path) -> Result<()> {
    for (id, _) in JOURNALS {
        let options = "--durable --queue flows --max-retries 0";
        site.cli(dtask, &format!("submit --id {id} {options} -- sh data/flows.sh {id}"))?;
    }
    site.cli(dtask, "task send settled approval ada")?;
    site.cli(dtask, "task send settled early buffered")?;
    for (id, changes) in JOURNALS {
        until_journal_has(site, id, changes)?;
    }
    for id in ["settled", "looping", "saga", &child(site, "calling")?] {
        until_waiting(site, id, "event")?;
    }
    site.until("a step is running", || effects(site, "interrupted").get(1).cloned().context("no"))?;
    ["stuck", "reset"].iter().try_for_each(|id| site.until_run(id, 1, "failed"))
}

/// Leaves a retry that has copied its journal, but has not started.
pub(super) fn write_without_worker(site: &Deployment, dtask: &Path) -> Result<()> {
    site.converge()?;
    site.cli(dtask, "task retry reset")?;
    until_journal_has(site, "reset", "child reset")
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    for id in ["settled", "looping", "racing", &child(site, "calling")?] {
        site.cli(dtask, &format!("task send {id} go now --if-waiting"))?;
    }
    site.cli(dtask, "task cancel saga")?;
    // This run takes its journal from the history database.
    site.cli(dtask, "task retry stuck --from /failed")?;

    // The last step of `settled` is named after the results of all earlier calls.
    let results = "build 3 ada 7 new 4 child 1 a b fast fast now buffered";
    let settled =
        ["build", "check", "month-2", "month-3", "child", "broken", "a", "b", "fast", results];
    // The step that was interrupted runs again, with the same idempotency key.
    let key = effects(site, "interrupted").get(1).cloned().context("the step never started")?;
    ensure!(key.starts_with("interrupted:1:hang@"), "{key} is not the step's idempotency key");
    let outcomes: [(&str, u32, &str, &[&str]); 11] = [
        ("settled", 1, "succeeded", &settled),
        ("sleeping", 1, "succeeded", &["before", "after"]),
        ("looping", 1, "succeeded", &["month-1", "month-2", "month-3", "next 4"]),
        ("calling", 1, "succeeded", &["before", "asked", "got now"]),
        ("mapping", 1, "succeeded", &["a", "b", "got a b"]),
        ("racing", 1, "succeeded", &["before", "got go now"]),
        ("saga", 1, "cancelled", &["charge", "release", "refund"]),
        ("compensating", 1, "failed", &["charge", "notify", "release", "refund"]),
        ("interrupted", 1, "succeeded", &["before", &key, &key, "after"]),
        ("stuck", 2, "succeeded", &["before", "child", "child", "after"]),
        ("reset", 2, "succeeded", &["before", "child", "child", "after"]),
    ];
    for (id, run, status, expected) in outcomes {
        site.until_run(id, run, status)?;
        expect_effects(site, id, expected)?;
    }
    site.until_run(&child(site, "racing")?, 1, "cancelled")
}

/// The id of a run's first child.
pub(in crate::releases) fn child(site: &Deployment, id: &str) -> Result<String> {
    let changes = site.list(&format!("/v1/tasks/{id}/journal"), "changes")?;
    let mut children = changes.iter().filter_map(|change| change["child_id"].as_str());
    Ok(children.find(|id| !id.is_empty()).context("the run has no child")?.to_owned())
}

pub(in crate::releases) fn until_journal_has(
    site: &Deployment,
    id: &str,
    expected: &str,
) -> Result<()> {
    site.until(&format!("the journal of {id} has {expected}"), || {
        let changes = site.list(&format!("/v1/tasks/{id}/journal?page_size=500"), "changes")?;
        let found: BTreeSet<String> = changes
            .iter()
            .filter_map(|it| Some(format!("{} {}", it["kind"].as_str()?, it["action"].as_str()?)))
            .collect();
        ensure!(expected.split(", ").all(|change| found.contains(change)), "it has {found:?}");
        Ok(())
    })
}
