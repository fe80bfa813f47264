//! Tests that a command's output passes completely through a worker, the leader and `dtask run`, at
//! any size.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};

/// The output size: far more than any process may buffer.
const BYTES: usize = 200 << 20;
/// The allowed peak memory of a process: its baseline plus the flow-control windows of one reader.
const MEMORY_MAX: u64 = 150 << 20;

fn cluster_of(nodes: usize) -> Result<Cluster> {
    let mut cluster = Cluster::new(nodes)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 4)?;
    cluster.leader()?;
    Ok(cluster)
}

/// Writes a file of pseudo-random bytes, and returns its path and content.
fn noise(folder: &Path) -> Result<(PathBuf, Vec<u8>)> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut bytes = Vec::with_capacity(BYTES);
    while bytes.len() < BYTES {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    let path = folder.join("noise");
    std::fs::write(&path, &bytes)?;
    Ok((path, bytes))
}

/// Starts `dtask run` with a command that prints the file, and a line on stderr before and after
/// it.
fn run(cluster: &Cluster, id: &str, file: &Path) -> Result<Child> {
    let script = format!("echo begun >&2; cat {}; echo done >&2", file.display());
    let child = dtask()
        .args(["run", "--server", &cluster.servers(), "--id", id, "--", "sh", "-c", &script])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    Ok(child)
}

/// Checks that the remaining output of `dtask run` is `expected`.
fn ends_with(mut child: Child, expected: &[u8]) -> Result<()> {
    let mut got = Vec::with_capacity(expected.len());
    child.stdout.take().context("a pipe")?.read_to_end(&mut got)?;
    let mut text = String::new();
    child.stderr.take().context("a pipe")?.read_to_string(&mut text)?;
    let status = child.wait()?;
    let differs = got.iter().zip(expected).position(|(got, expected)| got != expected);
    ensure!(
        got.len() == expected.len() && differs.is_none(),
        "{} of {} bytes came, the first difference is at {differs:?}; {status}: {text}",
        got.len(),
        expected.len()
    );
    ensure!(text == "begun\ndone\n", "stderr has {text:?}");
    ensure!(status.success(), "{status}");
    Ok(())
}

#[test]
fn killed_children_and_failed_attempts_are_reported() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let call = |words: &[&str]| dtask().env("DTASK_SERVER", cluster.servers()).args(words).output();
    let log = cluster.folder().join("grace-worker.log");
    let mut worker = dtask()
        .args(["work", "--server", &cluster.servers(), "--allow-exec", "--child-grace", "100ms"])
        .stderr(std::fs::File::create(&log)?)
        .spawn()?;
    let killed = call(&["run", "--id", "background", "--", "sh", "-c", "sleep 300 &"]);
    let failed = call(&["run", "--id", "broken", "--", "sh", "-c", "exit 3"]);
    worker.kill()?;
    worker.wait()?;
    let (killed, failed) = (killed?, failed?);
    ensure!(
        killed.status.code() == Some(125) && failed.status.code() == Some(3),
        "{killed:?} {failed:?}"
    );
    let executions = call(&["task", "executions", "background"])?.stdout;
    let log = std::fs::read_to_string(log)?;
    for text in [&String::from_utf8(killed.stderr)?, &String::from_utf8(executions)?, &log] {
        ensure!(text.contains("killed 1 child process"), "{text}");
    }
    let failures: Vec<_> = log.lines().filter(|line| line.contains("attempt failed")).collect();
    ensure!(failures.len() == 2 && failures[0].contains("background"), "{log}");
    ensure!(failures[1].contains("broken") && failures[1].contains("exit code 3"), "{log}");
    Ok(())
}

#[test]
fn command_over_its_memory_limit_fails_alone() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_all()?;
    cluster.leader()?;
    let work = ["work", "--server", &cluster.servers(), "--allow-exec", "--command-memory"];
    for size in ["0", "256", "64MB", "1.5GiB", "99999999999TiB"] {
        let refused = dtask().args(work).arg(size).output()?;
        let text = String::from_utf8_lossy(&refused.stderr);
        ensure!(refused.status.code() == Some(2) && text.contains("is not a size"), "{text}");
    }
    let allocate = |size: &str| format!("dd if=/dev/zero of=/dev/null count=1 bs={size}");
    let mut worker = dtask()
        .args(work)
        .args(["64MiB", "--handler", &format!("large={}", allocate("65M"))])
        .stderr(std::process::Stdio::null())
        .spawn()?;
    let call = |words: &[&str]| dtask().env("DTASK_SERVER", cluster.servers()).args(words).output();
    let handler = call(&["submit", "large", "--wait", "--max-retries", "0"]);
    let child = call(&["run", "--", "sh", "-c", &format!("{} || exit 9", allocate("65M"))]);
    let small = call(&["run", "--", "sh", "-c", &allocate("32M")]);
    worker.kill()?;
    worker.wait()?;
    let (handler, child, small) = (handler?, child?, small?);
    ensure!(String::from_utf8_lossy(&handler.stderr).contains("memory"), "{handler:?}");
    ensure!(child.status.code() == Some(9) && small.status.success(), "{child:?} {small:?}");
    Ok(())
}

