//! The test bed of one fault case: it starts the cluster and its workload, and checks the outcome.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_sim::check::gaps::RolledBack;
use tokio::runtime::{Handle, Runtime};

use crate::cluster::{Cluster, ProcessOptions, have_converged};
use crate::commit_proxy::CommitProxy;
use crate::disk::SmallDisk;
use crate::effects;
use crate::netns::NetNamespaces;
use crate::postgres::Postgres;
use crate::process::free_port;
use crate::proxy::Proxy;
use crate::rows;
use crate::shim::{Shim, ShimControl};
use crate::verdict::{self, Evidence};
use crate::workload::{CallLog, MatrixWorkload, monotonic_ns};

/// How long the workload runs before the first fault and after the healing.
const QUIET_PERIOD: Duration = Duration::from_millis(1_500);
/// How long tasks may take to finish after the workload: a 15 s lease, its retry and a margin.
const SETTLE_MAX: Duration = Duration::from_secs(90);
/// Disables compaction, so that the logs can be replayed from their first entry.
const WHOLE_LOG: [&str; 2] = ["--snapshot-log-bytes-min", "4000000000"];
const NODES: usize = 3;

/// How the processes of a case are connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    Loopback,
    /// Each node and the first worker in a network namespace of its own.
    Namespaces,
    /// Loopback, with a proxy between each pair of nodes and in front of each node.
    Proxies,
}

/// The environment that a case needs.
#[derive(Clone, Copy, Debug)]
pub struct CaseSetup {
    pub topology: Topology,
    /// Each node preloads the library that injects sync and clock faults.
    pub shim: bool,
    /// Each node keeps its log on a small disk.
    pub small_disks: bool,
    /// History is kept in a PostgreSQL server, behind a proxy that can cut its COMMITs.
    pub postgres: bool,
    /// The limit of the history backlog, if it is not the default.
    pub history_memory: Option<u64>,
}

impl CaseSetup {
    pub const PLAIN: Self = Self {
        topology: Topology::Loopback,
        shim: false,
        small_disks: false,
        postgres: false,
        history_memory: None,
    };
    pub const NAMESPACES: Self = Self { topology: Topology::Namespaces, ..Self::PLAIN };
    pub const PROXIES: Self = Self { topology: Topology::Proxies, ..Self::PLAIN };
    pub const POSTGRES: Self = Self { postgres: true, ..Self::PLAIN };
    /// A cluster whose disks can be full.
    pub const SMALL_DISKS: Self = Self { small_disks: true, ..Self::PLAIN };
    /// A cluster whose syncs and clocks can fail.
    pub const SHIM: Self = Self { shim: true, ..Self::PLAIN };
}

/// A prepared test bed, or the reason why this machine cannot provide it.
#[expect(clippy::large_enum_variant, reason = "one of them exists at a time")]
pub enum Prepared {
    Ready(Testbed),
    Refused(String),
}

/// The cluster, fault injectors and workload of one case. `cluster` is dropped first, so that the
/// processes exit before their namespaces and disks are removed.
pub struct Testbed {
    /// Nodes 1 to 3 and the workers 1 and 2.
    pub cluster: Cluster,
    /// With [`Topology::Namespaces`]: nodes in 1 to 3, and the first worker in 4.
    pub namespaces: Option<NetNamespaces>,
    /// With [`Topology::Proxies`]: `(from, to)` between nodes, and `(0, to)` in front of each node.
    pub proxies: BTreeMap<(usize, usize), Proxy>,
    /// The fault controls of nodes 1 to 3, if `shim` is set.
    pub faults: Vec<ShimControl>,
    /// The disks of nodes 1 to 3, if `small_disks` is set.
    pub disks: Vec<SmallDisk>,
    /// With `postgres`: the server and the proxy in front of it.
    pub database: Option<(Postgres, CommitProxy)>,
    /// The changes that a restore of the database has undone.
    pub undone: RolledBack,
    load: Option<MatrixWorkload>,
    workers: u32,
    runtime: Runtime,
    first_fault_at: Option<u64>,
    history: String,
}

/// The measurements of one case.
#[derive(Clone, Copy, Debug, Default)]
pub struct CaseMetrics {
    /// The workload's calls, including retries.
    pub calls: u64,
    pub acknowledged: usize,
    /// The number of handlers that started.
    pub effects: usize,
    /// The longest time without a handler start since the first fault.
    pub gap: Duration,
    /// The time from the end of the workload until all tasks were finished and stored.
    pub settled: Duration,
}

