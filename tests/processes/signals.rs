//! Signals, drains and orphans with real processes: SIGHUP and a saved login drain a worker, and
//! PID 1 acts as an init process.

use std::fs;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dtask_tests::process::{binary, free_port, run_cli};
use rustix::process::{Pid, Signal, kill_process};

/// Runs a command with the default action for SIGHUP, even if the tests run under `nohup`.
const PLAIN: &[&str] = &["env", "--default-signal=HUP"];

/// A single-node cluster and the processes that a test starts. Dropping it kills them.
struct Cluster {
    directory: tempfile::TempDir,
    server: String,
    children: Vec<Child>,
}

impl Cluster {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self { directory, server: address(), children: Vec::new() }
    }

    /// Starts `dtask` through `wrapper`, and returns the id of the wrapper's process.
    fn start(&mut self, wrapper: &[&str], arguments: &[&str]) -> Pid {
        let child = Command::new(wrapper[0])
            .args(&wrapper[1..])
            .arg(binary("dtask"))
            .args(arguments)
            .current_dir(self.directory.path())
            .process_group(0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the process starts");
        self.children.push(child);
        Pid::from_child(self.children.last().expect("it was just added"))
    }

    /// Starts `serve` or `dev` and waits until it responds.
    fn node(&mut self, wrapper: &[&str], command: &[&str]) -> Pid {
        let (grpc, http) = (self.server.clone(), address());
        let pid = self.start(wrapper, &[command, &["--grpc", &grpc, "--http", &http]].concat());
        until("the node responds", || self.call(&["task", "list"]).0 == 0);
        pid
    }

    fn serve(&mut self, wrapper: &[&str]) -> Pid {
        let peer = format!("1={}", self.server);
        self.node(wrapper, &["serve", "--id", "1", "--peer", &peer, "--data", "data"])
    }

    fn worker(&mut self, wrapper: &[&str]) -> Pid {
        let server = self.server.clone();
        self.start(wrapper, &["work", "--server", &server, "--allow-exec", "--lease", "1h"])
    }

    fn call(&self, arguments: &[&str]) -> (i32, String) {
        run_cli(&self.server, arguments).expect("the command runs")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a task that runs until [`Cluster::release`].
    fn hold(&self) {
        let script = "touch started; until [ -e release ]; do sleep 0.02; done";
        let submit = ["submit", "--id", "held", "--max-retries", "0", "--", "sh", "-c", script];
        assert_eq!(self.call(&submit).0, 0);
        until("the task starts", || self.path("started").exists());
    }

    fn release(&self) {
        fs::write(self.path("release"), "").expect("a writable directory");
    }

    fn held_status(&self) -> String {
        let (_, json) = self.call(&["task", "get", "held", "-o", "json"]);
        let task: serde_json::Value = serde_json::from_str(&json).expect(&json);
        task["status"].as_str().expect(&json).to_owned()
    }

    fn child(&mut self, pid: Pid) -> &mut Child {
        self.children.iter_mut().find(|it| Pid::from_child(it) == pid).expect("a known process")
    }

    /// Waits until a worker announces its drain, and then closes the pipe of its standard error, so
    /// that later writes fail as they do after a terminal has closed.
    fn await_drain(&mut self, pid: Pid) {
        let mut stderr = self.child(pid).stderr.take().expect("a pipe");
        let (mut text, mut buffer) = (String::new(), [0; 4_096]);
        while !text.contains("draining for up to") {
            let length = stderr.read(&mut buffer).expect("a readable pipe");
            assert!(length > 0, "the worker exited without a drain: {text}");
            text += &String::from_utf8_lossy(&buffer[..length]);
        }
    }

    /// The exit code, or `None` if a signal killed the process.
    fn exit_code(&mut self, pid: Pid) -> Option<i32> {
        let child = self.child(pid);
        until("the process exits", || child.try_wait().expect("our child").is_some());
        child.wait().expect("our child").code()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _already_exited = child.kill();
            let _already_exited = child.wait();
        }
    }
}

