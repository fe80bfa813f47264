//! The parameters that a seed determines before its run: the cluster's size, the load, small limits
//! and fault rates. Each class of fault is enabled in half of the runs.

use dtask_core::rng::Rng;

use super::features::Feature;
use crate::check::calendar::{AUTUMN, SPRING};
use crate::world::config::{log_uniform, maybe, weights};

/// The parameters of one run. Times are in microseconds. A field named `*_every` is the mean
/// interval of a fault, where 0 means never, and `*_max` is an upper limit.
#[derive(Clone, Debug)]
pub struct RunParams {
    pub seed: u64,
    /// The number of nodes, all of which vote.
    pub nodes: usize,
    /// The number of regular workers. 2 more start in the liveness phase.
    pub workers: usize,
    pub slots_max: u64,
    /// The length of the safety phase, in which faults are injected.
    pub safety: u64,
    /// The wall-clock time at the start, since the Unix epoch.
    pub epoch: i64,
    pub net: NetParams,
    pub process: ProcessParams,
    pub disk: DiskParams,
    pub worker: WorkerParams,
    pub history: HistoryParams,
    pub load: LoadParams,
    /// The features whose workloads run beside the common one.
    pub features: Vec<Feature>,
    /// The maximum offset of a node's wall clock.
    pub skew: u64,
    /// The maximum drift of a node's clocks, in parts per million.
    pub drift_ppm: u64,
    /// The minimum size of a log for which a node takes a snapshot.
    pub snapshot_log_bytes: u64,
    /// The size of a log segment.
    pub segment_bytes: u64,
}

/// The latency and the faults of the network. A clogged link delays all of its traffic.
#[derive(Clone, Debug)]
pub struct NetParams {
    pub latency_max: u64,
    /// The rate of packets that are lost and resent, and of refused connections.
    pub loss_permille: u64,
    pub clog_every: u64,
    pub clog_max: u64,
    /// The mean interval at which one open stream is cut.
    pub cut_every: u64,
}

/// The faults of the nodes' processes.
#[derive(Clone, Debug)]
pub struct ProcessParams {
    pub kill_every: u64,
    pub down_max: u64,
    /// If set, half of the kills are power losses.
    pub power: bool,
    /// The mean interval of graceful shutdowns.
    pub stop_every: u64,
    pub pause_every: u64,
    pub pause_max: u64,
}

/// The latency and the faults of the nodes' disks.
#[derive(Clone, Debug)]
pub struct DiskParams {
    /// The typical duration of a sync.
    pub sync: u64,
    /// The rate of syncs that take up to 4 seconds.
    pub slow_per_10k: u64,
    pub fail_per_10k: u64,
}

/// The faults of workers, and the behavior of their handlers.
#[derive(Clone, Debug)]
pub struct WorkerParams {
    pub kill_every: u64,
    pub drain_every: u64,
    pub pause_every: u64,
    pub pause_max: u64,
    pub fail_permille: u64,
    /// The rate of handlers that run until they are stopped.
    pub hang_permille: u64,
    pub handler_max: u64,
}

/// The latency and the faults of the history database.
#[derive(Clone, Debug)]
pub struct HistoryParams {
    /// The typical duration of a transaction.
    pub commit: u64,
    pub outage_every: u64,
    pub outage_max: u64,
    /// The rate of statements that take up to 8 seconds.
    pub slow_permille: u64,
    pub fail_permille: u64,
    /// The rate of COMMITs that succeed but are not acknowledged.
    pub ack_lost_permille: u64,
}

/// The load that the clients generate.
#[derive(Clone, Debug)]
pub struct LoadParams {
    pub clients: usize,
    /// The mean time between two requests of a client.
    pub think: u64,
    /// The relative frequency of each kind of request in [`super::load`].
    pub weights: [u64; 12],
    /// The maximum payload size in bytes.
    pub payload_max: u64,
}

impl RunParams {
    pub fn from_seed(seed: u64) -> Self {
        let rng = &mut Rng::new(seed).fork("shells");
        Self {
            seed,
            nodes: [1, 3, 3, 3, 3, 5][rng.below(6) as usize],
            workers: 1 + rng.below(4) as usize,
            slots_max: log_uniform(rng, 1, 16),
            safety: log_uniform(rng, 6_000_000, 30_000_000),
            epoch: [SPRING, AUTUMN][rng.below(2) as usize] - 10_000_000,
            net: NetParams {
                latency_max: log_uniform(rng, 1_000, 30_000),
                loss_permille: maybe(rng, 1, 50),
                clog_every: maybe(rng, 1_000_000, 10_000_000),
                clog_max: log_uniform(rng, 200_000, 10_000_000),
                cut_every: maybe(rng, 300_000, 5_000_000),
            },
            process: ProcessParams {
                kill_every: maybe(rng, 1_000_000, 12_000_000),
                down_max: log_uniform(rng, 100_000, 8_000_000),
                power: rng.chance(1, 2),
                stop_every: maybe(rng, 3_000_000, 20_000_000),
                pause_every: maybe(rng, 2_000_000, 12_000_000),
                pause_max: log_uniform(rng, 100_000, 8_000_000),
            },
            disk: DiskParams {
                sync: log_uniform(rng, 1_000, 20_000),
                slow_per_10k: maybe(rng, 1, 60),
                fail_per_10k: maybe(rng, 1, 20),
            },
            worker: WorkerParams {
                kill_every: maybe(rng, 2_000_000, 15_000_000),
                drain_every: maybe(rng, 4_000_000, 20_000_000),
                pause_every: maybe(rng, 3_000_000, 20_000_000),
                pause_max: log_uniform(rng, 500_000, 25_000_000),
                fail_permille: maybe(rng, 10, 500),
                hang_permille: maybe(rng, 1, 60),
                handler_max: log_uniform(rng, 10_000, 8_000_000),
            },
            history: HistoryParams {
                commit: log_uniform(rng, 1_000, 60_000),
                outage_every: maybe(rng, 2_000_000, 15_000_000),
                outage_max: log_uniform(rng, 500_000, 15_000_000),
                slow_permille: maybe(rng, 1, 100),
                fail_permille: maybe(rng, 1, 100),
                ack_lost_permille: maybe(rng, 1, 100),
            },
            load: load(rng),
            features: Feature::draw(&mut Rng::new(seed).fork("features")),
            skew: maybe(rng, 1_000, 400_000),
            drift_ppm: maybe(rng, 10, 500),
            snapshot_log_bytes: log_uniform(rng, 2_000, 200_000),
            segment_bytes: log_uniform(rng, 8_192, 131_072),
        }
    }

    pub fn node_places(&self) -> std::ops::Range<usize> {
        0..self.nodes
    }

    /// The number of workers, including the 2 of the liveness phase.
    pub const fn total_workers(&self) -> usize {
        self.workers + 2
    }
}

fn load(rng: &mut Rng) -> LoadParams {
    let weights = weights(rng, 30);
    LoadParams {
        clients: 1 + rng.below(4) as usize,
        think: log_uniform(rng, 20_000, 800_000),
        weights,
        payload_max: log_uniform(rng, 1, 4_000),
    }
}

/// A bug that is planted in the simulated runtime, to show that the checkers catch it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    #[default]
    Honest,
    /// The log reports a write as durable before it is synced.
    PersistedBeforeSync,
    /// The relay drops every result that a worker sends.
    SessionDropsResults,
    /// The history writer reports a batch as stored before its transaction starts.
    StoredBeforeCommit,
}
