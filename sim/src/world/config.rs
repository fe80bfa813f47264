//! The configuration that a seed draws before its first event: cluster size, faults, small limits
//! and workload. The rest of the run follows from it and the seed.

use dtask_core::limits;
use dtask_core::rng::Rng;

use super::clock::EPOCHS;
use super::faults::{
    ClockFaults, DiskFaults, HistoryFaults, MemberFaults, NetFaults, ProcessFaults, WorkerFaults,
};
use super::mix::Mix;
use super::names::NameSet;
pub use super::profile::FaultProfile;

/// The shortest and the usual lease, in microseconds.
const LEASE_MICROS: (u64, u64) =
    (limits::LEASE_TTL_MIN.as_micros() as u64, limits::LEASE_TTL.as_micros() as u64);

/// The configuration of one run.
#[derive(Clone, Debug)]
pub struct Config {
    pub seed: u64,
    pub profile: FaultProfile,
    /// The number of founding nodes: 1, 3 or 5.
    pub nodes: usize,
    pub workers: usize,
    /// The most slots that a worker has.
    pub slots_max: u64,
    /// Length of the safety phase, in microseconds.
    pub safety_micros: u64,
    /// Mean time between backups, in microseconds; zero means none.
    pub backup_every: u64,
    pub members: MemberFaults,
    pub net: NetFaults,
    pub process: ProcessFaults,
    pub disk: DiskFaults,
    pub clock: ClockFaults,
    pub worker: WorkerFaults,
    pub history: HistoryFaults,
    pub load: ClientLoad,
    pub mix: Mix,
    pub names: NameSet,
    /// The log is compacted beyond this many bytes.
    pub snapshot_log_bytes: u64,
    /// Snapshot bytes that may wait for a disk.
    pub snapshot_ahead_bytes: u64,
    /// Digests are compared at indexes divisible by this.
    pub digest_every: u64,
    /// The limit on uncommitted proposals, in bytes (P8.4).
    pub inflight_bytes: usize,
    /// The limit on the attempts that a leader sends in one event-loop iteration, in bytes.
    pub handout_bytes: usize,
    /// Whether workers' connections sometimes become backlogged.
    pub has_backlogs: bool,
    pub segment_bytes: u64,
    /// True wall time at the beginning, in microseconds since 1970.
    pub epoch: i64,
    /// The size of a snapshot chunk.
    pub piece_bytes: u64,
    /// The longest time from an input to the end of its event-loop iteration, in microseconds.
    pub turn_micros: u64,
    /// The capacity of the deduplication table for finished ids (P8.2).
    pub ended_ids_max: u64,
}

/// The clients' request rate and the size of their tasks.
#[derive(Clone, Debug, Default)]
pub struct ClientLoad {
    pub clients: usize,
    /// Mean time between a client's operations, in microseconds.
    pub think_micros: u64,
    /// The weights of a client's operations: submit now, submit delayed, submit a schedule, submit
    /// a batch, resend, conflict, cancel, get, wait, trigger, delete, other reads.
    pub weights: [u64; 12],
    /// Handlers run for at most this long, in microseconds.
    pub handler_max: u64,
    /// The largest payload, in bytes.
    pub payload_max: u64,
}

impl Config {
    pub fn draw(seed: u64, profile: FaultProfile) -> Self {
        if profile != FaultProfile::Durable {
            return Self::draw_faults(seed, profile);
        }
        let mut config = Self::draw_faults(seed, FaultProfile::in_rotation(seed));
        (config.profile, config.mix) =
            (profile, Mix::draw(&mut Rng::new(seed).fork("mix"), profile));
        config.densify(&mut Rng::new(seed).fork("dense"));
        config.workers = config.workers.max(2);
        config
    }

    /// Whether clients use calendars and sessions, as in the dense ones of every third seed.
    pub const fn has_calendars_and_sessions(&self) -> bool {
        self.mix.is_dense && self.seed % 3 == 2
    }

