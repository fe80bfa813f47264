//! The settings with which a watchdog reports its worker's death, so that the leader need not wait
//! for the worker's leases to expire.
//!
//! The watchdog opens a session as the same instance, without attempts. The leader resends the
//! attempts that it counts as running there, and the watchdog reports them as lost.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use dtask_core::id::InstanceId;

/// The environment variables for the fields, in order. Arguments would show in `ps`, and the
/// instance id is enough to impersonate the worker.
const NAMES: [&str; 5] =
    ["DTASK_NAME", "DTASK_INSTANCE", "DTASK_LEASE_MS", "DTASK_SERVER", "DTASK_ACCESS"];

/// The part of a [`WorkConfig`](crate::WorkConfig) that a watchdog needs for its report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailureReporter {
    pub name: String,
    pub instance: InstanceId,
    pub lease: Duration,
    pub servers: Vec<String>,
    /// The path of the worker's access file.
    pub access: Option<PathBuf>,
}

impl FailureReporter {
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

    /// Reads the settings from the watchdog's environment, if the worker has passed them.
    pub(super) fn from_env() -> Option<Self> {
        let [name, instance, lease, servers, access] = NAMES.map(|name| std::env::var(name).ok());
        Some(Self {
            name: name?,
            instance: InstanceId(instance?.parse().ok()?),
            lease: Duration::from_millis(lease?.parse().ok()?),
            servers: servers?.split(',').map(str::to_owned).collect(),
            access: access.filter(|path| !path.is_empty()).map(PathBuf::from),
        })
    }
}
