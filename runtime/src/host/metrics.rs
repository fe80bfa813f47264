//! What a node counts and measures (docs/reference/metrics.md).
//!
//! Outcomes, waiting and running times are taken from the rows that the leader hands to history:
//! each attempt passes there exactly once as closed, whatever way it went. Where there is no database
//! such rows come all the same, to be counted.

use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dtask_core::id::RunNumber;
use dtask_core::state::outbox::{HistoryBatch, RunRow};
use dtask_core::state::view::{RunCause, TaskStatus};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabel {
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabel {
    result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabel {
    reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StateLabel {
    state: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct QueueLabel {
    queue: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TaskLabel {
    task: String,
}

/// What the page shows of the moment, asked for when it is read.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    /// Raft's term.
    pub term: u64,
    /// Whether this node leads.
    pub is_leader: bool,
    /// The newest applied index.
    pub applied_index: u64,
    /// Changes that history does not have yet.
    pub history_lag: u64,
    /// For how long one of them has waited.
    pub history_age: Duration,
    /// Live tasks in memory.
    pub live_tasks: u64,
    /// How far this node's clock is ahead of the voters' median, in milliseconds.
    pub clock_offset_ms: i64,
    /// Its state differs from the majority's.
    pub diverged: bool,
    /// Slots of connected workers: taken and free. The leader knows.
    pub slots: Option<(u64, u64)>,
    /// How many runs wait in the longest queues. Only on the leader, or a sum over nodes would count them
    /// several times.
    pub queues: Vec<(String, u64)>,
    /// For how many seconds somebody has waited in the queues where that is longest.
    pub oldest: Vec<(String, u64)>,
    /// How many runs wait, by why.
    pub waiting: BTreeMap<&'static str, u64>,
    /// When schedules last succeeded, in seconds since 1970.
    pub successes: Vec<(String, i64)>,
}

/// The counters of one node.
#[derive(Debug)]
pub struct Metrics {
    registry: Mutex<Registry>,
    submitted: Counter,
    attempts: Family<OutcomeLabel, Counter>,
    fires: Family<ResultLabel, Counter>,
    refused: Family<ReasonLabel, Counter>,
    wait_seconds: Histogram,
    run_seconds: Histogram,
    lateness_seconds: Histogram,
    commit_seconds: Histogram,
    fsync_seconds: Histogram,
    leases_expired: Counter,
    fenced: Counter,
    violations: Counter,
    snapshot_bytes: Gauge,
    term: Gauge,
    is_leader: Gauge,
    applied_index: Gauge,
    history_lag: Gauge,
    history_age: Gauge<f64, AtomicU64>,
    live_tasks: Gauge,
    clock_offset: Gauge<f64, AtomicU64>,
    diverged: Gauge,
    worker_slots: Family<StateLabel, Gauge>,
    queue_depth: Family<QueueLabel, Gauge>,
    queue_oldest: Family<QueueLabel, Gauge>,
    waiting: Family<ReasonLabel, Gauge>,
    successes: Family<TaskLabel, Gauge>,
    /// Rows up to this change number were counted: a batch that is offered again counts once.
    counted: AtomicU64,
}

impl Metrics {
    /// All at zero.
    pub fn new() -> Self {
        let fine = || Histogram::new(exponential_buckets(0.000_1, 2.0, 18));
        let coarse = || Histogram::new(exponential_buckets(0.001, 4.0, 14));
        let metrics = Self {
            registry: Mutex::new(Registry::with_prefix("dtask")),
            submitted: Counter::default(),
            attempts: Family::default(),
            fires: Family::default(),
            refused: Family::default(),
            wait_seconds: coarse(),
            run_seconds: coarse(),
            lateness_seconds: coarse(),
            commit_seconds: fine(),
            fsync_seconds: fine(),
            leases_expired: Counter::default(),
            fenced: Counter::default(),
            violations: Counter::default(),
            snapshot_bytes: Gauge::default(),
            term: Gauge::default(),
            is_leader: Gauge::default(),
            applied_index: Gauge::default(),
            history_lag: Gauge::default(),
            history_age: Gauge::default(),
            live_tasks: Gauge::default(),
            clock_offset: Gauge::default(),
            diverged: Gauge::default(),
            worker_slots: Family::default(),
            queue_depth: Family::default(),
            queue_oldest: Family::default(),
            waiting: Family::default(),
            successes: Family::default(),
            counted: AtomicU64::new(0),
        };
        metrics.register();
        metrics
    }

    /// Tasks were accepted here.
    pub fn submitted(&self, tasks: u64) {
        self.submitted.inc_by(tasks);
    }

    /// A call was refused.
    pub fn refused(&self, reason: &str) {
        self.refused.get_or_create(&ReasonLabel { reason: reason.to_owned() }).inc();
    }

    /// From a submit's arrival to its commit.
    pub fn committed(&self, took: Duration) {
        self.commit_seconds.observe(took.as_secs_f64());
    }

    /// From handing a record to the disk to its durability.
    pub fn synced(&self, took: Duration) {
        self.fsync_seconds.observe(took.as_secs_f64());
    }

    /// A lease ended without a word.
    pub fn lease_expired(&self) {
        self.leases_expired.inc();
    }

    /// A stale report was refused.
    pub fn fenced(&self) {
        self.fenced.inc();
    }

    /// An invariant is broken.
    pub fn violation(&self) {
        self.violations.inc();
    }

    /// A snapshot of this size was written.
    pub fn snapshot(&self, bytes: u64) {
        self.snapshot_bytes.set(signed(bytes));
    }

    /// Rows on their way to history.
    pub fn stored(&self, batch: &HistoryBatch) {
        let counted = self.counted.fetch_max(batch.through, Ordering::Relaxed);
        let scheduled: Vec<&RunRow> =
            batch.runs.iter().filter(|row| row.view.cause == RunCause::Schedule).collect();
        for row in scheduled.iter().filter(|row| row.number > counted) {
            if let Some(result) = fire_result(row.view.status) {
                self.fires.get_or_create(&ResultLabel { result }).inc();
            }
        }
        let scheduled: HashSet<(&str, RunNumber)> =
            scheduled.iter().map(|row| (&*row.task_id, row.view.run)).collect();
        let repeated = batch.repeated_runs();
        for row in batch.attempts.iter().filter(|row| row.number > counted) {
            let view = &row.view;
            let Some(outcome) = view.outcome else { continue };
            let outcome = outcome.name();
            self.attempts.get_or_create(&OutcomeLabel { outcome }).inc();
            if view.attempt == 1 && !repeated.contains(&(&*row.task_id, row.run)) {
                let wait = view.opened_at.since(view.scheduled_for).as_secs_f64();
                self.wait_seconds.observe(wait);
                if scheduled.contains(&(&*row.task_id, row.run)) {
                    self.lateness_seconds.observe(wait);
                }
            }
            if let (Some(from), Some(to)) = (view.started_at, view.finished_at) {
                self.run_seconds.observe(to.since(from).as_secs_f64());
            }
        }
    }

    /// The page, in the OpenMetrics text format.
    pub fn page(&self, reading: Reading) -> String {
        // Held all along: another reader's page would lack what is set anew here.
        let registry = self.registry.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        self.term.set(signed(reading.term));
        self.is_leader.set(i64::from(reading.is_leader));
        self.applied_index.set(signed(reading.applied_index));
        self.history_lag.set(signed(reading.history_lag));
        self.history_age.set(reading.history_age.as_secs_f64());
        self.live_tasks.set(signed(reading.live_tasks));
        // Below 2^53: exact.
        self.clock_offset.set(reading.clock_offset_ms as f64 / 1_000.0);
        self.diverged.set(i64::from(reading.diverged));
        if let Some((taken, free)) = reading.slots {
            self.worker_slots.get_or_create(&StateLabel { state: "taken" }).set(signed(taken));
            self.worker_slots.get_or_create(&StateLabel { state: "free" }).set(signed(free));
        } else {
            self.worker_slots.clear();
        }
        self.queue_depth.clear();
        for (queue, ready) in reading.queues {
            self.queue_depth.get_or_create(&QueueLabel { queue }).set(signed(ready));
        }
        self.queue_oldest.clear();
        for (queue, seconds) in reading.oldest {
            self.queue_oldest.get_or_create(&QueueLabel { queue }).set(signed(seconds));
        }
        self.waiting.clear();
        for (reason, runs) in reading.waiting {
            let reason = reason.to_owned();
            self.waiting.get_or_create(&ReasonLabel { reason }).set(signed(runs));
        }
        self.successes.clear();
        for (task, at) in reading.successes {
            self.successes.get_or_create(&TaskLabel { task }).set(at);
        }
        let mut page = String::new();
        let _cannot_fail = prometheus_client::encoding::text::encode(&mut page, &registry);
        page
    }

    fn register(&self) {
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
            "Internal consistency violations; any value above 0 needs investigation",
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
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// A fire time counts when its run has come to an end.
const fn fire_result(status: TaskStatus) -> Option<&'static str> {
    match status {
        TaskStatus::Waiting | TaskStatus::Ready | TaskStatus::Running => None,
        TaskStatus::Succeeded => Some("succeeded"),
        TaskStatus::Failed => Some("failed"),
        TaskStatus::Cancelled => Some("cancelled"),
        TaskStatus::Skipped => Some("skipped"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_names_counters_as_the_interface_does() {
        let metrics = Metrics::new();
        metrics.submitted(3);
        metrics.refused("NO_LEADER");
        metrics.synced(Duration::from_micros(300));
        let reading = Reading {
            term: 7,
            is_leader: true,
            queues: vec![("mail".to_owned(), 12)],
            oldest: vec![("mail".to_owned(), 601)],
            waiting: [("no_free_slot", 12)].into(),
            successes: vec![("backup".to_owned(), 1_767_603_600)],
            ..Reading::default()
        };
        let page = metrics.page(reading);
        for line in [
            "dtask_build_info{version=",
            "dtask_tasks_submitted_total 3",
            "dtask_refused_total{reason=\"NO_LEADER\"} 1",
            "dtask_raft_term 7",
            "dtask_raft_is_leader 1",
            "dtask_log_fsync_seconds_count 1",
            "dtask_queue_depth{queue=\"mail\"} 12",
            "dtask_queue_oldest_age_seconds{queue=\"mail\"} 601",
            "dtask_runs_waiting{reason=\"no_free_slot\"} 12",
            "dtask_schedule_last_success_timestamp_seconds{task=\"backup\"} 1767603600",
            "dtask_invariant_violations_total 0",
        ] {
            assert!(page.contains(line), "{line} is missing in\n{page}");
        }
        assert!(page.ends_with("# EOF\n"));
    }
}