    fn draw_faults(seed: u64, profile: FaultProfile) -> Self {
        let rng = &mut Rng::new(seed).fork("config");
        let mut config = Self {
            seed,
            profile,
            nodes: [1, 3, 3, 3, 3, 5][rng.below(6) as usize],
            workers: rng.below(7) as usize,
            slots_max: log_uniform(rng, 1, 16),
            safety_micros: log_uniform(rng, 20_000_000, 120_000_000),
            backup_every: 0,
            members: MemberFaults::default(),
            net: net(rng),
            process: process(rng),
            disk: disk(rng),
            clock: clock(rng),
            worker: worker(rng),
            history: history(rng),
            load: load(rng),
            mix: Mix::draw(&mut Rng::new(seed).fork("mix"), profile),
            names: NameSet::draw(&mut Rng::new(seed).fork("names")),
            snapshot_log_bytes: log_uniform(rng, 2_000, 400_000),
            snapshot_ahead_bytes: limits::SNAPSHOT_AHEAD_BYTES_MAX as u64,
            digest_every: limits::DIGEST_EVERY,
            inflight_bytes: limits::INFLIGHT_BYTES_MAX,
            // In every fifth seed, nearly every attempt is sent in an iteration of its own.
            handout_bytes: if seed % 5 == 4 { 0 } else { limits::ASSIGNMENT_BYTES_PER_TURN_MAX },
            has_backlogs: seed % 7 == 3,
            segment_bytes: log_uniform(rng, 8_192, 131_072),
            epoch: EPOCHS[rng.below(2) as usize],
            piece_bytes: log_uniform(rng, 256, 65_536),
            turn_micros: log_uniform(rng, 1, 3_000),
            ended_ids_max: if rng.chance(1, 4) {
                log_uniform(rng, 1, 40)
            } else {
                limits::DEDUP_IDS_MAX as u64
            },
        };
        config.bias(rng);
        config.densify(&mut Rng::new(seed).fork("dense"));
        config.draw_limits(&mut Rng::new(seed).fork("later"));
        let rng = &mut Rng::new(seed).fork("backups");
        config.backup_every =
            if rng.chance(1, 6) { log_uniform(rng, 2_000_000, 20_000_000) } else { 0 };
        config.members = members(&mut Rng::new(seed).fork("members"), profile);
        config.draw_snapshot_io(&mut rng.fork("snapshot files"));
        // Separate generators keep a new draw from changing the other values of a seed.
        config.history.draw_limits(&mut rng.fork("history bounds"), profile);
        if profile == FaultProfile::Service {
            config.keep_only_known_faults(&mut rng.fork("service"));
        }
        config
    }

    /// Leaves only the faults of nodes and links whose start and end L26 knows, and makes them rare
    /// enough for the cluster to settle between them.
    fn keep_only_known_faults(&mut self, rng: &mut Rng) {
        self.net.partition_every = log_uniform(rng, 8_000_000, 24_000_000);
        self.process.crash_every = log_uniform(rng, 20_000_000, 80_000_000);
        self.process.pause_every = log_uniform(rng, 20_000_000, 80_000_000);
        // A fault must often outlast an election timeout.
        self.net.partition_max = 20_000_000;
        (self.process.down_max, self.process.pause_max) = (30_000_000, 20_000_000);
        self.members.change_every *= 6;
        self.safety_micros = self.safety_micros.max(60_000_000);
        self.nodes = self.nodes.max(3);
        self.workers = self.workers.max(2);
        (self.net.drop_permille, self.net.spike_permille) = (0, 0);
        self.net.delay_micros = self.net.delay_micros.min(5_000);
        let DiskFaults { sync_micros, lossy, .. } = self.disk;
        self.disk = DiskFaults { sync_micros, lossy, ..DiskFaults::default() };
        self.clock = ClockFaults::default();
        self.piece_bytes = self.piece_bytes.max(16_384);
        self.has_backlogs = false;
    }

