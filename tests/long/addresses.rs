//! Tests of wrong or dead addresses: a frozen node, the wrong port, mismatched `--peer` lists and a
//! duplicate id. Each must be reported within seconds, with the address and what was found there.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::process::{free_port, spawn};
use rustix::process::Signal;

/// Processes with arbitrary options, which are killed when this is dropped.
struct ProcessSet {
    folder: tempfile::TempDir,
    running: Vec<Child>,
}

impl ProcessSet {
    fn new() -> Result<Self> {
        Ok(Self { folder: tempfile::tempdir()?, running: Vec::new() })
    }

    fn log(&self, name: &str) -> PathBuf {
        self.folder.path().join(format!("{name}.log"))
    }

    fn start(&mut self, name: &str, words: &[String]) -> Result<()> {
        let mut command = dtask();
        command.args(words).current_dir(self.folder.path());
        self.running.push(spawn(command, &self.log(name))?);
        Ok(())
    }

    /// Starts scheduler node `id` on `port`, with `peers` as its `--peer` list.
    fn node(&mut self, name: &str, id: u64, port: u16, peers: &[(u64, u16)]) -> Result<()> {
        let mut words = ["serve", "--id", &id.to_string(), "--data", name, "--history", "none"]
            .map(String::from)
            .to_vec();
        words.extend(["--grpc".to_owned(), at(port), "--http".to_owned(), at(free_port()?)]);
        for (peer, port) in peers {
            words.extend(["--peer".to_owned(), format!("{peer}={}", at(*port))]);
        }
        self.start(name, &words)
    }

