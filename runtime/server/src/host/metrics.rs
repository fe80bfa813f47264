//! The Prometheus metrics of a node (docs/reference/metrics.md).
//!
//! Outcomes, waiting times and running times come from the rows that the leader sends to the
//! history database, because every finished attempt appears there exactly once. The rows are
//! produced even without a database. The metrics by queue and type are instead counted as log
//! entries are applied (`pairs`).

mod format;
mod health;
mod names;
mod pairs;

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dtask_core::id::RunNumber;
use dtask_core::spec::ReasonCode;
use dtask_core::state::AttemptSample;
use dtask_core::state::outbox::{HistoryBatch, RunRow};
use dtask_core::state::view::{RunCause, TaskStatus};
use prometheus_client::encoding::{EncodeLabelSet, prometheus_text, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

pub use self::format::Format;
use self::health::Health;
pub use self::health::MemberHealth;
use self::pairs::{OUTCOMES, Pairs};
use dtask_client::api::Reason;

/// In seconds: fine from the heartbeat interval up to the election timeout.
const HEARTBEAT_GAP_BUCKETS: [f64; 12] =
    [0.11, 0.125, 0.15, 0.175, 0.2, 0.25, 0.3, 0.4, 0.5, 0.75, 1.0, 2.0];

/// The statuses with which a scheduled run can finish.
const FINAL_STATUSES: [TaskStatus; 4] =
    [TaskStatus::Succeeded, TaskStatus::Failed, TaskStatus::Cancelled, TaskStatus::Skipped];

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

/// The current values of the gauges, which are collected for each scrape.
#[derive(Clone, Debug, Default)]
pub struct GaugeValues {
    pub term: u64,
    pub is_leader: bool,
    pub applied_index: u64,
    /// The number of changes that the history database does not have yet.
    pub history_lag: u64,
    pub history_age: Duration,
    pub live_tasks: u64,
    pub live_tasks_max: u64,
    /// How far this node's clock is ahead of the voters' median, in milliseconds.
    pub clock_offset_ms: i64,
    /// Whether this node's state differs from the majority's.
    pub diverged: bool,
    /// The taken and free slots of connected workers. Only the leader knows them.
    pub slots: Option<(u64, u64)>,
    /// The number of ready runs in the longest queues. Empty on a follower, so that a sum over all
    /// nodes counts each run once.
    pub queues: Vec<(String, u64)>,
    /// The wait of the oldest ready run in seconds, for the queues where it is longest.
    pub oldest: Vec<(String, u64)>,
    /// The number of waiting runs, by wait reason.
    pub waiting: BTreeMap<&'static str, u64>,
    /// The Unix time of each schedule's last success.
    pub successes: Vec<(String, i64)>,
    /// The Unix time at which the next success of those schedules is due.
    pub due: Vec<(String, i64)>,
    pub has_leader: bool,
    /// Whether the history backlog blocks new tasks.
    pub history_full: bool,
    pub cluster_paused: bool,
    /// The members of the cluster. Empty on a follower.
    pub members: Vec<MemberHealth>,
    /// Namespaces that have reached their quota. Empty on a follower.
    pub full_namespaces: Vec<String>,
    /// The queues in `oldest` that are paused.
    pub paused_queues: Vec<String>,
}

/// The registry and all metrics of one node.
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
    heartbeat_gap_seconds: Histogram,
    leases_expired: Counter,
    fenced: Counter,
    violations: Counter,
    /// How many of the broken invariants of this process `violations` includes.
    broken_invariants: AtomicU64,
    snapshot_bytes: Gauge,
    term: Gauge,
    is_leader: Gauge,
    applied_index: Gauge,
    history_lag: Gauge,
    history_age: Gauge<f64, AtomicU64>,
    live_tasks: Gauge,
    live_tasks_max: Gauge,
    clock_offset: Gauge<f64, AtomicU64>,
    diverged: Gauge,
    worker_slots: Family<StateLabel, Gauge>,
    queue_depth: Family<QueueLabel, Gauge>,
    queue_oldest: Family<QueueLabel, Gauge>,
    waiting: Family<ReasonLabel, Gauge>,
    successes: Family<TaskLabel, Gauge>,
    pairs: Pairs,
    health: Health,
    /// The last change number that was counted, so that a retried batch counts only once.
    counted: AtomicU64,
}