    /// Makes a dense seed use every operation, and usually gives it workers and failing handlers,
    /// without which most features never take effect.
    fn densify(&mut self, rng: &mut Rng) {
        const WEIGHTS_MIN: [u64; 12] = [20, 8, 10, 0, 3, 3, 4, 8, 2, 10, 2, 10];
        if !self.mix.is_dense {
            return;
        }
        for (weight, least) in self.load.weights.iter_mut().zip(WEIGHTS_MIN) {
            *weight = least.max(*weight);
        }
        // All clients together send 3 to 25 requests per second.
        let clients = self.load.clients as u64;
        self.load.think_micros = self.load.think_micros.clamp(clients * 40_000, clients * 300_000);
        if rng.chance(3, 4) {
            self.workers = self.workers.max(2);
            self.worker.fail_permille = self.worker.fail_permille.max(rng.range(100, 500));
        }
        if rng.chance(1, 4) {
            self.clock.jump_every = self.safety_micros / 3;
        }
    }

    /// Draws the proposal limit, the digest interval and the workers' lease settings.
    fn draw_limits(&mut self, rng: &mut Rng) {
        if self.profile != FaultProfile::Calm && rng.chance(1, 2) {
            self.inflight_bytes = log_uniform(rng, 4_000, 400_000) as usize;
        }
        if self.profile != FaultProfile::Calm {
            self.digest_every = log_uniform(rng, 4, 64);
        }
        // Usually the shortest lease, so that more leases expire during a run.
        self.worker.lease_micros = LEASE_MICROS.0;
        if self.profile != FaultProfile::Calm && rng.chance(1, 4) {
            self.worker.lease_micros = rng.range(LEASE_MICROS.0, LEASE_MICROS.1);
        }
        if self.profile != FaultProfile::Calm {
            self.worker.failure_report_percent = maybe(rng, 10, 100);
        }
    }

    /// Draws the disk's speed for snapshots, and how far a snapshot may run ahead of the disk.
    fn draw_snapshot_io(&mut self, rng: &mut Rng) {
        if self.profile != FaultProfile::Calm {
            self.disk.file_bytes_per_second = maybe(rng, 50_000, 50_000_000);
            self.snapshot_ahead_bytes = log_uniform(rng, 2_000, 500_000);
        }
    }