    /// Waits until a process has logged a line that contains all `words`.
    fn wait_for_log(&self, name: &str, words: &[&str]) -> Result<()> {
        let begun = Instant::now();
        let deadline = begun + Duration::from_secs(30);
        loop {
            let log = std::fs::read_to_string(self.log(name))?;
            if log.lines().any(|line| words.iter().all(|word| line.contains(word))) {
                println!("{name} says {words:?} after {:.1?}", begun.elapsed());
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "{name} does not say {words:?}:\n{log}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for ProcessSet {
    fn drop(&mut self) {
        for child in &mut self.running {
            let _already_over = child.kill();
            let _already_over = child.wait();
        }
    }
}

fn at(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// The output of `dtask cluster status` for the node on this port.
fn status(port: u16) -> Result<String> {
    let output = dtask().args(["cluster", "status", "--server", &at(port)]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The timeout of one try. A command must move on to another node sooner.
const ONE_TRY: Duration = Duration::from_secs(10);

/// Starts a listener that accepts connections and never responds, like a frozen process. Returns
/// its port and a connection counter.
fn silent_listener() -> Result<(u16, Arc<AtomicUsize>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (port, came) = (listener.local_addr()?.port(), Arc::new(AtomicUsize::new(0)));
    let count = came.clone();
    std::thread::spawn(move || {
        let mut open = Vec::new();
        while let Ok((stream, _)) = listener.accept() {
            open.push(stream);
            count.fetch_add(1, Ordering::SeqCst);
        }
    });
    Ok((port, came))
}

#[test]
fn unresponsive_node_is_skipped_and_then_tried_last() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let (port, came) = silent_listener()?;
    let servers = format!("{},{}", at(port), cluster.servers());
    for (home, expected) in [("home", 1), ("home", 1), ("/proc/read-only", 2)] {
        let begin = Instant::now();
        let output = dtask()
            .args(["submit", "nobody-runs-this", "--server", &servers])
            .env("XDG_RUNTIME_DIR", cluster.folder().join(home))
            .output()?;
        ensure!(output.status.success(), "{}", stderr_text(&output));
        println!("took {:?}", begin.elapsed());
        ensure!(begin.elapsed() < ONE_TRY, "{:?} for a node that says nothing", begin.elapsed());
        let came = came.load(Ordering::SeqCst);
        ensure!(came == expected, "the mute one was asked {came} times, expected {expected}");
    }
    Ok(())
}

#[test]
fn a_frozen_follower_costs_no_command_ten_seconds() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    let frozen = cluster.follower()?;
    cluster.signal(frozen, Signal::STOP)?;
    let others = cluster.ids().filter(|id| *id != frozen).map(|id| cluster.client_address(id));
    let servers: Vec<_> = std::iter::once(cluster.client_address(frozen)).chain(others).collect();
    for words in [["submit", "nobody-runs-this"], ["task", "list"], ["cluster", "status"]] {
        let begin = Instant::now();
        let output = dtask()
            .args(words)
            .args(["--server", &servers.join(",")])
            .env("XDG_RUNTIME_DIR", "/proc/read-only")
            .output()?;
        println!("{words:?} took {:?}", begin.elapsed());
        ensure!(begin.elapsed() < ONE_TRY, "{words:?} took {:?}", begin.elapsed());
        // A cluster with an unreachable node reports that it is degraded.
        ensure!(matches!(output.status.code(), Some(0 | 4)), "{words:?}: {}", stderr_text(&output));
    }
    Ok(())
}

#[test]
fn wrong_port_error_names_the_right_port() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let (http, grpc) = (at(cluster.http_port(1)), cluster.address(1));
    let output = dtask().args(["task", "list", "--server", &http]).output()?;
    let text = stderr_text(&output);
    ensure!(output.status.code() == Some(2), "{:?}: {text}", output.status);
    let line = format!("--server {http}: this is the node's HTTP port; its gRPC address is {grpc}");
    ensure!(text.contains(&line), "{text}");

    let answer = ureq::get(format!("http://{grpc}/v1/tasks"))
        .config()
        .http_status_as_error(false)
        .build()
        .call()?;
    ensure!(answer.status() == 421, "{answer:?}");
    let text = answer.into_body().read_to_string()?;
    let line = format!("this is the node's gRPC port; the HTTP API and web UI are at {http}\n");
    ensure!(text == line, "{text}");
    Ok(())
}

#[test]
fn disconnected_worker_logs_each_address_and_error() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let (nobody, http) = (at(free_port()?), at(cluster.http_port(1)));
    let mut stage = ProcessSet::new()?;
    let servers = format!("{nobody},{http}");
    let words = ["work", "--allow-exec", "--server", &servers].map(String::from);
    stage.start("worker", &words)?;
    let found =
        [format!("{nobody}: connection refused"), format!("{http}: this is the node's HTTP port")];
    stage.wait_for_log("worker", &["cannot connect to a leader", &found[0], &found[1]])
}

#[test]
fn peer_lists_that_differ_are_named_on_both_sides() -> Result<()> {
    let (one, two, three) = (free_port()?, free_port()?, free_port()?);
    let mut stage = ProcessSet::new()?;
    stage.node("one", 1, one, &[(1, one), (2, two), (3, three)])?;
    stage.node("two", 2, two, &[(1, one), (2, two)])?;
    let line = format!(
        "node 2 at {} has nodes 1, 2 in its --peer list, but this node has 1, 2, 3",
        at(two)
    );
    stage.wait_for_log("one", &[&line])?;
    stage.wait_for_log(
        "two",
        &[&format!("node 1 at {} has nodes 1, 2, 3 in its --peer list", at(one))],
    )?;
    let absent = format!("node 3 at {}: connection refused", at(three));
    stage.wait_for_log("one", &[&absent])?;
    let shown = status(one)?;
    ensure!(shown.contains(&line) && shown.contains(&absent), "{shown}");
    Ok(())
}

#[test]
fn an_id_that_is_in_use_is_named_with_its_addresses() -> Result<()> {
    let (one, two, three) = (free_port()?, free_port()?, free_port()?);
    let peers = [(1, one), (2, two), (3, three)];
    let mut stage = ProcessSet::new()?;
    stage.node("one", 1, one, &peers)?;
    stage.node("two", 2, two, &peers)?;
    // The configuration was copied from the second machine, including its --id.
    stage.node("three", 2, three, &peers)?;
    // Every node reports the duplicate id with both addresses, so the second node is not blamed.
    let line = format!(
        "node 3 at {}: found node 2, which should be at {}; give each node a unique --id",
        at(three),
        at(two)
    );
    for name in ["one", "two", "three"] {
        stage.wait_for_log(name, &[&line])?;
    }
    ensure!(status(three)?.contains(&line), "{}", status(three)?);
    Ok(())
}

#[test]
fn an_id_that_a_formed_cluster_has_already_is_refused() -> Result<()> {
    let (one, two, other) = (free_port()?, free_port()?, free_port()?);
    let mut stage = ProcessSet::new()?;
    stage.node("one", 1, one, &[(1, one), (2, two)])?;
    stage.node("two", 2, two, &[(1, one), (2, two)])?;
    // The newcomer contacts node 1, which must already know that the cluster is formed.
    stage.wait_for_log("one", &["term=", "became "])?;
    stage.node("other", 2, other, &[(1, one), (2, other)])?;
    let known = "node 2 is registered with a different data directory";
    stage.wait_for_log("other", &[known, "start this node with its own --id"])
}

#[test]
fn resolved_peer_problem_is_no_longer_shown() -> Result<()> {
    let (one, two) = (free_port()?, free_port()?);
    let peers = [(1, one), (2, two)];
    let mut stage = ProcessSet::new()?;
    stage.node("one", 1, one, &peers)?;
    let absent = format!("node 2 at {}: connection refused", at(two));
    stage.wait_for_log("one", &[&absent])?;
    stage.node("two", 2, two, &peers)?;
    stage.wait_for_log("one", &["cluster formed"])?;
    let formed = Instant::now();
    while status(one)?.contains(&absent) {
        ensure!(formed.elapsed() < Duration::from_secs(3), "{}", status(one)?);
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

#[test]
fn address_of_another_cluster_is_detected() -> Result<()> {
    let (one, other) = (free_port()?, free_port()?);
    let mut stage = ProcessSet::new()?;
    stage.node("other", 1, other, &[(1, other)])?;
    stage.wait_for_log("other", &["became leader"])?;
    // A new node 1 whose peer belongs to a cluster that already has a node 1.
    stage.node("one", 1, one, &[(1, one), (2, other)])?;
    stage.wait_for_log("one", &["node 1 is registered with a different data directory"])
}

#[test]
fn request_is_not_forwarded_to_another_cluster() -> Result<()> {
    let mut production = Cluster::new(1)?;
    production.start_all()?;
    production.leader()?;
    // The options were copied from production, and one was not changed.
    let mut staging = Cluster::new(2)?;
    for id in staging.ids() {
        staging.options(id).args = vec!["--advertise-grpc".to_owned(), production.address(1)];
    }
    staging.start_all()?;
    staging.until("the follower refuses", Duration::from_secs(30), |staging| {
        let mut refuses = None;
        for id in staging.ids() {
            let ask = ureq::post(format!("http://{}/v1/tasks", at(staging.http_port(id))));
            let ask = ask.config().http_status_as_error(false).build();
            let answer = ask.content_type("application/json").send(r#"{"id":"stray","type":"a"}"#);
            let text = answer.and_then(|it| it.into_body().read_to_string()).unwrap_or_default();
            refuses = refuses.or(text.contains("another cluster is listening there").then_some(()));
        }
        Ok(refuses)
    })?;
    let found =
        dtask().args(["task", "get", "stray", "--server", &production.servers()]).output()?;
    ensure!(!found.status.success(), "production has the task of staging");
    Ok(())
}
