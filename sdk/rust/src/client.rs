//! The client and its construction. Its operations are in the submodules.

mod bulk;
mod control;
mod events;
mod list;
mod logs;
mod queue;
mod read;
mod submit;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dtask_client::api::when;
use dtask_client::{ClientConfig, ClusterClient, Services};
use dtask_core::client::ResendPolicy;
use dtask_core::time::Timestamp;
#[cfg(feature = "testing")]
use dtask_server::serve::manual_clock::ManualClock;
use tonic::{Response, Status};

pub use self::bulk::{Action, BulkResult};
pub use self::events::{Change, Event};
pub use self::list::Filter;
pub use self::queue::{FinishedCounts, Limits, Queue, QueueCounts, WorkerInfo};
pub use self::submit::Submitted;
use crate::accepted::Accepted;
use crate::error::Error;
use crate::middleware::submit::SubmitLayer;
use crate::middleware::{NextSubmit, Submission};
use crate::runtime::BackgroundRuntime;
use crate::submit_stream::SubmitStream;
use crate::target::Target;
use crate::{Outcome, Task};

/// A client for submitting and managing tasks in a DTask cluster.
///
/// Clones share their connections. A background thread drives them, so you can use a client on any
/// executor.
///
/// Each request looks for a leader for up to 30 seconds. If a
/// response is lost, the client repeats the request in a way that the cluster applies only once.
/// Any request can fail with `UNREACHABLE` or an authentication error, and a request that changes
/// something can fail with `OUTCOME_UNKNOWN`; see [`Error::reason`].
#[derive(Clone, Debug)]
pub struct Client {
    /// `AssertUnwindSafe`, here and below, keeps `Client` unwind safe.
    pub(crate) cluster: Arc<AssertUnwindSafe<ClusterClient>>,
    runtime: BackgroundRuntime,
    submits: Arc<SubmitStream>,
    /// The test kit's simulated clock, which replaces the system clock.
    #[cfg(feature = "testing")]
    pub(crate) calendar: Option<ManualClock>,
    /// The test kit's replacement of the cluster.
    #[cfg(feature = "testing")]
    pub(crate) offline: Option<Arc<crate::testing::Backend>>,
    /// The default hooks, as the names of their fields and their task types.
    hooks: Arc<BTreeMap<&'static str, &'static str>>,
    /// Ordered from outermost to innermost.
    pub(crate) middleware: Arc<AssertUnwindSafe<Vec<SubmitLayer>>>,
}

impl Client {
    /// Creates a client that is configured by environment variables.
    ///
    /// The node addresses come from `DTASK_SERVER`, or else from the access file in `DTASK_ACCESS`.
    /// The default is `127.0.0.1:7100`, where `dtask dev` listens. `DTASK_NAMESPACE` selects the
    /// namespace. The client connects on its first request.
    ///
    /// # Errors
    /// The same as for [`Client::new`].
    pub fn from_env() -> Result<Self, Error> {
        Self::new(Vec::<String>::new())
    }

    /// Creates a client for the scheduler nodes at the given gRPC addresses (`host:port`).
    ///
    /// An empty list selects the addresses as [`Client::from_env`] does. If `DTASK_ACCESS` is set,
    /// the client authenticates with the token in that access file.
    ///
    /// # Errors
    /// - `SETUP` if the access file is unreadable or invalid, or the background thread cannot start.
    /// - `FIELD_INVALID` if `DTASK_NAMESPACE` is not a valid name.
    pub fn new(servers: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::builder().servers(servers).build()
    }

