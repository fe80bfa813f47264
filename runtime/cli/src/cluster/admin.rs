//! The `dtask queue` and `dtask worker` commands.

use std::time::Duration;

use clap::Subcommand;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::spec::Rate;
use dtask_proto::json::duration;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::attempts::first_few;
use crate::show::out::{Printer, counted, table};
use crate::show::tables;
use crate::task::bulk::{self, ConfirmArgs};
use crate::task::filter::not_empty;

/// How long the node may hold a drain request while it waits for the worker to confirm.
const DRAIN_ACK_TIMEOUT: Duration = Duration::from_secs(10);
/// How often `dtask worker drain --wait` checks whether the worker has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `dtask worker …`
#[derive(Debug, Subcommand)]
pub(crate) enum WorkerCommand {
    /// List workers with their state, load, task types, queues and labels
    ///
    /// STATE is `connected`, `draining`, or `silent` for a worker that has lost its connection; a
    /// silent worker keeps its attempts until its lease expires. RUNNING shows used and total
    /// slots, and LAST SEEN is the time since the last heartbeat.
    #[command(after_help = "Examples:\n  dtask worker list\n  dtask worker list -o json")]
    List,
    /// Drain a worker: it takes no new attempts, finishes the running ones and exits
    ///
    /// The drain has no time limit. To put the worker back into service, start it again.
    #[command(after_help = "Examples:\n  dtask worker drain w1 --wait")]
    Drain {
        /// Worker name, as listed by `dtask worker list`
        name: String,
        /// Wait until the worker has exited
        #[arg(long)]
        wait: bool,
    },
}

/// `dtask queue …`
#[derive(Debug, Subcommand)]
pub(crate) enum QueueCommand {
    /// List queues that are paused, have limits, or have running or ready runs
    ///
    /// READY counts the runs that are due and waiting to start. RATE and PER KEY are limits set by
    /// `dtask queue limit`; an empty PER KEY means the default of 1. WORKERS lists the workers
    /// that can run the queue's tasks or, if there are none, those that only listen to the queue.
    #[command(after_help = "Examples:\n  dtask queue list")]
    List,
    /// Pause a queue: no new attempt starts, and running attempts continue
    #[command(after_help = "Examples:\n  dtask queue pause mail --note 'the relay is down'")]
    Pause {
        /// Queue name
        name: String,
        /// Reason for the pause, shown by `dtask queue list`
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        note: String,
    },
    /// Set a queue's concurrency, rate and per-key limits
    ///
    /// Limits apply across all workers. A limit that you do not specify keeps its current value.
    #[command(after_help = "Examples:\n  dtask queue limit reports --concurrency 5\n  \
        dtask queue limit mail --rate 100/1m\n  dtask queue limit imports --per-key 2\n  \
        dtask queue limit mail --rate none")]
    Limit {
        /// Queue name
        name: String,
        /// Maximum number of attempts running at once; `none` removes the limit
        #[arg(long, value_name = "N|none", value_parser = most)]
        concurrency: Option<LimitArg>,
        /// Maximum rate at which attempts start, such as 100/1m. Starts are spaced evenly and
        /// include retries; `none` removes the limit
        #[arg(long, value_name = "N/DURATION|none", value_parser = rate)]
        rate: Option<RateArg>,
        /// Maximum number of runs with the same concurrency key (a task's --key) running at once,
        /// initially 1; `none` removes the limit, and keys are still served round-robin
        #[arg(long, value_name = "N|none", value_parser = most)]
        per_key: Option<LimitArg>,
    },
    /// Cancel the one-off tasks that wait in a queue, and leave its schedules alone
    ///
    /// This includes delayed and paused tasks, and those that wait for a retry. Running tasks,
    /// schedules, and the runs and steps of schedules are not changed. `dtask task retry` runs a
    /// cancelled task after all.
    #[command(
        after_help = "Examples:\n  dtask queue purge mail --dry-run\n  dtask queue purge mail --yes"
    )]
    Purge {
        /// Queue name
        #[arg(value_parser = not_empty)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Resume a paused queue
    #[command(after_help = "Examples:\n  dtask queue resume mail")]
    Resume {
        /// Queue name
        name: String,
    },
}

