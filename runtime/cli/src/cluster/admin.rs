//! The `dtask queue` and `dtask worker` commands.

use std::time::Duration;

use clap::Subcommand;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_proto::json::duration;
use dtask_proto::v1;

use super::limit::LimitArgs;
use super::queue_counts::GetQueueArgs;
use crate::bulk::{self, ConfirmArgs};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::attempts::first_few;
use crate::show::out::{Printer, counted, table};
use crate::show::tables;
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
    /// List queues that are paused, have limits, or have unfinished runs
    ///
    /// READY counts the runs that are due and waiting to start, and WAITING those that are delayed,
    /// paused, or wait for a retry or for another task. RATE and PER KEY are limits set by
    /// `dtask queue limit`; an empty PER KEY means the default of 1. WORKERS lists the workers
    /// that can run the queue's tasks or, if there are none, those that only listen to the queue.
    #[command(after_help = "Examples:\n  dtask queue list")]
    List,
    /// Show how many runs of a queue are waiting, ready and running
    ///
    /// A waiting run is delayed or paused, or waits for a retry or for another task. A queue needs
    /// no creation, so an unused one shows zeros.
    #[command(after_help = "Examples:\n  dtask queue get mail\n  dtask queue get mail --finished")]
    Get(GetQueueArgs),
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
        dtask queue limit api --key-rate 10/1m --burst 5\n  dtask queue limit events --ordered\n  \
        dtask queue limit mail --rate none")]
    Limit(LimitArgs),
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
            Self::Get(args) => return args.run(client, out).await,
            Self::Pause { name, note } => {
                let request = v1::PauseQueueRequest { name: name.clone(), note: note.clone() };
                client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.queues.pause_queue(request.clone()).await
                    })
                    .await?
            }
            Self::Limit(limits) => return limits.run(client, out).await,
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
            .hint("check that the worker is responsive, or stop it with SIGTERM"));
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

fn queue_table(queues: &[v1::Queue]) -> String {
    let rows = queues.iter().map(|queue| {
        let paused = queue.paused.as_ref().map(tables::pause).unwrap_or_default();
        let running = match queue.concurrency {
            Some(most) => format!("{} of {most}", queue.running),
            None => queue.running.to_string(),
        };
        let rates = [
            queue.rate.clone(),
            queue.key_rate.as_ref().map(|rate| format!("{rate} per key")),
            queue.burst.map(|burst| format!("burst {burst}")),
        ];
        let rate = rates.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let per_key = match queue.per_key {
            Some(1) if !queue.ordered => String::new(),
            Some(most) => most.to_string(),
            None => "unlimited".to_owned(),
        } + if queue.ordered { ", ordered" } else { "" };
        let types = queue.types.iter().map(|of_type| match of_type.workers {
            Some(0) => format!("{} (no worker)", of_type.r#type),
            Some(_) | None => of_type.r#type.clone(),
        });
        let types = types.collect::<Vec<_>>().join(", ");
        // These runs are shown separately, because more workers would not start them.
        let ready = match queue.behind {
            0 => queue.ready.to_string(),
            behind => format!("{} (+{behind} blocked by their keys)", queue.ready),
        };
        let workers = match (queue.worker_count, first_few(&queue.other_workers)) {
            (Some(0), others) if others.is_empty() => "none".to_owned(),
            (Some(0), others) => format!("{others} (cannot run the waiting tasks)"),
            (Some(_), _) => first_few(&queue.workers),
            (None, others) => others,
        };
        let waiting = queue.waiting.map(|runs| runs.to_string()).unwrap_or_default();
        [queue.name.clone(), running, rate, per_key, ready, waiting, types, workers, paused]
    });
    let header =
        ["QUEUE", "RUNNING", "RATE", "PER KEY", "READY", "WAITING", "TYPES", "WORKERS", "PAUSED"];
    table(header, rows)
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
