//! Fault cases for the machine: full disks, failing or slow syncs, and clock jumps.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;

use super::{CaseSetup, FaultCase, Testbed};

pub(super) const CASES: &[FaultCase] = &[
    FaultCase {
        name: "disk-full-leader",
        description: "the leader's file system fills up; it stops, says why, and comes back with room",
        short: true,
        plan: CaseSetup::SMALL_DISKS,
        gap_max: 8,
        inject: disk_full_leader,
    },
    FaultCase {
        name: "disk-full-follower",
        description: "a follower's file system fills up; it stops, says why, and comes back with room",
        short: false,
        plan: CaseSetup::SMALL_DISKS,
        gap_max: 4,
        inject: disk_full_follower,
    },
    FaultCase {
        name: "disk-full-most",
        description: "two of three file systems fill up: writes are refused until there is room again",
        short: false,
        plan: CaseSetup::SMALL_DISKS,
        gap_max: 30,
        inject: disk_full_most,
    },
    FaultCase {
        name: "sync-error-leader",
        description: "one sync of the leader's log fails, twice; it dies of it, never tries again",
        short: true,
        plan: CaseSetup::SHIM,
        gap_max: 8,
        inject: sync_error_leader,
    },
    FaultCase {
        name: "sync-error-follower",
        description: "one sync of a follower's log fails, twice; it dies of it, never tries again",
        short: false,
        plan: CaseSetup::SHIM,
        gap_max: 4,
        inject: sync_error_follower,
    },
    FaultCase {
        name: "sync-error-start",
        description: "a follower's n-th sync after its start fails, for n from 1 to 8",
        short: false,
        plan: CaseSetup::SHIM,
        gap_max: 4,
        inject: sync_error_start,
    },
    FaultCase {
        name: "sync-slow-leader",
        description: "each sync of the leader's log takes 700 ms longer; it hands leadership on",
        short: false,
        plan: CaseSetup::SHIM,
        gap_max: 8,
        inject: sync_slow_leader,
    },
    FaultCase {
        name: "clock-leader",
        description: "the leader's clock falls back by an hour, the next one's leaps ahead by 10 min",
        short: true,
        plan: CaseSetup::SHIM,
        gap_max: 8,
        inject: clock_leader,
    },
    FaultCase {
        name: "clock-follower",
        description: "a follower's clock is an hour ahead when the leader dies: the other one leads",
        short: false,
        plan: CaseSetup::SHIM,
        gap_max: 8,
        inject: clock_follower,
    },
    FaultCase {
        name: "clock-all",
        description: "all clocks leap ahead by a minute, then fall back",
        short: false,
        plan: CaseSetup::SHIM,
        gap_max: 8,
        inject: clock_all,
    },
];

const FULL: &str = "No space left";

fn disk_full_leader(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    disk_full(field, leader)
}

fn disk_full_follower(field: &mut Testbed) -> Result<()> {
    let follower = field.cluster.follower()?;
    disk_full(field, follower)
}

fn disk_full(field: &mut Testbed, id: usize) -> Result<()> {
    field.disks[id - 1].fill()?;
    field.mark_fault();
    outgrow_a_segment(field)?;
    let status = field.cluster.wait_for_exit(id, Duration::from_secs(60))?;
    check_disk_failure_exit(field, id, status, FULL)?;
    // The other nodes keep working meanwhile.
    field.sleep(2.0);
    // Restarted on the full disk, the node must fail just as clearly, or use the space that is
    // left.
    field.cluster.start(id)?;
    field.sleep(2.0);
    free_disk(field, id)?;
    field.sleep(2.0);
    Ok(())
}

fn disk_full_most(field: &mut Testbed) -> Result<()> {
    let (leader, follower) = (field.cluster.leader()?, field.cluster.follower()?);
    let full = [leader, follower];
    full.iter().try_for_each(|id| field.disks[id - 1].fill())?;
    field.mark_fault();
    outgrow_a_segment(field)?;
    for id in full {
        let status = field.cluster.wait_for_exit(id, Duration::from_secs(60))?;
        check_disk_failure_exit(field, id, status, FULL)?;
    }
    // Replies in flight still arrive. After that there is no quorum.
    field.sleep(1.0);
    field.refuses_writes(4.0)?;
    full.iter().try_for_each(|id| field.cluster.start(*id))?;
    field.sleep(2.0);
    full.iter().try_for_each(|id| free_disk(field, *id))?;
    field.cluster.leader()?;
    field.sleep(2.0);
    Ok(())
}

/// Submits more payload than fits into the log's first segment (4 MiB).
fn outgrow_a_segment(field: &mut Testbed) -> Result<()> {
    field.more("heavy", 90, 3, 64 << 10)
}

/// Frees the node's disk, and restarts the node if it has exited.
fn free_disk(field: &mut Testbed, id: usize) -> Result<()> {
    field.disks[id - 1].free()?;
    // A node whose write has just failed is still shutting down.
    if field.cluster.is_up(id) {
        field.sleep(2.0);
    }
    if !field.cluster.is_up(id) {
        let status = field.cluster.wait_for_exit(id, Duration::from_secs(1))?;
        check_disk_failure_exit(field, id, status, FULL)?;
        field.cluster.start(id)?;
    }
    Ok(())
}

