//! The launcher: the first process of a command, which starts a session, registers it with the
//! watchdog and then executes the command. If it cannot register, the command does not run.

use std::ffi::{OsStr, OsString};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use dtask_client::platform::{members, open_shared_pipe};
use rustix::process::{getpid, getppid};

use super::frame::WatchdogFrame;
use crate::builtin::memory;

/// The exit code of a shell that cannot find a program. The worker reads the cause from its pipe.
const NOT_STARTED: u8 = 127;

/// `words` are the worker's pid, the watchdog's pipe, the failure pipe, the limits as
/// `FILES,MEMORY` (each empty to keep it), the program and its arguments.
pub(super) fn run(mut words: impl Iterator<Item = OsString>) -> ExitCode {
    let (Some(worker), Some(watchdog), Some(failures), Some(limits), Some(program)) =
        (words.next(), words.next(), words.next(), words.next(), words.next())
    else {
        return ExitCode::from(NOT_STARTED);
    };
    let mut limits = limits.to_str().unwrap_or_default().split(',').map(|it| it.parse().ok());
    if let Some(given) = limits.next().flatten() {
        dtask_client::open_files::lower(given);
    }
    // Opened before `exec`, so that the handler does not inherit it.
    // SAFETY: the worker shared this pipe for this call alone.
    let failures = unsafe { open_shared_pipe(&failures) };
    let mut command = Command::new(program);
    memory::limit(command.args(words), limits.next().flatten());
    let error = match members::start_session().and_then(|()| register(&worker, &watchdog)) {
        Ok(()) => command.exec(),
        Err(error) => error,
    };
    let failed = WatchdogFrame::Failed(getpid(), error.raw_os_error().unwrap_or_default());
    // An error means that the worker is gone.
    let _ = failures.and_then(|mut pipe| pipe.write_all(&failed.encode()));
    ExitCode::from(NOT_STARTED)
}

/// Writes this process's id to the watchdog's pipe before any of the handler runs (S11).
fn register(worker: &OsStr, watchdog: &OsStr) -> io::Result<()> {
    // SAFETY: the worker shared this pipe for this call alone.
    let mut pipe = unsafe { open_shared_pipe(watchdog) }?;
    // The worker is still the parent after the pipe was opened, so the pipe is not that of another
    // process that has reused its pid.
    let parent = getppid().map(|pid| pid.to_string());
    if parent.is_none_or(|parent| worker != parent.as_str()) {
        return Err(rustix::io::Errno::SRCH.into());
    }
    pipe.write_all(&WatchdogFrame::Watch(getpid()).encode())
}
