//! Generates the load: single submits or batches, in a closed loop or at a fixed rate.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use dtask_client::net::{Channel, ClientConfig};
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_proto::v1::{ListExecutionsRequest, SubmitTaskRequest, SubmitTasksRequest, TaskSpec};
use hdrhistogram::Histogram;
use uuid::Uuid;

use super::percentiles::Percentiles;
use super::{BenchConfig, KIND, connect};

/// The connections that all clients share. A single one would be limited by its HTTP/2 task.
const CONNECTIONS: usize = 4;
/// Tasks whose start latency is looked up afterwards.
const SAMPLES: usize = 500;
/// Attempts at one request before the benchmark fails.
const TRIES_MAX: u32 = 100;

/// The combined results of all clients.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) accepted: u64,
    /// The microseconds from each request to its response.
    pub(crate) submit_us: Histogram<u64>,
    /// The ids and submit times of the sampled tasks.
    samples: Vec<(String, SystemTime)>,
}

struct ClientResults {
    accepted: u64,
    submit_us: Histogram<u64>,
    samples: Vec<(String, SystemTime)>,
}

pub(crate) async fn submit(config: &BenchConfig, leader: &str) -> Result<Load> {
    ensure!(config.clients > 0 && config.batch > 0, "--clients and --batch must be at least 1");
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS.min(config.clients) {
        channels.push(connect(&config.client, leader).await?);
    }
    let next = Arc::new(AtomicU64::new(0));
    let begin = Instant::now();
    let callers: Vec<_> = (0..config.clients)
        .map(|caller| {
            let client = TaskServiceClient::new(channels[caller % channels.len()].clone())
                .max_decoding_message_size(16 << 20);
            tokio::spawn(run_client(config.clone(), client, next.clone(), begin))
        })
        .collect();
    let mut load = Load { accepted: 0, submit_us: histogram()?, samples: Vec::new() };
    for caller in callers {
        let results = caller.await??;
        load.accepted += results.accepted;
        load.submit_us.add(&results.submit_us)?;
        load.samples.extend(results.samples);
    }
    Ok(load)
}

async fn run_client(
    config: BenchConfig,
    mut client: TaskServiceClient<Channel>,
    next: Arc<AtomicU64>,
    begin: Instant,
) -> Result<ClientResults> {
    let payload = Bytes::from(vec![b'x'; config.payload_bytes]);
    let at = config.waiting.then(in_an_hour).transpose()?;
    let sample_every = (config.tasks / SAMPLES as u64).max(1);
    let mut results = ClientResults { accepted: 0, submit_us: histogram()?, samples: Vec::new() };
    loop {
        let first = next.fetch_add(config.batch as u64, Ordering::Relaxed);
        if first >= config.tasks {
            return Ok(results);
        }
        if let Some(rate) = config.rate {
            let due = begin + Duration::from_micros(first * 1_000_000 / rate.max(1));
            tokio::time::sleep_until(due.into()).await;
        }
        let count = (config.tasks - first).min(config.batch as u64);
        let ids: Vec<_> = (0..count).map(|_| Uuid::now_v7()).collect();
        let sampled = (first..first + count).find(|n| n % sample_every == 0);
        let sample = sampled.map(|n| ids[(n - first) as usize].to_string());
        let (called, start) = (SystemTime::now(), Instant::now());
        send(&mut client, &ids, |id| spec(id, &payload, at)).await?;
        results.submit_us.saturating_record(start.elapsed().as_micros() as u64);
        results.accepted += count;
        results.samples.extend(sample.map(|id| (id, called)));
    }
}

/// Submits one batch, and retries with the same ids while the cluster is busy or unavailable.
async fn send(
    client: &mut TaskServiceClient<Channel>,
    ids: &[Uuid],
    spec: impl Fn(&Uuid) -> TaskSpec,
) -> Result<()> {
    for _ in 0..TRIES_MAX {
        let refused = if let [id] = ids {
            let request =
                SubmitTaskRequest { task: Some(Box::new(spec(id))), ..Default::default() };
            client.submit_task(request).await.err()
        } else {
            let request =
                SubmitTasksRequest { tasks: ids.iter().map(&spec).collect(), ..Default::default() };
            match client.submit_tasks(request).await {
                Ok(response) => {
                    let results = response.into_inner().results;
                    let error = results.into_iter().find_map(|result| result.error);
                    error.map(|e| tonic::Status::resource_exhausted(e.detail))
                }
                Err(status) => Some(status),
            }
        };
        match refused {
            None => return Ok(()),
            Some(status) => match status.code() {
                tonic::Code::ResourceExhausted | tonic::Code::Unavailable => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                _ => return Err(status).context("the cluster rejected a submit request"),
            },
        }
    }
    anyhow::bail!("the cluster rejected a submit request {TRIES_MAX} times in a row")
}

fn in_an_hour() -> Result<i64> {
    let due = SystemTime::now() + Duration::from_secs(3_600);
    Ok(i64::try_from(due.duration_since(SystemTime::UNIX_EPOCH)?.as_micros())?)
}

fn spec(id: &Uuid, payload: &Bytes, at: Option<i64>) -> TaskSpec {
    TaskSpec {
        at,
        id: id.to_string(),
        r#type: KIND.into(),
        payload: payload.clone(),
        ..TaskSpec::default()
    }
}

/// The time from submit to handler start of the sampled tasks, read from their executions.
pub(crate) async fn start_latency(
    config: &ClientConfig,
    leader: &str,
    load: &Load,
) -> Result<Option<Percentiles>> {
    let mut client = TaskServiceClient::new(connect(config, leader).await?);
    let mut histogram = histogram()?;
    for (id, at) in &load.samples {
        let request = ListExecutionsRequest {
            task_id: id.clone(),
            view: dtask_proto::v1::View::Brief.into(),
            ..Default::default()
        };
        let executions = client.list_executions(request).await?.into_inner().executions;
        let started = executions.first().and_then(|execution| execution.started_at);
        let submitted = at.duration_since(SystemTime::UNIX_EPOCH)?.as_micros() as i64;
        if let Some(started) = started {
            histogram.saturating_record(u64::try_from(started - submitted).unwrap_or(0));
        }
    }
    Ok((!histogram.is_empty()).then(|| Percentiles::of(&histogram)))
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 600_000_000, 3)?)
}