    fn bias(&mut self, rng: &mut Rng) {
        match self.profile {
            FaultProfile::Swarm | FaultProfile::Durable | FaultProfile::Service => {}
            FaultProfile::Elections => {
                self.nodes = if rng.chance(1, 2) { 3 } else { 5 };
                self.net.partition_every = log_uniform(rng, 1_000_000, 8_000_000);
                self.net.partition_max = 4_000_000;
                self.process.crash_every = log_uniform(rng, 1_000_000, 10_000_000);
                self.process.between_effects = true;
                self.process.down_max = 1_500_000;
                self.disk.lossy = true;
            }
            FaultProfile::Disk => {
                self.process.crash_every = log_uniform(rng, 1_000_000, 10_000_000);
                self.process.between_effects = true;
                self.process.power_loss = true;
                self.disk.lossy = true;
                self.disk.fail_per_10k = rng.below(30);
                self.disk.full_per_10k = rng.below(30);
                self.disk.slow_per_10k = rng.below(30);
            }
            FaultProfile::Snapshot => {
                self.nodes = if rng.chance(1, 2) { 3 } else { 5 };
                self.snapshot_log_bytes = log_uniform(rng, 1_000, 20_000);
                self.process.crash_every = log_uniform(rng, 4_000_000, 15_000_000);
                self.process.down_max = 20_000_000;
                self.net.partition_every = log_uniform(rng, 3_000_000, 10_000_000);
                self.net.partition_max = 15_000_000;
                self.load.think_micros = log_uniform(rng, 20_000, 200_000);
            }
            FaultProfile::Leases => {
                self.workers = 1 + rng.below(6) as usize;
                self.worker.death_every = log_uniform(rng, 3_000_000, 30_000_000);
                self.worker.reset_every = log_uniform(rng, 2_000_000, 20_000_000);
                self.worker.pause_every = log_uniform(rng, 3_000_000, 30_000_000);
                self.worker.hang_permille = rng.below(200);
                self.load.handler_max = 40_000_000;
                self.safety_micros = self.safety_micros.max(90_000_000);
            }
            FaultProfile::History => {
                self.history.outage_every = log_uniform(rng, 2_000_000, 20_000_000);
                self.history.outage_max = 20_000_000;
                self.history.ack_lost_permille = rng.below(300);
                self.history.fail_permille = rng.below(300);
                // A deposed leader and its successor can then write to the database concurrently.
                self.history.slow_permille = rng.below(200);
                self.history.resets = true;
                self.nodes = [3, 3, 5][rng.below(3) as usize];
                self.net.partition_every = log_uniform(rng, 2_000_000, 20_000_000);
                self.net.partition_max = 6_000_000;
            }
            FaultProfile::Cron => {
                self.load.weights[2] = 60;
                self.load.weights[9] = 20;
            }
            FaultProfile::Clock => {
                self.clock.skew_ms = log_uniform(rng, 10, 600_000);
                self.clock.drift_ppm = 500;
                self.clock.step_every = log_uniform(rng, 2_000_000, 30_000_000);
                self.clock.step_max = log_uniform(rng, 10_000, 86_400_000_000);
                self.load.weights[2] = 30;
            }
            FaultProfile::Calm => self.calm(),
        }
    }

    fn calm(&mut self) {
        self.nodes = 3;
        self.workers = 4;
        self.slots_max = 16;
        self.net = NetFaults { delay_micros: 500, ..NetFaults::default() };
        self.process = ProcessFaults::default();
        self.disk = DiskFaults { sync_micros: 200, ..DiskFaults::default() };
        self.clock = ClockFaults::default();
        self.worker = WorkerFaults::default();
        self.history = HistoryFaults { commit_micros: 2_000, ..HistoryFaults::default() };
        self.safety_micros = 120_000_000;
        self.load.clients = 10;
        self.load.think_micros = 200_000;
        self.load.weights = [80, 5, 1, 2, 2, 1, 2, 5, 2, 1, 1, 1];
        self.load.handler_max = 200_000;
        self.snapshot_log_bytes = 4 << 20;
        self.segment_bytes = 131_072;
        self.turn_micros = 200;
        self.ended_ids_max = limits::DEDUP_IDS_MAX as u64;
    }
}

/// Most seeds have no membership changes.
fn members(rng: &mut Rng, profile: FaultProfile) -> MemberFaults {
    let odds = if profile == FaultProfile::Elections { 2 } else { 5 };
    if profile == FaultProfile::Calm || !rng.chance(1, odds) {
        return MemberFaults::default();
    }
    let change_every = log_uniform(rng, 1_500_000, 12_000_000);
    MemberFaults { change_every, machines: 1 + rng.below(4) as usize }
}

/// Each fault class is enabled in half of the seeds, with a log-uniform intensity.
fn net(rng: &mut Rng) -> NetFaults {
    NetFaults {
        delay_micros: log_uniform(rng, 200, 20_000),
        drop_permille: maybe(rng, 1, 300),
        duplicate_permille: maybe(rng, 1, 200),
        spike_permille: maybe(rng, 1, 100),
        partition_every: maybe(rng, 3_000_000, 60_000_000),
        partition_max: log_uniform(rng, 500_000, 30_000_000),
        one_way: rng.chance(1, 2),
    }
}

