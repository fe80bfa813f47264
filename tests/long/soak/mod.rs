//! The soak test: 2 hours of mixed load on 3 nodes with PostgreSQL and a retention, with kills and
//! partitions. The handlers' own log shows whether the guarantees held (`guarantees`), and samples
//! show whether the resources have leveled off (`growth`).
//!
//! `DTASK_SOAK_MINUTES` shortens it. A shorter run checks only the guarantees.

mod growth;
mod guarantees;
mod load;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions};
use dtask_tests::netns::NetNamespaces;
use dtask_tests::postgres::Postgres;
use dtask_tests::workload::monotonic_ns;
use dtask_tests::{effects, exclusive};

use self::growth::Samples;
use self::guarantees::Expected;

const WHOLE_RUN: Duration = Duration::from_secs(120 * 60);
/// How long a fault lasts, and the time from its end to the next one. The pause is longer than a
/// worker's lease, so faults do not add up.
const FAULT: Duration = Duration::from_secs(8);
const CALM: Duration = Duration::from_secs(22);
/// A restart would hide a leak, so node 1 and worker 1 are never killed.
const KILLED_NODES: [usize; 2] = [2, 3];
const KILLED_WORKER: usize = 2;

/// The processes stop before their database and namespaces are removed.
struct Site {
    cluster: Cluster,
    postgres: Postgres,
    network: NetNamespaces,
    /// The times at which a worker was killed, by the handlers' clock.
    worker_kills: Vec<u64>,
}

#[test]
fn guarantees_hold_and_resources_level_off() -> Result<()> {
    exclusive::run_alone();
    let duration = match std::env::var("DTASK_SOAK_MINUTES") {
        Ok(minutes) => Duration::from_secs(60 * minutes.parse::<u64>().context("minutes")?),
        Err(_) => WHOLE_RUN,
    };
    let mut site = Site::start()?;
    site.soak(duration).with_context(|| format!("see {}", site.cluster.keep().display()))
}

impl Site {
    fn start() -> Result<Self> {
        let network = NetNamespaces::new(3)?;
        // A Unix socket is reachable from every network namespace.
        let (postgres, url) = Postgres::start_with_socket()?;
        let mut cluster = Cluster::new(3)?;
        cluster.set_history_url(url);
        for id in cluster.ids() {
            *cluster.options(id) = ProcessOptions {
                host: network.address(id),
                namespace: Some(network.name(id).to_owned()),
                // The load fills this within half an hour.
                args: vec!["--keep-log".into(), (128 << 20).to_string()],
                ..ProcessOptions::default()
            };
        }
        cluster.start_all()?;
        for name in ["w1", "w2"] {
            let options = ProcessOptions { args: load::handlers(), ..ProcessOptions::default() };
            cluster.start_worker_at(name, 16, options)?;
        }
        cluster.leader()?;
        Ok(Self { cluster, postgres, network, worker_kills: Vec::new() })
    }

    fn soak(&mut self, duration: Duration) -> Result<()> {
        let servers = self.cluster.servers();
        load::run(&servers, "cluster settings --retain 1h --retain-audit 1h")?;
        load::start_schedule(&servers)?;
        let began = Instant::now();
        let stop = AtomicBool::new(false);
        let (samples, rounds) = std::thread::scope(|scope| {
            let clients = scope.spawn(|| load::submit_rounds(&servers, &stop));
            let samples = self.inject_faults(duration, || clients.is_finished());
            stop.store(true, Ordering::Relaxed);
            anyhow::Ok((samples?, clients.join().map_err(|_| anyhow!("a client panicked"))??))
        })?;
        println!("{}", samples.table());
        let fires = (began.elapsed().as_secs() / load::PERIOD.as_secs()) as u32;
        let expected = Expected { rounds, fires, worker_kills: self.worker_kills.clone() };

        let read = || effects::read(&self.cluster.effects());
        let waited = self.cluster.until("all tasks have run", Duration::from_secs(120), |_| {
            Ok(expected.first_unfinished(&read()?).is_none().then_some(()))
        });
        waited.with_context(|| format!("{:?}", read().map(|it| expected.first_unfinished(&it))))?;
        load::run(&servers, "task pause tick")?;
        self.cluster.converged()?;
        let effects = read()?;
        expected.check(&effects)?;
        expected.check_that_forgeries_are_detected(&effects)?;
        for id in self.cluster.ids() {
            ensure!(!self.cluster.log_of(id).contains("panicked"), "node {id} has panicked");
        }
        println!("{rounds} rounds, {} executions", effects.values().flatten().count());
        if duration >= WHOLE_RUN { samples.check_leveled_off() } else { Ok(()) }
    }

    /// Injects one fault after another, and takes a sample before each.
    fn inject_faults(
        &mut self,
        duration: Duration,
        has_load_failed: impl Fn() -> bool,
    ) -> Result<Samples> {
        let (began, mut samples) = (Instant::now(), Samples::default());
        for turn in 0.. {
            std::thread::sleep(CALM);
            samples.take(began.elapsed(), &self.cluster, &self.postgres)?;
            if began.elapsed() >= duration || has_load_failed() {
                break;
            }
            self.inject(turn)?;
        }
        Ok(samples)
    }

    /// Injects and heals one fault, which always leaves a quorum.
    fn inject(&mut self, turn: usize) -> Result<()> {
        let Self { cluster, network, .. } = self;
        let (leader, follower) = (cluster.leader()?, cluster.follower()?);
        let wait = || std::thread::sleep(FAULT);
        match turn % 5 {
            0 => {
                let node = KILLED_NODES[turn / 5 % KILLED_NODES.len()];
                cluster.kill(node)?;
                wait();
                cluster.start(node)
            }
            kind @ (1 | 2) => {
                let node = if kind == 1 { leader } else { follower };
                network.cut(node)?;
                wait();
                network.join(node)
            }
            3 => {
                cluster.kill_worker(KILLED_WORKER)?;
                self.worker_kills.push(monotonic_ns());
                wait();
                cluster.restart_worker(KILLED_WORKER)
            }
            _ => {
                network.silence(leader, follower)?;
                wait();
                network.unsilence(leader, follower)
            }
        }
    }
}
