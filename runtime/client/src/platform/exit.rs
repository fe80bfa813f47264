//! Waits for a child process to exit without reaping it, so that its id cannot be reused yet.

use std::io;

use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Watches one child process of this process.
#[derive(Debug)]
pub struct ExitWatch(ExitSource);

#[derive(Debug)]
enum ExitSource {
    /// Becomes readable when the process exits.
    #[cfg(target_os = "linux")]
    Pidfd(tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>),
    /// SIGCHLD wakes the watches of all children, and each one checks its own.
    Sigchld(Pid, Signal),
}

impl ExitWatch {
    /// Starts to watch a child that has not been reaped. It needs a tokio runtime.
    pub fn new(child: Pid) -> io::Result<Self> {
        // Kernels before 5.3 have no pidfd, and some seccomp profiles deny it.
        #[cfg(target_os = "linux")]
        if !super::is_portable()
            && let Ok(pidfd) = super::linux::pidfd(child)
        {
            return Ok(Self(ExitSource::Pidfd(pidfd)));
        }
        Ok(Self(ExitSource::Sigchld(child, signal(SignalKind::child())?)))
    }

    /// Resolves once the child has exited. It is cancel safe, and can be called repeatedly.
    pub async fn exited(&mut self) -> io::Result<()> {
        match &mut self.0 {
            #[cfg(target_os = "linux")]
            ExitSource::Pidfd(pidfd) => {
                pidfd.readable().await.map(|mut ready| ready.retain_ready())
            }
            ExitSource::Sigchld(child, sigchld) => {
                // The listener exists before the first check, so no exit is missed.
                while !has_exited(*child)? {
                    sigchld.recv().await;
                }
                Ok(())
            }
        }
    }
}

fn has_exited(child: Pid) -> io::Result<bool> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    // macOS can report a stopped child although only exits were requested.
    let status = waitid(WaitId::Pid(child), options)?;
    Ok(status.is_some_and(|status| status.exited() || status.killed() || status.dumped()))
}
