//! Generates the load: single submits or batches, in a closed loop or at a fixed rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use dtask_client::net::Channel;
use dtask_core::limits;
use dtask_proto::v1::ListExecutionsRequest;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::BenchConfig;
use crate::leader::LeaderConnection;
use crate::percentiles::Percentiles;
use crate::submit::Submitter;
use crate::workload::{Workload, micros};

/// Tasks whose start latency is looked up afterwards.
const SAMPLES: u64 = 500;

/// The results of one client, or of all together.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) accepted: u64,
    /// The tasks for which the cluster could not tell whether it had accepted them.
    pub(super) unknown: u64,
    /// The microseconds from each request to its response.
    pub(super) submit_us: Histogram<u64>,
    /// The ids of the sampled tasks, and when they were submitted or, with `due_in`, were due.
    samples: Vec<(String, SystemTime)>,
}

/// The state that all clients share.
struct Generator {
    config: BenchConfig,
    workload: Workload,
    submitter: Submitter,
    begin: Instant,
    /// The instant at which all tasks are due.
    due: Option<SystemTime>,
    /// The number of the next task to submit.
    next: AtomicU64,
    /// The number of the first task that may be sampled.
    sample_from: u64,
}

pub(super) async fn submit(
    config: &BenchConfig,
    submitter: &Submitter,
    has_history: bool,
) -> Result<Load> {
    // Without a history database, only the latest finished tasks can be looked up.
    let readable = if has_history { config.tasks } else { limits::FINISHED_KEPT / 2 };
    let due = config.due_in.map(|wait| SystemTime::now() + wait);
    let generator = Arc::new(Generator {
        config: config.clone(),
        workload: Workload::new(config, due)?,
        submitter: submitter.clone(),
        begin: Instant::now(),
        due,
        next: AtomicU64::new(0),
        sample_from: config.tasks.saturating_sub(readable),
    });
    let mut clients: JoinSet<_> =
        (0..config.clients).map(|client| generator.clone().run_client(client)).collect();
    let mut load = Load::new()?;
    while let Some(results) = clients.join_next().await {
        let results = results??;
        load.accepted += results.accepted;
        load.unknown += results.unknown;
        load.submit_us.add(&results.submit_us)?;
        load.samples.extend(results.samples);
    }
    ensure!(
        due.is_none_or(|due| SystemTime::now() < due),
        "submitting took {:.1?}, so some tasks were due before all were accepted; pass a longer \
         --due-in",
        generator.begin.elapsed()
    );
    Ok(load)
}

impl Load {
    fn new() -> Result<Self> {
        Ok(Self { accepted: 0, unknown: 0, submit_us: histogram()?, samples: Vec::new() })
    }
}

impl Generator {
    async fn run_client(self: Arc<Self>, client: usize) -> Result<Load> {
        let BenchConfig { tasks, batch, rate, .. } = self.config;
        // Multiples of 2 or 5 would favor the first task of batches of 10, 100 or 1,000.
        let odd = ((tasks - self.sample_from) / SAMPLES) | 1;
        let sample_every = if odd.is_multiple_of(5) { odd + 2 } else { odd };
        let mut load = Load::new()?;
        loop {
            let first = self.next.fetch_add(batch as u64, Ordering::Relaxed);
            if first >= tasks {
                return Ok(load);
            }
            if let Some(rate) = rate {
                let due = self.begin + Duration::from_micros(first * 1_000_000 / rate.max(1));
                tokio::time::sleep_until(due.into()).await;
            }
            let count = (tasks - first).min(batch as u64);
            let ids: Vec<_> = (0..count).map(|_| self.workload.new_id()).collect();
            let spec = |index: usize| self.workload.spec(first + index as u64, ids[index]);
            let (called, start) = (SystemTime::now(), Instant::now());
            let unknown = self.submitter.send(client, ids.len(), spec).await?;
            load.submit_us.saturating_record(start.elapsed().as_micros() as u64);
            load.accepted += count - unknown.len() as u64;
            load.unknown += unknown.len() as u64;
            let sampled = first.max(self.sample_from).next_multiple_of(sample_every) - first;
            if unknown.is_empty() {
                let sampled = ids.iter().skip(sampled as usize).step_by(sample_every as usize);
                load.samples.extend(sampled.map(|id| (id.to_string(), self.due.unwrap_or(called))));
            }
        }
    }
}

/// The time until the handlers of the sampled tasks started, read from their executions.
pub(super) async fn start_latency(
    leader: &mut LeaderConnection,
    load: &Load,
) -> Result<Option<Percentiles>> {
    let mut histogram = histogram()?;
    for (id, at) in &load.samples {
        let list = async |channel: Channel| {
            let request = ListExecutionsRequest {
                task_id: id.clone(),
                view: dtask_proto::v1::View::Brief.into(),
                ..Default::default()
            };
            TaskServiceClient::new(channel).list_executions(request).await
        };
        let executions = match leader.read(list).await? {
            // Without a history database, a task that finished early has been forgotten.
            Err(status) if status.code() == tonic::Code::NotFound => continue,
            listed => listed.with_context(|| format!("cannot read task {id}"))?.executions,
        };
        let started = executions.first().and_then(|execution| execution.started_at);
        if let Some(started) = started {
            histogram.saturating_record(u64::try_from(started - micros(*at)?).unwrap_or(0));
        }
    }
    Ok((!histogram.is_empty()).then(|| Percentiles::of(&histogram)))
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 600_000_000, 3)?)
}
