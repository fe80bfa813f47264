//! The results of a benchmark, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::BenchConfig;
use crate::accounting::ResourceUsage;
use crate::load::Load;
use crate::monitor::LeaderObservations;
use crate::percentiles::Percentiles;

/// The results of one benchmark. The JSON keys are a public interface.
#[derive(Clone, Debug, Serialize)]
pub struct BenchResults {
    /// Tasks submitted and completed.
    pub tasks: u64,
    /// Tasks that were resent, and for which the cluster could not tell whether it had them.
    pub unknown_tasks: u64,
    /// The number of tasks in each request.
    pub batch: usize,
    /// The number of concurrent requests.
    pub clients: usize,
    /// The tasks were left waiting, so none was completed.
    #[serde(skip)]
    waiting: bool,
    pub submitted_per_s: f64,
    /// Tasks per second whose completion was committed.
    pub completed_per_s: f64,
    /// Tasks per second that were stored in the history database, if there is one.
    pub stored_per_s: Option<f64>,
    /// The time from a request to its response.
    pub submit_ms: Percentiles,
    /// The time from a request to the handler's start, by the wall clocks of client and worker.
    pub start_ms: Option<Percentiles>,
    /// An upper bound on the longest time between two Raft heartbeats under the load.
    pub heartbeat_gap_ms: f64,
    /// How often the leader changed under the load.
    pub leader_changes: u32,
    /// Microseconds of CPU time per task, by process (`--local` only).
    pub cpu_us_per_task: BTreeMap<String, f64>,
    /// Microseconds of CPU time per task, by node and thread name (`--local` only).
    pub thread_cpu_us_per_task: BTreeMap<String, BTreeMap<String, f64>>,
    /// Resident bytes per waiting task, by node (`--local --waiting` only).
    pub memory_bytes_per_task: BTreeMap<String, f64>,
    /// The cost on the database server (`--local` with PostgreSQL only).
    pub postgres: Option<PostgresResults>,
    pub idle_workers: Option<IdleWorkerResults>,
    /// The longest pause between task starts after the leader is killed (`--local` only).
    pub failover_gap_ms: Option<f64>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub struct PostgresResults {
    /// Absent if the server runs on another machine.
    pub cpu_us_per_task: Option<f64>,
    /// The growth of the history's tables and indexes.
    pub disk_bytes_per_task: f64,
    /// The growth of the write-ahead log, including that caused by other clients of the server.
    pub wal_bytes_per_task: f64,
}

/// The effect of `--idle-workers` connecting before the load and disconnecting after it.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct IdleWorkerResults {
    pub count: usize,
    pub connect_s: f64,
    pub connect_heartbeat_gap_ms: f64,
    pub disconnect_heartbeat_gap_ms: f64,
}

/// The time from the first submit to the end of each phase, and the leader's state in that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct PhaseTimes {
    pub(super) submitted: Duration,
    pub(super) completed: Duration,
    /// Absent without a history database.
    pub(super) stored: Option<Duration>,
    pub(super) leader: LeaderObservations,
}

pub(super) fn per_task(total: f64, tasks: u64) -> f64 {
    total / tasks.max(1) as f64
}

pub(super) fn micros_per_task(time: Duration, tasks: u64) -> f64 {
    per_task(time.as_micros() as f64, tasks)
}

impl BenchResults {
    pub(super) fn new(config: &BenchConfig, load: &Load, times: PhaseTimes) -> Self {
        let rate = |time: Duration| load.accepted as f64 / time.as_secs_f64();
        Self {
            tasks: load.accepted,
            unknown_tasks: load.unknown,
            batch: config.batch,
            clients: config.clients,
            waiting: config.waiting,
            submitted_per_s: rate(times.submitted),
            completed_per_s: rate(times.completed),
            stored_per_s: times.stored.map(rate),
            submit_ms: Percentiles::of(&load.submit_us),
            start_ms: None,
            heartbeat_gap_ms: times.leader.heartbeat_gap_ms(),
            leader_changes: times.leader.changes,
            cpu_us_per_task: BTreeMap::new(),
            thread_cpu_us_per_task: BTreeMap::new(),
            memory_bytes_per_task: BTreeMap::new(),
            postgres: None,
            idle_workers: None,
            failover_gap_ms: None,
        }
    }

