//! Runs a benchmark cluster of node and worker processes in a temporary directory.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use dtask_client::credentials::keys;
use tokio::net::TcpSocket;

use crate::{KIND, LocalConfig, workload};

/// A local benchmark cluster. Dropping it kills its processes and removes its directory.
#[derive(Debug)]
pub(super) struct LocalCluster {
    folder: PathBuf,
    /// The cluster key file, if the cluster is secured.
    pub(super) key: Option<PathBuf>,
    /// Each node with its gRPC address.
    nodes: Vec<(Process, String)>,
    workers: Vec<Process>,
    /// The sockets that reserve the nodes' ports.
    reservations: Vec<TcpSocket>,
}

#[derive(Debug)]
struct Process {
    name: String,
    log: PathBuf,
    child: Child,
}

impl LocalCluster {
    pub(super) fn start(options: &LocalConfig) -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("dtask-bench-{}", std::process::id()));
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let key = options.closed.then(|| folder.join("key"));
        let mut local =
            Self { folder, key, nodes: Vec::new(), workers: Vec::new(), reservations: Vec::new() };
        if let Some(key) = &local.key {
            keys::create_file(key).map_err(anyhow::Error::msg)?;
        }
        let own_binary = std::env::current_exe()?;
        local.start_nodes(options.node_binary.as_ref().unwrap_or(&own_binary), options)?;
        local.start_workers(&own_binary, options)?;
        Ok(local)
    }

    fn start_nodes(&mut self, binary: &Path, options: &LocalConfig) -> Result<()> {
        let file = format!("sqlite:{}", self.folder.join("history.db").display());
        let addresses = self.reserve_addresses(2 * options.nodes)?;
        let (grpc, http) = addresses.split_at(options.nodes);
        for (id, (address, http)) in (1..).zip(grpc.iter().zip(http)) {
            let mut command = Command::new(binary);
            command.args(["serve", "--id", &format!("{id}"), "--grpc", address, "--http", http]);
            for (peer, address) in (1..).zip(grpc) {
                command.args(["--peer", &format!("{peer}={address}")]);
            }
            command.arg("--data").arg(self.folder.join(format!("node{id}")));
            // Not a flag, because the URL may contain a password.
            command.env("DTASK_HISTORY", options.history.as_ref().unwrap_or(&file));
            let process = self.spawn(command, format!("scheduler {id}"))?;
            self.nodes.push((process, address.clone()));
        }
        Ok(())
    }

    /// Returns unused addresses. Linux gives the port of a bound socket to no connection, but lets a
    /// node bind it as long as that socket does not listen. Other systems would refuse the node.
    fn reserve_addresses(&mut self, count: usize) -> Result<Vec<String>> {
        let mut addresses = Vec::new();
        for _ in 0..count {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind(([127, 0, 0, 1], 0).into())?;
            addresses.push(socket.local_addr()?.to_string());
            self.reservations.push(socket);
        }
        if !cfg!(target_os = "linux") {
            self.reservations.clear();
        }
        Ok(addresses)
    }

    fn start_workers(&mut self, binary: &Path, options: &LocalConfig) -> Result<()> {
        let labels = workload::worker_labels(options.label_sets);
        for number in 1..=options.workers {
            let mut command = Command::new(binary);
            command.args(["work", "--server", &self.servers().join(",")]);
            command.args(["--name", &format!("bench{number}")]);
            command.args(["--slots", &options.slots.to_string(), "--noop", KIND]);
            command.args(["--noop-duration", &format!("{}ms", options.duration.as_millis())]);
            command.args(labels.iter().flat_map(|label| ["--label", label]));
            let process = self.spawn(command, format!("worker {number}"))?;
            self.workers.push(process);
        }
        Ok(())
    }

    fn spawn(&self, mut command: Command, name: String) -> Result<Process> {
        let log = self.folder.join(format!("{}.log", name.replace(' ', "")));
        let file = std::fs::File::create(&log)?;
        // Do not inherit the credentials of another cluster.
        command.env_remove("DTASK_ACCESS").env_remove("DTASK_CLUSTER_KEY");
        command.envs(self.key.iter().map(|key| ("DTASK_CLUSTER_KEY", key)));
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn();
        let binary = Path::new(command.get_program()).display();
        let child = child.with_context(|| format!("cannot start {binary} as {name}"))?;
        Ok(Process { name, log, child })
    }

    /// Awaits `work`, but fails as soon as a node or worker exits.
    pub(super) async fn unless_a_process_exits<T>(
        &mut self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            if let Ok(done) = tokio::time::timeout(Duration::from_millis(50), &mut work).await {
                return done;
            }
            for process in self.processes() {
                let Some(status) = process.child.try_wait()? else { continue };
                let log = std::fs::read_to_string(&process.log).unwrap_or_default();
                let lines: Vec<_> = log.lines().filter(|line| !line.is_empty()).collect();
                let end = lines[lines.len().saturating_sub(3)..].join(" / ");
                bail!("{} has exited ({status}); the end of its log: {end:?}", process.name);
            }
        }
    }

    pub(super) fn servers(&self) -> Vec<String> {
        self.nodes.iter().map(|(_, address)| address.clone()).collect()
    }

    /// The name and process id of each node.
    pub(super) fn nodes(&self) -> impl Iterator<Item = (&str, u32)> {
        self.nodes.iter().map(|(node, _)| (&*node.name, node.child.id()))
    }

    /// The name and process id of each worker.
    pub(super) fn workers(&self) -> impl Iterator<Item = (&str, u32)> {
        self.workers.iter().map(|worker| (&*worker.name, worker.child.id()))
    }

    pub(super) fn node_name(&self, address: &str) -> Option<String> {
        self.nodes.iter().find(|(_, own)| own == address).map(|(node, _)| node.name.clone())
    }

    /// Kills the node at `address` with SIGKILL.
    pub(super) fn kill_node(&mut self, address: &str) -> Result<()> {
        let found = self.nodes.iter_mut().find(|(_, own)| own == address);
        let (node, _) =
            found.with_context(|| format!("{address} is not a node that the benchmark started"))?;
        node.child.kill()?;
        node.child.wait()?;
        Ok(())
    }

    fn processes(&mut self) -> impl Iterator<Item = &mut Process> {
        self.nodes.iter_mut().map(|(node, _)| node).chain(&mut self.workers)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for process in self.processes() {
            // These fail only if the process has already exited.
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
        if let Err(error) = std::fs::remove_dir_all(&self.folder) {
            eprintln!("cannot remove {}: {error}", self.folder.display());
        }
    }
}
