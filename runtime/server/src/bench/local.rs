//! Runs a benchmark cluster of node and worker processes in a temporary directory.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_client::ClientConfig;
use dtask_client::credentials::keys;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::worker_admin_service_client::WorkerAdminServiceClient;
use dtask_proto::v1::{ListExecutionsRequest, ListWorkersRequest, SubmitTaskRequest, TaskSpec};

use super::{KIND, connect, postgres, usage};

/// The interval between submits during the failover measurement.
const FAILOVER_EVERY: Duration = Duration::from_millis(5);

/// Attempts at one submit during a failover, 10 ms apart.
const TRIES_MAX: usize = 400;

/// A local benchmark cluster. Dropping it kills its processes and removes its directory.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    folder: PathBuf,
    /// The cluster key file, if the cluster is secured.
    pub(super) key: Option<PathBuf>,
    nodes: Vec<Process>,
    workers: Vec<Process>,
    /// The id of PostgreSQL's main process, if the history database runs on this machine.
    database: Option<u32>,
}

#[derive(Debug)]
struct Process {
    name: String,
    grpc: Option<String>,
    child: Child,
}

impl LocalCluster {
    /// Starts `nodes` nodes, and `workers` workers with `slots` slots each. Without a `history`
    /// URL, they use a temporary SQLite file.
    pub(crate) async fn start(
        nodes: usize,
        (workers, slots): (usize, u32),
        history: Option<&str>,
        secured: bool,
    ) -> Result<Self> {
        ensure!((1..=7).contains(&nodes), "--local must be 1 to 7 scheduler nodes, not {nodes}");
        let folder = std::env::temp_dir().join(format!("dtask-bench-{}", std::process::id()));
        std::fs::create_dir_all(&folder)?;
        let database = match history {
            Some(url) => postgres::main_process(url).await?,
            None => None,
        };
        let key = secured.then(|| folder.join("key"));
        if let Some(key) = &key {
            keys::create_file(key).map_err(anyhow::Error::msg)?;
        }
        let mut local = Self { folder, key, nodes: Vec::new(), workers: Vec::new(), database };
        let file = format!("sqlite:{}", local.folder.join("history.db").display());
        let history = history.unwrap_or(&file).to_owned();
        let ports = free_ports(2 * nodes)?;
        let grpc: Vec<_> = (0..nodes).map(|i| format!("127.0.0.1:{}", ports[2 * i])).collect();
        for (index, address) in grpc.iter().enumerate() {
            let id = (index + 1).to_string();
            let mut args = vec!["serve".to_owned(), "--id".into(), id.clone()];
            args.extend(["--grpc".into(), address.clone()]);
            args.extend(["--http".into(), format!("127.0.0.1:{}", ports[2 * index + 1])]);
            for (peer, address) in grpc.iter().enumerate() {
                args.extend(["--peer".into(), format!("{}={address}", peer + 1)]);
            }
            let path = |name: &str| local.folder.join(name).display().to_string();
            args.extend(["--data".into(), path(&format!("node{id}"))]);
            let child = local.spawn(&args, &format!("node{id}"), Some(&history))?;
            let name = format!("scheduler {id}");
            local.nodes.push(Process { name, grpc: Some(address.clone()), child });
        }
        for index in 1..=workers {
            let name = format!("worker {index}");
            let mut args = vec!["work".to_owned(), "--server".into(), grpc.join(",")];
            args.extend(["--name".into(), format!("bench{index}")]);
            args.extend(["--slots".into(), slots.to_string(), "--noop".into(), KIND.into()]);
            let child = local.spawn(&args, &format!("worker{index}"), None)?;
            local.workers.push(Process { name, grpc: None, child });
        }
        Ok(local)
    }

    fn spawn(&self, args: &[String], log: &str, history: Option<&str>) -> Result<Child> {
        let log = std::fs::File::create(self.folder.join(format!("{log}.log")))?;
        let mut command = Command::new(std::env::current_exe()?);
        // Do not inherit the credentials of another cluster.
        command.env_remove("DTASK_ACCESS").env_remove("DTASK_CLUSTER_KEY");
        command.envs(self.key.iter().map(|key| ("DTASK_CLUSTER_KEY", key)));
        if let Some(url) = history {
            // Not a flag, because the URL may contain a password.
            command.env("DTASK_HISTORY", url);
        }
        command
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("cannot start a node or worker for the benchmark")
    }

    pub(crate) fn servers(&self) -> Vec<String> {
        self.nodes.iter().filter_map(|node| node.grpc.clone()).collect()
    }

