//! `dtask queue …` and `dtask worker …`.

use std::time::Duration;

use clap::Subcommand;
use dtask_core::client::Repeat;
use dtask_core::spec::Rate;
use dtask_proto::json::duration;
use dtask_proto::v1;

use crate::calls::Calls;
use crate::fail::{Failure, code};
use crate::show::out::{Out, table};
use crate::show::tables;

/// How long the cluster may take until a worker has heard that it is to end.
const HEARD_MAX: Duration = Duration::from_secs(10);
/// How often it is looked whether a worker has ended.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// `dtask worker …`
#[derive(Debug, Subcommand)]
pub(crate) enum WorkerCommand {
    /// List the workers that the leader knows
    #[command(after_help = "Example:\n  dtask worker list -o json")]
    List,
    /// Let a worker finish what it runs and end; it gets nothing new
    #[command(
        after_help = "Example:\n  dtask worker drain w1 --wait\n\nStart the worker again to have it back."
    )]
    Drain {
        /// Its name
        name: String,
        /// Stay until it has ended
        #[arg(long)]
        wait: bool,
    },
}

/// `dtask queue …`
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List the queues that are paused or limited, or in which runs go or wait for a worker
    #[command(after_help = "Example:\n  dtask queue list")]
    List,
    /// Let a queue start nothing; what runs goes on
    #[command(after_help = "Example:\n  dtask queue pause mail --note 'the relay is down'")]
    Pause {
        /// Its name
        name: String,
        /// Why, for people
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Bound how many runs of a queue are at work at once, on all workers together, or start in a while
    #[command(
        after_help = "Examples:\n  dtask queue limit reports --concurrency 5\n  dtask queue limit mail --rate 100/1m"
    )]
    Limit {
        /// Its name
        name: String,
        /// How many at once; `none` lifts the limit
        #[arg(long, value_name = "N|none", value_parser = most)]
        concurrency: Option<Most>,
        /// How many may start in a while, evenly spread: 100/1m; `none` lifts the limit
        #[arg(long, value_name = "N/DURATION|none", value_parser = rate)]
        rate: Option<Often>,
        /// How many of one --key at once, 1 unless told; with `none` keys only take turns
        #[arg(long, value_name = "N|none", value_parser = most)]
        per_key: Option<Most>,
    },
    /// Let a paused queue go on
    #[command(after_help = "Example:\n  dtask queue resume mail")]
    Resume {
        /// Its name
        name: String,
    },
}

/// A bound, or none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Most(Option<u32>);

fn most(text: &str) -> Result<Most, String> {
    match text {
        "none" => Ok(Most(None)),
        "0" => Err("to let a queue start nothing, pause it: dtask queue pause NAME".into()),
        _ => match text.parse() {
            Ok(most) => Ok(Most(Some(most))),
            Err(_) => Err("write a number, such as 5, or none".into()),
        },
    }
}

/// A rate, or none.
#[derive(Clone, Debug)]
pub(crate) struct Often(Option<String>);

fn rate(text: &str) -> Result<Often, String> {
    if text == "none" {
        return Ok(Often(None));
    }
    match Rate::parse("rate", text) {
        Ok(rate) => Ok(Often(Some(rate.to_string()))),
        Err(wrong) => Err(format!("{}; {}, or none", wrong.detail, wrong.hint)),
    }
}

impl QueueCommand {
    /// Runs it.
    ///
    /// # Errors
    /// What the cluster refused.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        let queue = match self {
            Self::List => {
                let request = v1::ListQueuesRequest { stale: false };
                let listed = calls
                    .call(Repeat::Read, async |mut to| to.queues.list_queues(request).await)
                    .await?;
                return out.show(&listed, |listed| queue_table(&listed.queues));
            }
            Self::Pause { name, note } => {
                let request = v1::PauseQueueRequest { name: name.clone(), note: note.clone() };
                calls
                    .call(Repeat::SameId, async |mut to| {
                        to.queues.pause_queue(request.clone()).await
                    })
                    .await?
            }
            Self::Limit { name, concurrency, rate, per_key } => {
                let lifted = [
                    ("concurrency", matches!(concurrency, Some(Most(None)))),
                    ("rate", matches!(rate, Some(Often(None)))),
                    ("per_key", matches!(per_key, Some(Most(None)))),
                ];
                let lifted = lifted.iter().filter(|(_, lifted)| *lifted);
                let request = v1::LimitQueueRequest {
                    name: name.clone(),
                    concurrency: concurrency.and_then(|Most(most)| most),
                    rate: rate.clone().and_then(|Often(rate)| rate),
                    per_key: per_key.and_then(|Most(most)| most),
                    reset: lifted.map(|(name, _)| (*name).to_owned()).collect(),
                };
                let queue = calls
                    .call(Repeat::SameId, async |mut to| {
                        to.queues.limit_queue(request.clone()).await
                    })
                    .await?;
                return out.show(&queue, limited);
            }
            Self::Resume { name } => {
                let request = v1::ResumeQueueRequest { name: name.clone() };
                calls
                    .call(Repeat::SameId, async |mut to| {
                        to.queues.resume_queue(request.clone()).await
                    })
                    .await?
            }
        };
        let name = format!("queue {}", queue.name);
        out.show(&queue, |queue| tables::held(&name, queue.paused.as_ref()))
    }
}

