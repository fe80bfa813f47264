//! The query and row types of the statistics by hour and by minute.

use std::time::Duration;

use dtask_core::time::Timestamp;

/// How long statistics by minute are kept.
pub const MINUTES_KEPT: Duration = Duration::from_secs(48 * 3_600);

/// Selects the statistics of a time range, by hour or by minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatsQuery {
    /// Return a row for each minute instead of each hour.
    pub by_minute: bool,
    /// Only this queue, or the queues of this namespace.
    pub queue: Option<Box<str>>,
    /// The start of the first hour or minute.
    pub from: Timestamp,
    /// The exclusive end of the range.
    pub to: Timestamp,
    /// Return separate rows for each status.
    pub by_status: bool,
    /// Return separate rows for each queue.
    pub by_queue: bool,
    pub limit: u32,
}

/// The statistics of one hour or minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatsRow {
    /// The start of the hour or minute.
    pub at: Timestamp,
    /// An execution status or `skipped`, if the query groups by status.
    pub status: Option<Box<str>>,
    /// The queue, if the query groups by queue.
    pub queue: Option<Box<str>>,
    pub count: u64,
    /// The total wait of the first attempts.
    pub wait_ms: u64,
    /// The total running time.
    pub run_ms: u64,
    pub run_max_ms: u64,
    /// First attempts whose wait is in `first_wait_ms`. Earlier releases do not count them.
    pub first_attempts: u64,
    /// The total wait of those attempts.
    pub first_wait_ms: u64,
}

/// The first attempts of one hour or minute whose waits are in one bin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitCount {
    pub at: Timestamp,
    /// As in [`StatsRow`].
    pub status: Option<Box<str>>,
    pub queue: Option<Box<str>>,
    /// See [`wait_bin`].
    pub bin: u8,
    pub count: u64,
}

/// The bin of a wait: the lowest N for which it is at most 2^(N/4) milliseconds.
pub const fn wait_bin(wait_ms: u64) -> u8 {
    let fourth_power = (wait_ms as u128).saturating_pow(4);
    (u128::BITS - fourth_power.saturating_sub(1).leading_zeros()) as u8
}
