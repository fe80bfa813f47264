//! Attributes CPU time and memory to the processes and threads of a local benchmark.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::local::LocalCluster;
use crate::{idle_workers, usage};

/// The resources used up to one time, or between two. Figures that cannot be read are absent.
#[derive(Debug, Default)]
pub(super) struct ResourceUsage {
    /// CPU time by process name.
    pub(super) cpu: BTreeMap<String, Duration>,
    /// CPU time by node name, and then by thread id and thread name.
    pub(super) threads: BTreeMap<String, BTreeMap<(u32, String), Duration>>,
    /// The CPU time of all PostgreSQL processes.
    pub(super) database_cpu: Option<Duration>,
    /// Resident bytes by node name.
    pub(super) memory: BTreeMap<String, u64>,
}

impl ResourceUsage {
    /// `database` is the id of PostgreSQL's main process.
    pub(super) fn read(local: &LocalCluster, database: Option<u32>) -> Self {
        let database_cpu = database.and_then(|pid| usage::family_cpu_time(pid).ok());
        let mut all = Self { database_cpu, ..Self::default() };
        for (name, pid) in local.nodes().chain(local.workers()) {
            all.cpu.extend(usage::cpu_time(pid).map(|time| (name.to_owned(), time)));
        }
        for (name, pid) in local.nodes() {
            all.threads.extend(usage::thread_times(pid).map(|times| (name.to_owned(), times)));
            all.memory.extend(usage::memory(pid).map(|bytes| (name.to_owned(), bytes)));
        }
        let own = std::process::id();
        let mut threads = usage::thread_times(own).into_iter().flatten();
        let idle =
            threads.find(|((_, name), _)| name == idle_workers::THREAD).map(|(_, time)| time);
        let generator = usage::cpu_time(own).map(|it| it.saturating_sub(idle.unwrap_or_default()));
        all.cpu.extend(generator.map(|time| ("load generator".to_owned(), time)));
        all.cpu.extend(idle.map(|time| ("idle workers".to_owned(), time)));
        all
    }

    pub(super) fn since(mut self, before: &Self) -> Self {
        subtract(&mut self.cpu, &before.cpu);
        for (node, earlier) in &before.threads {
            if let Some(threads) = self.threads.get_mut(node) {
                subtract(threads, earlier);
            }
        }
        for (node, bytes) in &mut self.memory {
            *bytes = bytes.saturating_sub(before.memory.get(node).copied().unwrap_or_default());
        }
        let database = self.database_cpu.zip(before.database_cpu);
        Self { database_cpu: database.map(|(now, then)| now.saturating_sub(then)), ..self }
    }
}

fn subtract<K: Ord>(times: &mut BTreeMap<K, Duration>, before: &BTreeMap<K, Duration>) {
    for (key, time) in times {
        *time = time.saturating_sub(before.get(key).copied().unwrap_or_default());
    }
}
