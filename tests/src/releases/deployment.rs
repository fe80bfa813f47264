//! Schedulers and workers in a temporary directory. Each process can run a different release.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::have_converged;
use crate::postgres::Postgres;
use crate::process::{free_port, run, spawn};

/// How long any condition may take. Debug builds on a busy machine are slow.
const PATIENCE: Duration = Duration::from_secs(150);
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(250);

/// The kind of installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `dtask dev`: one node and SQLite.
    Dev,
    /// One node and PostgreSQL.
    SinglePostgres,
    /// Three nodes and SQLite.
    ClusterSqlite,
    /// Three nodes and PostgreSQL.
    ClusterPostgres,
}

impl Layout {
    /// The layouts that have a committed archive for each release.
    pub const COMMITTED: [Self; 3] = [Self::Dev, Self::SinglePostgres, Self::ClusterSqlite];
    /// The single node that a restore creates. [`Deployment::history`] selects its database.
    pub(super) const RESTORED: Self = Self::SinglePostgres;

    /// The layout's name in file names and test cases.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dev => "dev",
            Self::SinglePostgres => "single-postgres",
            Self::ClusterSqlite => "cluster-sqlite",
            Self::ClusterPostgres => "cluster-postgres",
        }
    }

    pub(super) const fn nodes(self) -> usize {
        match self {
            Self::Dev | Self::SinglePostgres => 1,
            Self::ClusterSqlite | Self::ClusterPostgres => 3,
        }
    }

    pub(super) const fn has_postgres(self) -> bool {
        matches!(self, Self::SinglePostgres | Self::ClusterPostgres)
    }
}

/// The processes of one installation. They are killed when this is dropped.
pub(super) struct Deployment {
    pub(super) layout: Layout,
    /// The value of `--history` for nodes that start from now on.
    pub(super) history: String,
    /// Further variables for processes that start from now on.
    pub(super) environment: Vec<(String, String)>,
    /// The value of `--max-level` for nodes that start from now on.
    pub(super) max_level: Option<u32>,
    folder: tempfile::TempDir,
    /// The gRPC and the HTTP address of each node.
    addresses: Vec<(String, String)>,
    processes: BTreeMap<String, Child>,
}

impl Deployment {
    pub(super) fn new(layout: Layout) -> Result<Self> {
        let address = || Ok::<_, anyhow::Error>(format!("127.0.0.1:{}", free_port()?));
        let addresses = (0..layout.nodes()).map(|_| Ok((address()?, address()?)));
        let addresses = addresses.collect::<Result<_>>()?;
        let folder = tempfile::tempdir()?;
        let history = format!("sqlite:{}", folder.path().join("data/history.db").display());
        let (environment, processes) = (Vec::new(), BTreeMap::new());
        Ok(Self { layout, history, environment, max_level: None, folder, addresses, processes })
    }

