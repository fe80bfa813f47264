//! Runs typed handlers and their middleware on the worker of `dtask work`.

use std::any::{Any, type_name};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::platform::{self, KillTimer};
use dtask_core::limits;
use dtask_worker::{self, Handlers, WorkConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};

use crate::context::Resource;
use crate::flow::attempt::{DurableRunner, replay};
use crate::middleware::attempt::{AttemptLayer, ErasedHandler};
use crate::middleware::{NextAttempt, Output};
use crate::target::Target;
use crate::{Context, DurableTask, Error, Failure, Flow, Task, environment};

/// The default number of slots, as for `dtask work`.
const SLOTS: u32 = 16;
/// The default drain timeout, as for `dtask work`.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A worker, which receives tasks from the cluster and runs their handlers.
///
/// Each attempt runs as a tokio task on the runtime that runs the worker. Settings that you do not
/// make in code come from the same environment variables as for `dtask work`: `DTASK_SERVER`,
/// `DTASK_ACCESS`, `DTASK_NAME` (default: the host name), `DTASK_SLOTS`, `DTASK_QUEUE`,
/// `DTASK_LABEL`, `DTASK_LEASE` (default: 90 s) and `DTASK_DRAIN_TIMEOUT` (default: 30 s).
///
/// If a lease is about to expire and its handler cannot be dropped because it is blocking, **the
/// worker kills its own process**. This keeps two attempts of a run from overlapping.
#[derive(Debug)]
#[must_use = "a worker does nothing until you call `run` or `run_until`"]
pub struct Worker {
    handlers: Vec<(&'static str, ErasedHandler)>,
    /// The task types whose handlers are durable functions.
    durable: Vec<&'static str>,
    middleware: Vec<AttemptLayer>,
    resources: Vec<Resource>,
    /// Each attempt also holds the timer, because a blocking attempt can outlive a dropped worker.
    kill_timer: Arc<OnceLock<Arc<KillTimer>>>,
    target: Target,
    slots: Option<u32>,
    queues: Vec<String>,
    labels: Vec<String>,
}

impl Worker {
    /// Creates a worker without handlers. Add at least one with [`Worker::handle`].
    pub fn new() -> Self {
        Self {
            handlers: Vec::new(),
            durable: Vec::new(),
            middleware: Vec::new(),
            resources: Vec::new(),
            kill_timer: Arc::default(),
            target: Target::default(),
            slots: None,
            queues: Vec::new(),
            labels: Vec::new(),
        }
    }

    /// Registers `function` as the handler for a task type.
    ///
    /// A panic fails only the current attempt, which is retried. A payload that cannot be
    /// deserialized as a `P` is also retried, because another worker may be able to read it during
    /// a rolling deploy. If you register a type twice, [`Worker::run`] fails with `SETUP`.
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
        self.handlers.push((task.name, ErasedHandler::new(function)));
        self
    }

