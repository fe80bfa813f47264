//! Helpers that find the binaries under test, start processes and allocate ports.

use std::fs::File;
use std::net::UdpSocket;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Pid;

use crate::{exclusive, root};

/// Node ports are below the ephemeral range. Otherwise an outgoing connection could take one while
/// its node restarts.
const PORTS: Range<u16> = 20_000..32_000;
/// Ports are reserved in blocks, because each reservation takes a file descriptor.
const BLOCK_PORTS: u16 = 100;

/// A command for the `dtask` binary under test.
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

/// A binary under test. `DTASK_BIN` names `dtask`, and the others are beside it. Without that
/// variable, they come from the same build as the running program.
pub fn binary(name: &str) -> PathBuf {
    exclusive::share();
    let path = match std::env::var_os("DTASK_BIN").filter(|path| !path.is_empty()) {
        // Cargo starts a test in its package's directory, but the user has typed a path in the root.
        Some(dtask) if name == "dtask" => root().join(dtask),
        Some(dtask) => root().join(dtask).with_file_name(name),
        None => {
            let mut directory = std::env::current_exe().expect("the program has a path");
            directory.pop();
            if directory.ends_with("deps") || directory.ends_with("examples") {
                directory.pop();
            }
            directory.join(name)
        }
    };
    assert!(path.is_file(), "{} is missing; run `cargo build`, or set DTASK_BIN", path.display());
    path
}

/// The handler that records its executions, built from `tests/shim/effect.c`.
pub const EFFECT_HANDLER: &str = concat!(env!("OUT_DIR"), "/dtask-effect");

/// Pauses between two checks of a condition. The pause grows with the wait, so that tests that wait
/// leave the CPU to the others.
pub fn pause_polling(waited: Duration) {
    std::thread::sleep((waited / 10).clamp(Duration::from_millis(20), Duration::from_millis(250)));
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

/// An unused port. No test process on this machine gets the same one while this process runs.
pub fn free_port() -> Result<u16> {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    exclusive::share();
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if let Some(port) = reserved.find(|port| try_bind(*port).is_ok()) {
            return Ok(port);
        }
        *reserved = reserve_block()?;
    }
}

/// Reserves a block of TCP ports. The lock is a UDP socket with the block's first number, which
/// stays open until the process exits.
fn reserve_block() -> Result<Range<u16>> {
    let lock = |first| Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?));
    let block = PORTS.step_by(BLOCK_PORTS.into()).find_map(lock);
    let (first, socket) = block.with_context(|| format!("no free port in {PORTS:?}"))?;
    std::mem::forget(socket);
    Ok(first..first + BLOCK_PORTS)
}

/// Binds a port without listening. A process that another thread is starting holds a copy of the
/// socket for a moment, and a listening copy would keep the node from binding the port.
fn try_bind(port: u16) -> std::io::Result<()> {
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([0, 0, 0, 0], port).into())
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
