//! The default values of a task's fields (docs/reference/task.md).

pub const MAX_RETRIES: u16 = 3;
/// With the default backoff, these retries outlast an outage of at least 7 minutes.
pub const HOOK_RETRIES: u32 = 10;
/// A compensation often calls the service whose outage has just failed its run.
pub const COMPENSATION_RETRIES: u32 = 10;
/// The retries of a durable task, which count from its latest journal entry.
pub const DURABLE_RETRIES: u16 = 10;
pub const BACKOFF_BASE_MS: u64 = 1_000;
pub const BACKOFF_MAX_MS: u64 = 10 * 60 * 1_000;
pub const RUN_TIMEOUT_MS: u64 = 24 * 60 * 60 * 1_000;
/// How old a fire time may be and still run, unless the policy is `fire_once`.
pub const CATCH_UP_MS: u64 = 24 * 60 * 60 * 1_000;
/// The default for `fire_once`, which stands for no limit. It is the longest valid duration, so
/// that nodes of release 0.4.0 can edit such a schedule.
pub const CATCH_UP_UNLIMITED_MS: u64 = crate::limits::DURATION_MS_MAX;
pub const LATE_AFTER_MS: u64 = 10 * 60 * 1_000;
/// How long a step of a broadcast waits for its worker.
pub const BROADCAST_QUEUE_TIMEOUT_MS: u64 = 5 * 60 * 1_000;
pub const PRIORITY: u8 = 5;
pub const QUEUE: &str = "default";
