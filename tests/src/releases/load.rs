//! Continuous load from the CLI, the workers and the SDKs of the previous release.
//!
//! Each client appends the id of a task to `accepted` once the cluster has accepted it, and each
//! handler appends the id to `executed`. The clients exit when the file `stop` exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::clock::unix_seconds;
use super::deployment::Deployment;

/// The clients' process names, which are also the prefixes of their task ids.
const CLIENTS: [&str; 3] = ["cli", "python", "typescript"];
/// How many tasks of each client must run between two steps of an upgrade.
const TASKS_PER_STEP: usize = 10;

/// Submits tasks one after another. A submit that fails is repeated with the same id.
const CLI_CLIENT: &str = r#"
n=0
while [ ! -e stop ]; do
    n=$((n + 1))
    until "$0" submit --id "cli-$n" --queue cli -- sh -c "echo cli-$n >> '$PWD/executed'"; do
        sleep 0.1
    done
    echo "cli-$n" >> accepted
done"#;

/// Starts the clients and workers. `release` is the directory that `cargo xtask compat` prepared.
pub(super) fn start(site: &mut Deployment, release: &Path) -> Result<()> {
    let (dtask, scripts) = (release.join("dtask"), crate::root().join("tests/releases"));
    site.start_worker("cli-worker", &dtask, "cli,ordered")?;
    let mut cli = Command::new("sh");
    cli.args(["-c", CLI_CLIENT]).arg(&dtask);
    site.spawn("cli", cli)?;

    let python = || {
        let mut command = Command::new(release.join("python/bin/python"));
        command.env("PYTHONPATH", &scripts).env("PYTHONDONTWRITEBYTECODE", "1");
        command
    };
    let (mut worker, mut client) = (python(), python());
    worker.args(["-m", "dtask", "work", "sdk_load:app"]);
    client.args(["-c", "import sdk_load; sdk_load.submit_until_stopped()"]);
    site.spawn("python-worker", worker)?;
    site.spawn("python", client)?;

    // Node.js looks for packages beside the script.
    fs::copy(scripts.join("sdk_load.mjs"), site.path("sdk_load.mjs"))?;
    std::os::unix::fs::symlink(release.join("node/node_modules"), site.path("node_modules"))?;
    for (name, role) in [("typescript-worker", "work"), ("typescript", "submit")] {
        let mut node = Command::new("node");
        node.args(["sdk_load.mjs", role]);
        site.spawn(name, node)?;
    }
    progress(site)
}

/// Uses features whose rules differ between feature levels. A node that applies them by the rules of
/// the wrong level diverges.
pub(super) fn other_features(site: &Deployment, dtask: &Path) -> Result<()> {
    let debounced = "submit --queue cli --key doc --overlap buffer-latest --max-retries 2 \
                     --backoff fixed --backoff-base 500ms -- exit 1";
    let schedule = site.cli(dtask, "submit --queue cli --every 1s --max-runs 2 -- true")?;
    for line in [debounced, &format!("task trigger {}", schedule.trim()), debounced] {
        site.cli(dtask, line)?;
    }
    Ok(())
}

/// A durable script that waits for an event. Its steps and children append to `executed`.
const FLOW: &str = r#"set -e
record='echo "${DTASK_TASK_ID%%~*}-$0" >> executed'
dtask flow undo undo -- true
dtask flow step before -- sh -c "$record" before
dtask flow sleep nap 1ms
dtask flow first race --event go --event stop
echo item | dtask flow map items -- sh -c "$record"
dtask flow step after -- sh -c "$record" after"#;

/// During each restart, a durable run with a hook and a unique and ordered
/// key is unfinished, and a calendar skips the fire times of a schedule.
pub(super) struct Flows {
    latest: usize,
}

