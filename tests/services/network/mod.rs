//! Workers, nodes and the CLI on slow and distant links, and behind names with a silent address.
//!
//! By default each case runs once, with 1 MB. With `DTASK_LONG` each runs with and without TLS, and
//! with more data than the link carries within a lease.

mod lab;

use std::io::Read as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dtask_tests::process::free_port;
use dtask_tests::proxy::Proxy;
use rustix::process::Signal;

use lab::{Lab, run};

const MEGABYTE: usize = 1_000_000;

/// A case takes whether the cluster is secured, and how many megabytes cross the link.
type Case = (&'static str, fn(bool, usize) -> Result<()>);

/// Runs cases side by side, because they mostly wait for their links.
fn run_cases(cases: &[Case], variants: &[(bool, usize)]) -> Result<()> {
    for &(secured, megabytes) in variants {
        let timed = |&(name, case): &Case| {
            let (name, start) =
                (format!("{name}, secured: {secured}, {megabytes} MB"), Instant::now());
            case(secured, megabytes).context(name.clone())?;
            println!("{name}: {:.1?}", start.elapsed());
            Ok(())
        };
        in_parallel(cases, timed)?;
    }
    Ok(())
}

fn in_parallel<T: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<()> + Sync,
) -> Result<()> {
    std::thread::scope(|scope| {
        let work = &work;
        let threads: Vec<_> =
            items.into_iter().map(|item| scope.spawn(move || work(item))).collect();
        let mut ended = threads.into_iter().map(|thread| thread.join());
        ended.try_for_each(|ended| ended.unwrap_or_else(|_| Err(anyhow!("a thread panicked"))))
    })
}

fn is_long() -> bool {
    std::env::var_os("DTASK_LONG").is_some()
}

#[test]
fn megabytes_cross_a_link_of_1_megabit_per_second() -> Result<()> {
    let cases: &[Case] = &[
        ("results", results),
        ("payloads", payloads),
        ("snapshot", snapshot),
        ("log entries", log_entries),
        ("frozen leader", frozen_leader),
        ("distant node", distant_node),
    ];
    let long = [(false, 1), (true, 4), (false, 4), (true, 12)];
    run_cases(cases, if is_long() { &long } else { &[(true, 1)] })
}

#[test]
fn second_address_of_a_name_is_used_when_the_first_is_silent() -> Result<()> {
    in_parallel([true, false], |secured| {
        let mut lab = Lab::new(3, secured)?;
        lab.name_machines(3)?;
        for (machine, id) in [(1, "1"), (2, "2")] {
            lab.serve(machine, &["--id", id, "--peer", "1=node1.test:7100,2=node2.test:7100"])?;
        }
        lab.until("the nodes elect a leader", || Ok(lab.status(1)?["leader"].is_u64()))?;
        lab.work(Some(3), "node1.test:7100", &[])?;
        // One of the two nodes has to forward the request.
        for server in ["node1.test:7100", "node2.test:7100"] {
            let words = ["--server", server, "submit", "count", "--payload", "abc", "--wait"];
            ensure!(run(&mut lab.dtask(Some(3), &words))?.trim() == "3", "wrong result");
        }
        Ok(())
    })
}

/// A command that submits a task on a node's own machine. The payload has 1 MB, unless the task
/// produces that much itself.
fn submission(lab: &Lab, machine: usize, kind: &str) -> Result<Command> {
    let mut payload = vec![0; if kind == "produce" { 1 } else { MEGABYTE }];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut payload)?;
    std::fs::write(lab.path("payload"), payload)?;
    let mut command =
        lab.dtask(Some(machine), &["--server", &lab.address(machine), "submit", kind]);
    command.args(["--payload", "@payload", "--max-retries", "0"]);
    Ok(command)
}

fn submit(lab: &Lab, machine: usize, kind: &str, count: usize) -> Result<()> {
    (0..count).try_for_each(|_| run(&mut submission(lab, machine, kind)?).map(drop))
}

/// Runs `count` tasks at once on the lab's worker. It may lose neither its session nor a lease.
fn run_at_once(lab: &Lab, kind: &str, count: usize, result: &str) -> Result<()> {
    lab.ask(1, &["submit", "wait", "--id", "bystander", "--max-retries", "0"])?;
    let commands: Vec<Command> =
        (0..count).map(|_| submission(lab, 1, kind)).collect::<Result<_>>()?;
    in_parallel(commands, |mut command| {
        let output = run(command.args(["--wait", "--wait-timeout", "3m"]));
        ensure!(output.with_context(|| lab.log("worker"))?.trim() == result, "wrong result");
        Ok(())
    })?;
    ensure!(lab.ask(1, &["task", "get", "bystander"])?["status"] == "running", "a lease was lost");
    lab.never_logged("worker", "disconnected")?;
    lab.never_logged("worker", "expired")
}

