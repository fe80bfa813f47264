//! The process group of a command, from the start of its first process until all of it has exited.
//!
//! The first process's exit is seen before it is reaped. Until then its id, which is also the
//! group's, cannot be reused, so a signal never reaches an unrelated process.

use std::io;
use std::process::ExitStatus;
use std::sync::Arc;

use dtask_client::platform::ExitWatch;
use dtask_client::platform::members::{self, GroupMember};
use dtask_core::worker::HandlerSignal;
use rustix::process::{self, Pid};
use tokio::process::{Child, Command};

use super::watchdog::Watchdog;

/// A running process group. Dropping it kills all of its processes.
#[derive(Debug)]
pub(super) struct ProcessGroup {
    child: Child,
    pid: Pid,
    exit: ExitWatch,
    /// The first process has been reaped, so the id may belong to another process.
    is_reaped: bool,
    watchdog: Option<Arc<Watchdog>>,
}

impl ProcessGroup {
    /// Starts a command in a new group. With a watchdog, it must come from [`Watchdog::launcher`].
    pub(super) fn spawn(
        command: &mut Command,
        watchdog: Option<Arc<Watchdog>>,
    ) -> io::Result<Self> {
        let child = command.process_group(0).kill_on_drop(true).spawn()?;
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
                let _ = process::kill_process_group(pid, process::Signal::KILL);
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
            HandlerSignal::Term => process::Signal::TERM,
            HandlerSignal::Kill => process::Signal::KILL,
        };
        if !self.is_reaped {
            // The error ESRCH means that all processes have exited.
            let _ = process::kill_process_group(self.pid, signal);
        }
    }

    /// Waits until the first process has exited, without reaping it. This is cancel safe.
    pub(super) async fn exited(&mut self) -> io::Result<()> {
        self.exit.exited().await
    }

    pub(super) const fn id(&self) -> Pid {
        self.pid
    }

    /// After [`ProcessGroup::exited`]: the processes of the group that are still running.
    pub(super) fn leftovers(&self) -> io::Result<Vec<GroupMember>> {
        members::running(self.pid, Some(self.pid))
    }

    /// After [`ProcessGroup::exited`]: kills what is left of the group and reaps the first process.
    pub(super) async fn reap(&mut self) -> io::Result<ExitStatus> {
        self.kill();
        self.is_reaped = true;
        self.child.wait().await
    }

    /// After [`ProcessGroup::reap`]: the error, if the launcher could not execute the command.
    pub(super) fn launch_error(&self) -> Option<io::Error> {
        self.watchdog.as_ref()?.launch_error(self.pid)
    }

    fn kill(&self) {
        self.signal(HandlerSignal::Kill);
        if let Some(watchdog) = &self.watchdog
            && !self.is_reaped
        {
            watchdog.forget(self.pid);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}
