//! Who speaks for a worker that has died: its watchdog, which has just seen the last of its handlers
//! end. The schedulers then need not wait for its leases.
//!
//! It is a session of the same instance that holds nothing; what the leader still counts as running
//! there it is sent again, and reports as lost (`dtask_core::worker`, `WorkerConfig::heir`).

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::credentials::access::Access;
use dtask_core::id::InstanceId;

use crate::{Handlers, WorkConfig, host};

/// Variables by which the watchdog is told, in this order. Arguments would show in `ps`, and who
/// knows an instance's number can speak for it.
const NAMES: [&str; 5] =
    ["DTASK_NAME", "DTASK_INSTANCE", "DTASK_LEASE_MS", "DTASK_SERVER", "DTASK_ACCESS"];

/// What the heir of a worker must know: the same as [`WorkConfig`] says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heir {
    /// The worker's name.
    pub name: String,
    /// Its instance.
    pub instance: InstanceId,
    /// How long its leases last.
    pub lease: Duration,
    /// gRPC `host:port` of the nodes to ask.
    pub servers: Vec<String>,
    /// The worker's access file.
    pub access: Option<PathBuf>,
}

impl Heir {
    pub(super) fn env(&self) -> [(&'static str, OsString); 5] {
        let values = [
            self.name.clone(),
            self.instance.0.to_string(),
            self.lease.as_millis().to_string(),
            self.servers.join(","),
        ];
        let access = self.access.clone().unwrap_or_default().into_os_string();
        let mut values = values.into_iter().map(OsString::from).chain([access]);
        NAMES.map(|name| (name, values.next().unwrap_or_default()))
    }

    /// The watchdog's own, if its worker named one.
    pub(super) fn of_env() -> Option<Self> {
        let [name, instance, lease, servers, access] = NAMES.map(|name| std::env::var(name).ok());
        Some(Self {
            name: name?,
            instance: InstanceId(instance?.parse().ok()?),
            lease: Duration::from_millis(lease?.parse().ok()?),
            servers: servers?.split(',').map(str::to_owned).collect(),
            access: access.filter(|path| !path.is_empty()).map(PathBuf::from),
        })
    }

    /// Tells a leader, if one is found within ten seconds.
    pub(super) async fn speak(self) {
        let access = self.access.as_ref().and_then(|path| Access::read(path).ok());
        let client = access.and_then(|access| ClientConfig::default().with_access(&access).ok());
        let config = WorkConfig {
            name: self.name,
            instance: self.instance,
            servers: self.servers,
            client: client.unwrap_or_default(),
            slots: 1,
            queues: Vec::new(),
            labels: Vec::new(),
            drain_timeout: Duration::ZERO,
            lease: self.lease,
            handlers: Handlers::new(),
        };
        // Unheard, the leases end by themselves.
        let _heard = host::run(config, true, std::future::pending()).await;
    }
}
