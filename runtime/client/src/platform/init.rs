//! A minimal init process, for a worker that is the first process of a container.
//!
//! PID 1 inherits every orphan of its namespace and must reap it. A worker cannot `wait` for
//! arbitrary children, because that would take the exit statuses of its own commands. So PID 1
//! forks: the child continues as the worker, and the parent only reaps and forwards signals.

use std::io;
use std::mem::MaybeUninit;
use std::time::{Duration, Instant};

use rustix::process::{Pid, WaitOptions, setsid, wait};

const FORWARDED: [libc::c_int; 6] =
    [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT, libc::SIGUSR1, libc::SIGUSR2];
/// How often PID 1 checks whether the helper has exited.
const HELPER_POLL: Duration = Duration::from_millis(10);

/// A child of the main process that has work to finish after the main process has exited. The
/// kernel kills every process in the namespace when PID 1 exits, so PID 1 waits for it.
#[derive(Clone, Copy, Debug)]
pub struct Helper {
    /// The name that it has set with [`super::set_process_name`].
    pub name: &'static str,
    /// The longest time to wait for it.
    pub timeout: Duration,
}

/// If this process is PID 1, forks and returns only in the child. PID 1 later exits with the
/// child's exit code, or with 128 plus the number of the signal that killed it.
///
/// # Safety
/// The process must have only one thread.
pub unsafe fn fork_if_pid_1(helper: Helper) -> io::Result<()> {
    if std::process::id() != 1 {
        return Ok(());
    }
    // The kernel discards a signal for PID 1 unless it is handled or blocked.
    let awaited = signal_set(FORWARDED.into_iter().chain([libc::SIGCHLD]));
    let mut previous = signal_set([]);
    // SAFETY: the signal sets are initialized, and the caller guarantees a single thread.
    let forked = unsafe {
        // If SIGCHLD were inherited as ignored, the kernel would discard the exit status.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
        libc::sigprocmask(libc::SIG_BLOCK, &awaited, &mut previous);
        libc::fork()
    };
    let result = match forked {
        -1 => Err(io::Error::last_os_error()),
        // In the same process group, Ctrl-C would reach the child both directly and through PID 1,
        // and a second signal ends a drain.
        0 => setsid().map(drop).map_err(Into::into),
        child => {
            let code = supervise(child, &awaited);
            wait_for(helper);
            std::process::exit(code)
        }
    };
    // SAFETY: the signal set is initialized, and the last pointer may be null.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &previous, std::ptr::null_mut()) };
    result
}

/// Forwards signals and reaps processes until `child` exits. Returns the exit code for PID 1.
fn supervise(child: libc::pid_t, awaited: &libc::sigset_t) -> i32 {
    loop {
        let mut signal = 0;
        // SAFETY: both pointers are valid. `child` has not been reaped, so its id is not reused.
        unsafe {
            if libc::sigwait(awaited, &mut signal) == 0 && signal != libc::SIGCHLD {
                libc::kill(child, signal);
            }
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if Some(pid) == Pid::from_raw(child) {
                let killed = || 128 + status.terminating_signal().unwrap_or_default();
                return status.exit_status().unwrap_or_else(killed);
            }
        }
    }
}

fn wait_for(helper: Helper) {
    let start = Instant::now();
    while is_running(helper.name) && start.elapsed() < helper.timeout {
        std::thread::sleep(HELPER_POLL);
    }
}

#[cfg(target_os = "linux")]
use super::linux::procfs::has_child_named as is_running;

/// Only Linux has PID namespaces.
#[cfg(not(target_os = "linux"))]
const fn is_running(_name: &str) -> bool {
    false
}

fn signal_set(signals: impl IntoIterator<Item = libc::c_int>) -> libc::sigset_t {
    let mut set = MaybeUninit::zeroed();
    // SAFETY: `sigemptyset` initializes the set before any other use.
    unsafe {
        libc::sigemptyset(set.as_mut_ptr());
        for signal in signals {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        set.assume_init()
    }
}
