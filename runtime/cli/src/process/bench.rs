//! The options of `dtask bench`. The load generator is in `dtask_bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use dtask_bench::{BenchConfig, LocalConfig};
use dtask_client::ClientConfig;
use dtask_core::spec::text::parse_duration_ms;

use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};

/// `dtask bench`
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  dtask bench --local 3 --tasks 100000 --clients 512
  dtask bench --local 3 --rate 2000 --duration 1s --history postgres://USER@HOST/EMPTY
  dtask bench --server 127.0.0.1:7101 --batch 1000 -o json

Without --local, the cluster needs a worker for the task type `bench`, unless you pass \
--waiting. Start one with `dtask work --noop bench`.")]
pub(crate) struct BenchArgs {
    /// Number of tasks to submit
    #[arg(
        long,
        value_name = "N",
        default_value_t = 100_000,
        value_parser = at_least_one,
        help_heading = "Load"
    )]
    tasks: u64,
    /// Number of concurrent submit requests
    #[arg(
        long,
        value_name = "C",
        default_value_t = 64,
        value_parser = clap::value_parser!(u32).range(1..=100_000),
        help_heading = "Load"
    )]
    clients: u32,
    /// Number of tasks per request
    #[arg(
        long,
        value_name = "B",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=10_000),
        help_heading = "Load"
    )]
    batch: u32,
    /// Tasks to submit per second (default: as fast as the cluster responds)
    #[arg(
        long,
        value_name = "R",
        value_parser = at_least_one,
        help_heading = "Load"
    )]
    rate: Option<u64>,
    /// Payload size of each task
    #[arg(
        long,
        value_name = "BYTES",
        default_value_t = 100,
        value_parser = clap::value_parser!(u32).range(0..=1_000_000),
        help_heading = "Load"
    )]
    payload_bytes: u32,
    /// Use random task ids instead of ids in time order
    #[arg(long, help_heading = "Load")]
    random_ids: bool,
    /// Number of queues to spread the tasks over
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = at_least_one,
        help_heading = "Load"
    )]
    queues: u64,
    /// Start and measure a temporary cluster of N nodes. The other options in this group apply only
    /// to that cluster
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=7),
        help_heading = "Local cluster"
    )]
    local: Option<u32>,
    /// Run the nodes from this `dtask` binary, to compare versions under the same load and workers
    #[arg(long, value_name = "FILE", requires = "local", help_heading = "Local cluster")]
    node_binary: Option<PathBuf>,
    /// Number of worker processes
    #[arg(
        long,
        value_name = "W",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=64),
        help_heading = "Local cluster"
    )]
    workers: u32,
    /// Slots per worker. Too few make the workers the bottleneck
    #[arg(
        long,
        value_name = "S",
        default_value_t = 4_000,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(dtask_core::limits::WORKER_SLOTS_MAX)),
        help_heading = "Local cluster"
    )]
    slots: u32,
    /// Number of additional workers with 1 slot each. They connect before the load and disconnect
    /// after it
    #[arg(long, value_name = "N", requires = "local", help_heading = "Local cluster")]
    idle_workers: Option<u32>,
    /// How long each task occupies its slot (default: it finishes immediately)
    #[arg(
        long,
        value_name = "DURATION",
        requires = "local",
        conflicts_with = "waiting",
        help_heading = "Local cluster"
    )]
    duration: Option<String>,
    /// Make the tasks require N different sets of labels, all of which the workers have
    #[arg(
        long,
        value_name = "N",
        value_parser = clap::value_parser!(u64).range(..=dtask_bench::LABEL_SETS_MAX),
        requires = "local",
        help_heading = "Local cluster"
    )]
    label_sets: Option<u64>,
    /// Keep N tasks waiting beside the load, each for a different label that no worker has
    #[arg(long, value_name = "N", requires = "local", help_heading = "Local cluster")]
    unmatched_label_sets: Option<u64>,
    /// Keep N queues waiting beside the load, each with a task that no worker handles
    #[arg(long, value_name = "N", requires = "local", help_heading = "Local cluster")]
    unserved_queues: Option<u64>,
    /// History database URL, or `none` (default: a temporary SQLite file)
    #[arg(
        long,
        value_name = "URL",
        requires = "local",
        conflicts_with = "history_file",
        help_heading = "Local cluster"
    )]
    history: Option<String>,
    /// File that contains the history database URL
    #[arg(long, value_name = "FILE", requires = "local", help_heading = "Local cluster")]
    history_file: Option<PathBuf>,
    /// Submit tasks that are due in 1 hour, so that none runs. With --local, report the memory used
    /// per task
    #[arg(long, conflicts_with = "failover", help_heading = "Load")]
    waiting: bool,
    /// Make all tasks due at the same instant, this long after the load begins (at most 1m), and
    /// measure their start from that instant
    #[arg(
        long,
        value_name = "DURATION",
        value_parser = at_most_a_minute,
        conflicts_with = "waiting",
        help_heading = "Load"
    )]
    due_in: Option<Duration>,
    /// Kill the leader at the end and measure how long no task starts (needs 3 or more nodes)
    #[arg(long, requires = "local", help_heading = "Local cluster")]
    failover: bool,
    /// Secure the cluster with TLS and authentication
    #[arg(long, requires = "local", help_heading = "Local cluster")]
    closed: bool,
}

