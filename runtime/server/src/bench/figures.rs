//! The results of a benchmark, as text and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::BenchConfig;
use super::load::Load;
use crate::bench::percentiles::Percentiles;

/// The results of one benchmark. The JSON keys are a public interface.
#[derive(Clone, Debug, Serialize)]
pub struct BenchResults {
    /// Tasks submitted and completed.
    pub tasks: u64,
    /// The number of tasks in each request.
    pub batch: usize,
    /// The number of concurrent requests.
    pub clients: usize,
    pub submitted_per_s: f64,
    /// Tasks per second whose completion was committed.
    pub completed_per_s: f64,
    /// Tasks per second that were stored in the history database.
    pub stored_per_s: f64,
    /// The time from a request to its response.
    pub submit_ms: Percentiles,
    /// The time from a request to the handler's start, by the wall clocks of client and worker.
    pub start_ms: Option<Percentiles>,
    /// Microseconds of CPU time per task, by process (`--local` only).
    pub cpu_us_per_task: BTreeMap<String, f64>,
    /// Resident bytes per waiting task, by node (`--local --waiting` only).
    pub memory_bytes_per_task: BTreeMap<String, f64>,
    /// The longest pause between task starts after the leader is killed (`--local` only).
    pub failover_gap_ms: Option<f64>,
}

impl BenchResults {
    pub(crate) fn new(
        config: &BenchConfig,
        load: &Load,
        submitted: Duration,
        completed: Duration,
        stored: Duration,
    ) -> Self {
        let rate = |time: Duration| load.accepted as f64 / time.as_secs_f64();
        Self {
            tasks: load.accepted,
            batch: config.batch,
            clients: config.clients,
            submitted_per_s: rate(submitted),
            completed_per_s: rate(completed),
            stored_per_s: rate(stored),
            submit_ms: Percentiles::of(&load.submit_us),
            start_ms: None,
            cpu_us_per_task: BTreeMap::new(),
            memory_bytes_per_task: BTreeMap::new(),
            failover_gap_ms: None,
        }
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
        if self.memory_bytes_per_task.is_empty() {
            writeln!(f, "completed  {:>9.0} /s", self.completed_per_s)?;
        }
        writeln!(f, "stored     {:>9.0} /s", self.stored_per_s)?;
        writeln!(f, "submit     {}", self.submit_ms)?;
        if let Some(start) = &self.start_ms {
            writeln!(f, "start      {start}")?;
        }
        for (process, micros) in &self.cpu_us_per_task {
            writeln!(f, "cpu        {micros:>9.2} µs per task, {process}")?;
        }
        if !self.cpu_us_per_task.is_empty() {
            let sum: f64 = self.cpu_us_per_task.values().sum();
            writeln!(f, "cpu        {sum:>9.2} µs per task, total")?;
        }
        for (process, bytes) in &self.memory_bytes_per_task {
            writeln!(f, "memory     {bytes:>9.0} bytes per waiting task, {process}")?;
        }
        if let Some(gap) = self.failover_gap_ms {
            writeln!(f, "failover   {gap:>9.0} ms without a task starting")?;
        }
        Ok(())
    }
}