impl Metrics {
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
            heartbeat_gap_seconds: Histogram::new(HEARTBEAT_GAP_BUCKETS),
            leases_expired: Counter::default(),
            fenced: Counter::default(),
            violations: Counter::default(),
            broken_invariants: AtomicU64::new(0),
            snapshot_bytes: Gauge::default(),
            term: Gauge::default(),
            is_leader: Gauge::default(),
            applied_index: Gauge::default(),
            history_lag: Gauge::default(),
            history_age: Gauge::default(),
            live_tasks: Gauge::default(),
            live_tasks_max: Gauge::default(),
            clock_offset: Gauge::default(),
            diverged: Gauge::default(),
            worker_slots: Family::default(),
            queue_depth: Family::default(),
            queue_oldest: Family::default(),
            waiting: Family::default(),
            successes: Family::default(),
            pairs: Pairs::default(),
            health: Health::default(),
            counted: AtomicU64::new(0),
        };
        metrics.register();
        // Prometheus sees a counter's first event as an increase only if it has scraped the zero.
        for outcome in OUTCOMES {
            metrics.attempts.get_or_create(&OutcomeLabel { outcome: outcome.name() }).inc_by(0);
        }
        for result in FINAL_STATUSES.into_iter().filter_map(fire_result) {
            metrics.fires.get_or_create(&ResultLabel { result }).inc_by(0);
        }
        for reason in Reason::ALL {
            let reason = reason.word().to_owned();
            metrics.refused.get_or_create(&ReasonLabel { reason }).inc_by(0);
        }
        metrics
    }

    /// Sets the directory whose disk space is reported.
    pub fn watch_disk(&self, data_directory: &Path) {
        self.health.data_directory.get_or_init(|| data_directory.to_owned());
    }

    /// Counts the attempts that started or finished in one turn.
    pub fn sampled(&self, samples: &[AttemptSample]) {
        self.pairs.record(Instant::now(), samples);
    }

    pub fn submitted(&self, tasks: u64) {
        self.submitted.inc_by(tasks);
    }

    pub fn refused(&self, reason: &str) {
        self.refused.get_or_create(&ReasonLabel { reason: reason.to_owned() }).inc();
    }

    /// Records the time from a submit's arrival to its commit.
    pub fn committed(&self, took: Duration) {
        self.commit_seconds.observe(took.as_secs_f64());
    }

    /// Records the time that a log record took to become durable.
    pub fn synced(&self, took: Duration) {
        self.fsync_seconds.observe(took.as_secs_f64());
    }

    /// Records the time between two consecutive heartbeats to one peer.
    pub fn heartbeat_gap(&self, gap: Duration) {
        self.heartbeat_gap_seconds.observe(gap.as_secs_f64());
    }

    pub fn lease_expired(&self) {
        self.leases_expired.inc();
    }

    /// Counts a result that was rejected for its stale fencing token.
    pub fn fenced(&self) {
        self.fenced.inc();
    }

    pub fn violation(&self) {
        self.violations.inc();
    }

    pub fn snapshot(&self, bytes: u64) {
        self.snapshot_bytes.set(signed(bytes));
    }

    /// Counts the finished runs and attempts in a batch for the history database.
    pub fn count_history_batch(&self, batch: &HistoryBatch) {
        let counted = self.counted.fetch_max(batch.through, Ordering::Relaxed);
        let scheduled: Vec<&RunRow> =
            batch.runs.iter().filter(|row| row.view.cause == RunCause::Schedule).collect();
        for row in scheduled.iter().filter(|row| row.number > counted) {
            if let Some(result) = fire_result(row.view.status) {
                let is_closed = row.view.reason_code() == Some(ReasonCode::Closed);
                let result = if is_closed { ReasonCode::Closed.as_str() } else { result };
                self.fires.get_or_create(&ResultLabel { result }).inc();
            }
        }
        let scheduled: HashSet<(u64, RunNumber)> =
            scheduled.iter().map(|row| (row.incarnation, row.view.run)).collect();
        let repeated = batch.repeated_runs();
        for row in batch.attempts.iter().filter(|row| row.number > counted) {
            let view = &row.view;
            let Some(outcome) = view.outcome else { continue };
            let outcome = outcome.name();
            self.attempts.get_or_create(&OutcomeLabel { outcome }).inc();
            if view.attempt == 1 && !repeated.contains(&(row.incarnation, row.run)) {
                let wait = view.opened_at.since(view.scheduled_for).as_secs_f64();
                self.wait_seconds.observe(wait);
                if scheduled.contains(&(row.incarnation, row.run)) {
                    self.lateness_seconds.observe(wait);
                }
            }
            if let (Some(from), Some(to)) = (view.started_at, view.finished_at) {
                self.run_seconds.observe(to.since(from).as_secs_f64());
            }
        }
    }

    /// Returns the body of `/metrics`.
    pub fn render(&self, reading: GaugeValues, format: Format) -> String {
        // Hold the lock throughout, or a concurrent scrape could miss the series that are reset.
        let registry = self.registry.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let broken = super::invariants::total();
        self.violations.inc_by(broken - self.broken_invariants.swap(broken, Ordering::Relaxed));
        self.health.set(&reading);
        self.term.set(signed(reading.term));
        self.is_leader.set(i64::from(reading.is_leader));
        self.applied_index.set(signed(reading.applied_index));
        self.history_lag.set(signed(reading.history_lag));
        self.history_age.set(reading.history_age.as_secs_f64());
        self.live_tasks.set(signed(reading.live_tasks));
        self.live_tasks_max.set(signed(reading.live_tasks_max));
        // The value is below 2^53, so the conversion is exact.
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
        let _cannot_fail = match format {
            Format::OpenMetrics => text::encode(&mut page, &registry),
            Format::Classic => prometheus_text::encode(&mut page, &registry),
        };
        page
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

/// Returns the `result` label of a scheduled run, or `None` until the run has finished.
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
    fn metric_names_match_the_reference() {
        let metrics = Metrics::new();
        metrics.submitted(3);
        metrics.refused("NO_LEADER");
        metrics.synced(Duration::from_micros(300));
        let reading = GaugeValues {
            term: 7,
            is_leader: true,
            queues: vec![("mail".to_owned(), 12)],
            oldest: vec![("mail".to_owned(), 601)],
            waiting: [("no_free_slot", 12)].into(),
            successes: vec![("backup".to_owned(), 1_767_603_600)],
            ..GaugeValues::default()
        };
        let page = metrics.render(reading, Format::OpenMetrics);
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

        // This is not a test of its own, because the count belongs to the process.
        metrics.violation();
        for _ in 0..3 {
            crate::host::invariants::report(std::panic::Location::caller(), "this is a test");
        }
        for _ in 0..2 {
            let page = metrics.render(GaugeValues::default(), Format::OpenMetrics);
            assert!(page.contains("dtask_invariant_violations_total 4\n"), "{page}");
        }
    }

    #[test]
    fn counters_with_fixed_labels_start_at_zero_in_both_formats() {
        let metrics = Metrics::new();
        let samples = |format| -> Vec<String> {
            let page = metrics.render(GaugeValues::default(), format);
            // The formats order buckets and spell their bounds differently.
            let is_compared = |line: &&str| !line.starts_with('#') && !line.contains("_bucket{");
            // That count belongs to the process, and another test raises it meanwhile.
            let shared = "dtask_invariant_violations_total";
            let lines = page.lines().filter(is_compared);
            lines.map(|it| if it.starts_with(shared) { shared } else { it }.to_owned()).collect()
        };
        let classic = samples(Format::Classic);
        assert_eq!(classic, samples(Format::OpenMetrics));
        for line in [
            r#"dtask_attempts_total{outcome="timed_out"} 0"#,
            r#"dtask_schedule_fires_total{result="skipped"} 0"#,
            r#"dtask_refused_total{reason="QUEUE_FULL"} 0"#,
            r#"dtask_queue_wait_seconds_count{queue="__overflow__",type="__overflow__"} 0"#,
        ] {
            assert!(classic.iter().any(|it| it == line), "{line} is missing in {classic:#?}");
        }
    }
}
