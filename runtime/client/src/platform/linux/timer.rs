//! A kernel timer that kills this process. It needs none of the process's threads, so it fires even
//! if all of them are blocked or the process is stopped.

use std::{io, mem, ptr};

use dtask_core::time::Instant;

use crate::platform::posix::{LEASE_CLOCK, exit_as_killed};

/// A POSIX timer on the lease clock. Dropping it deletes the timer.
#[derive(Debug)]
pub(in crate::platform) struct KernelTimer(libc::timer_t);

// SAFETY: a `timer_t` only names a timer, which belongs to the process and not to a thread.
unsafe impl Send for KernelTimer {}
// SAFETY: as above.
unsafe impl Sync for KernelTimer {}

impl KernelTimer {
    pub(in crate::platform) fn new() -> io::Result<Self> {
        // SAFETY: all zeros are a valid `sigevent`.
        let mut event: libc::sigevent = unsafe { mem::zeroed() };
        event.sigev_notify = libc::SIGEV_SIGNAL;
        event.sigev_signo = fatal_signal();
        let mut timer = ptr::null_mut();
        // SAFETY: both pointers are valid during the call.
        match unsafe { libc::timer_create(LEASE_CLOCK, &mut event, &mut timer) } {
            0 => Ok(Self(timer)),
            _ => Err(io::Error::last_os_error()),
        }
    }

    /// Replaces the deadline. `None` cancels it.
    pub(in crate::platform) fn set(&self, deadline: Option<Instant>) {
        let micros = deadline.map_or(0, Instant::as_micros);
        // SAFETY: all zeros are a valid `itimerspec`, which disarms the timer.
        let mut when: libc::itimerspec = unsafe { mem::zeroed() };
        when.it_value.tv_sec = (micros / 1_000_000) as _;
        when.it_value.tv_nsec = (micros % 1_000_000 * 1_000) as _;
        // SAFETY: the timer exists until `drop`, and the last pointer may be null.
        let set =
            unsafe { libc::timer_settime(self.0, libc::TIMER_ABSTIME, &when, ptr::null_mut()) };
        assert_eq!(set, 0, "cannot set the lease timer: {}", io::Error::last_os_error());
    }
}

impl Drop for KernelTimer {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// PID 1 is immune to its own SIGKILL, and receives only signals for which it has a handler.
fn fatal_signal() -> libc::c_int {
    extern "C" fn exit(_: libc::c_int) {
        exit_as_killed()
    }
    if std::process::id() != 1 {
        return libc::SIGKILL;
    }
    // SAFETY: `exit` has the type of a signal handler, and is async-signal-safe.
    unsafe { libc::signal(libc::SIGRTMAX(), exit as *const () as libc::sighandler_t) };
    libc::SIGRTMAX()
}
