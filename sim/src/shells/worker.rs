//! A simulated worker process: the real worker host with scripted handlers. The handlers take time,
//! fail, hang, ignore stop requests and write effects to an external store.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::{InstanceId, Token};
use dtask_core::limits;
use dtask_core::rng::Rng;
use dtask_worker::{self, HandlerError, Handlers, TaskError, TaskHandle, WorkConfig};

use super::cluster::{self, SimCluster};
use super::coverage;
use super::monitor::{Monitor, MonitorHandle};
use super::specs::KINDS;
use crate::check::Violation;
use crate::check::effects::RunKey;
use crate::world::config::{around, log_uniform};

/// How long a draining worker waits for its handlers.
const DRAIN: Duration = Duration::from_secs(2);
/// The longest time of [`Script::work_briefly`], in microseconds.
const BRIEF_WORK_MAX: u64 = 500_000;

/// Runs one incarnation of the worker at `place`, until it has drained or is refused.
pub async fn life(cluster: Arc<SimCluster>, place: usize) {
    let witness = cluster.monitor.clone();
    let number = {
        let mut books = witness.books();
        let worker = &mut books.workers[place];
        worker.starts += 1;
        worker.up = true;
        worker.starts
    };
    let draw = cluster.draw.clone();
    let mut rng = Rng::new(draw.seed).fork(&format!("worker {place}"));
    let spare = place >= draw.workers;
    let mut kinds: Vec<&str> = KINDS[..3].iter().copied().filter(|_| rng.chance(2, 3)).collect();
    if kinds.is_empty() || spare {
        kinds = KINDS.to_vec();
    }
    let slots = if spare { 64 } else { 1 + rng.below(draw.slots_max) as u32 };
    let mut rng = rng.fork(&format!("life {number}"));
    let instance = InstanceId(rng.next_u64() | 1);
    {
        let mut books = witness.books();
        books.instances.insert(instance, place);
        books.note(101 + place as u32, "starts", [u64::from(number), instance.0, 0]);
    }
    let script = Script { cluster: cluster.clone(), instance, rng: rng.fork("scripts") };
    let handlers = match script.handlers(&kinds) {
        Ok(handlers) => handlers,
        Err(error) => {
            return witness.books().record_verdict(Err(Violation::new("L7", error.to_string())));
        }
    };
    let mut stopping = cluster.stopping(draw.nodes + place);
    let config = WorkConfig {
        name: format!("w{}", place + 1),
        instance,
        servers: draw.node_places().map(|node| cluster::grpc(node).to_string()).collect(),
        client: Default::default(),
        slots,
        queues: Vec::new(),
        labels: Vec::new(),
        drain_timeout: DRAIN,
        lease: limits::LEASE_TTL_MIN,
        handlers,
    };
    let ended = dtask_worker::run(config, async move {
        if stopping.wait_for(|stop| *stop).await.is_err() {
            std::future::pending::<()>().await;
        }
    })
    .await;
    let mut books = witness.books();
    match ended {
        Ok(_) => books.seen.hit(coverage::WORKER_DRAINED),
        Err(error) => {
            books.record_verdict(Err(Violation::new("L6", format!("w{}: {error}", place + 1))))
        }
    }
    books.workers[place].up = false;
    books.note(101 + place as u32, "ends", [0, 0, 0]);
}

/// The scripted handler of one worker instance.
#[derive(Clone)]
pub(super) struct Script {
    cluster: Arc<SimCluster>,
    pub(super) instance: InstanceId,
    rng: Rng,
}

/// A guard that records the end of a running handler when it is dropped.
pub(super) struct RunningHandler {
    witness: MonitorHandle,
    key: RunKey,
    token: Token,
}

impl Drop for RunningHandler {
    fn drop(&mut self) {
        let mut books = self.witness.books();
        books.outside.ended(&self.key, self.token);
        books.note(100, "handler ends", [self.token.0, 0, 0]);
    }
}

impl Script {
    /// The handlers for these types of the common workload, and for the run's features.
    fn handlers(&self, kinds: &[&str]) -> Result<Handlers, HandlerError> {
        let mut handlers = Handlers::new();
        for kind in kinds {
            handlers = self.register(handlers, kind, Self::run)?;
        }
        let mut features = self.cluster.draw.features.iter();
        features.try_fold(handlers, |handlers, feature| feature.register(handlers, self))
    }

    /// Adds a handler that receives this script.
    pub(super) fn register<R: Future<Output = Result<Bytes, TaskError>> + Send + 'static>(
        &self,
        handlers: Handlers,
        kind: &str,
        handler: fn(Self, TaskHandle) -> R,
    ) -> Result<Handlers, HandlerError> {
        let script = self.clone();
        handlers.function(kind, move |handle| handler(script.clone(), handle))
    }

    pub(super) fn books(&self) -> MutexGuard<'_, Monitor> {
        self.cluster.monitor.books()
    }

    /// Checks and records the start of a handler, which runs until the guard is dropped.
    pub(super) fn begin(&self, assignment: &Assignment) -> RunningHandler {
        let (token, mut books) = (assignment.token, self.books());
        books.handler_starts(self.instance, assignment);
        books.note(100, "handler starts", [token.0, u64::from(assignment.attempt), 0]);
        let key = (assignment.task_id.clone(), assignment.run.0);
        RunningHandler { witness: self.cluster.monitor.clone(), key, token }
    }

    /// Does the `part` of an attempt that must succeed in the end. It never hangs, and any failure
    /// can be retried.
    pub(super) async fn work_briefly(
        &self,
        assignment: &Assignment,
        part: &str,
    ) -> Result<(), TaskError> {
        let mut rng = self.rng.fork(&format!("token {} {part}", assignment.token));
        let time = log_uniform(&mut rng, 1_000, BRIEF_WORK_MAX);
        tokio::time::sleep(Duration::from_micros(time)).await;
        let fails = !self.books().healed && rng.chance(1, 8);
        if fails { Err(TaskError::retry("scripted")) } else { Ok(()) }
    }

    /// The handler of the common workload. It returns its fencing token.
    pub(super) async fn run(self, mut handle: TaskHandle) -> Result<Bytes, TaskError> {
        let running = self.begin(&handle.assignment);
        let (token, key) = (running.token, &running.key);
        let witness = &self.cluster.monitor;
        let draw = &self.cluster.draw.worker;
        let healed = witness.books().healed;
        let mut rng = self.rng.fork(&format!("token {token}"));
        let most = if healed { 20_000 } else { draw.handler_max };
        let half = Duration::from_micros(log_uniform(&mut rng, 1_000, most.max(1_000)) / 2);
        let fails = !healed && rng.chance(draw.fail_permille, 1_000);
        let hangs = !healed && rng.chance(draw.hang_permille, 1_000);
        let deaf = rng.chance(1, 4);
        let grace = Duration::from_micros(1_000 + around(&mut rng, 300_000));
        let log = handle.clone();
        let work = async {
            log.log(format!("token {token}\n")).await;
            tokio::time::sleep(half).await;
            witness.books().outside.effect(key, token);
            if hangs {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(half).await;
        };
        let stopped = async {
            handle.stopped().await;
            if deaf {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(grace).await;
        };
        tokio::select! {
            biased;
            () = stopped => return Err(TaskError::retry("stopped")),
            () = work => {}
        }
        match fails {
            true if rng.chance(7, 8) => Err(TaskError::retry("scripted")),
            true => Err(TaskError::fatal("scripted")),
            false => Ok(token.0.to_string().into()),
        }
    }
}