impl WorkerCommand {
    /// Runs it.
    ///
    /// # Errors
    /// What the cluster refused.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        match self {
            Self::List => {
                let listed = workers(calls).await?;
                out.show(&listed, |listed| worker_table(&listed.workers))
            }
            Self::Drain { name, wait } => drain(calls, out, name, *wait).await,
        }
    }
}

async fn workers(calls: &Calls) -> Result<v1::ListWorkersResponse, Failure> {
    let request = v1::ListWorkersRequest {};
    calls.call(Repeat::Read, async |mut to| to.workers.list_workers(request).await).await
}

async fn drain(calls: &Calls, out: &Out, name: &str, wait: bool) -> Result<(), Failure> {
    let request = v1::DrainWorkerRequest { name: name.to_owned() };
    let told = calls
        .call_that_waits(HEARD_MAX, Repeat::SameId, async |mut to| {
            to.workers.drain_worker(request.clone()).await
        })
        .await?;
    let deaf = told.workers.iter().filter(|worker| !worker.draining).count();
    if deaf > 0 {
        let why = format!("{name} gets nothing new, but does not say that it will end");
        return Err(Failure::new(code::REFUSED, why)
            .hint("is its program older than the schedulers'? Stop it by a signal"));
    }
    // Who starts again under the same name is another one.
    let is_told =
        |worker: &v1::Worker| told.workers.iter().any(|it| it.instance == worker.instance);
    while wait && workers(calls).await?.workers.iter().any(is_told) {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    out.show(&told, |told| {
        let running: u32 = told.workers.iter().map(|worker| worker.running).sum();
        match (wait, running) {
            (true, _) => format!("{name} has ended"),
            (false, 0) => format!("{name} ends"),
            (false, 1) => format!("{name} finishes 1 run and ends"),
            (false, running) => format!("{name} finishes {running} runs and ends"),
        }
    })
}

/// What a queue lets start.
fn limited(queue: &v1::Queue) -> String {
    let limits = [
        queue.concurrency.map(|most| format!("runs at most {most} at once")),
        queue.rate.as_ref().map(|rate| format!("starts at most {rate}")),
        match queue.per_key {
            Some(1) => None,
            Some(most) => Some(format!("runs at most {most} of a key at once")),
            None => Some("lets keys only take turns".to_owned()),
        },
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return format!("queue {} has no limit", queue.name);
    }
    format!("queue {} {}; {} run now", queue.name, limits.join(" and "), queue.running)
}

/// Queues.
fn queue_table(queues: &[v1::Queue]) -> String {
    let rows = queues.iter().map(|queue| {
        let paused = queue.paused.as_ref().map(tables::pause).unwrap_or_default();
        let running = match queue.concurrency {
            Some(most) => format!("{} of {most}", queue.running),
            None => queue.running.to_string(),
        };
        let rate = queue.rate.clone().unwrap_or_default();
        let per_key = match queue.per_key {
            Some(1) => String::new(),
            Some(most) => most.to_string(),
            None => "any".to_owned(),
        };
        let types = queue.types.iter().map(|of_type| match of_type.workers {
            Some(0) => format!("{} (no worker)", of_type.r#type),
            Some(_) | None => of_type.r#type.clone(),
        });
        let types = types.collect::<Vec<_>>().join(", ");
        // No worker would help these.
        let ready = match queue.behind {
            0 => queue.ready.to_string(),
            behind => format!("{} and {behind} behind their keys", queue.ready),
        };
        [queue.name.clone(), running, rate, per_key, ready, types, paused]
    });
    table(["QUEUE", "RUNNING", "RATE", "PER KEY", "READY", "TYPES", "PAUSED"], rows)
}

/// Workers.
fn worker_table(workers: &[v1::Worker]) -> String {
    let rows = workers.iter().map(|worker| {
        let state = match (worker.connected, worker.draining) {
            (false, _) => "silent",
            (true, true) => "draining",
            (true, false) => "connected",
        };
        let labels: Vec<_> = worker.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        [
            worker.name.clone(),
            state.to_owned(),
            format!("{}/{}", worker.running, worker.slots),
            worker.types.join(","),
            if worker.queues.is_empty() { "all".to_owned() } else { worker.queues.join(",") },
            labels.join(","),
            duration::format(worker.silent),
        ]
    });
    table(["WORKER", "STATE", "RUNNING", "TYPES", "QUEUES", "LABELS", "SILENT"], rows)
}
