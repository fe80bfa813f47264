//! Runs a cluster of real scheduler and worker processes in a temporary directory.

mod logs;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::process::{
    EFFECT_HANDLER, alive, dtask_in, free_port, pause_polling, spawn, with_prelude,
};
pub use crate::process::{binary, dtask};

/// A cluster of `dtask serve` processes and its workers, killed when dropped.
#[derive(Debug)]
pub struct Cluster {
    folder: tempfile::TempDir,
    nodes: Vec<NodeProcess>,
    workers: Vec<WorkerProcess>,
    history: String,
}

#[derive(Debug)]
struct NodeProcess {
    grpc: u16,
    http: u16,
    place: ProcessOptions,
    child: Option<Child>,
    starts: u32,
}

#[derive(Debug)]
struct WorkerProcess {
    name: String,
    slots: usize,
    place: ProcessOptions,
    child: Option<Child>,
    starts: u32,
}

/// Where a process runs, and its additional options.
#[derive(Clone, Debug)]
pub struct ProcessOptions {
    /// The IP address of the machine or network namespace.
    pub host: String,
    /// The network namespace, if it is not the test's own.
    pub namespace: Option<String>,
    pub environment: Vec<(String, String)>,
    /// The data directory of a node, if it is not `node<ID>` in the cluster's folder.
    pub data: Option<PathBuf>,
    /// The addresses through which the node reaches its peers, if they are behind proxies.
    pub peers: BTreeMap<usize, String>,
    /// The gRPC address that the node advertises, if it differs from its own.
    pub advertise: Option<String>,
    pub args: Vec<String>,
    /// A shell command to run in the process before it starts, such as `ulimit`.
    pub shell_prelude: Option<String>,
}

impl Default for ProcessOptions {
    fn default() -> Self {
        Self {
            host: "127.0.0.1".to_owned(),
            namespace: None,
            environment: Vec::new(),
            data: None,
            peers: BTreeMap::new(),
            advertise: None,
            args: Vec::new(),
            shell_prelude: None,
        }
    }
}

