//! A timer that kills this process, for handlers that cannot be stopped in any other way.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use dtask_core::time::Instant;
use rustix::process::{Signal, getpid, kill_process};

use super::posix::exit_as_killed;

/// The longest wait of the portable timer. A wait does not count system sleep, so this is how late
/// the timer can fire after the machine wakes.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Kills this process at a deadline on the lease clock. Dropping it cancels the deadline.
///
/// On Linux it is a kernel timer, which also kills a stopped process. The portable implementation
/// is a thread, so it kills a stopped process only when that process resumes.
#[derive(Debug)]
pub struct KillTimer(Timer);

#[derive(Debug)]
enum Timer {
    #[cfg(target_os = "linux")]
    Kernel(super::linux::KernelTimer),
    Thread(Sender<Option<Instant>>),
}

impl KillTimer {
    pub fn new() -> io::Result<Self> {
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            return super::linux::KernelTimer::new().map(|timer| Self(Timer::Kernel(timer)));
        }
        let (sender, deadlines) = mpsc::channel();
        std::thread::Builder::new().name("lease-timer".into()).spawn(move || watch(&deadlines))?;
        Ok(Self(Timer::Thread(sender)))
    }

    /// Replaces the deadline. `None` cancels it.
    pub fn set(&self, deadline: Option<Instant>) {
        match &self.0 {
            #[cfg(target_os = "linux")]
            Timer::Kernel(timer) => timer.set(deadline),
            Timer::Thread(sender) => sender.send(deadline).expect("the timer's thread is running"),
        }
    }
}

fn watch(deadlines: &Receiver<Option<Instant>>) {
    let mut deadline: Option<Instant> = None;
    loop {
        let left = deadline.map(|at| at.since(super::lease_clock()));
        match deadlines.recv_timeout(left.map_or(Duration::MAX, |left| left.min(CHECK_EVERY))) {
            Ok(next) => deadline = next,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) if left == Some(Duration::ZERO) => {
                // PID 1 is immune to its own SIGKILL.
                let _ = kill_process(getpid(), Signal::KILL);
                exit_as_killed();
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
}
