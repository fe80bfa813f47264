//! Fault cases for PostgreSQL: stopped, killed, slow, restored, or cut off during a COMMIT. No run
//! may wait for the database, and afterwards no row may be missing or duplicated.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::{CaseSetup, FaultCase, Testbed};
use crate::commit_proxy::{CommitProxy, CutPoint};
use crate::http;
use crate::postgres::{Postgres, RESTORED, ShutdownMode, UNDONE};

pub(super) const CASES: &[FaultCase] = &[
    FaultCase {
        name: "database-stop",
        description: "PostgreSQL is stopped for three minutes; runs go on",
        short: false,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: stop,
    },
    FaultCase {
        name: "database-kill",
        description: "PostgreSQL is killed at work four times, and recovers",
        short: false,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: kill,
    },
    FaultCase {
        name: "database-commit",
        description: "the connection is cut in COMMIT: before it arrives, and before it is answered",
        short: true,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: commit,
    },
    FaultCase {
        name: "database-slow",
        description: "PostgreSQL stands still for 900 ms of each second, for 10 s",
        short: false,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: slow,
    },
    FaultCase {
        name: "database-kill-leader",
        description: "PostgreSQL and the leader are killed together; the next one goes on with both",
        short: false,
        plan: CaseSetup::POSTGRES,
        gap_max: 8,
        inject: kill_leader,
    },
    FaultCase {
        name: "database-older-dump",
        description: "PostgreSQL is restored from an older dump at work: the gap is what was lost",
        short: true,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: older_dump,
    },
    FaultCase {
        name: "database-bound",
        description: "PostgreSQL is stopped until 32 MiB wait for it: refusals, then a gap",
        short: false,
        plan: CaseSetup { history_memory: Some(32 << 20), ..CaseSetup::POSTGRES },
        gap_max: 4,
        inject: |field| bound(field, BacklogLoad { bound: 32 << 20, bytes: 60_000 }),
    },
    FaultCase {
        name: "database-bound-whole",
        description: "the same with the default bound, 1 GiB",
        short: false,
        plan: CaseSetup::POSTGRES,
        gap_max: 4,
        inject: |field| bound(field, BacklogLoad { bound: 1 << 30, bytes: 1_000_000 }),
    },
];

fn server(field: &mut Testbed) -> Result<&mut Postgres> {
    Ok(&mut field.database.as_mut().context("the plan has PostgreSQL")?.0)
}

fn cutter(field: &Testbed) -> Result<&CommitProxy> {
    Ok(&field.database.as_ref().context("the plan has PostgreSQL")?.1)
}

fn stop(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    server(field)?.stop(ShutdownMode::Fast)?;
    field.sleep(180.0);
    server(field)?.start_again()?;
    field.sleep(2.0);
    Ok(())
}

fn kill(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for _ in 0..4 {
        server(field)?.kill()?;
        field.sleep(1.0);
        server(field)?.start_again()?;
        field.sleep(2.5);
    }
    Ok(())
}

fn commit(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for (cuts, cut) in (1..).zip([CutPoint::BeforeResponse, CutPoint::BeforeCommit].repeat(3)) {
        cutter(field)?.cut_next(cut);
        field.cluster.until("a COMMIT is cut", Duration::from_secs(20), |_| {
            Ok((cutter(field)?.cuts() == cuts).then_some(()))
        })?;
        field.sleep(0.2);
    }
    Ok(())
}

fn slow(field: &mut Testbed) -> Result<()> {
    field.mark_fault();
    for _ in 0..10 {
        server(field)?.freeze()?;
        field.sleep(0.9);
        server(field)?.thaw()?;
        field.sleep(0.1);
    }
    Ok(())
}

fn kill_leader(field: &mut Testbed) -> Result<()> {
    for _ in 0..2 {
        let leader = field.cluster.leader()?;
        field.mark_fault();
        server(field)?.kill()?;
        field.cluster.kill(leader)?;
        field.sleep(3.0);
        server(field)?.start_again()?;
        field.cluster.start(leader)?;
        field.sleep(3.0);
    }
    Ok(())
}

