//! Coverage counters. A set of seeds must reach each of these events at least once.

use std::collections::BTreeMap;

/// The events that the seeds must reach.
pub const ALL: [&str; 35] = [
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