    /// Adds the CPU time per task, in which the node named `leader` is labelled, and the memory per
    /// task if the tasks are `waiting`.
    pub(super) fn add_usage(&mut self, used: &ResourceUsage, leader: Option<&str>, waiting: bool) {
        let tasks = self.tasks;
        let label = |name: &str| match leader == Some(name) {
            true => format!("{name} (leader)"),
            false => name.to_owned(),
        };
        let processes = used.cpu.iter().map(|(name, time)| (&**name, *time));
        for (name, time) in processes.chain(used.database_cpu.map(|time| ("PostgreSQL", time))) {
            self.cpu_us_per_task.insert(label(name), micros_per_task(time, tasks));
        }
        for (node, threads) in &used.threads {
            let by_name = self.thread_cpu_us_per_task.entry(label(node)).or_default();
            for ((_, name), time) in threads {
                *by_name.entry(name.clone()).or_default() += micros_per_task(*time, tasks);
            }
        }
        if waiting {
            for (node, bytes) in &used.memory {
                self.memory_bytes_per_task.insert(node.clone(), per_task(*bytes as f64, tasks));
            }
        }
    }

    fn write_usage(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (process, micros) in &self.cpu_us_per_task {
            writeln!(f, "cpu        {micros:>9.2} µs per task, {process}")?;
            let threads = self.thread_cpu_us_per_task.get(process).into_iter().flatten();
            for (thread, micros) in threads.filter(|(_, micros)| **micros > 0.0) {
                writeln!(f, "  thread   {micros:>9.2} µs per task, {thread}")?;
            }
        }
        if !self.cpu_us_per_task.is_empty() {
            let sum: f64 = self.cpu_us_per_task.values().sum();
            writeln!(f, "cpu        {sum:>9.2} µs per task, total")?;
        }
        for (process, bytes) in &self.memory_bytes_per_task {
            writeln!(f, "memory     {bytes:>9.0} bytes per waiting task, {process}")?;
        }
        if let Some(postgres) = &self.postgres {
            let (disk, wal) = (postgres.disk_bytes_per_task, postgres.wal_bytes_per_task);
            writeln!(f, "disk       {disk:>9.0} bytes per task, PostgreSQL tables and indexes")?;
            writeln!(f, "wal        {wal:>9.0} bytes per task, PostgreSQL")?;
        }
        Ok(())
    }

    fn write_availability(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut gap = |millis: f64, when: &str| {
            writeln!(f, "heartbeat  {millis:>9.0} ms apart at most, {when}")
        };
        gap(self.heartbeat_gap_ms, "under the load")?;
        if let Some(idle) = &self.idle_workers {
            let (count, seconds) = (idle.count, idle.connect_s);
            let connecting = format!("while {count} workers connected in {seconds:.1} s");
            gap(idle.connect_heartbeat_gap_ms, &connecting)?;
            gap(idle.disconnect_heartbeat_gap_ms, "while they disconnected")?;
        }
        if self.leader_changes > 0 {
            writeln!(f, "elections  {:>9} under the load", self.leader_changes)?;
        }
        if self.unknown_tasks > 0 {
            writeln!(f, "unknown    {:>9} tasks may or may not have run", self.unknown_tasks)?;
        }
        if let Some(gap) = self.failover_gap_ms {
            writeln!(f, "failover   {gap:>9.0} ms without a task starting")?;
        }
        Ok(())
    }
}

impl fmt::Display for BenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} tasks, batch size {}, {} concurrent clients",
            self.tasks, self.batch, self.clients
        )?;
        writeln!(f, "submitted  {:>9.0} /s", self.submitted_per_s)?;
        if !self.waiting {
            writeln!(f, "completed  {:>9.0} /s", self.completed_per_s)?;
        }
        if let Some(stored) = self.stored_per_s {
            writeln!(f, "stored     {stored:>9.0} /s")?;
        }
        writeln!(f, "submit     {}", self.submit_ms)?;
        if let Some(start) = &self.start_ms {
            writeln!(f, "start      {start}")?;
        }
        self.write_usage(f)?;
        self.write_availability(f)
    }
}