    /// A path in the deployment's directory. All stored data is below `data`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn data(&self, id: usize) -> PathBuf {
        self.path(&format!("data/node{id}"))
    }

    pub(super) fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.layout.nodes()
    }

    pub(super) fn grpc(&self, id: usize) -> &str {
        &self.addresses[id - 1].0
    }

    pub(super) fn http(&self, id: usize) -> &str {
        &self.addresses[id - 1].1
    }

    /// The value of `--server`.
    pub(super) fn servers(&self) -> String {
        self.addresses.iter().map(|(grpc, _)| grpc.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Starts PostgreSQL as the history database of the nodes that start from now on.
    pub(super) fn start_postgres(&mut self) -> Result<Postgres> {
        let postgres = Postgres::start()?;
        // With SCRAM, a debug build on a busy machine hashes the password for longer than a query
        // waits for its connection.
        postgres.install("pg_hba.conf", b"local all all password\nhost all all all password\n")?;
        postgres.psql("dtask", "SELECT pg_reload_conf()")?;
        self.history = postgres.url();
        Ok(postgres)
    }

    /// Starts a process. Its output goes to `NAME.log`, which replaces that of an earlier start.
    pub(super) fn spawn(&mut self, name: &str, mut command: Command) -> Result<()> {
        ensure!(!self.processes.contains_key(name), "{name} is already running");
        command.env("DTASK_SERVER", self.servers()).current_dir(self.folder.path());
        command.envs(self.environment.iter().cloned());
        let child = spawn(command, &self.path(&format!("{name}.log")))?;
        self.processes.insert(name.to_owned(), child);
        Ok(())
    }

    /// Starts node `id` as the process `nodeID`.
    pub(super) fn start(&mut self, id: usize, dtask: &Path, options: &[&str]) -> Result<()> {
        let mut command = Command::new(dtask);
        if self.layout == Layout::Dev {
            command.args(["dev", "--workers", "0", "--dir"]).arg(self.path("data"));
        } else {
            command.args(["serve", "--id", &id.to_string(), "--history", &self.history]);
            command.arg("--data").arg(self.data(id));
            for (peer, (grpc, _)) in (1..).zip(&self.addresses) {
                command.args(["--peer", &format!("{peer}={grpc}")]);
            }
        }
        let (grpc, http) = &self.addresses[id - 1];
        command.args(["--grpc", grpc, "--http", http]).args(options);
        command.args(self.max_level.map(|level| format!("--max-level={level}")));
        self.spawn(&format!("node{id}"), command)
    }

    /// Starts all nodes and waits for a leader.
    pub(super) fn start_all(&mut self, dtask: &Path, options: &[&str]) -> Result<()> {
        self.ids().try_for_each(|id| self.start(id, dtask, options))?;
        self.leader().map(drop)
    }

    /// Replaces the directory of node 1 by a restore of `backup` and the history database.
    pub(super) fn restore(&self, dtask: &Path, backup: &str) -> Result<()> {
        std::fs::remove_dir_all(self.data(1))?;
        let mut command = self.command(dtask);
        command.args(["cluster", "restore", backup, "--history", &self.history]);
        command.arg("--data").arg(self.data(1));
        run(command).map(drop)
    }

    /// Starts a worker that runs commands from the comma-separated `queues`.
    pub(super) fn start_worker(&mut self, name: &str, dtask: &Path, queues: &str) -> Result<()> {
        let mut command = Command::new(dtask);
        command.args(["work", "--name", name, "--queue", queues, "--allow-exec"]);
        command.args(["--handler", "copy=cat", "--drain-timeout", "1ms"]);
        command.args(["--handler", "record=sh data/flows.sh hook", "--slots", "8"]);
        // Scripts must get `dtask flow` from the worker's binary, even if another one is installed.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let own = dtask.parent().map(Path::to_owned).into_iter();
        command.env("PATH", std::env::join_paths(own.chain(std::env::split_paths(&path)))?);
        self.spawn(name, command)
    }

    /// Sends a signal to a process and waits until it has exited.
    pub(super) fn stop(&mut self, name: &str, signal: Signal) -> Result<()> {
        let child = self.processes.get(name).with_context(|| format!("{name} is not running"))?;
        kill_process(Pid::from_child(child), signal)?;
        self.wait(name).map(drop)
    }

    pub(super) fn kill(&mut self, id: usize) -> Result<()> {
        self.stop(&format!("node{id}"), Signal::KILL)
    }

    /// Waits until a process has exited.
    pub(super) fn wait(&mut self, name: &str) -> Result<ExitStatus> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let child = self.processes.get_mut(name).context("no such process")?;
            if let Some(status) = child.try_wait()? {
                self.processes.remove(name);
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "{name} does not exit\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// A client command for this deployment.
    pub(super) fn command(&self, dtask: &Path) -> Command {
        let mut command = Command::new(dtask);
        command.env("DTASK_SERVER", self.servers()).current_dir(self.folder.path());
        command.envs(self.environment.iter().cloned());
        command.stdin(Stdio::null());
        command
    }

    /// Runs a client command that must succeed, and returns its standard output. `line` is split at
    /// spaces, and `+` stands for a space inside a word. Text after ` -- ` is the task's shell script.
    pub(super) fn cli(&self, dtask: &Path, line: &str) -> Result<String> {
        let mut command = self.command(dtask);
        let (words, script) = line.split_once(" -- ").unwrap_or((line, ""));
        command.args(words.split(' ').map(|word| word.replace('+', " ")));
        if !script.is_empty() {
            command.args(["--", "sh", "-c", script]);
        }
        run(command).with_context(|| format!("`dtask {line}` failed\n{}", self.logs()))
    }

    /// Returns the body of `GET path` at node `id`, and the HTTP status.
    pub(super) fn request(&self, id: usize, path: &str) -> Result<(String, u16)> {
        let config = ureq::Agent::config_builder().http_status_as_error(false);
        let agent: ureq::Agent =
            config.timeout_global(Some(Duration::from_secs(20))).build().into();
        let mut answer = agent.get(format!("http://{}{path}", self.http(id))).call()?;
        Ok((answer.body_mut().read_to_string()?, answer.status().as_u16()))
    }

    /// Submits the task `uncommitted` to a leader without a quorum, which cannot accept it.
    pub(super) fn append_uncommitted(&self, leader: usize) -> Result<()> {
        let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_millis(400)));
        let url = format!("http://{}/v1/tasks", self.http(leader));
        let task = serde_json::json!({ "id": "uncommitted", "type": "copy" });
        let answer = ureq::Agent::from(config.build()).post(url).send_json(task);
        ensure!(answer.is_err(), "a leader without a quorum accepted a task");
        Ok(())
    }

    /// Returns the JSON of `GET path` at node `id`.
    pub(super) fn json(&self, id: usize, path: &str) -> Result<Value> {
        let (body, status) = self.request(id, path)?;
        ensure!(status == 200, "GET {path} answered {status}: {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Returns the JSON of `GET path` at the leader.
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.json(self.leader()?, path)
    }

    /// Returns the list `field` of `GET path` at the leader.
    pub(super) fn list(&self, path: &str, field: &str) -> Result<Vec<Value>> {
        let page = self.get(path)?;
        page[field].as_array().cloned().with_context(|| format!("{path} has no {field}: {page}"))
    }

    /// What each running node reports about the cluster.
    pub(super) fn views(&self) -> Result<Vec<Value>> {
        let running = self.ids().filter(|id| self.processes.contains_key(&format!("node{id}")));
        running.map(|id| self.json(id, "/v1/cluster")).collect()
    }

    /// Waits until all running nodes name the same running leader, and returns its id.
    pub(super) fn leader(&self) -> Result<usize> {
        self.until("a leader is elected", || {
            let views = self.views()?;
            let leader = views[0]["leader"].as_u64().context("there is no leader")?;
            ensure!(views.iter().all(|view| view["leader"] == leader), "nodes disagree");
            if self.layout.nodes() == 1 {
                // A restored node has a new node id.
                return Ok(1);
            }
            ensure!(self.processes.contains_key(&format!("node{leader}")), "it was stopped");
            Ok(leader as usize)
        })
    }

    /// Waits until all nodes have the same state digest and history has every change.
    pub(super) fn converge(&self) -> Result<()> {
        let leader = self.leader()?;
        // A read through the leader returns only after it has applied all inherited entries.
        self.until("the leader answers", || self.json(leader, "/v1/tasks?page_size=1"))?;
        self.until("the nodes converge", || {
            let views = self.views()?;
            ensure!(have_converged(&views), "{}", Value::from(views));
            Ok(())
        })
    }

    /// Polls until `check` succeeds. Fails with its last error and the end of each log.
    pub(super) fn until<T>(&self, what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        let start = Instant::now();
        loop {
            match check() {
                Ok(value) => return Ok(value),
                Err(error) if start.elapsed() > PATIENCE => {
                    bail!("timed out waiting until {what}: {error:#}\n{}", self.logs());
                }
                // Frequent requests would slow down the nodes of a debug build.
                Err(_) => std::thread::sleep((start.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)),
            }
        }
    }

    /// Waits until all running nodes report the feature level `level`.
    pub(super) fn until_level(&self, level: u32) -> Result<()> {
        self.until(&format!("the feature level is {level}"), || {
            let views = self.views()?;
            ensure!(views.iter().all(|view| view["level"] == level), "{}", Value::from(views));
            Ok(())
        })
    }

    /// Waits until run `run` of a task has the given status.
    pub(super) fn until_run(&self, task: &str, run: u32, status: &str) -> Result<()> {
        self.until(&format!("run {run} of {task} is {status}"), || {
            let found = self.json(self.leader()?, &format!("/v1/tasks/{task}/runs/{run}"))?;
            ensure!(found["status"] == status, "{found}");
            Ok(())
        })
    }

    /// The output of the latest start of a process.
    pub(super) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }

    fn logs(&self) -> String {
        let tail = |name: &String| {
            let log = self.log(name);
            let lines: Vec<&str> = log.lines().collect();
            format!("--- {name}\n{}\n", lines[lines.len().saturating_sub(10)..].join("\n"))
        };
        self.processes.keys().map(tail).collect()
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        for child in self.processes.values_mut() {
            // A process that cannot be killed has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