impl Cluster {
    /// Ports for `count` nodes; nothing runs yet.
    pub fn new(count: usize) -> Result<Self> {
        let node = || -> Result<NodeProcess> {
            let (grpc, http) = (free_port()?, free_port()?);
            Ok(NodeProcess { grpc, http, place: ProcessOptions::default(), child: None, starts: 0 })
        };
        let nodes = (0..count).map(|_| node()).collect::<Result<_>>()?;
        let folder = tempfile::tempdir()?;
        let history = format!("sqlite:{}", folder.path().join("history.db").display());
        Ok(Self { folder, nodes, workers: Vec::new(), history })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The history database, shared by the nodes of one machine.
    pub fn history(&self) -> PathBuf {
        self.folder().join("history.db")
    }

    /// Uses this history database instead of the SQLite file.
    pub fn set_history_url(&mut self, url: String) {
        self.history = url;
    }

    /// An empty URL leaves the option out.
    fn history_option(&self) -> Vec<&str> {
        if self.history.is_empty() { Vec::new() } else { vec!["--history", &self.history] }
    }

    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub fn ids(&self) -> std::ops::RangeInclusive<usize> {
        1..=self.len()
    }

    /// The options of node `id`, which can be changed before it starts.
    pub fn options(&mut self, id: usize) -> &mut ProcessOptions {
        &mut self.nodes[id - 1].place
    }

    /// `host:port` of node `id` (from 1).
    pub fn address(&self, id: usize) -> String {
        let node = &self.nodes[id - 1];
        format!("{}:{}", node.place.host, node.grpc)
    }

    /// `host:port` by which clients reach node `id`.
    pub fn client_address(&self, id: usize) -> String {
        self.nodes[id - 1].place.advertise.clone().unwrap_or_else(|| self.address(id))
    }

    /// The gRPC URL of node `id` (from 1).
    pub fn grpc(&self, id: usize) -> String {
        format!("http://{}", self.client_address(id))
    }

    /// The gRPC port of node `id` (from 1).
    pub fn grpc_port(&self, id: usize) -> u16 {
        self.nodes[id - 1].grpc
    }

    /// The HTTP port of node `id` (from 1).
    pub fn http_port(&self, id: usize) -> u16 {
        self.nodes[id - 1].http
    }

    /// The value of `--server`, which lists every node.
    pub fn servers(&self) -> String {
        self.ids().map(|id| self.client_address(id)).collect::<Vec<_>>().join(",")
    }

    pub fn data(&self, id: usize) -> PathBuf {
        let place = &self.nodes[id - 1].place;
        place.data.clone().unwrap_or_else(|| self.folder().join(format!("node{id}")))
    }

    /// Starts node `id`, or starts it again on its directory.
    pub fn start(&mut self, id: usize) -> Result<()> {
        let peers: Vec<usize> = self.ids().collect();
        let command = self.serve(id, id, &peers);
        self.run(id, command)
    }

    /// Starts node `id` with only these peers.
    pub fn start_with_peers(&mut self, id: usize, peers: &[usize]) -> Result<()> {
        let command = self.serve(id, id, peers);
        self.run(id, command)
    }

    /// Starts node `id` on an empty directory, to join the cluster at `others`.
    pub fn start_joining(&mut self, id: usize, others: &str) -> Result<()> {
        let node = &self.nodes[id - 1];
        let http = format!("{}:{}", node.place.host, node.http);
        let mut command = dtask_in(node.place.namespace.as_deref());
        command
            .args(["serve", "--grpc", &self.address(id), "--http", &http, "--join", others])
            .arg("--data")
            .arg(self.data(id))
            .args(self.history_option())
            .args(&node.place.args)
            .envs(node.place.environment.iter().cloned());
        self.run(id, command)
    }

    /// Starts node `id` as a cluster of its own.
    pub fn start_alone(&mut self, id: usize) -> Result<()> {
        let command = self.serve(id, id, &[id]);
        self.run(id, command)
    }

    /// Builds the `dtask serve` command for node `id` on the directory of node `of`, which is also
    /// its only peer if the two differ.
    pub fn serve_alone(&self, id: usize, of: usize) -> Command {
        if id == of { self.serve(id, of, &[id]) } else { self.serve(id, of, &[id, of]) }
    }

    fn serve(&self, id: usize, of: usize, peers: &[usize]) -> Command {
        let node = &self.nodes[id - 1];
        let place = &node.place;
        let mut command = dtask_in(place.namespace.as_deref());
        command
            .args(["serve", "--id", &id.to_string()])
            .args(["--grpc", &self.address(id)])
            .args(["--http", &format!("{}:{}", place.host, node.http)])
            .arg("--data")
            .arg(self.data(of))
            .args(self.history_option())
            .args(&place.args)
            .envs(place.environment.iter().cloned());
        if place.namespace.is_some() {
            command.arg("--insecure");
        }
        if let Some(advertise) = &place.advertise {
            command.args(["--advertise-grpc", advertise]);
        }
        for peer in peers {
            let address = place.peers.get(peer).cloned().unwrap_or_else(|| self.address(*peer));
            command.args(["--peer", &format!("{peer}={address}")]);
        }
        command
    }

    fn run(&mut self, id: usize, command: Command) -> Result<()> {
        let log = self.folder().join(format!("node{id}.{}.log", self.nodes[id - 1].starts));
        let command = match &self.nodes[id - 1].place.shell_prelude {
            Some(line) => with_prelude(line, &command),
            None => command,
        };
        let child = spawn(command, &log)?;
        let node = &mut self.nodes[id - 1];
        node.child = Some(child);
        node.starts += 1;
        Ok(())
    }

    /// Starts every node, and waits until they listen.
    pub fn start_all(&mut self) -> Result<()> {
        self.ids().try_for_each(|id| self.start(id))?;
        self.ids().try_for_each(|id| self.wait_until_listening(id))
    }

    /// Waits until node `id` accepts connections or has exited. Until then, a command fails at once.
    pub fn wait_until_listening(&self, id: usize) -> Result<()> {
        let pid = self.nodes[id - 1].child.as_ref().map(Pid::from_child);
        self.until(&format!("node {id} listens"), Duration::from_secs(60), |cluster| {
            let listens = cluster.latest_log(id).contains("node started");
            Ok((listens || !pid.is_some_and(alive)).then_some(()))
        })
    }

    /// Starts a worker whose `effect` handler records its executions in `effects.txt`.
    pub fn start_worker(&mut self, name: &str, slots: usize) -> Result<()> {
        self.start_worker_at(name, slots, ProcessOptions::default())
    }

    /// As [`Self::start_worker`], in another namespace or with further environment.
    pub fn start_worker_at(
        &mut self,
        name: &str,
        slots: usize,
        place: ProcessOptions,
    ) -> Result<()> {
        let name = name.to_owned();
        self.workers.push(WorkerProcess { name, slots, place, child: None, starts: 0 });
        self.restart_worker(self.workers.len())
    }

    /// Starts worker `number` (from 1, in the order of their first start) again.
    pub fn restart_worker(&mut self, number: usize) -> Result<()> {
        let (servers, effects) = (self.servers(), self.effects());
        let folder = self.folder().to_owned();
        let worker = &mut self.workers[number - 1];
        let mut command = dtask_in(worker.place.namespace.as_deref());
        command
            .args(["work", "--server", &servers, "--name", &worker.name])
            .args(["--slots", &worker.slots.to_string(), "--allow-exec", "--pass-env", "EFFECTS"])
            .arg("--handler")
            .arg(format!("effect='{EFFECT_HANDLER}'"))
            .args(&worker.place.args)
            .env("EFFECTS", effects)
            // The shortest lease, so that lost attempts are retried soon.
            .env("DTASK_LEASE", "15s")
            .envs(worker.place.environment.iter().cloned());
        let log = folder.join(format!("{}.{}.log", worker.name, worker.starts));
        worker.child = Some(spawn(command, &log)?);
        worker.starts += 1;
        Ok(())
    }

    /// The file in which handlers record their executions.
    pub fn effects(&self) -> PathBuf {
        self.folder().join("effects.txt")
    }

    /// Kills node `id` with SIGKILL and waits for it.
    pub fn kill(&mut self, id: usize) -> Result<()> {
        end(&mut self.nodes[id - 1].child)
    }

    /// Kills a worker with SIGKILL and waits for it.
    pub fn kill_worker(&mut self, number: usize) -> Result<()> {
        end(&mut self.workers[number - 1].child)
    }

    /// Kills every process with SIGKILL.
    pub fn kill_all(&mut self) {
        let nodes = self.nodes.iter_mut().map(|node| &mut node.child);
        for child in nodes.chain(self.workers.iter_mut().map(|worker| &mut worker.child)) {
            // A process that cannot be killed has already exited.
            let _ = end(child);
        }
    }

    /// Keeps the directory for inspection, and returns its path.
    pub fn keep(&mut self) -> &Path {
        self.folder.disable_cleanup(true);
        self.folder.path()
    }

    pub fn pid(&self, id: usize) -> Result<Pid> {
        let child = self.nodes[id - 1].child.as_ref().context("the node does not run")?;
        Ok(Pid::from_child(child))
    }

    pub fn signal(&self, id: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(id)?, signal)?)
    }

    pub fn worker_pid(&self, number: usize) -> Result<Pid> {
        let child = self.workers[number - 1].child.as_ref().context("the worker does not run")?;
        Ok(Pid::from_child(child))
    }

    pub fn signal_worker(&self, number: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(self.worker_pid(number)?, signal)?)
    }

    /// The highest peak resident memory of any running process, in bytes.
    pub fn memory_peak(&self) -> Result<u64> {
        let nodes = self.nodes.iter().filter_map(|node| node.child.as_ref());
        let workers = self.workers.iter().filter_map(|worker| worker.child.as_ref());
        let peak = |child: &Child| -> Result<u64> {
            let status = std::fs::read_to_string(format!("/proc/{}/status", child.id()))?;
            let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
            let kib = line.and_then(|line| line.split_whitespace().next());
            Ok(kib.context("a peak")?.parse::<u64>()? << 10)
        };
        let peaks: Vec<u64> = nodes.chain(workers).map(peak).collect::<Result<_>>()?;
        peaks.into_iter().max().context("nothing runs")
    }

    /// Waits until node `id` exits by itself.
    pub fn wait_for_exit(&mut self, id: usize, within: Duration) -> Result<ExitStatus> {
        let deadline = Instant::now() + within;
        loop {
            let child = self.nodes[id - 1].child.as_mut().context("the node does not run")?;
            if let Some(status) = child.try_wait()? {
                self.nodes[id - 1].child = None;
                return Ok(status);
            }
            ensure!(Instant::now() < deadline, "node {id} runs on after {within:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn is_up(&mut self, id: usize) -> bool {
        let child = self.nodes[id - 1].child.as_mut();
        child.is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Sends SIGTERM to every process, and returns how long they took to exit.
    pub fn stop(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        let workers = self.workers.iter_mut().filter_map(|worker| worker.child.take());
        let nodes = self.nodes.iter_mut().filter_map(|node| node.child.take());
        let mut children: Vec<Child> = workers.chain(nodes).collect();
        for child in &children {
            kill_process(Pid::from_child(child), Signal::TERM)?;
        }
        for child in &mut children {
            let deadline = Instant::now() + Duration::from_secs(20);
            loop {
                if let Some(status) = child.try_wait()? {
                    ensure!(status.success(), "SIGTERM ended a process with {status}");
                    break;
                }
                ensure!(Instant::now() < deadline, "a process ignores SIGTERM");
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        Ok(begin.elapsed())
    }

    /// `GET path` at node `id`.
    pub fn http(&self, id: usize, path: &str) -> Result<Value> {
        let node = &self.nodes[id - 1];
        let url = format!("http://{}:{}{path}", node.place.host, node.http);
        let agent: ureq::Agent = ureq::Agent::config_builder()
            .timeout_global(Some(Duration::from_secs(2)))
            .build()
            .into();
        Ok(agent.get(&url).call()?.body_mut().read_json()?)
    }

    /// Waits for a leader, as reported by the running node with the highest term.
    pub fn leader(&self) -> Result<usize> {
        self.until("a leader is known", Duration::from_secs(30), |cluster| {
            let up = cluster.ids().filter(|id| cluster.nodes[id - 1].child.is_some());
            let views: Vec<_> = up.filter_map(|id| cluster.http(id, "/v1/cluster").ok()).collect();
            let newest = views.iter().max_by_key(|view| view["term"].as_u64());
            let leader = newest.and_then(|view| view["leader"].as_u64()).map(|id| id as usize);
            Ok(leader.filter(|id| cluster.nodes[id - 1].child.is_some()))
        })
    }

    /// The id of a node that is not the leader.
    pub fn follower(&self) -> Result<usize> {
        let leader = self.leader()?;
        self.ids().find(|id| *id != leader).context("the cluster has one node")
    }

    /// L5: waits until every node has applied the same index with the same digest.
    pub fn converged(&self) -> Result<Value> {
        self.until("all nodes converge", Duration::from_secs(60), |cluster| {
            let Ok(views) = cluster.views() else { return Ok(None) };
            Ok(have_converged(&views).then(|| views[0].clone()))
        })
    }

    /// Each node's reply to `GET /v1/cluster`.
    pub fn views(&self) -> Result<Vec<Value>> {
        self.ids().map(|id| self.http(id, "/v1/cluster")).collect()
    }

    /// Polls until `ready` returns a value. On timeout, the error names `what` and includes the
    /// tail of every log.
    pub fn until<T>(
        &self,
        what: &str,
        within: Duration,
        mut ready: impl FnMut(&Self) -> Result<Option<T>>,
    ) -> Result<T> {
        let start = Instant::now();
        loop {
            if let Some(value) = ready(self)? {
                return Ok(value);
            }
            if start.elapsed() > within {
                bail!("not within {within:?}: {what}\n{}", self.logs());
            }
            pause_polling(start.elapsed());
        }
    }
}

/// Whether all nodes have the same state and the history backlog is empty.
pub fn have_converged(views: &[Value]) -> bool {
    let Some(first) = views.first() else { return false };
    let equal = |view: &Value| {
        view["digest"] == first["digest"] && view["applied_index"] == first["applied_index"]
    };
    views.iter().all(equal) && first["history_lag"] == 0
}

fn end(child: &mut Option<Child>) -> Result<()> {
    if let Some(mut child) = child.take() {
        child.kill()?;
        child.wait()?;
    }
    Ok(())
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}