fn process(rng: &mut Rng) -> ProcessFaults {
    ProcessFaults {
        crash_every: maybe(rng, 2_000_000, 60_000_000),
        down_max: log_uniform(rng, 100_000, 30_000_000),
        power_loss: rng.chance(1, 2),
        between_effects: rng.chance(1, 2),
        pause_every: maybe(rng, 3_000_000, 60_000_000),
        pause_max: log_uniform(rng, 100_000, 60_000_000),
    }
}

fn disk(rng: &mut Rng) -> DiskFaults {
    DiskFaults {
        sync_micros: log_uniform(rng, 80, 20_000),
        slow_per_10k: maybe(rng, 1, 100),
        fail_per_10k: maybe(rng, 1, 20),
        full_per_10k: maybe(rng, 1, 20),
        lossy: rng.chance(1, 2),
        file_bytes_per_second: 0,
        bit_flip_percent: maybe(rng, 1, 40),
    }
}

fn clock(rng: &mut Rng) -> ClockFaults {
    ClockFaults {
        skew_ms: maybe(rng, 1, 600_000),
        drift_ppm: maybe(rng, 1, 500),
        mono_ppm: maybe(rng, 10, 50_000),
        step_every: maybe(rng, 5_000_000, 60_000_000),
        step_max: log_uniform(rng, 1_000, 86_400_000_000),
        jump_every: 0,
    }
}

fn worker(rng: &mut Rng) -> WorkerFaults {
    WorkerFaults {
        death_every: maybe(rng, 3_000_000, 60_000_000),
        reset_every: maybe(rng, 3_000_000, 60_000_000),
        pause_every: maybe(rng, 5_000_000, 60_000_000),
        hang_permille: maybe(rng, 1, 200),
        fail_permille: maybe(rng, 10, 700),
        drain_every: maybe(rng, 10_000_000, 60_000_000),
        ..WorkerFaults::default()
    }
}

fn history(rng: &mut Rng) -> HistoryFaults {
    HistoryFaults {
        outage_every: maybe(rng, 5_000_000, 60_000_000),
        outage_max: log_uniform(rng, 500_000, 60_000_000),
        ack_lost_permille: maybe(rng, 1, 200),
        fail_permille: maybe(rng, 1, 200),
        commit_micros: log_uniform(rng, 500, 100_000),
        ..HistoryFaults::default()
    }
}

fn load(rng: &mut Rng) -> ClientLoad {
    let weights = weights(rng, 40);
    ClientLoad {
        clients: 1 + rng.below(6) as usize,
        think_micros: log_uniform(rng, 20_000, 2_000_000),
        weights,
        handler_max: log_uniform(rng, 10_000, 40_000_000),
        payload_max: log_uniform(rng, 1, 20_000),
    }
}

/// Draws the weights of [`ClientLoad`]. Each is 0 in half of the seeds, except that of plain submits,
/// which is 20 plus up to `more`.
pub(crate) fn weights(rng: &mut Rng, more: u64) -> [u64; 12] {
    let mut weights = [0; 12];
    for weight in &mut weights {
        *weight = maybe(rng, 1, 30);
    }
    weights[0] = 20 + rng.below(more);
    weights
}

/// Returns 0 half of the time, and otherwise a log-uniform number.
pub(crate) fn maybe(rng: &mut Rng, low: u64, high: u64) -> u64 {
    if rng.chance(1, 2) { log_uniform(rng, low, high) } else { 0 }
}

/// Draws a number whose order of magnitude is uniform, without floating point.
pub fn log_uniform(rng: &mut Rng, low: u64, high: u64) -> u64 {
    let ratio = high / low.max(1);
    let octaves = 64 - ratio.leading_zeros().min(63);
    let octave = rng.below(u64::from(octaves));
    let floor = low << octave;
    rng.range(floor, (floor * 2).min(high + 1)).min(high)
}

/// Draws a waiting time with a mean of about `mean` and a long tail.
pub fn around(rng: &mut Rng, mean: u64) -> u64 {
    let span = rng.below(2 * mean.max(1));
    if rng.chance(1, 8) { span * 3 } else { span }
}
