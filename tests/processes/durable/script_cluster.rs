//! A cluster that runs durable scripts, and keeps a trace of the effects of each.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::process::run_cli;
use serde_json::Value;

pub(crate) const PATIENCE: Duration = Duration::from_secs(90);
pub(crate) const SECRET: &str = "correct-horse-battery";
/// Precedes each script. `step NAME` appends its name to the task's trace, and prints it.
const PRELUDE: &str = r#"export TRACE="$DTASK_TASK_ID.trace"
note() { echo "$*" >> "$TRACE"; }
step() { dtask flow step "$1" -- sh -c 'echo "$0" | tee -a "$TRACE"' "$1"; }
"#;

/// A node, and a worker that has no `dtask` on its `PATH`.
pub(crate) struct Scripts(pub(crate) Cluster);

impl Scripts {
    pub(crate) fn start(slots: usize) -> Result<Self> {
        Self::start_with(slots, "")
    }

    /// `more` has further options of the worker.
    pub(crate) fn start_with(slots: usize, more: &str) -> Result<Self> {
        let args = format!("--allow-secret PASSWORD --kill-grace 10s {more}");
        let mut cluster = Cluster::new(1)?;
        // The path of a socket in it does not fit into a socket address.
        let temporary = cluster.folder().join("t".repeat(110));
        std::fs::create_dir(&temporary)?;
        let temporary = temporary.display().to_string();
        let variables = [("PATH", "/usr/bin:/bin"), ("TMPDIR", &temporary), ("PASSWORD", SECRET)];
        let options = ProcessOptions {
            environment: variables.map(|(name, value)| (name.into(), value.into())).into(),
            args: args.split_whitespace().map(String::from).collect(),
            ..ProcessOptions::default()
        };
        cluster.start_all()?;
        cluster.start_worker_at("w1", slots, options)?;
        cluster.leader()?;
        cluster.until("the cluster is at the newest level", PATIENCE, |cluster| {
            Ok((cluster.http(1, "/v1/cluster")?["level"].as_u64()
                == Some(dtask_tests::LEVEL.into()))
            .then_some(()))
        })?;
        Ok(Self(cluster))
    }

    pub(crate) fn cli(&self, line: &str) -> Result<String> {
        let (code, text) = run_cli(&self.0.servers(), &Vec::from_iter(line.split_whitespace()))?;
        ensure!(code == 0, "{line}: {text}\n{}", self.0.logs());
        Ok(text)
    }

    pub(crate) fn deploy(&self, id: &str, script: &str) -> Result<()> {
        Ok(std::fs::write(self.0.folder().join(format!("{id}.sh")), [PRELUDE, script].concat())?)
    }

    pub(crate) fn submit(&self, id: &str, options: &str, script: &str) -> Result<()> {
        self.deploy(id, script)?;
        let folder = self.0.folder().display();
        let shared = format!("--durable --backoff-base 10ms --cwd {folder}");
        self.cli(&format!("submit --id {id} {shared} {options} -- sh {id}.sh")).map(drop)
    }

    /// Waits until the task's status or the code of its wait is `state`.
    pub(crate) fn until(&self, id: &str, state: &str) -> Result<()> {
        self.0.until(&format!("{id} is {state}"), PATIENCE, |cluster| {
            // A node that is restarting does not respond.
            let Ok(task) = cluster.http(1, &format!("/v1/tasks/{id}")) else { return Ok(None) };
            Ok((task["status"] == state || task["wait"]["code"] == state).then_some(()))
        })
    }

    pub(crate) fn trace(&self, id: &str) -> Vec<String> {
        let text = std::fs::read_to_string(self.0.folder().join(format!("{id}.trace")));
        text.unwrap_or_default().lines().map(String::from).collect()
    }

    pub(crate) fn until_traced(&self, id: &str, line: &str) -> Result<()> {
        let is_traced = |_: &Cluster| Ok(self.trace(id).contains(&line.into()).then_some(()));
        self.0.until(&format!("{id} notes {line}"), PATIENCE, is_traced)
    }

    pub(crate) fn attempts(&self, id: &str) -> Result<Vec<Value>> {
        let page: Value =
            serde_json::from_str(&self.cli(&format!("task executions {id} -o json"))?)?;
        let mut attempts = page["executions"].as_array().cloned().context("no executions")?;
        attempts.sort_by_key(|attempt| attempt["attempt"].as_u64());
        Ok(attempts)
    }

    /// Waits for a task to succeed, and returns its result.
    pub(crate) fn result(&self, id: &str) -> Result<Value> {
        self.until(id, "succeeded")?;
        Ok(self.attempts(id)?.pop().context("no attempt")?["output"].take())
    }

    /// Waits for a task to fail, and returns its last attempt, whose error must contain `error`.
    pub(crate) fn fails(&self, id: &str, error: &str) -> Result<Value> {
        self.until(id, "failed")?;
        let last = self.attempts(id)?.pop().context("no attempt")?;
        ensure!(last["error"].as_str().is_some_and(|text| text.contains(error)), "{id}: {last}");
        Ok(last)
    }

    /// Waits for a task to diverge with an error that contains `error`.
    pub(crate) fn diverges(&self, id: &str, error: &str) -> Result<()> {
        self.until(id, "diverged")?;
        let last = self.0.until(&format!("{id} has a divergence"), PATIENCE, |_| {
            let errors = self.attempts(id)?.into_iter().map(|it| it["error"].to_string());
            Ok(errors.rev().find(|it| it.contains("DIVERGED")))
        })?;
        ensure!(last.contains(error) && !last.contains(SECRET), "{id}: {last}");
        Ok(())
    }

    /// Waits for a task to succeed, and compares its trace.
    pub(crate) fn succeeds(&self, id: &str, expected: &[&str]) -> Result<()> {
        self.until(id, "succeeded")?;
        ensure!(self.trace(id) == expected, "{id}: {:?}", self.trace(id));
        Ok(())
    }
}
