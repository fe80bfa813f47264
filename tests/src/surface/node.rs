//! A single scheduler node with one worker, started with options that every release accepts.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use crate::process::{free_port, spawn};
use anyhow::{Result, ensure};
use serde_json::{Value, json};

/// Long enough for a heavily loaded machine.
const PATIENCE: Duration = Duration::from_secs(90);

/// The processes are killed when this is dropped.
pub(super) struct Node {
    /// The gRPC address, as `host:port`.
    pub grpc: String,
    http: String,
    dtask: PathBuf,
    agent: ureq::Agent,
    children: Vec<Child>,
    directory: tempfile::TempDir,
}

/// A command that ignores the caller's environment and configuration file.
pub(super) fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path))).current_dir("/");
    command
}

impl Node {
    /// Starts a scheduler and waits until it is ready.
    pub(super) fn start(dtask: &Path, history: &str) -> Result<Self> {
        let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None);
        let mut node = Self {
            grpc: format!("127.0.0.1:{}", free_port()?),
            http: format!("127.0.0.1:{}", free_port()?),
            dtask: dtask.to_owned(),
            agent: agent.timeout_global(Some(PATIENCE)).build().into(),
            children: Vec::new(),
            directory: tempfile::tempdir()?,
        };
        let mut serve = isolated(dtask);
        serve.args(["serve", "--id", "1", "--grpc", &node.grpc, "--http", &node.http]);
        serve.args(["--peer", &format!("1={}", node.grpc), "--history", history]);
        serve.arg("--data").arg(node.directory.path().join("data"));
        node.children.push(spawn(serve, &node.directory.path().join("serve.log"))?);
        node.wait_for("/readyz", |_| true)?;
        Ok(node)
    }

    /// Starts a worker, and waits until it has run a task and the history database has the result.
    pub(super) fn run_one_task(&mut self) -> Result<()> {
        let mut work = isolated(&self.dtask);
        work.args(["work", "--server", &self.grpc, "--allow-exec"]);
        self.children.push(spawn(work, &self.directory.path().join("work.log"))?);
        self.submit(&json!({"id": "first", "type": "exec", "payload": {"argv": ["true"]}}))?;
        self.wait_for("/v1/tasks/first", |task| task["status"] == "succeeded")?;
        self.wait_for("/v1/cluster", |cluster| cluster["history_lag"] == 0)
    }

    /// Submits a task, which the node must accept.
    pub(super) fn submit(&self, task: &Value) -> Result<()> {
        let mut response =
            self.agent.post(format!("http://{}/v1/tasks", self.http)).send_json(task)?;
        let body = response.body_mut().read_to_string()?;
        ensure!(response.status().is_success(), "the node refused {task}: {body}");
        Ok(())
    }

    /// Returns the body of a successful response, or `None` for status 404.
    pub(super) fn get(&self, path: &str) -> Result<Option<String>> {
        let mut response = self.agent.get(format!("http://{}{path}", self.http)).call()?;
        let (status, body) = (response.status(), response.body_mut().read_to_string()?);
        ensure!(status.is_success() || status == 404, "GET {path} returned {status}: {body}");
        Ok(status.is_success().then_some(body))
    }

    fn wait_for(&self, path: &str, is_done: impl Fn(&Value) -> bool) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let response = self.get(path);
            if let Ok(Some(body)) = &response
                && is_done(&serde_json::from_str(body).unwrap_or_default())
            {
                return Ok(());
            }
            let log = |name| std::fs::read_to_string(self.directory.path().join(name));
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for GET {path}; the last response was {response:?}\n{}{}",
                log("serve.log").unwrap_or_default(),
                log("work.log").unwrap_or_default()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for child in self.children.iter_mut().rev() {
            // Both calls fail only if the process has already been reaped.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
