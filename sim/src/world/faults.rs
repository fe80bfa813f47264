//! The fault classes of a seed and their intensities. Times are in microseconds unless a name says
//! otherwise. A field that ends in `_every` is the mean time between two faults, and 0 disables it.

use dtask_core::rng::Rng;

use super::config::{log_uniform, maybe};
use super::profile::Profile;

/// How often the membership changes.
#[derive(Clone, Debug, Default)]
pub struct MemberFaults {
    pub change_every: u64,
    /// The number of machines that can join, in addition to the founders.
    pub machines: usize,
}

#[derive(Clone, Debug, Default)]
pub struct NetFaults {
    /// The typical delay of a message.
    pub delay_micros: u64,
    pub drop_permille: u64,
    pub duplicate_permille: u64,
    /// Messages that are delayed by up to 1 s, and therefore reordered.
    pub spike_permille: u64,
    pub partition_every: u64,
    /// The longest partition.
    pub partition_max: u64,
    /// Whether some partitions block only one direction.
    pub one_way: bool,
}

/// Crashes and pauses of scheduler nodes.
#[derive(Clone, Debug, Default)]
pub struct ProcessFaults {
    pub crash_every: u64,
    /// The longest time that a crashed node stays down.
    pub down_max: u64,
    /// Whether all nodes sometimes crash at once.
    pub power_loss: bool,
    /// Whether a node can crash between two effects of one event-loop iteration.
    pub between_effects: bool,
    pub pause_every: u64,
    pub pause_max: u64,
}

#[derive(Clone, Debug, Default)]
pub struct DiskFaults {
    /// The typical duration of a sync.
    pub sync_micros: u64,
    /// Syncs that take up to 5 s.
    pub slow_per_10k: u64,
    pub fail_per_10k: u64,
    /// Batches of writes that find the disk full.
    pub full_per_10k: u64,
    /// Whether a crash can be a power loss, which loses unsynced sectors.
    pub lossy: bool,
    /// The write speed for snapshot files. 0 means unlimited.
    pub file_bytes_per_second: u64,
    /// Crashes after which a bit has flipped in synced data.
    pub rot_percent: u64,
}

#[derive(Clone, Debug, Default)]
pub struct ClockFaults {
    /// The largest error of a wall clock.
    pub skew_ms: u64,
    /// The largest drift of a wall clock.
    pub drift_ppm: u64,
    /// The largest error of a monotonic clock's rate.
    pub mono_ppm: u64,
    pub step_every: u64,
    /// The largest step of a wall clock.
    pub step_max: u64,
    /// The mean time between steps of all nodes' wall clocks together.
    pub jump_every: u64,
}

#[derive(Clone, Debug, Default)]
pub struct WorkerFaults {
    pub death_every: u64,
    /// The mean time between broken connections.
    pub reset_every: u64,
    pub pause_every: u64,
    /// Handlers that run until they are killed.
    pub hang_permille: u64,
    pub fail_permille: u64,
    pub drain_every: u64,
    /// The lease duration that workers ask for.
    pub lease_micros: u64,
    /// Worker deaths that the watchdog survives and reports to the leader.
    pub heirs_percent: u64,
}

/// Faults of the history database.
#[derive(Clone, Debug, Default)]
pub struct HistoryFaults {
    pub outage_every: u64,
    pub outage_max: u64,
    /// Transactions that commit but whose acknowledgment is lost.
    pub ack_lost_permille: u64,
    pub fail_permille: u64,
    /// The typical duration of a transaction.
    pub commit_micros: u64,
    /// Transactions and connects that take seconds, during which their sender may be deposed.
    pub slow_permille: u64,
    /// Whether database connections break soon after a partition starts.
    pub resets: bool,
    /// The mean time between two backups or restores of the database.
    pub restore_every: u64,
    /// The mean time between replacements of the database by an empty one.
    pub replace_every: u64,
    /// The limit of the history backlog (P9.5). 0 means the production limit.
    pub outbox_bytes_max: u64,
    /// How long the database stays unavailable after the healing.
    pub stays_away: u64,
}

/// Most seeds have no membership changes.
pub(super) fn members(rng: &mut Rng, profile: Profile) -> MemberFaults {
    let odds = if profile == Profile::Elections { 2 } else { 5 };
    if profile == Profile::Calm || !rng.chance(1, odds) {
        return MemberFaults::default();
    }
    let change_every = log_uniform(rng, 1_500_000, 12_000_000);
    MemberFaults { change_every, machines: 1 + rng.below(4) as usize }
}

/// Each fault class is enabled in half of the seeds, with a log-uniform intensity.
pub(super) fn net(rng: &mut Rng) -> NetFaults {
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

pub(super) fn process(rng: &mut Rng) -> ProcessFaults {
    ProcessFaults {
        crash_every: maybe(rng, 2_000_000, 60_000_000),
        down_max: log_uniform(rng, 100_000, 30_000_000),
        power_loss: rng.chance(1, 2),
        between_effects: rng.chance(1, 2),
        pause_every: maybe(rng, 3_000_000, 60_000_000),
        pause_max: log_uniform(rng, 100_000, 60_000_000),
    }
}

pub(super) fn disk(rng: &mut Rng) -> DiskFaults {
    DiskFaults {
        sync_micros: log_uniform(rng, 80, 20_000),
        slow_per_10k: maybe(rng, 1, 100),
        fail_per_10k: maybe(rng, 1, 20),
        full_per_10k: maybe(rng, 1, 20),
        lossy: rng.chance(1, 2),
        file_bytes_per_second: 0,
        rot_percent: maybe(rng, 1, 40),
    }
}

pub(super) fn clock(rng: &mut Rng) -> ClockFaults {
    ClockFaults {
        skew_ms: maybe(rng, 1, 600_000),
        drift_ppm: maybe(rng, 1, 500),
        mono_ppm: maybe(rng, 10, 50_000),
        step_every: maybe(rng, 5_000_000, 60_000_000),
        step_max: log_uniform(rng, 1_000, 86_400_000_000),
        jump_every: 0,
    }
}

pub(super) fn worker(rng: &mut Rng) -> WorkerFaults {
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

pub(super) fn history(rng: &mut Rng) -> HistoryFaults {
    HistoryFaults {
        outage_every: maybe(rng, 5_000_000, 60_000_000),
        outage_max: log_uniform(rng, 500_000, 60_000_000),
        ack_lost_permille: maybe(rng, 1, 200),
        fail_permille: maybe(rng, 1, 200),
        commit_micros: log_uniform(rng, 500, 100_000),
        ..HistoryFaults::default()
    }
}
