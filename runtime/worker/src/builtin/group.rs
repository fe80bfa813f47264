//! The process group of a command, from the start of its first process until all of it has exited.
//!
//! The first process's exit is seen before it is reaped. Until then its id, which is also the
//! group's, cannot be reused, so a signal never reaches an unrelated process.

use std::io;
use std::process::ExitStatus;
use std::sync::Arc;

use dtask_client::platform::ExitWatch;
use dtask_client::platform::members::{self, Member};
use dtask_core::worker::Signal;
use rustix::process::{self, Pid};
use tokio::process::{Child, Command};

use super::watchdog::Watchdog;

/// A running process group. Dropping it kills all of its processes.
#[derive(Debug)]
pub(super) struct Group {
    child: Child,
    pid: Pid,
    exit: ExitWatch,
    /// The first process has been reaped, so the id may belong to another process.
    over: bool,
    watchdog: Option<Arc<Watchdog>>,
}

impl Group {
    /// Starts a command as the first process of a new group. With a watchdog, the command must come
    /// from [`Watchdog::launcher`].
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
            Ok(exit) => Ok(Self { child, pid, exit, over: false, watchdog }),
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

    pub(super) fn signal(&self, signal: Signal) {
        let signal = match signal {
            Signal::Term => process::Signal::TERM,
            Signal::Kill => process::Signal::KILL,
        };
        if !self.over {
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

    /// After [`Group::exited`]: the processes of the group that are still running.
    pub(super) fn leftovers(&self) -> io::Result<Vec<Member>> {
        members::running(self.pid, Some(self.pid))
    }

    /// After [`Group::exited`]: kills what is left of the group and reaps the first process.
    pub(super) async fn reap(&mut self) -> io::Result<ExitStatus> {
        self.end();
        self.over = true;
        self.child.wait().await
    }

    /// After [`Group::reap`]: the error, if the launcher could not execute the command.
    pub(super) fn failure(&self) -> Option<io::Error> {
        self.watchdog.as_ref()?.failure(self.pid)
    }

    fn end(&self) {
        self.signal(Signal::Kill);
        if let Some(watchdog) = &self.watchdog
            && !self.over
        {
            watchdog.forget(self.pid);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.end();
    }
}
