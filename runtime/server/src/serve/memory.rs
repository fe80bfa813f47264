//! Keeps a scheduler process below the memory limit of its cgroup or machine by refusing new work
//! early.
//!
//! The thresholds are explained in docs/reference/limits.md and docs/internals/overload.md.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::limits;
use dtask_core::node::Input;

use super::cgroup::{self, Cgroup};
use super::config::ServeConfig;
use crate::host::inbox::NodeHandle;
use crate::host::memory::{self, Shortage};

/// New work is refused when the process uses this percentage of the limit.
const PROCESS_PERCENT: u64 = limits::MEMORY_PERCENT_MAX;
/// The threshold can rise to this percentage while the allocator keeps finished tasks' memory.
const PROCESS_PERCENT_MAX: u64 = 60;
/// How far above the current use the threshold rises then, as a percentage of the limit.
const STEP_PERCENT: u64 = 2;
/// New work is also refused when all processes of the cgroup together use this percentage.
const CGROUP_PERCENT: u64 = 90;
/// While new work is refused, accepted work may grow by this percentage of the limit.
const HEADROOM_PERCENT: u64 = 10;
/// The same while the whole cgroup is close to the limit.
const CGROUP_HEADROOM_PERCENT: u64 = 2;
/// The default size of the history backlog is at most this percentage of the limit.
const HISTORY_PERCENT: u64 = 25;
/// A Raft log of this percentage of the limit is large enough for a snapshot.
const LOG_PERCENT: u64 = 5;

/// The time between measurements. A node accepts a few megabytes in it.
const INTERVAL: Duration = Duration::from_millis(50);
/// The time between measurements while the process is far from its limit or has none.
const INTERVAL_RELAXED: Duration = Duration::from_millis(500);
/// The process is far from its limit if it can grow by this much before it refuses work.
const RELAXED_BYTES: u64 = 1 << 30;

/// Lowers the default sizes of a node's buffers to fit its part of the memory limit, which
/// `nodes` nodes of this process share. Returns the limit, if there is one.
pub(crate) fn fit_defaults(config: &mut ServeConfig, nodes: u32) -> Option<u64> {
    let limit = Cgroup::find(Path::new("/"))?.limit / u64::from(nodes);
    // Results and fire times keep adding to the history backlog while new work is refused.
    if config.outbox_bytes_max == limits::OUTBOX_BYTES_MAX {
        config.outbox_bytes_max = percent(limit, HISTORY_PERCENT)
            .clamp(limits::OUTBOX_BYTES_MIN, limits::OUTBOX_BYTES_MAX);
    }
    // The log since the last snapshot is in memory, and must not reach the threshold by itself.
    let log = percent(limit, LOG_PERCENT).min(limits::SNAPSHOT_LOG_BYTES_MIN);
    config.snapshot_log_bytes_min.get_or_insert(log);
    Some(limit)
}

pub(super) fn log_limit(limit: u64, config: &ServeConfig) {
    tracing::info!(
        limit_mib = limit >> 20,
        refuses_work_at_mib = percent(limit, PROCESS_PERCENT) >> 20,
        history_memory_mib = config.outbox_bytes_max >> 20,
        "found the memory limit"
    );
}

/// Measures memory use until it is dropped, and reports each change to the nodes of this process.
/// The limit is read each time, because it can change.
pub(crate) async fn watch(nodes: Vec<NodeHandle>) -> Infallible {
    let (mut gate, mut reported) = (Gate::default(), None);
    loop {
        let (shortage, interval) = measure(&mut gate, &nodes[0]).await;
        memory::set(shortage);
        if std::mem::replace(&mut reported, shortage) != shortage {
            let headroom = shortage.map(|it| headroom(it) / nodes.len() as u64);
            for node in &nodes {
                let _or_stopped = node.send(Input::MemoryShort { headroom }).await;
            }
        }
        tokio::time::sleep(interval).await;
    }
}

/// Returns the current shortage, and the time until the next measurement.
async fn measure(gate: &mut Gate, node: &NodeHandle) -> (Option<Shortage>, Duration) {
    let root = Path::new("/");
    let Some(cgroup) = Cgroup::find(root) else { return (None, INTERVAL_RELAXED) };
    let (limit, process) = (cgroup.limit, cgroup::process_memory(root));
    let threshold = percent(limit, PROCESS_PERCENT);
    let tasks = if process < threshold { 0 } else { tasks_in_memory(node).await };
    let shortage = gate.update(Sample { limit, process, cgroup: cgroup.used(), tasks });
    (shortage, if process + RELAXED_BYTES < threshold { INTERVAL_RELAXED } else { INTERVAL })
}

