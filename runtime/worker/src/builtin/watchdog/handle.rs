//! The worker's side of the watchdog: starts it, sends it frames, and replaces it if it dies.

use std::collections::{HashSet, VecDeque};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dtask_client::platform;
use dtask_core::time::Instant;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::Pid;
use tracing::warn;

use super::frame::{FRAME_BYTES, LAUNCH, NAME, STEM, WATCH, WatchdogFrame};
use super::reporter::FailureReporter;
use crate::builtin::attempt_dir::random_stem;

/// The maximum number of frames that wait behind a full pipe, which itself holds about 4,000. A
/// watchdog that is this far behind counts as dead.
const UNSENT_MAX: usize = 1_024;

/// The handle of a watchdog process. Dropping it makes the watchdog kill all sessions and exit.
#[derive(Debug)]
pub(crate) struct Watchdog {
    program: PathBuf,
    stem: PathBuf,
    reporter: Option<FailureReporter>,
    state: Mutex<WatchdogState>,
    /// The write end of the pipe on which launchers report a failed `exec`. It stays open for them.
    failures: PipeWriter,
}

#[derive(Debug)]
struct WatchdogState {
    process: Child,
    pipe: PipeWriter,
    /// The pipes of dead watchdogs. A launcher may still open one by its descriptor number, so that
    /// number must not be reused.
    dead_pipes: Vec<PipeWriter>,
    /// Frames that did not fit into the pipe, because the watchdog is frozen.
    unsent: VecDeque<WatchdogFrame>,
    until: Instant,
    sessions: HashSet<Pid>,
    failures: PipeReader,
    /// Launch failures that were read from the pipe and not yet collected by their sessions.
    failed: Vec<(Pid, io::Error)>,
}

impl Watchdog {
    /// Returns once the watchdog has left the worker's session and ignores its signals.
    pub(crate) fn start(program: &Path, reporter: Option<FailureReporter>) -> io::Result<Self> {
        let stem = random_stem();
        let (process, pipe) = spawn(program, &stem, reporter.as_ref())?;
        let (read, failures) = io::pipe()?;
        set_nonblocking(&read)?;
        set_nonblocking(&failures)?;
        let state = WatchdogState {
            process,
            pipe,
            dead_pipes: Vec::new(),
            unsent: VecDeque::new(),
            until: Instant::default(),
            sessions: HashSet::new(),
            failures: read,
            failed: Vec::new(),
        };
        Ok(Self { program: program.to_owned(), stem, reporter, state: Mutex::new(state), failures })
    }

    /// The path prefix of the attempts' directories, which the watchdog removes after a crash.
    pub(crate) fn stem(&self) -> &Path {
        &self.stem
    }

    /// Sets the time at which the watchdog kills all sessions.
    pub(crate) fn set_deadline(&self, until: Instant) {
        let mut state = self.state();
        state.until = until;
        self.send_frame(&mut state, WatchdogFrame::Deadline(until));
    }

    /// Tells the watchdog that no attempt is left, so it need not report the worker's exit.
    pub(crate) fn mark_drained(&self) {
        self.send_frame(&mut self.state(), WatchdogFrame::Drained);
    }

