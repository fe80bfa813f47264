//! Tests of `dtask replay` on the directories of running nodes and of earlier releases.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::process::dtask;
use dtask_tests::releases::fixture::committed;
use dtask_tests::releases::{E756E8D6, Layout, PREVIOUS, RELEASES};
use serde_json::{Value, json};

/// Runs a command in `folder`, checks its exit code and returns its two output streams.
fn run(folder: &Path, line: &str, code: i32) -> Result<(String, String)> {
    let output = dtask().current_dir(folder).args(line.split(' ')).output()?;
    let (out, err) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(output.status.code() == Some(code), "{line}: {}\n{out}{err}", output.status);
    Ok((out, err))
}

fn json_of(folder: &Path, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(folder, &format!("{line} -o json"), 0)?.0)?)
}

fn client(cluster: &Cluster, line: &str) -> Result<String> {
    Ok(run(cluster.folder(), &format!("--server {} {line}", cluster.servers()), 0)?.0)
}

#[test]
fn deleted_task_is_shown_and_restored_beside_a_running_node() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 2)?;
    cluster.leader()?;
    let folder = &cluster.folder().to_owned();
    client(&cluster, "submit --id report --every 1h --name MARKER --tag a=MARKER -- echo MARKER")?;
    client(&cluster, "submit --id done -- echo MARKER")?;
    client(&cluster, "task wait done")?;
    client(&cluster, "submit --id busy -- sleep 600")?;
    cluster.until("busy runs", Duration::from_secs(30), |cluster| {
        Ok((cluster.http(1, "/v1/tasks/busy")?["status"] == "running").then_some(()))
    })?;
    client(&cluster, "task pause report --note MARKER")?;
    let before: Value = serde_json::from_str(&client(&cluster, "task get report -o json")?)?;
    ensure!(json_of(folder, "replay node1")?["verdict"] == "not_verified");
    client(&cluster, "cluster backup first.dtask")?;
    client(&cluster, "task delete report")?;
    client(&cluster, "cluster backup second.dtask")?;

    let report = json_of(folder, "replay node1")?;
    ensure!(report["verdict"] == "verified" && report["findings"] == json!([]), "{report}");
    let (trace, _) = run(folder, "replay node1 --trace", 0)?;
    ensure!(trace.contains("worker=w1") && !trace.contains("MARKER"), "{trace}");
    let events = json_of(folder, "replay node1 --trace --task report")?;
    let events = events.as_array().context("an array")?;
    let delete = events.iter().find(|event| event["event"] == "delete").context("a delete")?;
    let at = delete["index"].as_u64().context("an index")? - 1;

    run(folder, "replay node1 --task report", 3)?;
    let shown = json_of(folder, &format!("replay node1 --task report --at {at}"))?;
    ensure!(shown == before, "{shown}\n{before}");
    ensure!(json_of(folder, "replay node1 --task done")?["status"] == "succeeded");
    let state = json_of(folder, &format!("replay node1 --at {at}"))?;
    let running = &state["running"][0];
    ensure!(running["task_id"] == "busy" && running["worker_id"] == "w1", "{state}");
    let (_, refusal) = run(folder, "replay node1 --at -1h", 2)?;
    ensure!(refusal.contains("outside the kept log, which starts at"), "{refusal}");

    let write = format!("replay node1 --at {at} --out past.dtask");
    ensure!(json_of(folder, &write)?["digest"] == state["digest"]);
    ensure!(folder.join("past.dtask").metadata()?.permissions().mode() & 0o777 == 0o600);
    ensure!(run(folder, &write, 2)?.1.contains("past.dtask already exists"));
    client(&cluster, "task cancel busy")?;

    let mut restored = Cluster::new(1)?;
    let data = restored.data(1).display().to_string();
    run(folder, &format!("cluster restore past.dtask --data {data} --history none"), 0)?;
    restored.start_all()?;
    let again = restored.until("the task is readable", Duration::from_secs(30), |restored| {
        Ok(restored.http(1, "/v1/tasks/report").ok())
    })?;
    ensure!(again["name"] == "MARKER" && again["paused"] == before["paused"], "{again}");
    client(&restored, "cluster backup third.dtask")?;
    ensure!(json_of(folder, &format!("replay {data}"))?["findings"] == json!([]));
    Ok(())
}