impl Testbed {
    /// Creates the environment without starting any node.
    pub fn prepare(plan: &CaseSetup) -> Result<Prepared> {
        let runtime = Runtime::new()?;
        let mut cluster = Cluster::new(NODES)?;
        let mut history = format!("sqlite:{}", cluster.history().display());
        let mut database = None;
        if plan.postgres {
            // Slow commits make it likely that one is in progress when a fault hits.
            match Postgres::start_with(&["commit_delay=50000", "commit_siblings=0"]) {
                Ok(server) => {
                    let cutter = CommitProxy::start(server.port())?;
                    history = server.url();
                    cluster.set_history_url(server.url_of("dtask", cutter.port()));
                    database = Some((server, cutter));
                }
                Err(error) => return Ok(Prepared::Refused(format!("no PostgreSQL: {error:#}"))),
            }
        }
        let mut namespaces = None;
        if plan.topology == Topology::Namespaces {
            match NetNamespaces::new(NODES + 1) {
                Ok(made) => namespaces = Some(made),
                Err(error) => return Ok(Prepared::Refused(format!("no namespaces: {error:#}"))),
            }
        }
        if let Some(namespaces) = &namespaces {
            for id in cluster.ids() {
                let (host, name) = (namespaces.address(id), namespaces.name(id).to_owned());
                *cluster.options(id) =
                    ProcessOptions { host, namespace: Some(name), ..ProcessOptions::default() };
            }
        }
        let mut proxies = BTreeMap::new();
        if plan.topology == Topology::Proxies {
            proxies = start_proxies(&mut cluster, &runtime)?;
        }
        let mut faults = Vec::new();
        if plan.shim {
            let shim = match Shim::build(cluster.folder()) {
                Ok(shim) => shim,
                Err(error) => return Ok(Prepared::Refused(format!("{error:#}"))),
            };
            for id in cluster.ids() {
                let control = cluster.folder().join(format!("faults{id}"));
                let these = shim.faults(control, cluster.data(id))?;
                cluster.options(id).environment = these.environment();
                faults.push(these);
            }
        }
        let mut disks = Vec::new();
        for id in cluster.ids().filter(|_| plan.small_disks) {
            match SmallDisk::mount() {
                Ok(mounted) => {
                    cluster.options(id).data = Some(mounted.path().join("data"));
                    disks.push(mounted);
                }
                Err(error) => return Ok(Prepared::Refused(format!("no tmpfs: {error:#}"))),
            }
        }
        for id in cluster.ids() {
            let words = &mut cluster.options(id).args;
            words.extend(WHOLE_LOG.map(str::to_owned));
            let memory = plan.history_memory.map(|bytes| bytes.to_string());
            words.extend(memory.into_iter().flat_map(|bytes| ["--history-memory".into(), bytes]));
        }
        let bed = Self {
            cluster,
            namespaces,
            proxies,
            faults,
            disks,
            database,
            undone: RolledBack::default(),
            load: None,
            workers: 0,
            runtime,
            first_fault_at: None,
            history,
        };
        Ok(Prepared::Ready(bed))
    }

    /// Starts the nodes, the workers and the workload.
    pub fn begin(&mut self) -> Result<()> {
        self.cluster.start_all()?;
        let namespace = self.namespaces.as_ref().map(|spaces| spaces.name(NODES + 1).to_owned());
        self.worker("default", namespace)?;
        self.worker("default", None)?;
        self.cluster.leader()?;
        let servers: Vec<_> = self.cluster.ids().map(|id| self.cluster.grpc(id)).collect();
        self.load = Some(MatrixWorkload::start(self.runtime.handle(), &servers)?);
        std::thread::sleep(QUIET_PERIOD);
        Ok(())
    }

    /// Starts a worker of one queue.
    pub fn worker(&mut self, queue: &str, namespace: Option<String>) -> Result<()> {
        self.workers += 1;
        let args = ["--queue", queue].map(str::to_owned).to_vec();
        let place = ProcessOptions { namespace, args, ..ProcessOptions::default() };
        self.cluster.start_worker_at(&format!("w{}", self.workers), 16, place)
    }

    /// Marks the first fault. Pauses between handler starts are measured from here on.
    pub fn mark_fault(&mut self) {
        self.first_fault_at.get_or_insert_with(monotonic_ns);
    }

    /// Submits `name-0`, `name-1`, … beside the rest of the load: each works for `work_ms` and has
    /// a payload of this many bytes.
    pub fn more(&mut self, name: &str, count: u32, work_ms: u32, bytes: usize) -> Result<()> {
        // The handler ignores the padding.
        let payload = format!("{work_ms}{}", " ".repeat(bytes));
        let (load, runtime) = self.load()?;
        load.more(runtime, name, count, &payload)
    }

    pub fn load(&mut self) -> Result<(&mut MatrixWorkload, &Handle)> {
        Ok((self.load.as_mut().context("the load runs")?, self.runtime.handle()))
    }

    /// Checks that for `seconds` no write is acknowledged and clients get errors.
    pub fn refuses_writes(&self, seconds: f64) -> Result<()> {
        let load = self.load.as_ref().context("the load runs")?;
        let before = load.counts();
        self.sleep(seconds);
        let after = load.counts();
        ensure!(after.acknowledged == before.acknowledged, "S4: a write is acknowledged");
        ensure!(after.refused > before.refused, "no request is answered for {seconds} s");
        Ok(())
    }

