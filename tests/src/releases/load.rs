//! Continuous load from the CLI, the workers and the SDKs of an earlier release.
//!
//! Each client appends the id of a task to `accepted` once the cluster has accepted it, and each
//! handler appends the id to `executed`. The clients exit when the file `stop` exists.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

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
    site.start_worker("cli-worker", &dtask, "cli")?;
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