    /// Registers a durable function as the handler for a task type, like [`Worker::handle`].
    ///
    /// Middleware wraps each attempt. When the function waits, middleware sees a failure with a
    /// [`Failure::requested_delay`], and cannot replace it.
    pub fn handle_durable<P, R, F>(
        mut self,
        DurableTask(task): DurableTask<P, R>,
        function: impl Fn(P, Flow) -> F + Send + Sync + 'static,
    ) -> Self
    where
        P: DeserializeOwned + Send,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        let handler = ErasedHandler::new(move |payload, context| {
            let running = Flow::new(context).map(|flow| function(payload, flow));
            async { running?.await }
        });
        self.handlers.push((task.name, AttemptLayer::new(replay).wrap(handler)));
        self.durable.push(task.name);
        self
    }

    /// Shares a value with all attempts, which get it by its type from [`Context::resource`]. Use
    /// it for a connection pool or a client that a [step](Flow::step) needs, not for a run's data.
    ///
    /// # Panics
    /// If the worker already has a resource of this type.
    #[track_caller]
    pub fn resource<T: Any + Send + Sync>(mut self, value: T) -> Self {
        assert!(
            !self.resources.iter().any(|it| it.is::<T>()),
            "the worker has two resources of type `{}`; put them into one struct",
            type_name::<T>()
        );
        self.resources.push(Arc::new(value));
        self
    }

    /// Adds middleware that wraps each attempt of every handler. The first one added is outermost.
    ///
    /// The middleware calls [`NextAttempt::run`] to run the handler, and can inspect or replace the
    /// outcome. It sees a handler's panic as a [`Failure`]. If the worker drops a handler that does
    /// not stop in time, it also drops the middleware's future, so clean up in `Drop`.
    ///
    /// ```
    /// let worker = dtask::Worker::new().middleware(async |context, next| {
    ///     let outcome = next.run().await;
    ///     if let Err(failure) = &outcome {
    ///         eprintln!("{} of {:?}: {failure}", context.task_type(), context.tags());
    ///     }
    ///     outcome
    /// });
    /// ```
    pub fn middleware<F>(
        mut self,
        middleware: impl Fn(Context, NextAttempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Output, Failure>> + Send + 'static,
    {
        self.middleware.push(AttemptLayer::new(middleware));
        self
    }

    /// Sets the gRPC addresses (`host:port`) of the scheduler nodes. The default is the same as for
    /// [`Client::from_env`](crate::Client::from_env).
    pub fn servers(mut self, servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.target.servers = servers.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the access file, which `dtask token create` writes. The default is `DTASK_ACCESS`.
    pub fn access_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.target.access_file = Some(path.into());
        self
    }

    /// Sets the namespace, or selects none if `name` is empty. The default is `DTASK_NAMESPACE`.
    pub fn namespace(mut self, name: &str) -> Self {
        self.target.namespace = Some(name.to_owned());
        self
    }

    /// Sets the maximum number of concurrent attempts. The default is `DTASK_SLOTS`, or else 16.
    pub fn slots(self, count: u32) -> Self {
        Self { slots: Some(count), ..self }
    }

    /// Adds a queue to take tasks from. The default is `DTASK_QUEUE`, or else all queues.
    pub fn queue(mut self, name: &str) -> Self {
        self.queues.push(name.to_owned());
        self
    }

    /// Adds a label that tasks can select with their `require` and `prefer` fields. If you add
    /// none, the labels come from `DTASK_LABEL`.
    pub fn label(mut self, key: &str, value: &str) -> Self {
        self.labels.push(format!("{key}={value}"));
        self
    }

    /// Runs the worker until SIGTERM or Ctrl-C, and then drains it as [`Worker::run_until`] does.
    ///
    /// # Errors
    /// The same as for [`Worker::run_until`].
    pub async fn run(self) -> Result<(), Error> {
        let mut terminate = signal(SignalKind::terminate()).map_err(Error::setup)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::setup)?;
        let signalled = async {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        self.run_until(signalled).await
    }

    /// Runs the worker until `shutdown` resolves or `dtask worker drain` drains it.
    ///
    /// A draining worker accepts no new attempts. After `shutdown`, running attempts have
    /// `DTASK_DRAIN_TIMEOUT` (default: 30 s) to finish, and the rest are stopped and requeued
    /// without using up a retry. After `dtask worker drain`, there is no time limit.
    ///
    /// An unreachable cluster is not an error: the worker keeps reconnecting and logs through
    /// `tracing`.
    ///
    /// # Errors
    /// - `SETUP` or `FIELD_INVALID` if a setting is invalid.
    /// - `SETUP` if the worker has no handlers or the cluster rejects it.
    /// - `OUTCOME_UNKNOWN` if the worker stopped before a leader acknowledged all of its results.
    ///   Those tasks may run again.
    pub async fn run_until(mut self, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
        let (servers, client) = self.target.clone().resolve()?;
        self.slots = self.slots.or(environment::number("DTASK_SLOTS")?);
        for (list, name) in [(&mut self.queues, "DTASK_QUEUE"), (&mut self.labels, "DTASK_LABEL")] {
            if list.is_empty() {
                *list = environment::list(name);
            }
        }
        let timer = KillTimer::new()
            .map_err(|why| Error::setup(format!("cannot create the lease timer: {why}")))?;
        let timer = self.kill_timer.get_or_init(|| Arc::new(timer)).clone();
        let name = environment::text("DTASK_NAME").unwrap_or_else(host_name);
        let mut config = self.config(name, servers, client)?;
        config.lease = environment::duration("DTASK_LEASE")?.unwrap_or(config.lease);
        config.drain_timeout =
            environment::duration("DTASK_DRAIN_TIMEOUT")?.unwrap_or(DRAIN_TIMEOUT);
        config.handlers = config.handlers.alarm(move |at| timer.set(at));
        match dtask_worker::run(config, shutdown).await.map_err(Error::setup)?.unacknowledged {
            0 => Ok(()),
            count => Err(Error::new(
                "OUTCOME_UNKNOWN",
                format!(
                    "the worker stopped before a leader acknowledged {count} results; those tasks \
                     may run again"
                ),
            )),
        }
    }

    /// The handlers by task type, each inside all middleware.
    pub(crate) fn wrapped_handlers(&self) -> impl Iterator<Item = (&'static str, ErasedHandler)> {
        self.handlers.iter().cloned().map(|(kind, handler)| {
            let handler = self.middleware.iter().rfold(handler, |inner, layer| layer.wrap(inner));
            (kind, handler.with_resources(&self.resources))
        })
    }

    /// Builds the worker's configuration from the settings made in code, without reading the
    /// environment.
    pub(crate) fn config(
        self,
        name: String,
        servers: Vec<String>,
        client: ClientConfig,
    ) -> Result<WorkConfig, Error> {
        let mut handlers = Handlers::new();
        for (kind, handler) in self.wrapped_handlers() {
            let timer = self.kill_timer.clone();
            let untyped = move |context| {
                let (handler, timer) = (handler.clone(), timer.clone());
                async move {
                    let _armed = timer;
                    let outcome = handler.run(context).await;
                    outcome.map(|output| output.json).map_err(|failure| failure.error)
                }
            };
            let added = match self.durable.contains(&kind) {
                true => handlers.runner(kind, DurableRunner(untyped)),
                false => handlers.function(kind, move |handle| untyped(Context::new(handle))),
            };
            handlers = added.map_err(Error::setup)?;
        }
        if handlers.kinds().is_empty() {
            return Err(Error::setup("the worker has no handlers; register one with handle()"));
        }
        Ok(WorkConfig {
            name,
            instance: dtask_worker::random_instance(),
            servers,
            client,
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

fn host_name() -> String {
    platform::host_name().unwrap_or_else(|| "worker".to_owned())
}
