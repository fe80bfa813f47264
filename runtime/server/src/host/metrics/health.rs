//! Gauges for alerts on the health of the cluster and on the resources of this node.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::{GaugeValues, signed};

/// A gauge with one label, whose series are replaced at each scrape.
pub(super) type Labeled = Family<[(&'static str, String); 1], Gauge>;
/// A gauge without labels that is absent while its value is unknown.
pub(super) type Optional = Family<Vec<(&'static str, String)>, Gauge>;

/// The leader's view of a cluster member.
#[derive(Clone, Copy, Debug)]
pub struct MemberHealth {
    pub id: u64,
    /// The leader has heard from it within an election timeout.
    pub up: bool,
    /// It lacks log entries that were committed 5 to 10 seconds ago.
    pub behind: bool,
}

#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) has_leader: Gauge,
    pub(super) history_full: Gauge,
    pub(super) memory_full: Gauge,
    pub(super) cluster_paused: Gauge,
    pub(super) member_up: Labeled,
    pub(super) member_behind: Labeled,
    pub(super) namespace_full: Labeled,
    pub(super) queue_paused: Labeled,
    pub(super) success_due: Labeled,
    pub(super) disk_available: Optional,
    pub(super) disk_size: Optional,
    /// Unset in the simulator.
    pub(super) data_directory: OnceLock<PathBuf>,
}

impl Health {
    pub(super) fn set(&self, reading: &GaugeValues) {
        self.has_leader.set(reading.has_leader.into());
        self.history_full.set(reading.history_full.into());
        self.memory_full.set(crate::host::memory::shortage().is_some().into());
        self.cluster_paused.set(reading.cluster_paused.into());
        let members = || reading.members.iter();
        replace(&self.member_up, "member", members().map(|it| (it.id, it.up.into())));
        replace(&self.member_behind, "member", members().map(|it| (it.id, it.behind.into())));
        replace(&self.namespace_full, "name", reading.full_namespaces.iter().map(|it| (it, 1)));
        replace(&self.queue_paused, "queue", reading.paused_queues.iter().map(|it| (it, 1)));
        replace(&self.success_due, "task", reading.due.iter().map(|(task, at)| (task, *at)));
        let space = self.data_directory.get().and_then(|path| disk_space(path));
        set_if_known(&self.disk_available, space.map(|it| it.available));
        set_if_known(&self.disk_size, space.map(|it| it.size));
    }
}

fn replace(gauge: &Labeled, label: &'static str, rows: impl Iterator<Item = (impl ToString, i64)>) {
    gauge.clear();
    for (name, value) in rows {
        gauge.get_or_create(&[(label, name.to_string())]).set(value);
    }
}

fn set_if_known(gauge: &Optional, value: Option<u64>) {
    gauge.clear();
    if let Some(value) = value {
        gauge.get_or_create(&Vec::new()).set(signed(value));
    }
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy)]
#[cfg_attr(madsim, allow(dead_code))]
struct DiskSpace {
    available: u64,
    size: u64,
}

#[cfg(not(madsim))]
fn disk_space(path: &Path) -> Option<DiskSpace> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some(DiskSpace { available: bytes(stat.f_bavail), size: bytes(stat.f_blocks) })
}

#[cfg(madsim)]
const fn disk_space(_: &Path) -> Option<DiskSpace> {
    None
}
