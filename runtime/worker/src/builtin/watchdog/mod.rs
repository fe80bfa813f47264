//! The watchdog: a separate process that kills a worker's commands if the worker is dead, or frozen
//! beyond its lease (P7.4). It runs the worker's binary again, in its own session.
//!
//! A pipe tells it one deadline and every session. Each command starts as that binary too
//! (`launch`) and registers itself before `exec`, so none runs unwatched. When the pipe closes, the
//! watchdog kills all sessions, waits for them to exit and reports the worker's death.

mod frame;
mod handle;
mod launch;
mod process;
mod reporter;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use dtask_client::platform::init;

use frame::{LAUNCH, NAME, WATCH};
pub(super) use handle::Watchdog;
pub use reporter::FailureReporter;

/// How long a watchdog may outlive its worker: 10 s for handlers to exit, 10 s to find a leader.
const OUTLIVES_MAX: Duration = Duration::from_secs(20);

/// Runs the watchdog or the launcher and returns its exit code, if this process was started as one.
/// Every binary that is passed to [`crate::Handlers::watchdog`] must call this first in `main`.
pub fn intercept() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let first = words.next()?;
    if first == WATCH {
        Some(process::run())
    } else if first == LAUNCH {
        Some(launch::run(words))
    } else {
        None
    }
}

/// If this process is PID 1, makes it an init process and returns in a child of it. If that child
/// crashes, the init process keeps the container alive until the watchdog has told the leader.
///
/// # Safety
/// The process must have only one thread.
pub unsafe fn fork_if_pid_1() -> io::Result<()> {
    // SAFETY: the caller gives the same guarantee.
    unsafe { init::fork_if_pid_1(init::Helper { name: NAME, timeout: OUTLIVES_MAX }) }
}