/// The loss is measured exactly: the dump's cursor is read before it can move, and the replaced
/// database's cursor after it can no longer move.
fn older_dump(field: &mut Testbed) -> Result<()> {
    let (load, runtime) = field.load()?;
    load.submit_far_future(runtime, "in-the-dump", 5)?;
    field.sleep(1.0);
    stored_beyond(field, 0)?;
    let dump = field.cluster.folder().join("dump");
    server(field)?.dump("dtask", &dump)?;
    let after_dump = stored_beyond(field, 0)?;
    let (load, runtime) = field.load()?;
    load.submit_far_future(runtime, "behind-the-dump", 5)?;
    field.sleep(2.0);
    stored_beyond(field, after_dump)?;
    field.mark_fault();
    let server = server(field)?;
    server.restore_beside(&dump)?;
    let is: u64 = server.psql(RESTORED, THROUGH)?.parse()?;
    server.swap_in_restored("dtask")?;
    let was: u64 = server.psql(UNDONE, THROUGH)?.parse()?;
    ensure!(is < was, "the dump holds change {is}, the database held {was}");
    field.undone.restored(was, is);
    let gap = gap(field)?;
    ensure!(gap.0 == is + 1, "gap {gap:?} does not begin behind change {is}");
    field.sleep(2.0);
    Ok(())
}

/// The number of the last change that the database has stored.
const THROUGH: &str = "SELECT through FROM dtask_cursor";

/// Waits until the database has stored a later change than `change`, and returns its number.
fn stored_beyond(field: &mut Testbed, change: u64) -> Result<u64> {
    let Testbed { cluster, database, .. } = field;
    let (server, _) = database.as_ref().context("the plan has PostgreSQL")?;
    cluster.until("a change is stored", Duration::from_secs(60), |_| {
        let through = server.psql("dtask", THROUGH).unwrap_or_default();
        Ok(through.parse::<u64>().ok().filter(|through| *through > change))
    })
}

/// Waits for the first gap.
fn gap(field: &mut Testbed) -> Result<(u64, u64)> {
    let Testbed { cluster, database, .. } = field;
    let (server, _) = database.as_ref().context("the plan has PostgreSQL")?;
    let found = cluster.until("the gap is named", Duration::from_secs(60), |_| {
        let sql = "SELECT first, last FROM dtask_gaps ORDER BY first LIMIT 1";
        let row = server.psql("dtask", sql).unwrap_or_default();
        Ok(row.split_once('|').map(|(first, last)| (first.to_owned(), last.to_owned())))
    })?;
    Ok((found.0.parse()?, found.1.parse()?))
}

/// The tasks that fill the history backlog.
struct BacklogLoad {
    /// The backlog's limit, in bytes.
    bound: u64,
    /// The size of each task's payload.
    bytes: usize,
}

/// Submits tasks while the backlog is small, then runs them in 2 waves. The first takes the backlog
/// past 75% of its limit, and the second past 95%.
fn bound(field: &mut Testbed, BacklogLoad { bound, bytes }: BacklogLoad) -> Result<()> {
    let tasks = |percent: u64| (bound * percent / 100 / bytes as u64) as u32;
    let waves = [("first", tasks(85)), ("second", tasks(40))];
    field.mark_fault();
    server(field)?.stop(ShutdownMode::Fast)?;
    let (load, runtime) = field.load()?;
    load.submit_far_future(runtime, "waits", 5)?;
    for (queue, count) in waves {
        load.heavy(runtime, queue, count, bytes)?;
    }
    for (queue, count) in waves {
        field.worker(queue, None)?;
        field.wait_for_handlers(queue, count)?;
        if queue == "first" {
            new_work_is_refused(field)?;
        }
    }
    field.sleep(1.0);
    server(field)?.start_again()?;
    gap(field)?;
    // The backlog drains at the speed of the disk.
    field.cluster.until("history catches up", Duration::from_secs(300), |cluster| {
        let lag = cluster.views().ok().and_then(|views| views[0]["history_lag"].as_u64());
        Ok(lag.is_some_and(|lag| lag < 1_000).then_some(()))
    })?;
    field.sleep(2.0);
    Ok(())
}

/// P9.5: every node refuses submits and triggers with `Retry-After`, but a cancel is accepted.
fn new_work_is_refused(field: &mut Testbed) -> Result<()> {
    for id in field.cluster.ids() {
        for (path, body) in [
            ("/v1/tasks", json!({"id": "refused", "type": "effect", "payload": "3"})),
            ("/v1/tasks/waits-0/trigger", json!({})),
        ] {
            let answer = http::post(&field.cluster, id, path, &body)?;
            ensure!(
                answer.status == 429 && answer.has_retry_after,
                "{path} at node {id} is {answer:?}"
            );
        }
    }
    let (load, runtime) = field.load()?;
    load.cancel(runtime, "waits-1")
}
