//! The CPU time and memory of processes, for benchmarks.
//!
//! The figures come from `/proc`. Without it every function fails, and `dtask bench` omits them.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};

/// User and system time that a process has used.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    Ok(own_time(&std::fs::read_to_string(format!("/proc/{pid}/stat"))?))
}

/// The CPU time of a process's running threads, by thread id and name.
pub(crate) fn thread_times(pid: u32) -> Result<BTreeMap<(u32, String), Duration>> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.flatten().filter_map(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let (id, name) = stat.rsplit_once(") ")?.0.split_once(" (")?;
        Some(((id.parse().ok()?, name.to_owned()), own_time(&stat)))
    });
    Ok(threads.collect())
}

fn own_time(stat: &str) -> Duration {
    // The second field is the program's name in parentheses and may hold spaces; utime and stime
    // are the 14th and 15th (proc_pid_stat(5)).
    ticks_time(fields(stat, 11).take(2).sum())
}

/// Like [`cpu_time`], plus running children and those that have been reaped (fields 16 and 17).
pub(crate) fn family_cpu_time(pid: u32) -> Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let mut ticks: u64 = fields(&stat, 11).take(4).sum();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let child = entry.file_name().to_str().and_then(|name| name.parse().ok());
        if let Some(child) = child.filter(|child| parent(*child) == Some(pid)) {
            let stat = std::fs::read_to_string(format!("/proc/{child}/stat"));
            ticks += fields(&stat.unwrap_or_default(), 11).take(2).sum::<u64>();
        }
    }
    Ok(ticks_time(ticks))
}

fn ticks_time(ticks: u64) -> Duration {
    Duration::from_millis(ticks * 1_000 / rustix::param::clock_ticks_per_second())
}

/// The numeric fields of a `stat` line, starting at index `first` after the process name.
fn fields(stat: &str, first: usize) -> impl Iterator<Item = u64> {
    let after = stat.rsplit(") ").next().unwrap_or_default();
    after.split(' ').skip(first).map_while(|field| field.parse().ok())
}

pub(crate) fn parent(pid: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    fields(&stat, 1).next().and_then(|pid| u32::try_from(pid).ok())
}

pub(crate) fn name(pid: u32) -> Option<String> {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(name.trim_end().to_owned())
}

/// Resident memory of a process, in bytes.
pub(crate) fn memory(pid: u32) -> Result<u64> {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages = statm.split(' ').nth(1).and_then(|field| field.parse::<u64>().ok());
    Ok(pages.context("cannot parse /proc/PID/statm")? * rustix::param::page_size() as u64)
}