const fn headroom(shortage: Shortage) -> u64 {
    match shortage {
        Shortage::Process { limit } => percent(limit, HEADROOM_PERCENT),
        Shortage::Cgroup { limit } => percent(limit, CGROUP_HEADROOM_PERCENT),
    }
}

/// Counts the tasks that can be expected to finish, which excludes schedules.
async fn tasks_in_memory(node: &NodeHandle) -> u64 {
    match node.request(Request::Cluster).await {
        Ok(Reply::Cluster(cluster)) => cluster.live_tasks.saturating_sub(cluster.active_schedules),
        // The node is stopping.
        _ => 0,
    }
}

const fn percent(bytes: u64, share: u64) -> u64 {
    bytes / 100 * share
}

/// One measurement. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
struct Sample {
    limit: u64,
    process: u64,
    cgroup: u64,
    tasks: u64,
}

/// Decides from a series of measurements whether new work is refused.
#[derive(Debug, Default)]
struct Gate {
    /// The raised threshold in bytes, or 0.
    raised: u64,
    /// The most tasks that were in memory since the threshold was reached.
    peak_tasks: u64,
}

impl Gate {
    fn update(&mut self, sample: Sample) -> Option<Shortage> {
        let limit = sample.limit;
        if self.is_process_full(sample) {
            Some(Shortage::Process { limit })
        } else if sample.cgroup >= percent(limit, CGROUP_PERCENT) {
            Some(Shortage::Cgroup { limit })
        } else {
            None
        }
    }

    fn is_process_full(&mut self, Sample { limit, process, tasks, .. }: Sample) -> bool {
        if process < percent(limit, PROCESS_PERCENT) {
            *self = Self::default();
            return false;
        }
        if process >= percent(limit, PROCESS_PERCENT_MAX) {
            self.peak_tasks = self.peak_tasks.max(tasks);
            return true;
        }
        if process < self.raised {
            return false;
        }
        self.peak_tasks = self.peak_tasks.max(tasks);
        let is_negligible = tasks < percent(limit, STEP_PERCENT) / limits::PAYLOAD_BYTES_MAX as u64;
        if tasks > self.peak_tasks / 2 && !is_negligible {
            return true;
        }
        // Half of the tasks have finished, or too few are left to explain the memory use. New tasks
        // can reuse that memory, and without this rule an idle node could refuse work forever.
        *self = Self { raised: process + percent(limit, STEP_PERCENT), peak_tasks: 0 };
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Option<Shortage> = Some(Shortage::Process { limit: 1_000 });

    const fn using(process: u64, tasks: u64) -> Sample {
        Sample { limit: 1_000, process, cgroup: process, tasks }
    }

    #[test]
    fn work_is_refused_while_the_process_uses_40_percent() {
        let mut gate = Gate::default();
        assert_eq!(gate.update(using(399, 100)), None);
        assert_eq!(gate.update(using(400, 100)), FULL);
        assert_eq!(gate.update(using(410, 90)), FULL);
        assert_eq!(gate.update(using(390, 80)), None);
    }

    #[test]
    fn memory_that_finished_tasks_left_behind_is_reused_but_the_process_does_not_keep_growing() {
        let mut gate = Gate::default();
        assert_eq!(gate.update(using(420, 100)), FULL);
        assert_eq!(gate.update(using(420, 50)), None);
        assert_eq!(gate.update(using(430, 105)), None);
        assert_eq!(gate.update(using(440, 110)), FULL);
        assert_eq!(gate.update(using(600, 0)), FULL);
    }

    #[test]
    fn a_few_waiting_tasks_do_not_keep_a_node_full() {
        let half_used = |tasks| Sample { limit: 1 << 30, ..using(1 << 29, tasks) };
        assert_eq!(Gate::default().update(half_used(3)), None);
        assert!(Gate::default().update(half_used(500)).is_some());
    }

    #[test]
    fn other_processes_of_the_cgroup_count_only_near_the_limit() {
        let mut gate = Gate::default();
        assert_eq!(gate.update(Sample { cgroup: 899, ..using(10, 1) }), None);
        let crowded = gate.update(Sample { cgroup: 900, ..using(10, 1) });
        assert_eq!(crowded, Some(Shortage::Cgroup { limit: 1_000 }));
    }
}