#[test]
fn a_command_s_output_is_whole_through_a_slow_reader() -> Result<()> {
    let cluster = cluster_of(1)?;
    let (file, expected) = noise(cluster.folder())?;
    let mut child = run(&cluster, "dump", &file)?;
    let mut begin = vec![0; 1 << 20];
    child.stdout.as_mut().context("a pipe")?.read_exact(&mut begin)?;
    ensure!(begin == expected[..begin.len()], "it does not begin as the file does");
    // While this reader stalls, other tasks are not delayed.
    for n in 0..10 {
        let other = dtask()
            .args(["run", "--server", &cluster.servers(), "--", "echo", &n.to_string()])
            .output()?;
        ensure!(other.stdout == format!("{n}\n").as_bytes(), "{other:?}");
    }
    let task = cluster.http(1, "/v1/tasks/dump")?;
    ensure!(task["status"] == "running", "the command waits for its reader: {task}");
    ends_with(child, &expected[begin.len()..])?;
    let peak = cluster.memory_peak()?;
    ensure!(peak < MEMORY_MAX, "a process held {peak} bytes");
    Ok(())
}

#[test]
fn a_command_s_output_is_whole_when_the_leader_is_killed() -> Result<()> {
    let mut cluster = cluster_of(3)?;
    let (file, expected) = noise(cluster.folder())?;
    let mut child = run(&cluster, "dump", &file)?;
    let mut begin = vec![0; BYTES / 4];
    for part in 0..2 {
        child.stdout.as_mut().context("a pipe")?.read_exact(&mut begin)?;
        let from = part * begin.len();
        ensure!(begin == expected[from..from + begin.len()], "part {part} differs");
        let leader = cluster.leader()?;
        cluster.kill(leader)?;
        cluster.start(leader)?;
    }
    ends_with(child, &expected[2 * begin.len()..])
}

#[test]
fn stored_log_reports_its_truncation() -> Result<()> {
    let cluster = cluster_of(1)?;
    let server = ["--server", &cluster.servers()];
    let submitted = dtask()
        .args(["submit", "--id", "long", "--wait"])
        .args(server)
        .args(["--", "sh", "-c", "head -c 300000 /dev/zero | tr '\\0' x; echo end"])
        .output()?;
    ensure!(submitted.status.success(), "{submitted:?}");
    let read = |format| dtask().args(["task", "logs", "long", "-o", format]).args(server).output();
    let text = read("table")?;
    let missing = 300_004 - text.stdout.len();
    ensure!(text.stdout.ends_with(b"xxxend\n") && missing > 200_000, "{missing} are missing");
    let message = String::from_utf8_lossy(&text.stderr).into_owned();
    ensure!(message == format!("note: {missing} bytes of output were not retained\n"), "{message}");
    let piece: serde_json::Value = serde_json::from_slice(&read("json")?.stdout)?;
    ensure!(piece["missing"] == missing && piece["offset"] == missing, "{piece}");
    // The HTTP response reports the missing bytes in its text.
    let page = format!("http://127.0.0.1:{}/v1/tasks/long/logs", cluster.http_port(1));
    let page = ureq::get(&page).call()?.body_mut().read_to_string()?;
    let first = format!("[{missing} bytes before this were not kept]\nxxx");
    ensure!(page.starts_with(&first), "the page begins otherwise");
    Ok(())
}

#[test]
fn command_continues_after_its_reader_is_killed() -> Result<()> {
    let cluster = cluster_of(1)?;
    let (file, _) = noise(cluster.folder())?;
    let mut child = run(&cluster, "dump", &file)?;
    child.stdout.as_mut().context("a pipe")?.read_exact(&mut [0; 1 << 10])?;
    child.kill()?;
    child.wait()?;
    cluster.until("the command ends without its reader", Duration::from_secs(90), |cluster| {
        let task = cluster.http(1, "/v1/tasks/dump")?;
        Ok((task["status"] == "succeeded").then_some(()))
    })
}

#[test]
fn interrupted_wait_reports_that_the_task_was_accepted() -> Result<()> {
    let mut cluster = cluster_of(1)?;
    let mut child = dtask()
        .args(["submit", "unserved", "--server", &cluster.servers(), "--id", "pay", "--wait"])
        .stderr(Stdio::piped())
        .spawn()?;
    // The first byte of the wait reason shows that the task was accepted.
    child.stderr.as_mut().context("a pipe")?.read_exact(&mut [0])?;
    cluster.kill_all();
    let ended = child.wait_with_output()?;
    let text = String::from_utf8_lossy(&ended.stderr);
    ensure!(ended.status.code() == Some(6) && text.contains("pay was accepted"), "{ended:?}");
    Ok(())
}