impl Flows {
    pub(super) fn start(site: &Deployment, dtask: &Path) -> Result<Self> {
        let tomorrow = jiff::Timestamp::from_second(unix_seconds()? + 86_400)?;
        let window = format!("{{from: 2026-01-01T00:00:00Z, until: {tomorrow}}}");
        fs::write(site.path("freeze.yaml"), format!("calendar: freeze\nwindows: [{window}]\n"))?;
        site.cli(dtask, "apply -f freeze.yaml")?;
        site.cli(dtask, "submit --queue cli --cron *+*+*+*+*+* --calendar freeze -- touch thawed")?;
        site.cli(dtask, "queue limit ordered --ordered")?;
        let flows = Self { latest: 1 };
        flows.submit_latest(site, dtask)?;
        Ok(flows)
    }

    /// Completes the unfinished run, and starts the next one.
    pub(super) fn advance(&mut self, site: &Deployment, dtask: &Path) -> Result<()> {
        self.finish_latest(site, dtask)?;
        self.latest += 1;
        self.submit_latest(site, dtask)
    }

    fn submit_latest(&self, site: &Deployment, dtask: &Path) -> Result<()> {
        let (id, submit) = (format!("flow-{}", self.latest), "submit --queue ordered --key a");
        let options = "--durable --unique flow --on-finish copy";
        site.cli(dtask, &format!("{submit} --id {id} {options} -- {FLOW}"))?;
        let next = format!("{submit} --id {id}-next -- echo {id}-next >> executed");
        site.cli(dtask, &next).map(drop)
    }

    /// Completes the unfinished run, and checks its effects and their order.
    pub(super) fn finish_latest(&self, site: &Deployment, dtask: &Path) -> Result<()> {
        let id = format!("flow-{}", self.latest);
        let holder = site.cli(dtask, &format!("submit --queue ordered --unique flow -- {FLOW}"))?;
        ensure!(holder.trim() == id, "{holder} took the unique key of {id}");
        site.cli(dtask, &format!("task send {id} go"))?;
        site.until_run(&format!("{id}-next"), 1, "succeeded")?;
        let (executed, prefix) = (fs::read_to_string(site.path("executed"))?, format!("{id}-"));
        let effects = Vec::from_iter(executed.lines().filter_map(|it| it.strip_prefix(&prefix)));
        ensure!(effects == ["before", "item", "after", "next"], "{id} had the effects {effects:?}");
        ensure!(!site.path("thawed").exists(), "a schedule ran while its calendar was closed");
        site.until("the hook of each run has succeeded", || {
            ensure!(
                site.list("/v1/tasks?type=copy&status=succeeded", "tasks")?.len() == self.latest
            );
            Ok(())
        })
    }
}

/// Waits until more tasks of each client have run.
pub(super) fn progress(site: &Deployment) -> Result<()> {
    let count =
        |client: &str| ids(site, "executed").keys().filter(|id| id.starts_with(client)).count();
    let before = CLIENTS.map(count);
    site.until("the tasks of every client run", || {
        for (client, before) in CLIENTS.into_iter().zip(before) {
            ensure!(count(client) >= before + TASKS_PER_STEP, "{client} makes no progress");
        }
        Ok(())
    })
}

/// Stops the clients and checks that every accepted task ran exactly once. Returns their number.
pub(super) fn finish(site: &mut Deployment) -> Result<usize> {
    fs::write(site.path("stop"), "")?;
    for client in CLIENTS {
        ensure!(site.wait(client)?.success(), "{client} failed: {}", site.log(client));
    }
    let accepted = ids(site, "accepted");
    site.until("every accepted task has run", || {
        let executed = ids(site, "executed");
        let missing: Vec<_> = accepted.keys().filter(|id| !executed.contains_key(*id)).collect();
        ensure!(missing.is_empty(), "these did not run: {missing:?}");
        Ok(())
    })?;
    site.converge()?;
    let repeated: Vec<_> = ids(site, "executed").into_iter().filter(|(_, n)| *n > 1).collect();
    ensure!(repeated.is_empty(), "these ran more than once: {repeated:?}");
    Ok(accepted.len())
}

/// Counts how often each id occurs in a file.
fn ids(site: &Deployment, file: &str) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for id in fs::read_to_string(site.path(file)).unwrap_or_default().lines() {
        *counts.entry(id.to_owned()).or_default() += 1;
    }
    counts
}