    /// Returns a builder for a client with its own access file or namespace.
    ///
    /// ```no_run
    /// let shop = dtask::Client::builder().access_file("shop.access").namespace("shop").build()?;
    /// # Ok::<(), dtask::Error>(())
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder(Target::default())
    }

    pub(crate) fn with_config(servers: &[String], config: ClientConfig) -> Result<Self, Error> {
        let runtime = BackgroundRuntime::get().map_err(Error::setup)?;
        let cluster = Arc::new(AssertUnwindSafe(ClusterClient::new(servers, config)));
        Ok(Self {
            cluster,
            runtime,
            submits: Arc::default(),
            #[cfg(feature = "testing")]
            calendar: None,
            #[cfg(feature = "testing")]
            offline: None,
            hooks: Arc::default(),
            middleware: Arc::default(),
        })
    }

    /// Adds middleware that wraps each [`Client::submit`] and [`Client::submit_many`]. The first
    /// one added is outermost. Existing clones of the client are not affected.
    ///
    /// The middleware can change the tasks before it calls [`NextSubmit::run`], or return
    /// [`Error::rejected`] instead. It runs once even if the request has to be resent, and does not
    /// run for [`Client::schedule`].
    ///
    /// ```
    /// let client = dtask::Client::from_env()?.middleware(async |mut submission, next| {
    ///     for task in submission.tasks_mut() {
    ///         task.set_tag("service", "checkout");
    ///     }
    ///     next.run(submission).await
    /// });
    /// # Ok::<(), dtask::Error>(())
    /// ```
    #[must_use]
    pub fn middleware<F>(
        self,
        middleware: impl Fn(Submission, NextSubmit) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Vec<Accepted>, Error>> + Send + 'static,
    {
        let layers =
            self.middleware.iter().cloned().chain([SubmitLayer::new(middleware)]).collect();
        Self { middleware: Arc::new(AssertUnwindSafe(layers)), ..self }
    }

    /// Sets the default of [`Call::on_finish`](crate::Call::on_finish) for the tasks that this client
    /// submits or schedules. Existing clones are not affected. To opt a task out, give it
    /// `option("on_finish", "")`.
    #[must_use]
    pub fn on_finish<H>(mut self, hook: Task<Outcome, H>) -> Self {
        Arc::make_mut(&mut self.hooks).insert("on_finish", hook.name);
        self
    }

    /// Like [`Client::on_finish`], for [`Call::on_failure`](crate::Call::on_failure).
    #[must_use]
    pub fn on_failure<H>(mut self, hook: Task<Outcome, H>) -> Self {
        Arc::make_mut(&mut self.hooks).insert("on_failure", hook.name);
        self
    }

    /// Sends a request, and resends it as far as `repeat` allows.
    pub(crate) async fn call<T: Send, F>(
        &self,
        repeat: ResendPolicy,
        request: impl Fn(Services) -> F + Sync,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        self.call_with_wait(Duration::ZERO, repeat, request).await
    }

    /// Like [`Client::call`], for a request that the node may hold for `wait`.
    async fn call_with_wait<T: Send, F>(
        &self,
        wait: Duration,
        repeat: ResendPolicy,
        request: impl Fn(Services) -> F + Sync,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        #[cfg(feature = "testing")]
        if self.offline.is_some() {
            return Err(Error::setup("this request needs a scheduler; use `testing::Scheduler`"));
        }
        self.runtime.run(self.cluster.call(wait, repeat, request)).await.map_err(Error::request)
    }

    /// Handles the status that ended a stream. Succeeds if the caller should open the stream again.
    async fn stream_failed(&self, status: &Status) -> Result<(), Error> {
        self.runtime.run(self.cluster.stream_failed(status)).await.map_err(Error::request)
    }

    pub(crate) fn now(&self) -> Timestamp {
        #[cfg(feature = "testing")]
        if let Some(calendar) = &self.calendar {
            return calendar.now();
        }
        when::now()
    }
}

/// A builder for a [`Client`]. Settings that you do not make come from the environment, as for
/// [`Client::from_env`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until you call `build`"]
pub struct ClientBuilder(Target);

impl ClientBuilder {
    /// Sets the gRPC addresses (`host:port`) of the scheduler nodes. The default is `DTASK_SERVER`,
    /// or else the addresses in the access file.
    pub fn servers(self, servers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self(Target { servers: servers.into_iter().map(Into::into).collect(), ..self.0 })
    }

    /// Sets the access file, which `dtask token create` writes. The default is `DTASK_ACCESS`.
    pub fn access_file(self, path: impl Into<PathBuf>) -> Self {
        Self(Target { access_file: Some(path.into()), ..self.0 })
    }

    /// Sets the namespace, or selects none if `name` is empty. The default is `DTASK_NAMESPACE`.
    pub fn namespace(self, name: &str) -> Self {
        Self(Target { namespace: Some(name.to_owned()), ..self.0 })
    }

    /// Reads the access file and creates the client, which connects on its first request.
    ///
    /// # Errors
    /// The same as for [`Client::new`].
    pub fn build(self) -> Result<Client, Error> {
        let (servers, config) = self.0.resolve()?;
        Client::with_config(&servers, config)
    }
}
