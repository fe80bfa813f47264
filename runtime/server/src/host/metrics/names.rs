//! The name and help text of every metric. The library adds the prefix `dtask_`, the unit and, for
//! counters, `_total`.

use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Unit;

use super::Metrics;
use super::pairs::Column;

impl Metrics {
    pub(super) fn register(&self) {
        let mut guard = self.registry.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let r = &mut *guard;
        r.register(
            "build",
            "Version of the DTask binary",
            Info::new([("version", env!("CARGO_PKG_VERSION"))]),
        );
        r.register("tasks_submitted", "Tasks accepted by this node", self.submitted.clone());
        r.register("attempts", "Finished attempts, by outcome", self.attempts.clone());
        r.register(
            "schedule_fires",
            "Finished runs of schedules, including skipped ones, by result",
            self.fires.clone(),
        );
        r.register("refused", "Rejected write requests, by error reason", self.refused.clone());
        let seconds = Unit::Seconds;
        let mut time = |name: &str, help: &str, histogram: &Histogram| {
            r.register_with_unit(name, help, seconds.clone(), histogram.clone());
        };
        time(
            "task_wait",
            "Time from when a run is due until its first attempt is assigned to a worker",
            &self.wait_seconds,
        );
        time("task_run", "Time from the start of an attempt to its end", &self.run_seconds);
        time(
            "schedule_lateness",
            "Time from a fire time until the run's first attempt is assigned to a worker",
            &self.lateness_seconds,
        );
        time(
            "raft_commit",
            "Time from receiving a submit request until it is committed to the Raft log",
            &self.commit_seconds,
        );
        time(
            "raft_heartbeat_gap",
            "Time between two consecutive heartbeats from this node to a connected follower",
            &self.heartbeat_gap_seconds,
        );
        time("log_fsync", "Time to write and fsync a Raft log record", &self.fsync_seconds);
        r.register(
            "leases_expired",
            "Leases that expired because the worker did not renew them",
            self.leases_expired.clone(),
        );
        r.register(
            "results_fenced",
            "Results rejected because their fencing token was stale",
            self.fenced.clone(),
        );
        r.register(
            "invariant_violations",
            "Broken internal invariants and divergences from other nodes; above 0 indicates a bug",
            self.violations.clone(),
        );
        let help = "Offset of this node's clock from the voters' median; positive means ahead";
        r.register_with_unit("clock_offset", help, seconds.clone(), self.clock_offset.clone());
        let help = "Age of the history backlog (changes not yet written to the database)";
        r.register_with_unit("history_lag", help, seconds.clone(), self.history_age.clone());
        let help = "Time that the oldest queued run has waited for a worker, by queue";
        r.register_with_unit("queue_oldest_age", help, seconds.clone(), self.queue_oldest.clone());
        let (help, successes) = (
            "Unix time of a schedule's last success, or of its creation if none",
            self.successes.clone(),
        );
        r.register_with_unit("schedule_last_success_timestamp", help, seconds, successes);
        let help = "1 if this node stopped serving because its state differs from the majority's";
        r.register("state_diverged", help, self.diverged.clone());
        let bytes = Unit::Bytes;
        r.register_with_unit(
            "snapshot",
            "Size of the latest snapshot",
            bytes,
            self.snapshot_bytes.clone(),
        );
        r.register("raft_term", "Current Raft term", self.term.clone());
        r.register(
            "raft_is_leader",
            "1 if this node is the Raft leader, otherwise 0",
            self.is_leader.clone(),
        );
        r.register(
            "raft_applied_index",
            "Index of the last Raft log entry that this node applied",
            self.applied_index.clone(),
        );
        r.register(
            "history_lag_changes",
            "Changes not yet written to the history database",
            self.history_lag.clone(),
        );
        r.register("live_tasks", "Tasks held in memory", self.live_tasks.clone());
        let help = "Unfinished tasks at which new ones are rejected (a cluster setting)";
        r.register("live_tasks_max", help, self.live_tasks_max.clone());
        r.register(
            "worker_slots",
            "Slots of connected workers, by state (taken or free)",
            self.worker_slots.clone(),
        );
        r.register("queue_depth", "Runs waiting for a worker, by queue", self.queue_depth.clone());
        r.register(
            "runs_waiting",
            "Runs waiting for a worker or a concurrency key, by wait reason",
            self.waiting.clone(),
        );
        let pairs = &self.pairs;
        let help = "Finished attempts, by queue, type and outcome";
        r.register("queue_attempts", help, pairs.metric(Column::Outcomes));
        r.register_with_unit(
            "queue_attempt_duration",
            "Time from the start of an attempt to its end, by queue and type",
            Unit::Seconds,
            pairs.metric(Column::Durations),
        );
        r.register_with_unit(
            "queue_wait",
            "Time from when a run is due until it is first assigned to a worker, by queue and type",
            Unit::Seconds,
            pairs.metric(Column::Waits),
        );
        let health = &self.health;
        let help = "1 if this node knows a Raft leader, otherwise 0";
        r.register("raft_has_leader", help, health.has_leader.clone());
        let help = "1 if the history backlog is full, so that new tasks are rejected";
        r.register("history_full", help, health.history_full.clone());
        let help = "1 if this node rejects new tasks because it is close to its memory limit";
        r.register("memory_full", help, health.memory_full.clone());
        let help = "1 if the cluster is paused, otherwise 0";
        r.register("cluster_paused", help, health.cluster_paused.clone());
        let help = "1 if the leader has recently heard from a cluster member, otherwise 0";
        r.register("member_up", help, health.member_up.clone());
        let help = "1 if a cluster member lags behind the leader's Raft log, otherwise 0";
        r.register("member_behind", help, health.member_behind.clone());
        let help = "1 for each namespace that has reached its memory quota";
        r.register("namespace_full", help, health.namespace_full.clone());
        let help = "1 for each paused queue in which runs are waiting";
        r.register("queue_paused", help, health.queue_paused.clone());
        r.register_with_unit(
            "schedule_success_due_timestamp",
            "Unix time of a schedule's first fire time that no success has followed",
            Unit::Seconds,
            health.success_due.clone(),
        );
        let help = "Available space on the file system of the data directory";
        r.register_with_unit("disk_available", help, Unit::Bytes, health.disk_available.clone());
        let help = "Size of the file system of the data directory";
        r.register_with_unit("disk_size", help, Unit::Bytes, health.disk_size.clone());
    }
}
