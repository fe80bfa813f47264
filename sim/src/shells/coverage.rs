//! Coverage counters. A set of seeds must reach each of these events at least once.

use std::collections::BTreeMap;

/// The events that the seeds must reach.
pub const ALL: [&str; 58] = [
    KILLED,
    POWER_LOST,
    STOPPED,
    DISK_FAILED,
    PAUSED,
    CLOGGED,
    CLOGGED_ONE_WAY,
    LOSS,
    PEER_STREAM_CUT,
    SESSION_CUT,
    CALL_CUT,
    LEADER_CHANGED,
    SNAPSHOT_INSTALLED,
    WORKER_VANISHED,
    WORKER_PAUSED,
    WORKER_DRAINED,
    LEASE_EXPIRED,
    RETRIED,
    FIRED,
    TRIGGERED,
    RAN_AGAIN,
    CANCELLED_RUNNING,
    CANCELLED_WAITING,
    DELETED,
    REPEAT_ANSWERED,
    CONFLICT_REFUSED,
    OUTCOME_UNKNOWN,
    HISTORY_AWAY,
    COMMIT_ACK_LOST,
    BY_CLI,
    BY_GRPC,
    BY_HTTP,
    PUSHED_BY_LEADER,
    PUSHED_BY_FOLLOWER,
    PUSHED_NO_RESULT,
    STEP_REPLAYED_AFTER_WAIT,
    STEP_REPLAYED_AFTER_FAILURE,
    EVENT_DELIVERED,
    FUNCTION_RETURNED,
    COMPENSATED,
    JOURNAL_LISTED,
    HOOK_AFTER_SUCCESS,
    HOOK_AFTER_FAILURE,
    HOOK_AFTER_CANCEL,
    HOLDER_NAMED,
    HELD_BY_KEY,
    CALENDAR_READ_BACK,
    CALENDAR_KEPT,
    CLOSED_DAY,
    CLOSED_WINDOW,
    OPEN_TIME_RAN,
    BULK_PREVIEWED,
    BULK_CANCELLED,
    BULK_RETRIED,
    BULK_DELETED,
    BULK_PAUSED_OR_RESUMED,
    BULK_PAGED,
    BULK_RESENT,
];

pub const KILLED: &str = "node killed";
pub const POWER_LOST: &str = "unsynced writes lost";
pub const STOPPED: &str = "node stopped in order";
pub const DISK_FAILED: &str = "fsync failed";
pub const PAUSED: &str = "node paused";
pub const CLOGGED: &str = "link clogged";
pub const CLOGGED_ONE_WAY: &str = "link clogged one way";
pub const LOSS: &str = "packets lost";
pub const PEER_STREAM_CUT: &str = "peer stream cut";
pub const SESSION_CUT: &str = "session cut";
pub const CALL_CUT: &str = "call cut";
pub const LEADER_CHANGED: &str = "leader changed";
pub const SNAPSHOT_INSTALLED: &str = "snapshot installed";
pub const WORKER_VANISHED: &str = "worker vanished";
pub const WORKER_PAUSED: &str = "worker paused";
pub const WORKER_DRAINED: &str = "worker drained";
pub const LEASE_EXPIRED: &str = "lease expired";
/// A result with an outdated fencing token was refused. This is too rare here to be in [`ALL`].
pub const STALE_REPORT: &str = "stale report refused";
pub const RETRIED: &str = "run retried";
pub const FIRED: &str = "schedule fired";
pub const TRIGGERED: &str = "task triggered";
pub const RAN_AGAIN: &str = "ended task ran again";
pub const CANCELLED_RUNNING: &str = "running attempt cancelled";
pub const CANCELLED_WAITING: &str = "waiting task cancelled";
pub const DELETED: &str = "task deleted";
/// A repeated submit was recognized as a duplicate.
pub const REPEAT_ANSWERED: &str = "repeat answered";
pub const CONFLICT_REFUSED: &str = "id conflict refused";
pub const OUTCOME_UNKNOWN: &str = "outcome unknown";
pub const HISTORY_AWAY: &str = "history away";
pub const COMMIT_ACK_LOST: &str = "COMMIT acknowledgement lost";
pub const BY_CLI: &str = "answered over the command line's client";
pub const BY_GRPC: &str = "answered over gRPC";
pub const BY_HTTP: &str = "answered over HTTP";
pub const PUSHED_BY_LEADER: &str = "result pushed by the leader";
pub const PUSHED_BY_FOLLOWER: &str = "result pushed by a follower";
pub const PUSHED_NO_RESULT: &str = "end pushed without a result";
pub const STEP_REPLAYED_AFTER_WAIT: &str = "step replayed after a wait";
pub const STEP_REPLAYED_AFTER_FAILURE: &str = "step replayed after a failed or lost attempt";
pub const EVENT_DELIVERED: &str = "event delivered to a waiting function";
pub const FUNCTION_RETURNED: &str = "result of a durable function read";
pub const COMPENSATED: &str = "failed function compensated";
pub const JOURNAL_LISTED: &str = "journal read from history";
pub const HOOK_AFTER_SUCCESS: &str = "hook ran after a success";
pub const HOOK_AFTER_FAILURE: &str = "hook ran after a failure";
pub const HOOK_AFTER_CANCEL: &str = "hook ran after a cancel";
pub const HOLDER_NAMED: &str = "submit answered with the holder of its unique key";
pub const HELD_BY_KEY: &str = "task held by its concurrency key";
pub const CALENDAR_READ_BACK: &str = "calendar read back";
pub const CALENDAR_KEPT: &str = "deletion of a calendar in use refused";
pub const CLOSED_DAY: &str = "fire time on a closed day skipped";
pub const CLOSED_WINDOW: &str = "fire time in a closed window skipped";
pub const OPEN_TIME_RAN: &str = "open fire time ran";
pub const BULK_PREVIEWED: &str = "bulk action previewed";
pub const BULK_CANCELLED: &str = "tasks cancelled in bulk";
pub const BULK_RETRIED: &str = "tasks retried in bulk";
pub const BULK_DELETED: &str = "tasks deleted in bulk";
pub const BULK_PAUSED_OR_RESUMED: &str = "tasks paused or resumed in bulk";
pub const BULK_PAGED: &str = "bulk action continued on another page";
pub const BULK_RESENT: &str = "bulk action resent after an unknown outcome";

/// How often each event has occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventCounts(BTreeMap<&'static str, u64>);

impl EventCounts {
    pub fn hit(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.0 {
            *self.0.entry(what).or_default() += count;
        }
    }

    pub fn count(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Returns the required events that have not occurred.
    pub fn missed(&self) -> Vec<&'static str> {
        ALL.into_iter().filter(|what| self.count(what) == 0).collect()
    }
}
