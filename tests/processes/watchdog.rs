//! P7.4 with real processes: a killed or frozen worker leaves no handler running beyond its lease,
//! and the next attempt has a higher fencing token.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use dtask_tests::cluster::dtask;
use dtask_tests::process::free_port;
use rustix::process::{Pid, Signal, kill_process};

/// The shortest lease, for tests that wait until it ends.
const SHORTEST: &str = "15s";

/// A node and the workers that a test starts. Dropping it kills them all.
struct WatchdogFixture {
    folder: tempfile::TempDir,
    server: String,
    http: String,
    node: Child,
    workers: Vec<Child>,
}

/// The line that a handler records at its start: its process id, its grandchild's, and its
/// fencing token.
#[derive(Debug)]
struct HandlerStart {
    first: String,
    grandchild: String,
    token: u64,
}

impl WatchdogFixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let port = || format!("127.0.0.1:{}", free_port().expect("a free port"));
        let (server, http) = (port(), port());
        let node = Self::node(&folder, &server, &http);
        let fixture = Self { folder, server, http, node, workers: Vec::new() };
        fixture.dtask(&["task", "list"]);
        fixture
    }

    fn node(folder: &tempfile::TempDir, server: &str, http: &str) -> Child {
        dtask()
            .args(["dev", "--workers", "0", "--grpc", server, "--http", http, "--dir"])
            .arg(folder.path().join("data"))
            .stdout(Stdio::null())
            .stderr(fs::File::create(folder.path().join("node.log")).expect("it is our folder"))
            .spawn()
            .expect("the binary starts")
    }

    /// Stops the only scheduler for `span`, and restarts it.
    fn without_scheduler(&mut self, span: Duration) {
        self.node.kill().expect("it runs");
        self.node.wait().expect("it was started here");
        std::thread::sleep(span);
        self.node = Self::node(&self.folder, &self.server, &self.http);
    }

    /// Runs a command until it succeeds: the node may still be starting.
    fn dtask(&self, words: &[&str]) -> String {
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            let output = dtask()
                .args(words)
                .args(["--server", &self.server])
                .output()
                .expect("the binary runs");
            if output.status.success() {
                return String::from_utf8_lossy(&output.stdout).into_owned();
            }
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(Instant::now() < deadline, "{words:?}: {text}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Starts a worker whose `sleep` handler has a sleeping grandchild in another process group,
    /// which records both process ids. The payload is the number of seconds to sleep.
    fn worker(&mut self, name: &str, lease: &str) -> Pid {
        let handler = format!(
            "sleep=read long; timeout 700 sh -c 'echo $0 $$ $DTASK_TASK_FENCING_TOKEN >> {}; \
             exec sleep $1' $$ ${{long:-600}} & wait",
            self.marks().display()
        );
        let child = dtask()
            .args(["work", "--server", &self.server, "--name", name, "--slots", "4"])
            .args(["--drain-timeout", "1s", "--lease", lease, "--handler", &handler])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("the binary starts");
        let pid = Pid::from_child(&child);
        self.workers.push(child);
        pid
    }

    fn marks(&self) -> PathBuf {
        self.folder.path().join("marks")
    }

    /// Waits for the `n`th handler to start.
    fn started(&self, n: usize, within: Duration) -> HandlerStart {
        until("a handler starts", within, || {
            let text = fs::read_to_string(self.marks()).unwrap_or_default();
            let line = text.lines().nth(n - 1)?.to_owned();
            let words: Vec<&str> = line.split(' ').collect();
            let [first, grandchild, token] = words[..] else { return None };
            Some(HandlerStart {
                first: first.to_owned(),
                grandchild: grandchild.to_owned(),
                token: token.parse().ok()?,
            })
        })
    }
}

impl Drop for WatchdogFixture {
    fn drop(&mut self) {
        for child in self.workers.iter_mut().chain([&mut self.node]) {
            let _already_over = child.kill();
            let _already_over = child.wait();
        }
    }
}

fn until<T>(what: &str, within: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + within;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {within:?}: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn is_alive(pid: &str) -> bool {
    // A zombie that nobody has reaped yet does not run.
    fs::read_to_string(Path::new("/proc").join(pid).join("stat"))
        .is_ok_and(|stat| !stat.contains(") Z "))
}

fn dead_within(started: &HandlerStart, within: Duration) -> Duration {
    let begin = Instant::now();
    until(&format!("{started:?} is dead"), within, || {
        (!is_alive(&started.first) && !is_alive(&started.grandchild)).then_some(())
    });
    begin.elapsed()
}

#[test]
fn handlers_of_a_killed_worker_die_with_it() {
    let mut fixture = WatchdogFixture::new();
    let worker = fixture.worker("w1", SHORTEST);
    fixture.dtask(&["submit", "sleep", "--id", "long"]);
    let started = fixture.started(1, Duration::from_secs(30));
    assert!(is_alive(&started.grandchild));
    kill_process(worker, Signal::KILL).expect("it runs");
    let took = dead_within(&started, Duration::from_secs(5));
    println!("dead {took:?} after the worker");
}

#[test]
fn the_run_of_a_killed_worker_starts_elsewhere_long_before_its_lease_ends() {
    let mut fixture = WatchdogFixture::new();
    let worker = fixture.worker("w1", "1h");
    fixture.dtask(&["submit", "sleep", "--id", "long", "--max-retries", "1"]);
    let first = fixture.started(1, Duration::from_secs(30));
    fixture.worker("w2", "1h");
    kill_process(worker, Signal::KILL).expect("it runs");
    let begin = Instant::now();
    let second = fixture.started(2, Duration::from_secs(30));
    println!("started again {:?} after the death", begin.elapsed());
    assert!(!is_alive(&first.first) && !is_alive(&first.grandchild), "two at once");
    assert!(second.token > first.token, "{first:?} {second:?}");
}

#[test]
fn a_job_outlives_the_absence_of_all_schedulers() {
    let mut fixture = WatchdogFixture::new();
    fixture.worker("w1", "90s");
    fixture.dtask(&["submit", "sleep", "--payload", "18", "--id", "long"]);
    fixture.started(1, Duration::from_secs(30));
    // With a 15 s lease, the handler would be stopped after 9 s.
    fixture.without_scheduler(Duration::from_secs(14));
    until("it has succeeded", Duration::from_secs(60), || {
        let shown = fixture.dtask(&["task", "get", "long", "-o", "json"]);
        shown.contains("succeeded").then_some(())
    });
    let marks = fs::read_to_string(fixture.marks()).expect("it was written");
    assert_eq!(marks.lines().count(), 1, "one attempt is enough: {marks}");
}

#[test]
fn handlers_of_a_frozen_worker_die_within_the_fence_and_the_next_attempt_has_a_higher_token() {
    let mut fixture = WatchdogFixture::new();
    let frozen = fixture.worker("w1", SHORTEST);
    fixture.dtask(&["submit", "sleep", "--id", "long", "--max-retries", "3"]);
    let first = fixture.started(1, Duration::from_secs(30));
    fixture.worker("w2", SHORTEST);
    kill_process(frozen, Signal::STOP).expect("it runs");
    // The deadline is 13 s after the last acknowledged heartbeat, which was sent before the freeze.
    let took = dead_within(&first, Duration::from_millis(13_500));
    println!("dead {took:?} after the freeze");
    let second = fixture.started(2, Duration::from_secs(30));
    assert!(!is_alive(&first.grandchild), "two at once");
    assert!(second.token > first.token, "{first:?} {second:?}");
    let log = fs::read_to_string(fixture.folder.path().join("node.log")).expect("it was made");
    let line = log.lines().find(|line| line.contains("lease expired because")).unwrap_or_default();
    assert!(line.contains("long") && line.contains("w1"), "it names task and worker: {log}");
    // The first worker's report after it resumes changes nothing.
    kill_process(frozen, Signal::CONT).expect("it is stopped");
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(4) {
        assert!(is_alive(&second.grandchild), "the second attempt was disturbed");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_drained_worker_leaves_no_watchdog() {
    let mut fixture = WatchdogFixture::new();
    let worker = fixture.worker("w1", SHORTEST);
    fixture.dtask(&["submit", "sleep", "--id", "long"]);
    let started = fixture.started(1, Duration::from_secs(30));
    let watchdog = watchdog_of(worker).expect("it watches the handler");
    let comm = fs::read_to_string(format!("/proc/{watchdog}/comm")).expect("it runs");
    // The portable implementation names the watchdog only in its first argument.
    let is_portable = std::env::var_os("DTASK_PLATFORM").is_some_and(|it| it == "portable");
    assert_eq!(comm.trim_end(), if is_portable { "dtask" } else { "dtask-watchdog" });
    // Ignore the descriptors that every child inherits from this test.
    let inherited = open_files("self");
    let mut files = open_files(&watchdog);
    files.retain(|file| !inherited.contains(file) && file != Path::new("/dev/null"));
    assert!(files.is_empty(), "{files:?}");
    kill_process(worker, Signal::TERM).expect("it runs");
    assert!(fixture.workers[0].wait().expect("it was started here").success());
    dead_within(&started, Duration::from_secs(1));
    until("it has ended", Duration::from_secs(5), || (!is_alive(&watchdog)).then_some(()));
}

#[test]
fn killed_watchdog_is_replaced_and_learns_the_running_commands() {
    let mut fixture = WatchdogFixture::new();
    let worker = fixture.worker("w1", SHORTEST);
    fixture.dtask(&["submit", "sleep", "--id", "long"]);
    let started = fixture.started(1, Duration::from_secs(30));
    let first = watchdog_of(worker).expect("it watches the handler");
    let pid = Pid::from_raw(first.parse().expect("a number")).expect("not zero");
    kill_process(pid, Signal::KILL).expect("it runs");
    // The worker notices at the next renewal, when it moves the deadline.
    until("another watchdog", Duration::from_secs(10), || {
        watchdog_of(worker).filter(|found| *found != first)
    });
    assert!(is_alive(&started.grandchild), "the handler has nothing to do with it");
    // A new handler starts only after the new watchdog knows the older ones.
    fixture.dtask(&["submit", "sleep", "--id", "longer"]);
    let second = fixture.started(2, Duration::from_secs(10));
    kill_process(worker, Signal::KILL).expect("it runs");
    dead_within(&started, Duration::from_secs(5));
    dead_within(&second, Duration::from_secs(5));
}

/// The files that a process holds open.
fn open_files(pid: &str) -> Vec<PathBuf> {
    let all = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs");
    all.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .filter(|file| file.is_absolute())
        .collect()
}

/// The process id of the worker's watchdog.
fn watchdog_of(worker: Pid) -> Option<String> {
    let parent = format!(" {} ", worker.as_raw_nonzero());
    let all =
        fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    all.filter(|pid| pid.bytes().all(|byte| byte.is_ascii_digit())).find(|pid| {
        // "pid (name) state parent …"
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let is_child =
            stat.rsplit_once(')').is_some_and(|(_, rest)| rest[2..].starts_with(&parent));
        is_child && String::from_utf8_lossy(&line).contains("--watch-handlers")
    })
}
