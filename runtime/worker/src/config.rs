//! A worker's configuration and its validation, and the ways in which a worker can end.

use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_core::id::InstanceId;
use dtask_core::limits;

use crate::handlers::Handlers;

#[derive(Debug)]
pub struct WorkConfig {
    /// The name that the worker's executions show.
    pub name: String,
    /// Identifies this lifetime of the process. It is random and not zero; see [`random_instance`].
    pub instance: InstanceId,
    /// The gRPC addresses (`host:port`) of the nodes. There must be at least one.
    pub servers: Vec<String>,
    pub client: ClientConfig,
    /// The number of slots. An attempt takes 1, unless its task asks for more.
    pub slots: u32,
    /// The queues to take tasks from. Empty means all queues.
    pub queues: Vec<String>,
    /// Labels in the form `key=value`.
    pub labels: Vec<String>,
    /// How long attempts may run after a shutdown. The rest are requeued without using a retry.
    pub drain_timeout: Duration,
    /// The lease duration. Without a leader, handlers keep running for 80% of it. If the machine is
    /// lost, its attempts are retried once it has passed.
    pub lease: Duration,
    pub handlers: Handlers,
}

#[derive(Debug, thiserror::Error)]
pub enum WorkError {
    #[error("{0}")]
    Config(String),
    /// The leader has rejected the worker permanently.
    #[error("the cluster rejected this worker: {reason}")]
    Refused { reason: String },
}

/// The result of a worker that has drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drained {
    /// The number of results that no leader acknowledged. Their attempts end with their leases.
    pub unacknowledged: usize,
}

pub fn random_instance() -> InstanceId {
    InstanceId(uuid::Uuid::new_v4().as_u64_pair().0.max(1))
}

pub(crate) fn check(config: &WorkConfig) -> Result<(), WorkError> {
    let invalid = |text: String| Err(WorkError::Config(text));
    if config.servers.is_empty() {
        return invalid("a worker needs at least one server (--server HOST:PORT)".into());
    }
    if config.slots == 0 || config.slots > limits::WORKER_SLOTS_MAX {
        return invalid(format!(
            "--slots is {}, but must be 1 to {}",
            config.slots,
            limits::WORKER_SLOTS_MAX
        ));
    }
    let fits = limits::LEASE_TTL_MIN..=limits::LEASE_TTL_MAX;
    if !fits.contains(&config.lease) {
        let (given, low, high) = (config.lease, fits.start(), fits.end());
        return invalid(format!("--lease is {given:?}, but must be {low:?} to {high:?}"));
    }
    let grace = config.handlers.grace;
    if grace.lease_min() > config.lease {
        let (given, lease) = (grace.kill, config.lease);
        return invalid(format!(
            "--kill-grace is {given:?}, but may be at most 80% of --lease ({lease:?}); lower it to \
             {:?}, or raise --lease",
            lease * 4 / 5
        ));
    }
    let kinds = config.handlers.kinds();
    if kinds.is_empty() {
        return invalid(
            "the worker has no handlers; pass --handler TYPE=COMMAND, --allow-exec or --allow-http \
             URL-PREFIX"
                .into(),
        );
    }
    // The leader would end every session above these limits, so the worker would retry forever.
    for (what, count, limit) in [
        ("types", kinds.len(), limits::WORKER_KINDS_MAX),
        ("queues", config.queues.len(), limits::WORKER_KINDS_MAX),
        ("labels", config.labels.len(), limits::WORKER_LABELS_MAX),
    ] {
        if count > limit {
            return invalid(format!("the worker has {count} {what}, but the limit is {limit}"));
        }
    }
    let names = std::iter::once(&config.name).chain(&config.queues).chain(&config.labels);
    let names = names.map(String::as_str).chain(kinds.iter().map(|kind| &**kind));
    let bytes: usize = names.clone().map(str::len).sum();
    if bytes > limits::WORKER_NAMES_BYTES_MAX {
        let limit = limits::WORKER_NAMES_BYTES_MAX;
        return invalid(format!(
            "the worker's name, types, queues and labels total {bytes} bytes, but the limit is \
             {limit}"
        ));
    }
    for name in names {
        if name.contains(char::is_control) {
            return invalid(format!(
                "{name:?} contains a control character, which is not allowed in a worker name, \
                 type, queue or label"
            ));
        }
        let chars = name.chars().count();
        if chars == 0 || chars > limits::NAME_CHARS_MAX {
            return invalid(format!(
                "{name:?} has {chars} characters, but a worker name, type, queue or label must \
                 have 1 to {}",
                limits::NAME_CHARS_MAX
            ));
        }
    }
    Ok(())
}