fn results(secured: bool, megabytes: usize) -> Result<()> {
    let mut lab = Lab::new(2, secured)?;
    lab.serve_alone()?;
    lab.throttle(2)?;
    lab.work(Some(2), &lab.address(1), &[])?;
    run_at_once(&lab, "produce", megabytes, &"x".repeat(MEGABYTE))
}

fn payloads(secured: bool, megabytes: usize) -> Result<()> {
    let mut lab = Lab::new(2, secured)?;
    lab.serve_alone()?;
    lab.throttle(1)?;
    // A renewal cannot overtake payloads, so many of them need the longer lease of the manual.
    lab.work(Some(2), &lab.address(1), if megabytes > 4 { &["--lease", "3m"] } else { &[] })?;
    run_at_once(&lab, "count", megabytes, &MEGABYTE.to_string())
}

/// Waits until every follower has every committed entry.
fn catch_up(lab: &Lab, leader: usize) -> Result<()> {
    lab.until("the followers catch up", || {
        let status = lab.status(leader)?;
        let nodes = status["nodes"].as_array().into_iter().flatten();
        let followers = nodes.filter(|node| node["id"] != status["leader"]);
        let slowest = followers.map(|node| node["match_index"].as_u64().unwrap_or(0)).min();
        Ok(slowest.is_some() && slowest >= status["commit_index"].as_u64())
    })
}

fn snapshot(secured: bool, megabytes: usize) -> Result<()> {
    let mut lab = Lab::new(2, secured)?;
    lab.serve_alone()?;
    submit(&lab, 1, "count", megabytes)?;
    // A backup makes the node take a snapshot and compact its log.
    run(&mut lab.dtask(Some(1), &["--server", &lab.address(1), "cluster", "backup", "backup"]))?;
    lab.throttle(1)?;
    lab.serve(2, &["--join", &lab.address(1)])?;
    catch_up(&lab, 1)?;
    let mut files = std::fs::read_dir(lab.path("node2"))?.flatten();
    let has_snapshot = files.any(|file| file.file_name().to_string_lossy().starts_with("snapshot"));
    ensure!(has_snapshot, "the node did not get a snapshot");
    lab.never_logged("node1", "cannot send a snapshot")
}

/// Two nodes commit entries at full speed, and the third lags behind its slow link.
fn log_entries(secured: bool, megabytes: usize) -> Result<()> {
    let mut lab = Lab::new(3, secured)?;
    let peers = format!("1={},2={},3={}", lab.address(1), lab.address(2), lab.address(3));
    for (machine, id) in [(1, "1"), (2, "2"), (3, "3")] {
        lab.serve(machine, &["--id", id, "--peer", &peers])?;
    }
    lab.until("the cluster forms", || Ok(lab.status(1)?["leader"].is_u64()))?;
    let leader = lab.status(1)?["leader"].as_u64().context("no leader")? as usize;
    lab.throttle_incoming(leader % 3 + 1)?;
    submit(&lab, leader, "count", megabytes)?;
    catch_up(&lab, leader)
}

/// The link stays busy with buffered data, but the worker must notice that nobody reads it.
fn frozen_leader(secured: bool, megabytes: usize) -> Result<()> {
    let mut lab = Lab::new(2, secured)?;
    lab.serve_alone()?;
    lab.throttle(2)?;
    lab.work(Some(2), &lab.address(1), &[])?;
    submit(&lab, 1, "produce", megabytes)?;
    lab.signal("node1", Signal::STOP)?;
    lab.until("the worker disconnects", || Ok(lab.log("worker").contains("disconnected")))?;
    // The transport notices first. Unanswered heartbeats would be the slower reason.
    lab.never_logged("worker", "did not answer heartbeats")
}

/// This runs on loopback, because labs that exist at the same time may share a subnet.
fn distant_node(secured: bool, _: usize) -> Result<()> {
    let (mut lab, runtime) = (Lab::new(0, secured)?, tokio::runtime::Runtime::new()?);
    let (grpc, http) =
        (format!("127.0.0.1:{}", free_port()?), format!("127.0.0.1:{}", free_port()?));
    let mut node = lab.dtask(None, &["serve", "--id", "1", "--peer", &format!("1={grpc}")]);
    node.args([
        "--grpc",
        &grpc,
        "--http",
        &http,
        "--data",
        "node",
        "--history",
        "sqlite:history.db",
    ]);
    lab.start("node", node)?;
    lab.until("the node leads", || Ok(lab.log("node").contains("became leader")))?;
    let proxy = Proxy::new(runtime.handle(), free_port()?, grpc)?;
    proxy.delay(Duration::from_millis(150), Duration::ZERO);
    lab.work(None, proxy.address(), &[])?;
    let result =
        run(&mut lab.dtask(None, &["--server", proxy.address(), "submit", "produce", "--wait"]))?;
    ensure!(result.trim().len() == MEGABYTE, "the result has {} bytes", result.len());
    lab.never_logged("worker", "disconnected")
}