/// The value of a limit option. `None` removes the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitArg(Option<u32>);

fn most(text: &str) -> Result<LimitArg, String> {
    match text {
        "none" => Ok(LimitArg(None)),
        "0" => Err("the minimum is 1; to stop a queue, run `dtask queue pause NAME`".into()),
        _ => match text.parse() {
            Ok(most) => Ok(LimitArg(Some(most))),
            Err(_) => Err("expected a number such as 5, or `none`".into()),
        },
    }
}

/// The value of `--rate`. `None` removes the limit.
#[derive(Clone, Debug)]
pub(crate) struct RateArg(Option<String>);

fn rate(text: &str) -> Result<RateArg, String> {
    if text == "none" {
        return Ok(RateArg(None));
    }
    match Rate::parse("rate", text) {
        Ok(rate) => Ok(RateArg(Some(rate.to_string()))),
        Err(wrong) => {
            Err(format!("{}; {}; pass `none` to remove the limit", wrong.detail, wrong.hint))
        }
    }
}

impl QueueCommand {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let queue = match self {
            Self::List => {
                let request = v1::ListQueuesRequest { stale: false };
                let listed = client
                    .call(ResendPolicy::Read, async |mut to| to.queues.list_queues(request).await)
                    .await?;
                return out.show(&listed, |listed| queue_table(&listed.queues));
            }
            Self::Pause { name, note } => {
                let request = v1::PauseQueueRequest { name: name.clone(), note: note.clone() };
                client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.queues.pause_queue(request.clone()).await
                    })
                    .await?
            }
            Self::Limit { name, concurrency, rate, per_key } => {
                let removed = [
                    ("concurrency", matches!(concurrency, Some(LimitArg(None)))),
                    ("rate", matches!(rate, Some(RateArg(None)))),
                    ("per_key", matches!(per_key, Some(LimitArg(None)))),
                ];
                let removed = removed.iter().filter(|(_, removed)| *removed);
                let request = v1::LimitQueueRequest {
                    key_rate: None,
                    burst: None,
                    ordered: None,
                    name: name.clone(),
                    concurrency: concurrency.and_then(|LimitArg(most)| most),
                    rate: rate.clone().and_then(|RateArg(rate)| rate),
                    per_key: per_key.and_then(|LimitArg(most)| most),
                    reset: removed.map(|(name, _)| (*name).to_owned()).collect(),
                };
                let queue = client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.queues.limit_queue(request.clone()).await
                    })
                    .await?;
                return out.show(&queue, describe_limits);
            }
            Self::Purge { name, confirm } => {
                return bulk::run(client, out, purge_request(name)?, *confirm).await;
            }
            Self::Resume { name } => {
                let request = v1::ResumeQueueRequest { name: name.clone() };
                client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.queues.resume_queue(request.clone()).await
                    })
                    .await?
            }
        };
        let name = format!("queue {}", queue.name);
        out.show(&queue, |queue| tables::pause_state(&name, queue.paused.as_ref()))
    }
}

fn purge_request(queue: &str) -> Result<v1::ActOnTasksRequest, Failure> {
    // As a filter, this would match every queue of a namespace.
    if namespace::wildcard_prefix(queue).is_some() {
        return Err(Failure::usage(format!("{queue} refers to a whole namespace, not to a queue"))
            .hint("specify a single queue"));
    }
    let filter = Some(v1::ListTasksRequest {
        queue: queue.to_owned(),
        status: vec![v1::TaskStatus::Pending.into()],
        one_off: true,
        ..v1::ListTasksRequest::default()
    });
    Ok(v1::ActOnTasksRequest { act: v1::Act::Cancel.into(), filter, ..Default::default() })
}

impl WorkerCommand {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::List => {
                let listed = workers(client).await?;
                out.show(&listed, |listed| worker_table(&listed.workers))
            }
            Self::Drain { name, wait } => drain(client, out, name, *wait).await,
        }
    }
}

async fn workers(client: &Client) -> Result<v1::ListWorkersResponse, Failure> {
    let request = v1::ListWorkersRequest {};
    client.call(ResendPolicy::Read, async |mut to| to.workers.list_workers(request).await).await
}

