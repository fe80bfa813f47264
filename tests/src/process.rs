//! Helpers that find the release binaries, start processes and allocate ports.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Pid;

use crate::root;

/// Node ports are below the ephemeral range. Otherwise an outgoing connection could take one while
/// its node restarts.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A command for the `dtask` binary that `cargo xtask test build` built.
pub fn dtask() -> Command {
    Command::new(binary("dtask"))
}

/// Runs a `dtask` command against `servers`, and returns its exit status and all its output.
pub fn run_cli(servers: &str, words: &[&str]) -> Result<(i32, String)> {
    let output = dtask().args(["--server", servers]).args(words).output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8(text)?))
}

/// Like [`dtask`], but optionally inside a network namespace.
pub fn dtask_in(namespace: Option<&str>) -> Command {
    let Some(name) = namespace else { return dtask() };
    // `ip netns exec` replaces itself with the program, so signals reach it.
    let mut command = Command::new("ip");
    command.args(["netns", "exec", name]).arg(binary("dtask"));
    command
}

/// A binary of the release build.
pub fn binary(name: &str) -> PathBuf {
    let path = root().join("target/release").join(name);
    assert!(
        path.exists(),
        "{} is missing: run `cargo build --release --workspace` first",
        path.display()
    );
    path
}

/// Wraps `command` so that the shell command `line` runs first in the same process.
pub(crate) fn with_prelude(line: &str, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{line} && exec \"$0\" \"$@\"")]).arg(command.get_program());
    shell.args(command.get_args());
    shell.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell
}

/// Starts a process that writes to a log file.
pub fn spawn(mut command: Command, log: &Path) -> Result<Child> {
    let file = File::create(log)?;
    command
        .env("RUST_BACKTRACE", "1")
        .stdin(Stdio::null())
        .stdout(file.try_clone()?)
        .stderr(file)
        .spawn()
        .with_context(|| format!("cannot start {command:?}"))
}

/// An unused port. This process never returns the same one twice.
pub fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let len = PORTS.end - PORTS.start;
    let begin = (std::process::id().wrapping_mul(97) % u32::from(len)) as u16;
    for _ in 0..len {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = PORTS.start + begin.wrapping_add(step) % len;
        if TcpListener::bind(("0.0.0.0", port)).is_ok() {
            return Ok(port);
        }
    }
    anyhow::bail!("no free port between {} and {}", PORTS.start, PORTS.end)
}

/// The parent's id from /proc/PID/stat: the second field after the name in parentheses.
pub(crate) fn parent(stat: &str) -> Option<i32> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// Whether a process exists and is not a zombie.
pub(crate) fn alive(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    stat.is_ok_and(|stat| !stat.rsplit_once(')').is_some_and(|(_, rest)| rest.starts_with(" Z")))
}

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run(command: Command) -> Result<String> {
    Ok(String::from_utf8_lossy(&run_for_bytes(command)?).into_owned())
}

/// Like [`run`], but returns the raw bytes.
pub(crate) fn run_for_bytes(mut command: Command) -> Result<Vec<u8>> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    let program = Path::new(command.get_program()).display();
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} ended with {}: {text}", output.status);
    Ok(output.stdout)
}
