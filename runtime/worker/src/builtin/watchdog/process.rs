//! The main loop of the watchdog process.

use std::collections::HashSet;
use std::io;
use std::os::fd::AsFd as _;
use std::process::ExitCode;
use std::time::Duration;

use dtask_client::ClientConfig;
use dtask_client::clock::{Clock as _, SystemClock};
use dtask_client::credentials::access::AccessFile;
use dtask_client::platform::{self, members};
use dtask_core::time::Instant;
use rustix::process::{Pid, Signal, getppid, setsid};
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{SignalKind, signal};

use super::frame::{FRAME_BYTES, NAME, STEM, WatchdogFrame};
use super::reporter::FailureReporter;
use crate::builtin::attempt_dir;
use crate::{Handlers, WorkConfig, host};

/// The longest sleep while a session runs. Unlike the lease clock, timers stop during a suspend.
const SLEEP_MAX: Duration = Duration::from_millis(500);
/// How long killed processes may take to exit. One that is blocked on a disk or a network file
/// system exits only when that responds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether they have exited.
const EXIT_POLL: Duration = Duration::from_millis(5);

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
    let mut watched = WatchedSessions::default();
    loop {
        // Frames are read before the deadline is checked, so that a finished session is not killed.
        let gone = watched.read_frames(&pipe)?;
        if gone {
            return watched.on_worker_exit(worker).await;
        }
        if SystemClock.now().mono >= watched.until {
            watched.kill();
        }
        let left = watched.until.since(SystemClock.now().mono).min(SLEEP_MAX);
        tokio::select! {
            biased;
            readable = pipe.readable() => readable?,
            () = tokio::time::sleep(left), if !watched.sessions.is_empty() => {}
        }
    }
}

/// The deadline, and the sessions to kill when it passes.
#[derive(Debug, Default)]
struct WatchedSessions {
    until: Instant,
    sessions: HashSet<Pid>,
    /// The sessions that were killed and may not have exited yet.
    killed: Vec<Pid>,
    /// The worker has drained, and left no attempt behind.
    has_drained: bool,
}

impl WatchedSessions {
    /// Applies the frames in the pipe. Returns true if it is closed, because the worker is gone.
    fn read_frames(&mut self, pipe: &Receiver) -> io::Result<bool> {
        let mut buffer = [0; 64 * FRAME_BYTES];
        loop {
            match pipe.try_read(&mut buffer) {
                Ok(0) => return Ok(true),
                // Writes are atomic and the buffer holds whole frames, so no frame is split.
                Ok(length) => {
                    let (frames, _) = buffer[..length].as_chunks();
                    frames
                        .iter()
                        .copied()
                        .filter_map(WatchdogFrame::decode)
                        .for_each(|it| self.apply(it));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    fn apply(&mut self, frame: WatchdogFrame) {
        match frame {
            WatchdogFrame::Deadline(at) => self.until = at,
            WatchdogFrame::Watch(session) => drop(self.sessions.insert(session)),
            WatchdogFrame::Forget(session) => drop(self.sessions.remove(&session)),
            WatchdogFrame::Drained => self.has_drained = true,
            WatchdogFrame::Failed(..) => {}
        }
    }

    /// Kills all sessions, because their leases may now pass to another worker (S11).
    fn kill(&mut self) {
        let sessions = Vec::from_iter(self.sessions.drain());
        members::signal(&sessions, Signal::KILL);
        self.killed.extend(sessions);
    }

    /// Cleans up after the pipe has closed, and reports the worker's death once it and all of its
    /// commands have exited. If that is not certain in time, the leases are left to expire.
    async fn on_worker_exit(&mut self, worker: Option<Pid>) -> io::Result<()> {
        self.kill();
        if let Some(stem) = std::env::var_os(STEM) {
            attempt_dir::sweep(stem.as_ref());
        }
        let Some(reporter) = FailureReporter::from_env().filter(|_| !self.has_drained) else {
            return Ok(());
        };
        let deadline = tokio::time::Instant::now() + EXIT_TIMEOUT;
        // The next attempt may start as soon as the report arrives (S11), and a signal does not
        // kill at once. The worker has exited when this process has a new parent.
        while getppid() == worker
            || !members::running(&self.killed, None).is_ok_and(|found| found.is_empty())
        {
            if tokio::time::Instant::now() >= deadline {
                return Ok(());
            }
            tokio::time::sleep(EXIT_POLL).await;
        }
        report_death(reporter).await;
        Ok(())
    }
}

/// Reports the worker's death, if a leader is found within 10 seconds.
async fn report_death(worker: FailureReporter) {
    let access = worker.access.as_ref().and_then(|path| AccessFile::read(path).ok());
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