#[test]
fn logs_of_earlier_releases_produce_the_digests_of_their_snapshots() -> Result<()> {
    for release in RELEASES {
        let (mut digests, mut fires) = (0, 0);
        for layout in Layout::COMMITTED {
            let folder = unpack(release, layout)?;
            let directories: &[&str] = match layout {
                Layout::Dev => &["data"],
                Layout::SinglePostgres => &["data/node1"],
                Layout::ClusterSqlite | Layout::ClusterPostgres => {
                    &["data/node1", "data/node2", "data/node3"]
                }
            };
            for data in directories {
                let report = json_of(folder.path(), &format!("replay {data}"))?;
                ensure!(report["entries"].as_u64() > Some(0), "{release} {data}: {report}");
                digests += report["digests_compared"].as_u64().context("a count")?;
                fires += report["fires_compared"].as_u64().context("a count")?;
            }
            run(folder.path(), &format!("replay {} --out end.dtask", directories[0]), 0)?;
        }
        // Fire times are recomputed only from level 4.
        let is_expected = digests >= 3 && (fires > 0) == (release == PREVIOUS);
        ensure!(is_expected, "{release}: {digests} digests, {fires} fire times");
    }
    Ok(())
}

#[test]
fn latest_state_says_how_many_entries_it_leaves_out() -> Result<()> {
    let folder = unpack(E756E8D6, Layout::Dev)?;
    for line in ["replay data --at end", "replay data --at end --out end.dtask"] {
        let (_, note) = run(folder.path(), line, 0)?;
        ensure!(note.contains("left out: 1 entry at the end"), "{line}: {note}");
    }
    let (_, note) = run(folder.path(), "replay data --at 50", 0)?;
    ensure!(!note.contains("left out"), "{note}");
    Ok(())
}

#[test]
fn difference_exits_with_1_and_damage_with_2() -> Result<()> {
    let (own, other) = (unpack(E756E8D6, Layout::Dev)?, unpack(E756E8D6, Layout::SinglePostgres)?);
    // An intact snapshot of entry 50 that this log does not produce. It follows the backup's header.
    run(other.path(), "replay data/node1 --at 50 --out other.dtask", 0)?;
    let backup = std::fs::read(other.path().join("other.dtask"))?;
    let header = 20 + u32::from_le_bytes(backup[16..20].try_into()?) as usize;
    let snapshot = own.path().join("data/node1/snapshot-0000000000000032.bin");
    std::fs::write(&snapshot, &backup[header..])?;
    let (report, _) = run(own.path(), "replay data", 1)?;
    ensure!(report.contains("difference: entries 1 to 50 produce digest"), "{report}");
    let (_, refusal) = run(own.path(), "replay data --out wrong.dtask", 1)?;
    ensure!(refusal.contains("no backup was written") && !own.path().join("wrong.dtask").exists());

    std::fs::remove_file(snapshot)?;
    let segment = own.path().join("data/node1/segment-0000000000000001.log");
    let mut bytes = std::fs::read(&segment)?;
    bytes[4100] ^= 1;
    std::fs::write(segment, bytes)?;
    let (_, error) = run(own.path(), "replay data", 2)?;
    ensure!(error.contains("segment-0000000000000001.log is damaged at byte 4096"), "{error}");
    Ok(())
}

fn unpack(release: &str, layout: Layout) -> Result<tempfile::TempDir> {
    let folder = tempfile::tempdir()?;
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(committed(release, layout)).arg("-C").arg(folder.path());
    ensure!(tar.status()?.success(), "cannot unpack {release}");
    Ok(folder)
}