fn address() -> String {
    format!("127.0.0.1:{}", free_port().expect("a free port"))
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn send(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("the process exists");
}

#[test]
fn worker_starts_no_command_once_its_user_has_saved_a_login() {
    let mut cluster = Cluster::new();
    cluster.serve(PLAIN);
    let home = format!("HOME={}", cluster.path("home").display());
    let elsewhere = format!("XDG_CONFIG_HOME={}", cluster.path("elsewhere").display());
    let environment = ["env", &home, &elsewhere];
    let worker = cluster.worker(&environment);
    cluster.hold();
    fs::create_dir_all(cluster.path("home/.config/dtask")).expect("a writable directory");
    fs::write(cluster.path("home/.config/dtask/login.access"), "").expect("a writable directory");
    let submit = ["submit", "--id", "next", "--delivery", "at-most-once", "--", "touch", "ran"];
    assert_eq!(cluster.call(&submit).0, 0);
    cluster.release();
    assert_eq!(cluster.exit_code(worker), Some(2));
    assert_eq!(cluster.held_status(), "succeeded");
    let restarted = cluster.worker(&environment);
    assert_eq!(cluster.exit_code(restarted), Some(2));
    assert!(!cluster.path("ran").exists());
    cluster.worker(PLAIN);
    assert_eq!(cluster.call(&["task", "wait", "next"]).0, 0);
}

#[test]
fn repeated_run_prints_the_stored_output() {
    let mut cluster = Cluster::new();
    cluster.serve(PLAIN);
    cluster.worker(PLAIN);
    for _ in 0..2 {
        let (code, output) = cluster.call(&["run", "--id", "once", "--", "seq", "3"]);
        assert!(code == 0 && output.starts_with("1\n2\n3\n"), "{code}: {output}");
    }
}

#[test]
fn sighup_drains_a_worker_and_a_second_one_changes_nothing() {
    let mut cluster = Cluster::new();
    let node = cluster.serve(PLAIN);
    let worker = cluster.worker(PLAIN);
    cluster.hold();
    send(worker, Signal::HUP);
    cluster.await_drain(worker);
    send(worker, Signal::HUP);
    assert_eq!(cluster.held_status(), "running");
    cluster.release();
    assert_eq!(cluster.exit_code(worker), Some(0));
    assert_eq!(cluster.held_status(), "succeeded");
    send(node, Signal::HUP);
    assert_eq!(cluster.exit_code(node), Some(0));
}

#[test]
fn command_of_run_starts_again_after_a_drain_only_on_request() {
    let mut cluster = Cluster::new();
    cluster.serve(PLAIN);
    let server = cluster.server.clone();
    let old = cluster.start(
        PLAIN,
        &["work", "--server", &server, "--allow-exec", "--drain-timeout", "1ms", "--slots", "4"],
    );
    let cases = [
        ("plain", "--priority=5", 1),
        ("again", "--delivery=at-least-once", 2),
        ("retried", "--max-retries=1", 2),
    ];
    for (id, option, _) in cases {
        let script = format!("echo >> {id}; [ -e release ] || sleep 60");
        let run = ["run", "--detach", "--id", id, option, "--", "sh", "-c", &script];
        assert_eq!(cluster.call(&run).0, 0);
        until("the command starts", || cluster.path(id).exists());
    }
    send(old, Signal::TERM);
    cluster.exit_code(old);
    cluster.release();
    cluster.worker(PLAIN);
    for (id, _, starts) in cases {
        let succeeded = cluster.call(&["task", "wait", id]).0 == 0;
        let lines = fs::read(cluster.path(id)).expect("it has started").len();
        assert_eq!((lines, succeeded), (starts, starts == 2), "{id}");
    }
}

#[test]
fn sighup_stops_dev_cleanly() {
    let mut cluster = Cluster::new();
    let dev = cluster.node(PLAIN, &["dev"]);
    send(dev, Signal::HUP);
    assert_eq!(cluster.exit_code(dev), Some(0));
}

#[test]
fn processes_under_nohup_ignore_sighup() {
    let mut cluster = Cluster::new();
    let node = cluster.serve(&["nohup"]);
    let worker = cluster.worker(&["nohup"]);
    cluster.hold();
    send(node, Signal::HUP);
    send(worker, Signal::HUP);
    // Had SIGHUP started a drain, the worker would accept no new task.
    assert_eq!(cluster.call(&["submit", "--", "touch", "accepted"]).0, 0);
    until("the new task runs", || cluster.path("accepted").exists());
    assert!(cluster.child(node).try_wait().expect("our child").is_none());
}

#[cfg(feature = "services")]
mod services {

    use rustix::process::kill_process_group;

    use super::*;

    /// A process as `/proc` describes it.
    #[derive(Debug)]
    struct Process {
        pid: Pid,
        name: String,
        is_zombie: bool,
    }

    /// Runs a command as PID 1 of a new namespace, which ends when `unshare` is killed.
    const AS_PID_1: &[&str] = &["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"];

    fn children_of(parent: Pid) -> Vec<Process> {
        let parse = |stat: String| {
            let (pid, rest) = stat.split_once(" (")?;
            let (name, fields) = rest.rsplit_once(") ")?;
            let mut fields = fields.split(' ');
            let is_zombie = fields.next()? == "Z";
            let pid = Pid::from_raw(pid.parse().ok()?)?;
            let process = Process { pid, name: name.to_owned(), is_zombie };
            (fields.next()? == parent.to_string()).then_some(process)
        };
        let entries = fs::read_dir("/proc").expect("/proc is mounted").flatten();
        entries
            .filter_map(|entry| parse(fs::read_to_string(entry.path().join("stat")).ok()?))
            .collect()
    }

    fn only_child_of(parent: Pid) -> Pid {
        match &children_of(parent)[..] {
            [child] => child.pid,
            others => panic!("expected one child, found {others:?}"),
        }
    }

    /// Runs commands that leave orphans, and checks their exit codes and that PID 1 reaps the orphans.
    fn check_reaping(cluster: &Cluster, init: Pid) {
        for code in [0, 3, 7] {
            let script = format!("(true &); (sleep 0.05 &); exit {code}");
            let (exit_code, output) = cluster.call(&["run", "--", "sh", "-c", &script]);
            assert_eq!(exit_code, code, "{output}");
        }
        until("the orphans are reaped", || !children_of(init).iter().any(|it| it.is_zombie));
    }

    #[test]
    fn worker_as_pid_1_reaps_orphans_and_drains_on_sigterm() {
        let mut cluster = Cluster::new();
        cluster.node(PLAIN, &["dev", "--workers", "0"]);
        let unshare = cluster.worker(AS_PID_1);
        cluster.hold();
        let init = only_child_of(unshare);
        check_reaping(&cluster, init);
        send(init, Signal::TERM);
        cluster.await_drain(unshare);
        cluster.release();
        assert_eq!(cluster.exit_code(unshare), Some(0));
        assert_eq!(cluster.held_status(), "succeeded");
    }

    #[test]
    fn dev_as_pid_1_reaps_orphans_and_counts_ctrl_c_once() {
        let mut cluster = Cluster::new();
        let unshare = cluster.node(AS_PID_1, &["dev"]);
        check_reaping(&cluster, only_child_of(unshare));
        // A terminal signals the whole group. `unshare` ignores SIGINT while it waits.
        kill_process_group(unshare, Signal::INT).expect("the group exists");
        assert_eq!(cluster.exit_code(unshare), Some(0));
    }

    #[test]
    fn pid_1_keeps_the_exit_code_of_a_usage_error() {
        let mut cluster = Cluster::new();
        let unshare = cluster.start(AS_PID_1, &["work", "--allow-exec", "--label", "no-value"]);
        assert_eq!(cluster.exit_code(unshare), Some(2));
    }

    #[test]
    fn pid_1_lets_the_watchdog_report_a_crashed_worker() {
        let mut cluster = Cluster::new();
        cluster.node(PLAIN, &["dev", "--workers", "0"]);
        let unshare = cluster.worker(AS_PID_1);
        cluster.hold();
        let children = children_of(only_child_of(unshare));
        send(children.iter().find(|it| it.name == "dtask").expect("the worker").pid, Signal::KILL);
        assert_eq!(cluster.exit_code(unshare), Some(137));
        // The lease lasts an hour, so only the watchdog can have ended the attempt.
        until("the task has failed", || cluster.held_status() == "failed");
    }
}
