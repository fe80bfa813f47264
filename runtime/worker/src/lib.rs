//! `dtask work`: one worker process, also inside `dtask dev`.
//!
//! A thin shell around `dtask_core::worker`: it keeps a connection, runs handlers and hands
//! results back. Which attempt starts, stops or is reported how is decided there.
//!
//! As a library: register functions in [`Handlers`], then await [`run`].

mod alarm;
#[cfg_attr(not(feature = "builtin"), path = "no_builtin.rs")]
mod builtin;
mod function;
mod handlers;
mod host;
mod runner;
mod search;
mod session;
#[cfg(all(test, feature = "builtin"))]
mod tests;

use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::id::InstanceId;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

#[cfg(feature = "builtin")]
pub use builtin::{Requests, SecretPattern, Secrets, SecretsError, UrlPrefix, watchdog};
pub use function::{TaskError, TaskHandle};
pub use handlers::{HandlerError, Handlers};
pub use runner::{Begun, Control, Events, Log, Runner};

/// What a worker process is told.
#[derive(Debug)]
pub struct WorkConfig {
    /// Its name; executions show it.
    pub name: String,
    /// This life of the process: random and not zero (see [`random_instance`]).
    pub instance: InstanceId,
    /// gRPC `host:port` of the nodes to ask, at least one.
    pub servers: Vec<String>,
    /// The credentials and the namespace.
    pub client: ClientConfig,
    /// How many attempts it runs at once.
    pub slots: u32,
    /// Queues that it serves; empty means all.
    pub queues: Vec<String>,
    /// `k=v` labels.
    pub labels: Vec<String>,
    /// How long running attempts may take once `shutdown` has resolved; after that they are
    /// handed back without costing an attempt.
    pub drain_timeout: Duration,
    /// How long its leases last: its handlers outlive the schedulers' absence for four fifths of it,
    /// and if its machine vanishes, what it ran starts elsewhere after as long.
    pub lease: Duration,
    /// What it can run.
    pub handlers: Handlers,
}

/// How long handlers and their child processes have to exit. The lease limits both periods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grace {
    /// Time from a command's exit until the rest of its process group gets SIGTERM.
    pub child: Duration,
    /// Time from SIGTERM to SIGKILL.
    pub kill: Duration,
}

impl Grace {
    /// The shortest lease that lets a stopped handler use all of [`Grace::kill`]. The leader soon
    /// stops extending the lease of a stopped attempt, and a handler may run for 80% of its lease.
    pub fn lease_min(self) -> Duration {
        self.kill.saturating_add(self.kill / 4)
    }
}

impl Default for Grace {
    fn default() -> Self {
        Self { child: Duration::from_secs(10), kill: dtask_core::limits::STOP_GRACE }
    }
}

/// Why a worker's life ended against its will.
#[derive(Debug, thiserror::Error)]
pub enum WorkError {
    /// The options make no sense; the operator's move.
    #[error("{0}")]
    Config(String),
    /// The leader refused the worker for good.
    #[error("the cluster rejected this worker: {reason}")]
    Refused {
        /// By its word.
        reason: String,
    },
}

/// How a worker's life ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained {
    /// Results that no leader acknowledged in time; their attempts end with their leases.
    pub unacknowledged: usize,
}

/// Works until `shutdown` resolves, then drains. Dropping the future kills every handler.
///
/// # Errors
/// When the options make no sense, or the cluster refuses this worker for good. An unreachable
/// cluster is no error: the worker goes on trying.
pub async fn run(
    config: WorkConfig,
    shutdown: impl Future<Output = ()>,
) -> Result<Drained, WorkError> {
    check(&config)?;
    let (stop, stopping) = oneshot::channel();
    let mut life = live(config, stopping);
    tokio::select! {
        biased;
        () = shutdown => drop(stop),
        ended = &mut life => return ended,
    }
    life.await
}

/// Boxed, so that a worker's loop is compiled here, for speed, and not in each crate that awaits it.
fn live(
    config: WorkConfig,
    stopping: oneshot::Receiver<()>,
) -> BoxFuture<'static, Result<Drained, WorkError>> {
    Box::pin(host::run(config, false, async move { stopping.await.unwrap_or(()) }))
}

/// A random number for [`WorkConfig::instance`].
pub fn random_instance() -> InstanceId {
    InstanceId(uuid::Uuid::new_v4().as_u64_pair().0.max(1))
}

fn check(config: &WorkConfig) -> Result<(), WorkError> {
    use dtask_core::limits;
    let fault = |text: String| Err(WorkError::Config(text));
    if config.servers.is_empty() {
        return fault("a worker needs at least one server (--server HOST:PORT)".into());
    }
    if config.slots == 0 || config.slots > limits::WORKER_SLOTS_MAX {
        return fault(format!(
            "--slots is {}, but must be 1 to {}",
            config.slots,
            limits::WORKER_SLOTS_MAX
        ));
    }
    let fits = limits::LEASE_TTL_MIN..=limits::LEASE_TTL_MAX;
    if !fits.contains(&config.lease) {
        let (given, low, high) = (config.lease, fits.start(), fits.end());
        return fault(format!("--lease is {given:?}, but must be {low:?} to {high:?}"));
    }
    let grace = config.handlers.grace;
    if grace.lease_min() > config.lease {
        let (given, lease) = (grace.kill, config.lease);
        return fault(format!(
            "--kill-grace is {given:?}, but may be at most 80% of --lease ({lease:?}); lower it to \
             {:?}, or raise --lease",
            lease * 4 / 5
        ));
    }
    let kinds = config.handlers.kinds();
    if kinds.is_empty() {
        return fault(
            "the worker has no handlers; pass --handler TYPE=COMMAND, --allow-exec or --allow-http \
             URL-PREFIX"
                .into(),
        );
    }
    // A leader would end the session of one that names more, and the worker would come again for ever.
    for (what, count, most) in [
        ("types", kinds.len(), limits::WORKER_KINDS_MAX),
        ("queues", config.queues.len(), limits::WORKER_KINDS_MAX),
        ("labels", config.labels.len(), limits::WORKER_LABELS_MAX),
    ] {
        if count > most {
            return fault(format!("the worker has {count} {what}, but the limit is {most}"));
        }
    }
    let names = std::iter::once(&config.name).chain(&config.queues).chain(&config.labels);
    let names = names.map(String::as_str).chain(kinds.iter().map(|kind| &**kind));
    let bytes: usize = names.clone().map(str::len).sum();
    if bytes > limits::WORKER_NAMES_BYTES_MAX {
        let most = limits::WORKER_NAMES_BYTES_MAX;
        return fault(format!(
            "the worker's name, types, queues and labels total {bytes} bytes, but the limit is \
             {most}"
        ));
    }
    for name in names {
        if name.contains(char::is_control) {
            return fault(format!(
                "{name:?} contains a control character, which is not allowed in a worker name, \
                 type, queue or label"
            ));
        }
        let chars = name.chars().count();
        if chars == 0 || chars > limits::NAME_CHARS_MAX {
            return fault(format!(
                "{name:?} has {chars} characters, but a worker name, type, queue or label must \
                 have 1 to {}",
                limits::NAME_CHARS_MAX
            ));
        }
    }
    Ok(())
}
