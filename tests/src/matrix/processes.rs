//! Fault cases for processes that are killed, or paused with SIGSTOP and resumed.

use anyhow::Result;
use rustix::process::Signal;

use super::{CaseSetup, FaultCase, Testbed};

pub(super) const CASES: &[FaultCase] = &[
    FaultCase {
        name: "kill-leader",
        description: "the leader is killed three times, and starts again",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 8,
        inject: kill_leader,
    },
    FaultCase {
        name: "kill-follower",
        description: "a follower is killed three times, and starts again",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 4,
        inject: kill_follower,
    },
    FaultCase {
        name: "kill-worker",
        description: "each worker is killed with what it runs, and starts again",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 4,
        inject: kill_worker,
    },
    FaultCase {
        name: "kill-all",
        description: "all nodes are killed at once, twice, and start again",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 12,
        inject: kill_all,
    },
    FaultCase {
        name: "stop-leader",
        description: "the leader stands still for 6 s, twice",
        short: true,
        plan: CaseSetup::PLAIN,
        gap_max: 12,
        inject: stop_leader,
    },
    FaultCase {
        name: "stop-follower",
        description: "a follower stands still for 6 s",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 8,
        inject: stop_follower,
    },
    FaultCase {
        name: "stop-worker",
        description: "a worker stands still for 20 s, longer than its lease",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 4,
        inject: stop_worker,
    },
    FaultCase {
        name: "stop-worker-long",
        description: "a worker stands still for 25 s while its handlers could go on for 30 s",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 4,
        inject: stop_worker_long,
    },
    FaultCase {
        name: "kill-worker-long",
        description: "a worker is killed while its handlers could go on for 30 s",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 4,
        inject: kill_worker_long,
    },
    FaultCase {
        name: "stop-all",
        description: "all nodes stand still for 8 s",
        short: false,
        plan: CaseSetup::PLAIN,
        gap_max: 16,
        inject: stop_all,
    },
];

fn kill_leader(field: &mut Testbed) -> Result<()> {
    for _ in 0..3 {
        let leader = field.cluster.leader()?;
        field.mark_fault();
        field.cluster.kill(leader)?;
        field.sleep(3.0);
        field.cluster.start(leader)?;
        field.sleep(1.5);
    }
    Ok(())
}

fn kill_follower(field: &mut Testbed) -> Result<()> {
    for _ in 0..3 {
        let follower = field.cluster.follower()?;
        field.mark_fault();
        field.cluster.kill(follower)?;
        field.sleep(2.0);
        field.cluster.start(follower)?;
        field.sleep(1.0);
    }
    Ok(())
}

fn kill_worker(field: &mut Testbed) -> Result<()> {
    for worker in [1, 2] {
        field.mark_fault();
        field.cluster.kill_worker(worker)?;
        field.sleep(1.0);
        field.cluster.restart_worker(worker)?;
        field.sleep(1.5);
    }
    // The watchdogs have reported the dead workers, so their attempts restart elsewhere meanwhile.
    field.sleep(4.0);
    Ok(())
}

fn kill_all(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        field.mark_fault();
        field.cluster.ids().try_for_each(|id| field.cluster.kill(id))?;
        field.sleep(1.0);
        field.cluster.start_all()?;
        field.cluster.leader()?;
        field.sleep(4.0);
    }
    Ok(())
}

fn stop_leader(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let leader = field.cluster.leader()?;
        field.mark_fault();
        field.cluster.signal(leader, Signal::STOP)?;
        field.sleep(6.0);
        field.cluster.signal(leader, Signal::CONT)?;
        field.sleep(2.0);
    }
    Ok(())
}

fn stop_follower(field: &mut Testbed) -> Result<()> {
    let follower = field.cluster.follower()?;
    field.mark_fault();
    field.cluster.signal(follower, Signal::STOP)?;
    field.sleep(6.0);
    field.cluster.signal(follower, Signal::CONT)?;
    field.sleep(2.0);
    Ok(())
}

fn stop_worker(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    field.cluster.signal_worker(1, Signal::STOP)?;
    field.sleep(20.0);
    field.cluster.signal_worker(1, Signal::CONT)?;
    field.sleep(2.0);
    Ok(())
}

/// A handler duration that outlasts a 15 s lease.
const LONG_MS: u32 = 30_000;

fn long_handlers(field: &mut Testbed) -> Result<()> {
    field.more("outlasting", 8, LONG_MS, 0)?;
    field.sleep(2.0);
    field.mark_fault();
    Ok(())
}

/// P7.4: the watchdog kills a paused worker's handlers before another worker may start them again.
fn stop_worker_long(field: &mut Testbed) -> Result<()> {
    long_handlers(field)?;
    field.cluster.signal_worker(1, Signal::STOP)?;
    field.sleep(25.0);
    field.cluster.signal_worker(1, Signal::CONT)?;
    field.sleep(2.0);
    Ok(())
}

fn kill_worker_long(field: &mut Testbed) -> Result<()> {
    long_handlers(field)?;
    field.cluster.kill_worker(1)?;
    field.sleep(25.0);
    field.cluster.restart_worker(1)?;
    field.sleep(2.0);
    Ok(())
}

fn stop_all(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    field.cluster.ids().try_for_each(|id| field.cluster.signal(id, Signal::STOP))?;
    field.sleep(8.0);
    field.cluster.ids().try_for_each(|id| field.cluster.signal(id, Signal::CONT))?;
    field.sleep(4.0);
    Ok(())
}