    /// Returns a command that registers itself with the watchdog and then executes `argv`.
    pub(crate) fn launcher(&self, argv: &[String], memory: Option<u64>) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.program);
        command.arg(LAUNCH).arg(std::process::id().to_string());
        platform::share_pipe(command.as_std_mut(), &self.state().pipe);
        platform::share_pipe(command.as_std_mut(), &self.failures);
        let word = |limit: Option<u64>| limit.map_or_else(String::new, |it| it.to_string());
        let files = word(dtask_client::open_files::original_limit());
        command.arg(format!("{files},{}", word(memory))).args(argv);
        command
    }

    /// Records a launcher's session, so that a replacement watchdog can be told about it.
    pub(crate) fn started(&self, session: Pid) {
        self.state().sessions.insert(session);
    }

    /// Unregisters a session. Call it before reaping the first process, which frees its id.
    pub(crate) fn forget(&self, session: Pid) {
        let mut state = self.state();
        if state.sessions.remove(&session) {
            self.send_frame(&mut state, WatchdogFrame::Forget(session));
        }
    }

    /// Returns the error of a launcher that has exited without executing its command.
    pub(crate) fn launch_error(&self, session: Pid) -> Option<io::Error> {
        let mut state = self.state();
        let mut bytes = [0; FRAME_BYTES];
        while let Ok(FRAME_BYTES) = state.failures.read(&mut bytes) {
            if let Some(WatchdogFrame::Failed(pid, errno)) = WatchdogFrame::decode(bytes) {
                state.failed.push((pid, io::Error::from_raw_os_error(errno)));
            }
        }
        let position = state.failed.iter().position(|(pid, _)| *pid == session)?;
        Some(state.failed.swap_remove(position).1)
    }

    fn state(&self) -> MutexGuard<'_, WatchdogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a frame after those that are waiting. A dead watchdog is replaced, and the new one is
    /// sent the deadline and all sessions.
    fn send_frame(&self, state: &mut WatchdogState, frame: WatchdogFrame) {
        state.unsent.push_back(frame);
        if let Err(error) = state.flush() {
            warn!(%error, "the watchdog process is not responding; starting a new one");
            // A frozen watchdog must not wake up next to its replacement with an outdated deadline.
            let _already_over = state.process.kill().and_then(|()| state.process.wait());
            match spawn(&self.program, &self.stem, self.reporter.as_ref()) {
                Ok((process, pipe)) => {
                    state.process = process;
                    let dead = std::mem::replace(&mut state.pipe, pipe);
                    state.dead_pipes.push(dead);
                    state.unsent.clear();
                    state.unsent.push_back(WatchdogFrame::Deadline(state.until));
                    state.unsent.extend(
                        state.sessions.iter().map(|&session| WatchdogFrame::Watch(session)),
                    );
                    let _next_time = state.flush();
                }
                Err(error) => warn!(
                    %error,
                    "cannot restart the watchdog process; handlers cannot start without it"
                ),
            }
        }
    }
}

impl WatchdogState {
    /// Writes as many frames as the pipe accepts. Fails if the watchdog has stopped reading.
    fn flush(&mut self) -> io::Result<()> {
        while let Some(frame) = self.unsent.front() {
            match self.pipe.write(&frame.encode()) {
                Ok(_) => drop(self.unsent.pop_front()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return if self.unsent.len() > UNSENT_MAX { Err(error) } else { Ok(()) };
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Starts a watchdog process and returns the pipe that it reads.
fn spawn(
    program: &Path,
    stem: &Path,
    reporter: Option<&FailureReporter>,
) -> io::Result<(Child, PipeWriter)> {
    let (read, write) = io::pipe()?;
    let (mut ready, ready_writer) = io::pipe()?;
    set_nonblocking(&write)?;
    let mut command = Command::new(program);
    command
        .arg0(NAME)
        .arg(WATCH)
        .arg(format!("of-worker={}", std::process::id()))
        .env_clear()
        .env(STEM, stem)
        .envs(platform::is_portable().then_some(platform::SWITCH))
        .envs(reporter.map(FailureReporter::env).into_iter().flatten())
        .current_dir("/")
        .stdin(read)
        .stdout(ready_writer)
        .stderr(Stdio::null());
    // The child is never waited for. It exits shortly after its pipe is closed.
    let child = command.spawn()?;
    // This closes the worker's copies of the watchdog's pipe ends.
    drop(command);
    match ready.read(&mut [0])? {
        0 => Err(io::Error::other("the watchdog process exited during startup")),
        _ => Ok((child, write)),
    }
}

fn set_nonblocking(pipe: &impl AsFd) -> io::Result<()> {
    let flags = fcntl_getfl(pipe)?;
    Ok(fcntl_setfl(pipe, flags | OFlags::NONBLOCK)?)
}
