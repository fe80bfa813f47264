//! The calls that only Linux has.

pub(super) mod procfs;
pub(super) mod sockets;
mod timer;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

use dtask_core::time::Instant;
use rustix::process::{Pid, PidfdFlags, pidfd_open, setpriority_process};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(super) use timer::KernelTimer;

/// This process's binary, even after the file has been replaced.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// Reads `CLOCK_BOOTTIME` without libc, so that a preloaded library cannot shift it.
pub(super) fn boot_time() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    super::posix::instant(time.tv_sec as u64, time.tv_nsec as u64)
}

/// A path by which this process can open `file` again while it is open.
pub(super) fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A path by which a child process can open `file` while it is open in this process.
pub(super) fn path_for_child(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

/// A descriptor that becomes readable when the process exits.
pub(super) fn pidfd(pid: Pid) -> io::Result<AsyncFd<OwnedFd>> {
    let pidfd = pidfd_open(pid, PidfdFlags::empty())?;
    #[expect(
        deprecated,
        reason = "its successor is unsafe for types that may close early; an OwnedFd does not"
    )]
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}

pub(super) fn set_process_name(name: &str) -> io::Result<()> {
    std::fs::write("/proc/self/comm", name)
}

pub(super) fn set_thread_nice(nice: i32) -> io::Result<()> {
    // Linux keeps a nice value for each thread, and `None` means the calling thread.
    Ok(setpriority_process(None, nice)?)
}
