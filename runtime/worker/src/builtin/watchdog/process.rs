//! The process that watches.

use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::time::Duration;

use dtask_client::clock::{Clock as _, SystemClock};
use dtask_client::platform::{self, members};
use dtask_core::time::Instant;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getppid, kill_process_group, setsid, test_kill_process_group};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::frame::{FRAME_BYTES, Frame};
use super::heir::Heir;
use super::{NAME, STEM};
use crate::builtin::folder;

/// The longest sleep while anything runs: a timer stands still while the machine sleeps, the clock
/// that leases are measured by does not.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long the dead may take to be gone: one that waits for a disk or a network file system dies
/// when that answers.
const DEATH_MAX: Duration = Duration::from_secs(10);
/// How often that is looked at.
const DEATH_LOOK: Duration = Duration::from_millis(5);

/// Watches until the worker is gone.
pub(super) fn run() -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(_) => return ExitCode::FAILURE,
    };
    match runtime.block_on(watch()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn watch() -> io::Result<()> {
    setsid()?;
    // Else `ps` and `top` name it after the link that it was executed by.
    platform::set_process_name(NAME)?;
    // Whoever stops a service signals all of its processes, and the worker then needs time to
    // drain: this one ends with the worker and no sooner.
    let kinds = [
        SignalKind::terminate(),
        SignalKind::interrupt(),
        SignalKind::hangup(),
        SignalKind::quit(),
        SignalKind::user_defined1(),
        SignalKind::user_defined2(),
    ];
    let worker = getppid();
    let _deaf: Vec<_> = kinds.into_iter().map(signal).collect::<io::Result<_>>()?;
    let pipe = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    rustix::io::write(io::stdout(), b"!")?;
    let mut watched = Watched::default();
    loop {
        // Everything that was said comes before the deadline: what is over is not killed.
        let gone = watched.hear(&pipe)?;
        if gone {
            return watched.bury(worker).await;
        }
        if SystemClock.now().mono >= watched.until {
            watched.kill();
        }
        let left = watched.until.since(SystemClock.now().mono).min(LOOK_EVERY);
        tokio::select! {
            biased;
            readable = pipe.readable() => readable?,
            () = tokio::time::sleep(left), if !watched.groups.is_empty() => {}
        }
    }
}

/// One deadline and every group.
#[derive(Debug, Default)]
struct Watched {
    until: Instant,
    groups: HashSet<Pid>,
    /// Groups that were killed and may have been seen to end by nobody.
    killed: Vec<Pid>,
    /// The worker left nothing behind.
    settled: bool,
}

impl Watched {
    /// Takes in what the pipe holds; true when the worker is gone.
    fn hear(&mut self, pipe: &Receiver) -> io::Result<bool> {
        let mut buffer = [0; 64 * FRAME_BYTES];
        loop {
            match pipe.try_read(&mut buffer) {
                Ok(0) => return Ok(true),
                // Whole frames: writes are atomic, and the buffer holds a whole number of them.
                Ok(length) => {
                    let (frames, _) = buffer[..length].as_chunks();
                    frames.iter().copied().filter_map(Frame::read).for_each(|it| self.take(it));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    fn take(&mut self, frame: Frame) {
        match frame {
            Frame::Until(at) => self.until = at,
            Frame::Watch(group) => drop(self.groups.insert(group)),
            Frame::Forget(group) => drop(self.groups.remove(&group)),
            Frame::Settled => self.settled = true,
            Frame::Failed(..) => {}
        }
    }

    /// Upholds S11: the lease may be another worker's from here on.
    fn kill(&mut self) {
        for group in std::mem::take(&mut self.groups) {
            // ESRCH: all of it has ended.
            let _ = kill_process_group(group, Signal::KILL);
            self.killed.push(group);
        }
    }

    /// The pipe has ended. Once the worker and all that it started are dead beyond doubt, its heir
    /// says so; where that cannot be seen in time, the leases end by themselves.
    async fn bury(&mut self, worker: Option<Pid>) -> io::Result<()> {
        self.kill();
        if let Some(stem) = std::env::var_os(STEM) {
            folder::sweep(stem.as_ref());
        }
        let Some(heir) = Heir::of_env().filter(|_| !self.settled) else { return Ok(()) };
        let patience = tokio::time::Instant::now() + DEATH_MAX;
        // Upholds S11: the next attempt may begin as soon as the heir is heard. A child whose parent
        // has died has another one; a signal that was sent has not yet ended anything.
        while getppid() == worker || self.killed.iter().any(|group| lives(*group)) {
            if tokio::time::Instant::now() >= patience {
                return Ok(());
            }
            tokio::time::sleep(DEATH_LOOK).await;
        }
        heir.speak().await;
        Ok(())
    }
}

/// Whether any process of a group runs. One that has ended and was not reaped does not.
fn lives(group: Pid) -> bool {
    if test_kill_process_group(group) == Err(Errno::SRCH) {
        return false;
    }
    !members::running(group, None).is_ok_and(|found| found.is_empty())
}