    pub(crate) async fn wait_for_workers(&self, client: &ClientConfig, leader: &str) -> Result<()> {
        let mut admin = WorkerAdminServiceClient::new(connect(client, leader).await?);
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let listed = admin.list_workers(ListWorkersRequest {}).await;
            let known = listed.map_or(0, |answer| {
                answer.into_inner().workers.iter().filter(|worker| worker.connected).count()
            });
            if known >= self.workers.len() {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let log = std::fs::read_to_string(self.folder.join("worker1.log"));
                let log = log.unwrap_or_default();
                let last = log.lines().last().unwrap_or("(empty)");
                bail!(
                    "only {known} workers connected within 30 s; last log line of worker 1: {last}"
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(crate) fn cpu_times(&self) -> BTreeMap<String, Duration> {
        let own = self.nodes.iter().chain(&self.workers);
        let own = own.filter_map(|p| Some((p.name.clone(), usage::cpu_time(p.child.id()).ok()?)));
        let database = self.database.and_then(|pid| usage::family_cpu_time(pid).ok());
        own.chain(database.map(|time| ("PostgreSQL".to_owned(), time))).collect()
    }

    /// Microseconds of CPU time per task, by process. The leader is labelled.
    pub(crate) fn cpu_per_task(
        &self,
        before: &BTreeMap<String, Duration>,
        own: Duration,
        tasks: u64,
        leader: &str,
    ) -> BTreeMap<String, f64> {
        let per_task = |time: Duration| time.as_secs_f64() * 1e6 / tasks.max(1) as f64;
        let leads = self.nodes.iter().find(|node| node.grpc.as_deref() == Some(leader));
        let mut all: BTreeMap<String, f64> = self
            .cpu_times()
            .into_iter()
            .map(|(name, time)| {
                let used = time.saturating_sub(before.get(&name).copied().unwrap_or_default());
                let shown = match leads {
                    Some(node) if node.name == name => format!("{name} (leader)"),
                    _ => name,
                };
                (shown, per_task(used))
            })
            .collect();
        all.insert("load generator".into(), per_task(own));
        all
    }

    /// The resident memory of each node, in bytes.
    pub(crate) fn memory(&self) -> BTreeMap<String, u64> {
        self.nodes
            .iter()
            .filter_map(|node| Some((node.name.clone(), usage::memory(node.child.id()).ok()?)))
            .collect()
    }

    /// Bytes of resident memory that each task added, by scheduler.
    pub(crate) fn memory_per_task(
        &self,
        before: &BTreeMap<String, u64>,
        tasks: u64,
    ) -> BTreeMap<String, f64> {
        let grown = |name: &String, now: u64| {
            now.saturating_sub(before.get(name).copied().unwrap_or_default()) as f64
        };
        self.memory()
            .into_iter()
            .map(|(name, now)| {
                let bytes = grown(&name, now) / tasks.max(1) as f64;
                (name, bytes)
            })
            .collect()
    }

    /// Kills the leader with SIGKILL under a light load, and returns the longest pause between two
    /// handler starts around that time, in milliseconds.
    pub(crate) async fn failover_gap(
        &mut self,
        client: &ClientConfig,
        leader: &str,
    ) -> Result<f64> {
        ensure!(
            self.nodes.len() >= 3,
            "measuring failover requires at least 3 nodes; pass --local 3"
        );
        let all = self.servers();
        let survivors: Vec<String> = all.into_iter().filter(|server| server != leader).collect();
        let load = tokio::spawn(trickle(client.clone(), survivors, Duration::from_secs(6)));
        tokio::time::sleep(Duration::from_secs(2)).await;
        let killed = SystemTime::now();
        let victim = self.nodes.iter_mut().find(|node| node.grpc.as_deref() == Some(leader));
        let child = &mut victim
            .context("the leader is not one of the nodes that the benchmark started")?
            .child;
        child.kill()?;
        child.wait()?;
        let mut starts = load.await??;
        starts.sort_unstable();
        let killed = killed.duration_since(SystemTime::UNIX_EPOCH)?.as_micros() as i64;
        let near = starts.partition_point(|start| *start < killed);
        let gap = starts[near.saturating_sub(1)..]
            .windows(2)
            .take_while(|pair| pair[0] < killed + 1_000_000)
            .map(|pair| pair[1] - pair[0])
            .max()
            .context("no handler started after the leader was killed")?;
        Ok(gap as f64 / 1_000.0)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for process in self.nodes.iter_mut().chain(&mut self.workers) {
            // These fail only if the process has already exited.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
        if let Err(error) = std::fs::remove_dir_all(&self.folder) {
            eprintln!("cannot remove {}: {error}", self.folder.display());
        }
    }
}

/// Submits a task every few milliseconds for `time`, trying the servers in turn. Returns the tasks'
/// start times in microseconds since 1970.
async fn trickle(config: ClientConfig, servers: Vec<String>, time: Duration) -> Result<Vec<i64>> {
    let mut clients = Vec::new();
    for server in &servers {
        clients.push(TaskServiceClient::new(connect(&config, server).await?));
    }
    let begin = Instant::now();
    let mut calls = Vec::new();
    let mut ticks = tokio::time::interval(FAILOVER_EVERY);
    while begin.elapsed() < time {
        ticks.tick().await;
        let clients = clients.clone();
        calls.push(tokio::spawn(async move {
            let id = uuid::Uuid::now_v7().to_string();
            let task = TaskSpec { id: id.clone(), r#type: KIND.into(), ..TaskSpec::default() };
            for mut client in clients.into_iter().cycle().take(TRIES_MAX) {
                let request = SubmitTaskRequest {
                    task: Some(Box::new(task.clone())),
                    retry: true,
                    ..Default::default()
                };
                if client.submit_task(request).await.is_ok() {
                    return Some(id);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            None
        }));
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut starts = Vec::new();
    for call in calls {
        let id = call.await?.context("the cluster did not accept a task after the failover")?;
        let request = ListExecutionsRequest {
            task_id: id,
            view: dtask_proto::v1::View::Brief.into(),
            ..Default::default()
        };
        let answer = clients[0].list_executions(request).await?.into_inner();
        starts.extend(answer.executions.iter().filter_map(|execution| execution.started_at));
    }
    Ok(starts)
}

fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners: Vec<_> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}
