//! The session (`setsid`) of a command, from the start of its first process until all of it has
//! exited.
//!
//! The first process's exit is seen before it is reaped. Until then its id, which is also the
//! session's, cannot be reused, so an unrelated session is never signalled.

use std::io;
use std::process::ExitStatus;
use std::sync::Arc;

use dtask_client::platform::ExitWatch;
use dtask_client::platform::members::{self, Member};
use dtask_core::worker::HandlerSignal;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};

use super::watchdog::Watchdog;

/// A running session. Dropping it kills all of its processes.
#[derive(Debug)]
pub(super) struct ProcessSession {
    child: Child,
    pid: Pid,
    exit: ExitWatch,
    /// The first process has been reaped, so the id may belong to another process.
    is_reaped: bool,
    watchdog: Option<Arc<Watchdog>>,
}

impl ProcessSession {
    /// Starts a command in a new session. With a watchdog, it must be a [`Watchdog::launcher`].
    pub(super) fn spawn(
        command: &mut Command,
        watchdog: Option<Arc<Watchdog>>,
    ) -> io::Result<Self> {
        if watchdog.is_none() {
            // SAFETY: the hook is async-signal-safe.
            unsafe { command.pre_exec(members::start_session) };
        } else if members::can_rejoin_group() {
            // The launcher starts the session, because a hook needs `fork`, which is slow in a
            // large process. While it loads, its own group keeps the worker's Ctrl-C from it.
            command.process_group(0);
        }
        let child = command.kill_on_drop(true).spawn()?;
        let pid = child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()))
            .ok_or_else(|| io::Error::other("the child process has no process id"))?;
        if let Some(watchdog) = &watchdog {
            watchdog.started(pid);
        }
        match ExitWatch::new(pid) {
            Ok(exit) => Ok(Self { child, pid, exit, is_reaped: false, watchdog }),
            Err(error) => {
                // The process has not been reaped, so its id is still valid.
                members::signal_child(pid, Signal::KILL);
                if let Some(watchdog) = &watchdog {
                    watchdog.forget(pid);
                }
                Err(error)
            }
        }
    }

    pub(super) const fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    pub(super) fn signal(&self, signal: HandlerSignal) {
        let signal = match signal {
            HandlerSignal::Term => Signal::TERM,
            HandlerSignal::Kill => Signal::KILL,
        };
        if !self.is_reaped {
            members::signal_child(self.pid, signal);
        }
    }

    /// Waits until the first process has exited, without reaping it. This is cancel safe.
    pub(super) async fn exited(&mut self) -> io::Result<()> {
        self.exit.exited().await
    }

    pub(super) const fn id(&self) -> Pid {
        self.pid
    }

    /// After [`ProcessSession::exited`]: the processes of the session that are still running.
    pub(super) fn leftovers(&self) -> io::Result<Vec<Member>> {
        members::running(&[self.pid], Some(self.pid))
    }

    /// Reaps the first process, once the session is empty or has had SIGKILL.
    pub(super) async fn reap(&mut self) -> io::Result<ExitStatus> {
        // A listing can miss processes that fork and exit constantly.
        let _usually_empty = kill_process_group(self.pid, Signal::KILL);
        self.forget();
        self.is_reaped = true;
        self.child.wait().await
    }

    /// After [`ProcessSession::reap`]: the error, if the launcher could not execute the command.
    pub(super) fn launch_error(&self) -> Option<io::Error> {
        self.watchdog.as_ref()?.launch_error(self.pid)
    }

    fn forget(&self) {
        if let Some(watchdog) = &self.watchdog
            && !self.is_reaped
        {
            watchdog.forget(self.pid);
        }
    }
}

impl Drop for ProcessSession {
    fn drop(&mut self) {
        self.signal(HandlerSignal::Kill);
        self.forget();
    }
}
