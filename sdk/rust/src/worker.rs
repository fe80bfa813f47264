//! Typed functions on the worker that `dtask work` is made of.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::limits;
use dtask_process::work::{self, HandlerError, Handlers, TaskError, TaskHandle, WorkConfig};
use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};

use crate::fuse::Fuse;
use crate::task::read;
use crate::{Context, Error, Failure, Task, environment};

/// As `dtask work`.
const SLOTS: u32 = 16;
/// As `dtask work`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs functions, each attempt as a task of the tokio runtime that it is run on.
///
/// What it is not told it takes from the variables of `dtask work`: `DTASK_SERVER`, `DTASK_ACCESS`,
/// `DTASK_NAME`, `DTASK_SLOTS`, `DTASK_QUEUE`, `DTASK_LABEL`, `DTASK_LEASE`, `DTASK_DRAIN_TIMEOUT`.
///
/// When a lease ends and its function cannot be dropped, **the process is killed**.
#[derive(Debug)]
#[must_use = "nothing runs before `run`"]
pub struct Worker {
    handlers: Result<Handlers, HandlerError>,
    /// Each attempt holds it too: one that blocks outlives a worker that is dropped.
    fuse: Arc<OnceLock<Arc<Fuse>>>,
    servers: Vec<String>,
    slots: Option<u32>,
    queues: Vec<String>,
    labels: Vec<String>,
}

impl Worker {
    /// One without functions.
    pub fn new() -> Self {
        Self {
            handlers: Ok(Handlers::new()),
            fuse: Arc::default(),
            servers: Vec::new(),
            slots: None,
            queues: Vec::new(),
            labels: Vec::new(),
        }
    }

    /// Runs tasks of this type by this function. A panic fails one attempt. So does a payload that
    /// is not a `P`, because during a rolling deploy another worker may be able to read it.
    pub fn handle<P, R, F>(
        mut self,
        task: Task<P, R>,
        function: impl Fn(P, Context) -> F + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned + Send,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        let (function, fuse) = (Arc::new(function), self.fuse.clone());
        let untyped = move |handle: TaskHandle| {
            let (function, fuse) = (function.clone(), fuse.clone());
            let attempt = async move {
                let _armed = fuse;
                let payload = read(&handle.assignment.payload)
                    .map_err(|error| TaskError::retry(unfit("payload", &error)))?;
                let result = function(payload, Context::new(handle)).await.map_err(|it| it.0)?;
                serde_json::to_vec(&result)
                    .map(Bytes::from)
                    .map_err(|error| TaskError::fatal(unfit("result", &error)))
            };
            let caught = AssertUnwindSafe(attempt).catch_unwind();
            async { caught.await.unwrap_or_else(|panic| Err(panicked(&*panic))) }
        };
        self.handlers = self.handlers.and_then(|all| all.function(task.name, untyped));
        self
    }

    /// Asks these nodes, `host:port`.
    pub fn servers(self, servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { servers: servers.into_iter().map(Into::into).collect(), ..self }
    }

    /// Runs so many attempts at once; 16 unless told.
    pub fn slots(self, count: u32) -> Self {
        Self { slots: Some(count), ..self }
    }

    /// Serves this queue, and others that are named so; all unless told.
    pub fn queue(mut self, name: &str) -> Self {
        self.queues.push(name.to_owned());
        self
    }

    /// Has this label.
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.labels.push(format!("{key}={value}"));
        self
    }

    /// Works until SIGTERM or Ctrl-C, then drains as [`Worker::run_until`] does.
    pub async fn run(self) -> Result<(), Error> {
        let mut terminate = signal(SignalKind::terminate()).map_err(Error::setup)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::setup)?;
        let asked = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        self.run_until(asked).await
    }

    /// Works until `shutdown` resolves, or the cluster dismisses it. It then takes nothing new, gives
    /// what runs 30 s, and hands the rest back at no retry's cost. A cluster that cannot be reached
    /// is no error: it goes on trying, and says so through `tracing`.
    pub async fn run_until(mut self, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
        self.servers = environment::enter(self.servers)?;
        self.slots = self.slots.or(environment::number("DTASK_SLOTS")?);
        for (list, name) in [(&mut self.queues, "DTASK_QUEUE"), (&mut self.labels, "DTASK_LABEL")] {
            if list.is_empty() {
                *list = environment::list(name);
            }
        }
        let fuse =
            Fuse::new().map_err(|why| Error::setup(format!("the timer of leases: {why}")))?;
        let fuse = self.fuse.get_or_init(|| Arc::new(fuse)).clone();
        let mut config = self.config(environment::text("DTASK_NAME").unwrap_or_else(host_name))?;
        config.lease = environment::duration("DTASK_LEASE")?.unwrap_or(config.lease);
        config.drain_timeout =
            environment::duration("DTASK_DRAIN_TIMEOUT")?.unwrap_or(DRAIN_TIMEOUT);
        config.handlers = config.handlers.alarm(move |at| fuse.set(at));
        match work::run(config, shutdown).await.map_err(Error::setup)?.unacknowledged {
            0 => Ok(()),
            count => Err(Error::new(
                "OUTCOME_UNKNOWN",
                format!("no leader acknowledged {count} results: their tasks may run again"),
            )),
        }
    }

    /// As it was told, without the environment.
    pub(crate) fn config(self, name: String) -> Result<WorkConfig, Error> {
        let handlers = self.handlers.map_err(Error::setup)?;
        if handlers.kinds().is_empty() {
            return Err(Error::setup("the worker has nothing to run: call handle() first"));
        }
        Ok(WorkConfig {
            name,
            instance: work::random_instance(),
            servers: self.servers,
            slots: self.slots.unwrap_or(SLOTS),
            queues: self.queues,
            labels: self.labels,
            drain_timeout: DRAIN_TIMEOUT,
            lease: limits::LEASE_TTL,
            handlers,
        })
    }
}

impl Default for Worker {
    fn default() -> Self {
        Self::new()
    }
}

fn unfit(what: &str, error: &serde_json::Error) -> String {
    format!("the {what} does not fit its type: {error}")
}

fn panicked(panic: &(dyn Any + Send)) -> TaskError {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("without a text");
    TaskError::retry(format!("the function panicked: {text}"))
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.split_whitespace().next().unwrap_or("worker").to_owned()
}