fn sync_error_leader(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let leader = field.cluster.leader()?;
        sync_error(field, leader)?;
    }
    Ok(())
}

fn sync_error_follower(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let follower = field.cluster.follower()?;
        sync_error(field, follower)?;
    }
    Ok(())
}

fn sync_error(field: &mut Testbed, id: usize) -> Result<()> {
    let faults = &field.faults[id - 1];
    let before = faults.failed()?;
    faults.fail_sync(1)?;
    field.mark_fault();
    let status = field.cluster.wait_for_exit(id, Duration::from_secs(10))?;
    let faults = &field.faults[id - 1];
    ensure!(faults.failed()? == before + 1, "the process died before its sync failed");
    let syncs = faults.syncs()?;
    check_disk_failure_exit(field, id, status, "cannot sync")?;
    field.sleep(2.0);
    ensure!(field.faults[id - 1].syncs()? == syncs, "a process that is gone syncs");
    field.cluster.start(id)?;
    field.sleep(2.0);
    Ok(())
}

/// Opening a log also syncs. No such failure may be ignored or leave a log that cannot be opened.
fn sync_error_start(field: &mut Testbed) -> Result<()> {
    let follower = field.cluster.follower()?;
    field.mark_fault();
    for n in 1..=8 {
        field.cluster.kill(follower)?;
        field.faults[follower - 1].fail_sync(n)?;
        field.cluster.start(follower)?;
        let status = field.cluster.wait_for_exit(follower, Duration::from_secs(20))?;
        check_disk_failure_exit(field, follower, status, "cannot sync")?;
    }
    field.cluster.start(follower)?;
    field.sleep(2.0);
    Ok(())
}

/// P3.9: a leader with a slow disk transfers leadership.
fn sync_slow_leader(field: &mut Testbed) -> Result<()> {
    let leader = field.cluster.leader()?;
    field.mark_fault();
    field.faults[leader - 1].slow_syncs(Duration::from_millis(700))?;
    wait_for_new_leader(field, leader)?;
    field.sleep(6.0);
    field.faults[leader - 1].slow_syncs(Duration::ZERO)?;
    field.sleep(2.0);
    Ok(())
}

fn wait_for_new_leader(field: &Testbed, leader: usize) -> Result<()> {
    field.cluster.until("leadership is handed on", Duration::from_secs(10), |cluster| {
        Ok((cluster.leader()? != leader).then_some(()))
    })
}

/// S26: a disk failure ends the process with status 1 and exactly one log line about it.
fn check_disk_failure_exit(
    field: &Testbed,
    id: usize,
    status: std::process::ExitStatus,
    words: &str,
) -> Result<()> {
    ensure!(status.code() == Some(1), "a failed disk ended node {id} with {status}");
    let log = field.cluster.latest_log(id);
    let lines = log.lines().filter(|line| line.contains(words)).count();
    ensure!(lines == 1, "node {id} ended with {status}; {lines} lines say `{words}`: {log}");
    Ok(())
}

/// P6.2: a leader with a wrong clock transfers leadership, and does not move the replicated time.
fn clock_leader(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for seconds in [-3_600, 600] {
        let leader = field.cluster.leader()?;
        field.faults[leader - 1].shift_clock(seconds)?;
        wait_for_new_leader(field, leader)?;
        field.sleep(2.0);
        let ahead = time_is_ahead_by(field)?;
        ensure!((-5..=5).contains(&ahead), "the cluster's time is {ahead} s ahead at {seconds}");
        field.faults[leader - 1].shift_clock(0)?;
        field.sleep(2.0);
    }
    Ok(())
}

/// By how many seconds the cluster's time is ahead of this machine's.
fn time_is_ahead_by(field: &Testbed) -> Result<i64> {
    let leader = field.cluster.leader()?;
    let view = field.cluster.http(leader, "/v1/cluster")?;
    let at: Timestamp = view["at"].as_str().context("the cluster's time")?.parse()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    Ok(at.as_second() - i64::try_from(now)?)
}

fn clock_follower(field: &mut Testbed) -> Result<()> {
    let (leader, follower) = (field.cluster.leader()?, field.cluster.follower()?);
    field.mark_fault();
    field.faults[follower - 1].shift_clock(3_600)?;
    field.sleep(2.0);
    field.cluster.kill(leader)?;
    field.sleep(4.0);
    let next = field.cluster.leader()?;
    ensure!(next != follower, "node {next} leads, and its clock is an hour ahead");
    field.cluster.start(leader)?;
    field.sleep(1.0);
    field.faults[follower - 1].shift_clock(0)?;
    field.sleep(2.0);
    Ok(())
}

fn clock_all(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for seconds in [60, 0] {
        field.faults.iter().try_for_each(|faults| faults.shift_clock(seconds))?;
        field.sleep(4.0);
        // Replicated time follows the clocks forward, and never goes back (P6.1).
        let ahead = time_is_ahead_by(field)?;
        ensure!((45..=65).contains(&ahead), "the cluster's time is {ahead} s ahead at {seconds}");
    }
    Ok(())
}
