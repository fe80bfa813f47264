//! The definitions that the Linux and the portable implementation share.

use dtask_core::time::Instant;
use rustix::process::Pid;

/// A monotonic clock that all processes share and that advances while the machine sleeps.
#[cfg(target_os = "linux")]
pub(super) const LEASE_CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
/// On macOS this is `mach_continuous_time`. The clock of `std::time::Instant` stops during sleep.
#[cfg(target_vendor = "apple")]
pub(super) const LEASE_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;
/// POSIX does not specify whether this clock advances during sleep.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
pub(super) const LEASE_CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;

pub(super) const fn instant(seconds: u64, nanos: u64) -> Instant {
    Instant::from_micros(seconds.saturating_mul(1_000_000) + nanos / 1_000)
}

/// The process group of a process, or `None` if the process is gone or its group has no id here.
pub(super) fn group_of(pid: i32) -> Option<Pid> {
    // The wrapper in rustix requires a positive result, but a group outside the PID namespace is 0.
    // SAFETY: `getpgid` takes and returns plain integers and accesses no memory of this process.
    Pid::from_raw(unsafe { libc::getpgid(pid) }.max(0))
}

/// The session of a process, or `None` if the process is gone. Kernel threads are in session 0.
pub(super) fn session_of(pid: i32) -> Option<i32> {
    // SAFETY: `getsid` takes and returns plain integers and accesses no memory of this process.
    Some(unsafe { libc::getsid(pid) }).filter(|session| *session != -1)
}

/// Exits immediately with the status that a shell reports for SIGKILL. It is async-signal-safe.
pub(super) fn exit_as_killed() -> ! {
    // SAFETY: `_exit` runs no code of this process.
    unsafe { libc::_exit(128 + libc::SIGKILL) }
}
