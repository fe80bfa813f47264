//! Runs the command of a step or an iteration, and stops it at a step's timeout.

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::pin::pin;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dtask_client::platform::relatives::with_descendants;
use dtask_core::limits;
use dtask_core::spec::text::format_duration_ms;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, ChildStderr, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::failure::{Failure, code};
use crate::show::out;

/// How much of a step's stderr the worker gets. It masks that before it looks for the last line.
const STDERR_BYTES_MAX: usize = 2 * limits::SECRET_BYTES_MAX;
/// How long to wait for a background process that keeps the stderr of a finished step open.
const STDERR_GRACE: Duration = Duration::from_secs(1);
/// The exit code of a step that has timed out, as for the program `timeout`.
const TIMED_OUT: i32 = 124;
/// How long to wait for processes to exit after SIGKILL.
const KILL_WAIT: Duration = Duration::from_secs(1);
/// How often processes that have had a signal are listed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `words` is not empty.
pub(super) fn body(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]).stdout(Stdio::piped());
    command
}

/// Runs a body, and returns the code and the data of `Request::Exited`.
pub(super) async fn run_body(
    name: &str,
    mut body: Command,
    timeout_ms: Option<u64>,
) -> Result<(i32, Vec<u8>), Failure> {
    let mut child = match body.spawn() {
        Ok(child) => child,
        Err(error) => {
            let message = format!("cannot start {:?}: {error}", body.as_std().get_program());
            out::note(&message);
            let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
            return Ok((code, message.into()));
        }
    };
    // The copy continues while the worker waits for background jobs, which would get SIGPIPE.
    let (tail, stderr) = watch::channel(Vec::new());
    let copied = tokio::spawn(copy_stderr(child.stderr.take(), tail));
    let exited = wait_or_stop(name, child, timeout_ms).await;
    let _still_open = timeout(STDERR_GRACE, copied).await;
    let Some((code, stdout)) = exited? else {
        let limit = format_duration_ms(timeout_ms.unwrap_or_default());
        return Ok((TIMED_OUT, format!("timed out after {limit}").into()));
    };
    Ok((code, if code == 0 { stdout } else { stderr.borrow().clone() }))
}

/// Returns the exit code and stdout, or `None` after a timeout.
async fn wait_or_stop(
    name: &str,
    child: Child,
    timeout_ms: Option<u64>,
) -> Result<Option<(i32, Vec<u8>)>, Failure> {
    let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let mut exited = pin!(wait_with_stdout(name, child));
    let Some(ms) = timeout_ms else { return exited.await.map(Some) };
    if let Ok(in_time) = timeout(Duration::from_millis(ms), &mut exited).await {
        return in_time.map(Some);
    }
    // The body may write while it cleans up. A process that has lost its parent cannot be found,
    // but usually keeps stdout open.
    let closed = timeout(limits::STOP_GRACE + KILL_WAIT, exited);
    let (has_stopped, closed) = tokio::join!(stop(Vec::from_iter(pid)), closed);
    if !has_stopped || closed.is_err() {
        // The script must not go on beside it. The end of the attempt kills its whole session.
        let message = format!("the step `{name}` timed out, and one of its processes did not stop");
        return Err(Failure::new(code::REFUSED, message));
    }
    Ok(None)
}

/// Ends these processes and their descendants, and returns whether all have exited. They share the
/// script's process group unless they start their own, so each is signalled by its id.
async fn stop(mut processes: Vec<Pid>) -> bool {
    processes = with_descendants(&processes).unwrap_or(processes);
    for (signal, grace) in [(Signal::TERM, limits::STOP_GRACE), (Signal::KILL, KILL_WAIT)] {
        for pid in &processes {
            let _checked_below = kill_process(*pid, signal);
        }
        let signalled = Instant::now();
        while !processes.is_empty() && signalled.elapsed() < grace {
            sleep(POLL_INTERVAL).await;
            // Without a listing, an id may belong to another process by now.
            let Ok(running) = with_descendants(&processes) else { return false };
            processes = running;
        }
    }
    processes.is_empty()
}

async fn wait_with_stdout(name: &str, mut child: Child) -> Result<(i32, Vec<u8>), Failure> {
    let failed = |error| Failure::new(code::REFUSED, format!("cannot wait for `{name}`: {error}"));
    let (mut stdout, max) = (Vec::new(), limits::STEP_RESULT_BYTES_MAX);
    if let Some(pipe) = child.stdout.take() {
        pipe.take(max as u64 + 1).read_to_end(&mut stdout).await.map_err(failed)?;
    }
    if stdout.len() > max {
        return Err(Failure::usage(format!(
            "RESULT_TOO_LARGE: the output of `{name}` exceeds {max} bytes; store it elsewhere and \
             print a reference to it, or redirect it to stderr"
        )));
    }
    Ok((dtask_worker::exit_code(child.wait().await.map_err(failed)?), stdout))
}

/// Passes a body's stderr through, and keeps its end in `tail`.
async fn copy_stderr(pipe: Option<ChildStderr>, tail: watch::Sender<Vec<u8>>) {
    let Some(mut pipe) = pipe else { return };
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = pipe.read(&mut buffer).await {
        let _nowhere_to_report = io::stderr().write_all(&buffer[..read]);
        tail.send_modify(|tail| {
            tail.extend_from_slice(&buffer[..read]);
            tail.drain(..tail.len().saturating_sub(STDERR_BYTES_MAX));
        });
    }
}