async fn drain(client: &Client, out: &Printer, name: &str, wait: bool) -> Result<(), Failure> {
    let request = v1::DrainWorkerRequest { name: name.to_owned() };
    let reply = client
        .call_with_wait(DRAIN_ACK_TIMEOUT, ResendPolicy::SameId, async |mut to| {
            to.workers.drain_worker(request.clone()).await
        })
        .await?;
    let unconfirmed = reply.workers.iter().filter(|worker| !worker.draining).count();
    if unconfirmed > 0 {
        let why =
            format!("worker {name} receives no new attempts, but has not confirmed the drain");
        return Err(Failure::new(code::REFUSED, why)
            .hint("the worker may run an older version than the nodes; stop it with SIGTERM"));
    }
    // Compare instances, because a worker may restart under the same name.
    let is_drained =
        |worker: &v1::Worker| reply.workers.iter().any(|it| it.instance == worker.instance);
    while wait && workers(client).await?.workers.iter().any(is_drained) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    out.show(&reply, |reply| {
        let running: u32 = reply.workers.iter().map(|worker| worker.running).sum();
        match (wait, running) {
            (true, _) => format!("worker {name} has exited"),
            (false, 0) => format!("worker {name} is idle and will exit"),
            (false, running) => {
                format!("worker {name} will exit after finishing {}", counted(running, "attempt"))
            }
        }
    })
}

fn describe_limits(queue: &v1::Queue) -> String {
    let limits = [
        queue.concurrency.map(|most| format!("concurrency limit {most}")),
        queue.rate.as_ref().map(|rate| format!("rate limit {rate}")),
        match queue.per_key {
            Some(1) => None,
            Some(most) => Some(format!("per-key limit {most}")),
            None => Some("no per-key limit (keys are served round-robin)".to_owned()),
        },
    ];
    let limits: Vec<_> = limits.into_iter().flatten().collect();
    if limits.is_empty() {
        return format!("queue {} has no concurrency or rate limit", queue.name);
    }
    format!("queue {}: {}; {} running now", queue.name, limits.join(", "), queue.running)
}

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
            None => "unlimited".to_owned(),
        };
        let types = queue.types.iter().map(|of_type| match of_type.workers {
            Some(0) => format!("{} (no worker)", of_type.r#type),
            Some(_) | None => of_type.r#type.clone(),
        });
        let types = types.collect::<Vec<_>>().join(", ");
        // These runs are shown separately, because more workers would not start them.
        let ready = match queue.behind {
            0 => queue.ready.to_string(),
            behind => format!("{} (+{behind} blocked by the per-key limit)", queue.ready),
        };
        let workers = match (queue.worker_count, first_few(&queue.other_workers)) {
            (Some(0), others) if others.is_empty() => "none".to_owned(),
            (Some(0), others) => format!("{others} (cannot run the waiting tasks)"),
            (Some(_), _) => first_few(&queue.workers),
            (None, others) => others,
        };
        [queue.name.clone(), running, rate, per_key, ready, types, workers, paused]
    });
    table(["QUEUE", "RUNNING", "RATE", "PER KEY", "READY", "TYPES", "WORKERS", "PAUSED"], rows)
}

fn worker_table(workers: &[v1::Worker]) -> String {
    let rows = workers.iter().map(|worker| {
        let state = match (worker.connected, worker.draining) {
            (false, _) => "silent",
            (true, _) if worker.unresponsive => "unresponsive",
            (true, true) => "draining",
            (true, false) => "connected",
        };
        let labels: Vec<_> = worker.labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
        [
            worker.name.clone(),
            state.to_owned(),
            match worker.used_slots > worker.running {
                true => {
                    format!("{}/{} ({} running)", worker.used_slots, worker.slots, worker.running)
                }
                false => format!("{}/{}", worker.running, worker.slots),
            },
            worker.types.join(","),
            if worker.queues.is_empty() { "all".to_owned() } else { worker.queues.join(",") },
            labels.join(","),
            duration::format(worker.silent),
        ]
    });
    table(["WORKER", "STATE", "SLOTS", "TYPES", "QUEUES", "LABELS", "LAST SEEN"], rows)
}
