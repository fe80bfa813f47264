//! The main loop of the watchdog process.

use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::clock::{Clock as _, SystemClock};
use dtask_client::credentials::access::Access;
use dtask_client::platform::{self, members};
use dtask_core::time::Instant;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getppid, kill_process_group, setsid, test_kill_process_group};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::frame::{FRAME_BYTES, Frame, NAME, STEM};
use super::heir::Heir;
use crate::builtin::folder;
use crate::{Handlers, WorkConfig, host};

/// The longest sleep while a group runs. Timers stop while the machine is suspended, but the lease
/// clock does not.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long killed processes may take to exit. One that is blocked on a disk or a network file
/// system exits only when that responds.
const DEATH_MAX: Duration = Duration::from_secs(10);
/// How often to check whether they have exited.
const DEATH_LOOK: Duration = Duration::from_millis(5);

/// Runs the watchdog until the worker is gone.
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
    // Otherwise `ps` and `top` show the name of the link through which it was executed.
    platform::set_process_name(NAME)?;
    // Stopping a service signals all of its processes, and the worker then needs time to drain. The
    // watchdog ignores those signals, and exits only after the worker.
    let kinds = [
        SignalKind::terminate(),
        SignalKind::interrupt(),
        SignalKind::hangup(),
        SignalKind::quit(),
        SignalKind::user_defined1(),
        SignalKind::user_defined2(),
    ];
    let worker = getppid();
    let _ignored: Vec<_> = kinds.into_iter().map(signal).collect::<io::Result<_>>()?;
    let pipe = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    rustix::io::write(io::stdout(), b"!")?;
    let mut watched = Watched::default();
    loop {
        // Frames are read before the deadline is checked, so that a finished group is not killed.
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

/// The deadline, and the process groups to kill when it passes.
#[derive(Debug, Default)]
struct Watched {
    until: Instant,
    groups: HashSet<Pid>,
    /// The groups that were killed and may not have exited yet.
    killed: Vec<Pid>,
    /// The worker has drained, and left no attempt behind.
    settled: bool,
}

impl Watched {
    /// Applies the frames in the pipe. Returns true if the pipe is closed, which means the worker
    /// is gone.
    fn hear(&mut self, pipe: &Receiver) -> io::Result<bool> {
        let mut buffer = [0; 64 * FRAME_BYTES];
        loop {
            match pipe.try_read(&mut buffer) {
                Ok(0) => return Ok(true),
                // The data is whole frames, because writes are atomic and the buffer's size is a
                // multiple of theirs.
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

    /// Kills all groups, because their leases may now pass to another worker (S11).
    fn kill(&mut self) {
        for group in std::mem::take(&mut self.groups) {
            // The error ESRCH means that the whole group has exited.
            let _ = kill_process_group(group, Signal::KILL);
            self.killed.push(group);
        }
    }

    /// Cleans up after the pipe has closed, and reports the worker's death once it and all of its
    /// commands have exited. If that is not certain in time, the leases are left to expire.
    async fn bury(&mut self, worker: Option<Pid>) -> io::Result<()> {
        self.kill();
        if let Some(stem) = std::env::var_os(STEM) {
            folder::sweep(stem.as_ref());
        }
        let Some(heir) = Heir::of_env().filter(|_| !self.settled) else { return Ok(()) };
        let patience = tokio::time::Instant::now() + DEATH_MAX;
        // The next attempt may start as soon as the report arrives (S11), and a signal does not
        // kill at once. The worker has exited when this process has a new parent.
        while getppid() == worker || self.killed.iter().any(|group| lives(*group)) {
            if tokio::time::Instant::now() >= patience {
                return Ok(());
            }
            tokio::time::sleep(DEATH_LOOK).await;
        }
        report_death(heir).await;
        Ok(())
    }
}

/// Whether any process of a group is running, not counting zombies.
fn lives(group: Pid) -> bool {
    if test_kill_process_group(group) == Err(Errno::SRCH) {
        return false;
    }
    !members::running(group, None).is_ok_and(|found| found.is_empty())
}

/// Reports the worker's death, if a leader is found within 10 seconds.
async fn report_death(worker: Heir) {
    let access = worker.access.as_ref().and_then(|path| Access::read(path).ok());
    let client = access.and_then(|access| ClientConfig::default().with_access(&access).ok());
    let config = WorkConfig {
        name: worker.name,
        instance: worker.instance,
        servers: worker.servers,
        client: client.unwrap_or_default(),
        slots: 1,
        queues: Vec::new(),
        labels: Vec::new(),
        drain_timeout: Duration::ZERO,
        lease: worker.lease,
        handlers: Handlers::new(),
    };
    // If the report fails, the leases expire instead.
    let _reported = host::run(config, true, std::future::pending()).await;
}
