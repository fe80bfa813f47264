//! `dtask bench` generates the load that its options describe, and reports on it through elections
//! and without a history database.

use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, binary, dtask};
use dtask_tests::postgres::Postgres;
use serde_json::Value;

use crate::scale::{run_ok, run_refused};

fn bench(options: &str) -> Command {
    let mut command = dtask();
    command.args(["bench", "-o", "json"]).args(options.split_whitespace());
    command
}

fn results(command: &mut Command) -> Result<Value> {
    Ok(serde_json::from_str(&run_ok(command)?)?)
}

fn number(results: &Value, pointer: &str) -> Result<f64> {
    let found = results.pointer(pointer).and_then(Value::as_f64);
    found.with_context(|| format!("{pointer} is not a number in {results}"))
}

#[test]
fn postgres_stores_the_load_that_the_options_describe() -> Result<()> {
    let server = Postgres::shared()?;
    let url = server.create_database("load")?;
    let found = results(&mut bench(&format!(
        "--local 1 --tasks 600 --batch 50 --history {url} --duration 100ms --random-ids --queues 3 \
         --label-sets 20 --unmatched-label-sets 7 --unserved-queues 5 --idle-workers 4"
    )))?;
    let sql = |sql| server.psql("load", sql);
    // The 15th character of a UUID is its version.
    let load = "SELECT count(*), count(DISTINCT queue), count(DISTINCT more), \
                count(DISTINCT (queue, more)), string_agg(DISTINCT substr(id, 15, 1), '') \
                FROM tasks WHERE status = 'succeeded'";
    assert_eq!(sql(load)?, "600|3|20|60|4");
    let waiting = "SELECT type, count(*), count(DISTINCT queue), count(DISTINCT more) FROM tasks \
                   WHERE status = 'ready' GROUP BY 1 ORDER BY 1";
    assert_eq!(sql(waiting)?, "bench|7|1|7\nbench-unserved|5|5|0");
    let attempts = "SELECT string_agg(DISTINCT worker_id, ','), \
                    min(finished_at - opened_at) >= interval '100ms' FROM execution_logs";
    assert_eq!(sql(attempts)?, "bench1|t");

    assert_eq!((&found["tasks"], &found["idle_workers"]["count"]), (&600.into(), &4.into()));
    // The rows alone are a lower bound for both figures, and the whole database an upper one.
    let rows: f64 = sql("SELECT sum(pg_column_size(t.*)) FROM tasks t")?.parse()?;
    let database: f64 = sql("SELECT pg_database_size('load')")?.parse()?;
    let disk = number(&found, "/postgres/disk_bytes_per_task")? * 600.0;
    ensure!(rows < disk && disk < database, "{disk} is not between {rows} and {database}");
    ensure!(number(&found, "/postgres/wal_bytes_per_task")? * 600.0 > rows, "{found}");
    assert_eq!(
        number(&found, "/postgres/cpu_us_per_task")?,
        number(&found, "/cpu_us_per_task/PostgreSQL")?
    );
    number(&found, "/thread_cpu_us_per_task/scheduler 1 (leader)/history")?;

    let reused = run_refused(&mut bench(&format!("--local 1 --history {url}")))?;
    ensure!(
        reused.contains("history of another cluster") && !reused.contains("s3cret"),
        "{reused}"
    );
    Ok(())
}

#[test]
fn tasks_wait_for_their_common_due_time() -> Result<()> {
    let options = "--local 1 --tasks 30 --batch 30 --clients 1 --history none --due-in";
    let found = results(bench(options).arg("3s"))?;
    ensure!(number(&found, "/completed_per_s")? <= 10.1, "{found}");
    number(&found, "/start_ms/p99")?;
    let early = run_refused(&mut bench("--local 1 --tasks 3000 --history none --due-in 1ms"))?;
    ensure!(early.contains("pass a longer --due-in"), "{early}");
    Ok(())
}

#[test]
fn nodes_run_the_given_binary_and_need_no_history() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (script, calls) = (folder.path().join("dtask"), folder.path().join("calls"));
    let (real, log) = (binary("dtask"), calls.display());
    let lines = format!("#!/bin/sh\necho $1 >>'{log}'\nexec '{}' \"$@\"\n", real.display());
    std::fs::write(&script, lines)?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    // More tasks than a node keeps in memory after they have finished.
    let options = "--local 1 --tasks 15000 --batch 500 --clients 2 --history none --node-binary";
    let found = results(bench(options).arg(&script))?;
    assert_eq!((&found["tasks"], &found["stored_per_s"]), (&15_000.into(), &Value::Null));
    number(&found, "/start_ms/p50")?;
    assert_eq!(std::fs::read_to_string(&calls)?, "serve\n");

    let exited = run_refused(&mut bench("--local 1 --node-binary false"))?;
    ensure!(exited.contains("scheduler 1 has exited"), "{exited}");
    Ok(())
}

#[test]
fn load_continues_when_the_only_given_node_dies_as_leader() -> Result<()> {
    let server = Postgres::shared()?;
    let mut cluster = Cluster::new(3)?;
    cluster.set_history_url(server.create_database("election")?);
    cluster.start_all()?;
    let leader =
        cluster.until("all nodes have an address", Duration::from_secs(30), |cluster| {
            let leader = cluster.leader()?;
            let view = cluster.http(leader, "/v1/cluster")?;
            Ok((0..3).all(|node| view["nodes"][node]["grpc"] != "").then_some(leader))
        })?;
    let address = cluster.address(leader);
    let mut command = bench(&format!("--server {address} --tasks 1000 --batch 50 --rate 1000"));
    let running = std::thread::spawn(move || results(&mut command));
    cluster.until("the load has begun", Duration::from_secs(30), |cluster| {
        Ok((cluster.http(leader, "/v1/cluster")?["live_tasks"] != 0).then_some(()))
    })?;
    cluster.kill(leader)?;
    // The worker starts only now, so that the benchmark cannot have finished before the kill.
    let args = ["--noop", "bench"].map(String::from).into();
    cluster.start_worker_at("w", 1_000, ProcessOptions { args, ..Default::default() })?;
    let found = running.join().expect("the thread does not panic")?;

    assert_eq!((&found["tasks"], &found["unknown_tasks"]), (&1_000.into(), &0.into()));
    let stored = "SELECT status, count(*) FROM tasks GROUP BY 1";
    assert_eq!(server.psql("election", stored)?, "succeeded|1000");
    ensure!(number(&found, "/leader_changes")? >= 1.0, "{found}");
    // No follower starts an election sooner than this after the last heartbeat.
    ensure!(number(&found, "/heartbeat_gap_ms")? >= 450.0, "{found}");
    Ok(())
}

#[test]
fn invalid_options_are_usage_errors() -> Result<()> {
    for (options, expected) in [
        ("--queues 0", "a whole number of at least 1"),
        ("--rate 0", "a whole number of at least 1"),
        ("--tasks 0", "a whole number of at least 1"),
        ("--local 1 --failover", "at least 3 nodes"),
        ("--local 1 --history bogus", "--history: invalid database URL"),
    ] {
        let output = bench(options).output()?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(2) && said.contains(expected), "{options}: {said}");
    }
    Ok(())
}
