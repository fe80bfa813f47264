//! The fault classes of a seed and their intensities. Times are in microseconds unless a name says
//! otherwise. A field that ends in `_every` is the mean time between two faults, and 0 disables it.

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
    pub bit_flip_percent: u64,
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
    pub failure_report_percent: u64,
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
    pub outage_after_heal: u64,
    /// Thresholds that the simulated load reaches (P9.6). `None` turns the delay off.
    pub pacing: Option<dtask_core::leader::HistoryPacing>,
}