    /// Waits until the handlers of `name-0` to `name-(count - 1)` have ended.
    pub fn wait_for_handlers(&self, name: &str, count: u32) -> Result<()> {
        let what = format!("{name} has ended");
        self.cluster.until(&what, SETTLE_MAX, |cluster| {
            let effects = effects::read(&cluster.effects())?;
            let ended = |n| {
                let of_task = effects.get(&format!("{name}-{n}"));
                of_task.is_some_and(|all| all.iter().any(|effect| effect.end.is_some()))
            };
            Ok((0..count).all(ended).then_some(()))
        })
    }

    pub fn sleep(&self, seconds: f64) {
        std::thread::sleep(Duration::from_secs_f64(seconds));
    }

    /// Stops the workload and the cluster, and checks the outcome.
    pub fn finish(&mut self, gap_max: Duration) -> Result<CaseMetrics> {
        std::thread::sleep(QUIET_PERIOD);
        let load = self.load.take().context("the load runs")?;
        let load_ends = monotonic_ns();
        let entries = load.finish(self.runtime.handle())?;
        let begin = Instant::now();
        let views = self.settled(entries.far_future.len())?;
        let settled = begin.elapsed();
        self.cluster.stop()?;
        let effects = effects::read(&self.cluster.effects())?;
        let rows = self.runtime.block_on(rows::read(&self.history))?;
        let ids = self.cluster.ids();
        let disks =
            ids.map(|id| verdict::disk(&self.cluster.data(id), id)).collect::<Result<_>>()?;
        let evidence = Evidence {
            entries: &entries,
            effects: &effects,
            rows: &rows,
            undone: &self.undone,
            views: &views,
            disks,
        };
        evidence.check()?;
        evidence.check_forgeries_are_detected()?;
        self.check_no_panic()?;
        let starts = effects::starts(&effects);
        let gap = longest_pause(&starts, self.first_fault_at.unwrap_or(load_ends), load_ends);
        ensure!(gap <= gap_max, "no handler started for {gap:?}, the bound is {gap_max:?}");
        Ok(figures(&entries, starts.len(), gap, settled))
    }

    /// Waits until only `lasting` tasks are unfinished, history is stored and all nodes agree.
    fn settled(&self, lasting: usize) -> Result<Vec<serde_json::Value>> {
        let mut last = String::new();
        let result = self.cluster.until("everything has ended", SETTLE_MAX, |cluster| {
            let views = match cluster.views() {
                Ok(views) => views,
                Err(error) => {
                    last = format!("{error:#}");
                    return Ok(None);
                }
            };
            let over = have_converged(&views)
                && views.iter().all(|view| view["live_tasks"] == lasting)
                && views[0]["executions_running"] == 0;
            if !over {
                last = format!("{views:?}");
            }
            Ok(over.then_some(views))
        });
        result.with_context(|| format!("L3, L4, L5: the nodes say {last}"))
    }

    fn check_no_panic(&self) -> Result<()> {
        for id in self.cluster.ids() {
            let log = self.cluster.log_of(id);
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                bail!("PANIC: node {id}: {line}");
            }
        }
        Ok(())
    }

    /// Keeps the directory of a failed case, and returns its path with the end of each log.
    pub fn keep(self) -> String {
        let Self { mut cluster, .. } = self;
        cluster.kill_all();
        let logs = cluster.logs();
        format!("\nkept in {}\n{logs}", cluster.keep().display())
    }
}

fn figures(entries: &CallLog, effects: usize, gap: Duration, settled: Duration) -> CaseMetrics {
    let acknowledged = entries.acks.len();
    CaseMetrics { calls: entries.calls, acknowledged, effects, gap, settled }
}

/// The longest interval without a start between `from` and `to`.
fn longest_pause(starts: &[u64], from: u64, to: u64) -> Duration {
    let inside = starts.iter().copied().filter(|at| (from..=to).contains(at));
    let mut edges = vec![from];
    edges.extend(inside);
    edges.push(to.max(from));
    let longest = edges.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
    Duration::from_nanos(longest)
}

/// Creates a proxy for each direction between two nodes, and one in front of each node.
fn start_proxies(
    cluster: &mut Cluster,
    runtime: &Runtime,
) -> Result<BTreeMap<(usize, usize), Proxy>> {
    let mut wires = BTreeMap::new();
    for to in cluster.ids() {
        let target = cluster.address(to);
        let front = Proxy::new(runtime.handle(), free_port()?, target.clone())?;
        for from in cluster.ids().filter(|from| *from != to) {
            let wire = Proxy::new(runtime.handle(), free_port()?, target.clone())?;
            cluster.options(from).peers.insert(to, wire.address().to_owned());
            wires.insert((from, to), wire);
        }
        cluster.options(to).advertise = Some(front.address().to_owned());
        wires.insert((0, to), front);
    }
    Ok(wires)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_pause_counts_both_edges() {
        let pause = |starts: &[u64]| longest_pause(starts, 10, 100).as_nanos();
        assert_eq!([pause(&[]), pause(&[5, 20, 30]), pause(&[60, 90, 200])], [90, 70, 50]);
    }
}
