//! The definitions that the Linux and the portable implementation share.

use dtask_core::time::Instant;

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

/// The process group of a process, or `None` if the process is gone.
pub(super) fn group_of(pid: i32) -> Option<i32> {
    // The wrapper in rustix requires a positive result, but kernel threads are in group 0.
    // SAFETY: `getpgid` takes and returns plain integers and accesses no memory of this process.
    Some(unsafe { libc::getpgid(pid) }).filter(|group| *group != -1)
}

/// Exits immediately with the status that a shell reports for SIGKILL. It is async-signal-safe.
pub(super) fn exit_as_killed() -> ! {
    // SAFETY: `_exit` runs no code of this process.
    unsafe { libc::_exit(128 + libc::SIGKILL) }
}