impl BenchArgs {
    pub(crate) const fn is_local(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) async fn run(
        &self,
        servers: &[String],
        client: &ClientConfig,
        out: &Printer,
    ) -> Result<(), Failure> {
        let config = BenchConfig {
            servers: servers.to_vec(),
            client: client.clone(),
            tasks: self.tasks,
            clients: self.clients as usize,
            batch: self.batch as usize,
            rate: self.rate,
            payload_bytes: self.payload_bytes as usize,
            random_ids: self.random_ids,
            queues: self.queues,
            waiting: self.waiting,
            due_in: self.due_in,
            local: self.local.map(|nodes| self.local_config(nodes)).transpose()?,
        };
        super::note_if_unoptimized();
        let figures = dtask_bench::run(config, out::note)
            .await
            .map_err(|error| Failure::new(code::REFUSED, format!("{error:#}")))?;
        out.show(&figures, ToString::to_string)
    }

    fn local_config(&self, nodes: u32) -> Result<LocalConfig, Failure> {
        let millis = self.duration.as_ref().map(|text| parse_duration_ms("duration", text));
        let from_file = self.history_file.as_deref().map(super::serve::read_url).transpose()?;
        let history = from_file.or_else(|| self.history.clone());
        // The nodes would refuse an invalid URL too, but not as a usage error of this command.
        super::serve::history_option(None, history.as_deref())?;
        let config = LocalConfig {
            nodes: nodes as usize,
            node_binary: self.node_binary.clone(),
            history,
            closed: self.closed,
            workers: self.workers as usize,
            slots: self.slots,
            idle_workers: self.idle_workers.unwrap_or(0) as usize,
            duration: Duration::from_millis(millis.transpose()?.unwrap_or(0)),
            label_sets: self.label_sets.unwrap_or(0),
            unmatched_label_sets: self.unmatched_label_sets.unwrap_or(0),
            unserved_queues: self.unserved_queues.unwrap_or(0),
            failover: self.failover,
        };
        dtask_bench::check_options(&config).map_err(|error| Failure::usage(error.to_string()))?;
        Ok(config)
    }
}

fn at_least_one(text: &str) -> Result<u64, &'static str> {
    text.parse().ok().filter(|number| *number > 0).ok_or("expected a whole number of at least 1")
}

/// A longer wait would look like a stalled cluster to the benchmark.
fn at_most_a_minute(text: &str) -> Result<Duration, &'static str> {
    let millis = parse_duration_ms("due-in", text).ok().filter(|millis| *millis <= 60_000);
    millis.map(Duration::from_millis).ok_or("expected a duration of at most 1m, such as 10s")
}
