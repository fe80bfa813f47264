//! The worker's side of the watchdog: starts the process, sends it frames, and replaces it if it dies.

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

use super::frame::{FRAME_BYTES, Frame, LAUNCH, NAME, STEM, WATCH};
use super::heir::Heir;
use crate::builtin::folder::fresh_stem;

/// The maximum number of frames that wait behind a full pipe, which itself holds about 4,000. A
/// watchdog that is this far behind counts as dead.
const UNSENT_MAX: usize = 1_024;

/// The handle of a watchdog process. When it is dropped, the watchdog kills the remaining groups
/// and exits.
#[derive(Debug)]
pub(crate) struct Watchdog {
    program: PathBuf,
    stem: PathBuf,
    heir: Option<Heir>,
    state: Mutex<State>,
    /// The write end of the pipe on which launchers report a failed `exec`. It stays open for them.
    failures: PipeWriter,
}

#[derive(Debug)]
struct State {
    process: Child,
    /// The pipe that the watchdog reads.
    pipe: PipeWriter,
    /// The pipes of dead watchdogs. A launcher may still open one by its descriptor number, so that
    /// number must not be reused.
    dead_pipes: Vec<PipeWriter>,
    /// Frames that did not fit into the pipe, because the watchdog is frozen.
    unsent: VecDeque<Frame>,
    until: Instant,
    groups: HashSet<Pid>,
    failures: PipeReader,
    /// Launch failures that were read from the pipe and not yet collected by their groups.
    failed: Vec<(Pid, io::Error)>,
}

impl Watchdog {
    /// Starts the watchdog, and waits until it has left the worker's session and ignores its
    /// signals.
    pub(crate) fn start(program: &Path, heir: Option<Heir>) -> io::Result<Self> {
        let stem = fresh_stem();
        let (process, pipe) = spawn(program, &stem, heir.as_ref())?;
        let (read, failures) = io::pipe()?;
        unblock(&read)?;
        unblock(&failures)?;
        let state = State {
            process,
            pipe,
            dead_pipes: Vec::new(),
            unsent: VecDeque::new(),
            until: Instant::default(),
            groups: HashSet::new(),
            failures: read,
            failed: Vec::new(),
        };
        Ok(Self { program: program.to_owned(), stem, heir, state: Mutex::new(state), failures })
    }

    /// The path prefix of the attempts' directories, which the watchdog removes after a crash.
    pub(crate) fn stem(&self) -> &Path {
        &self.stem
    }

    /// Sets the time at which the watchdog kills all groups.
    pub(crate) fn guard(&self, until: Instant) {
        let mut state = self.state();
        state.until = until;
        self.tell(&mut state, Frame::Until(until));
    }

    /// Tells the watchdog that no attempt is left, so it need not report the worker's exit.
    pub(crate) fn settled(&self) {
        self.tell(&mut self.state(), Frame::Settled);
    }

    /// Returns a command that registers itself with the watchdog and then executes `argv`.
    pub(crate) fn launcher(&self, argv: &[String]) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.program);
        command.arg(LAUNCH).arg(std::process::id().to_string());
        platform::share_pipe(command.as_std_mut(), &self.state().pipe);
        platform::share_pipe(command.as_std_mut(), &self.failures);
        command
            .arg(dtask_client::files::given().map_or_else(String::new, |files| files.to_string()))
            .args(argv);
        command
    }

    /// Records a launcher's group, so that a replacement watchdog can be told about it.
    pub(crate) fn started(&self, group: Pid) {
        self.state().groups.insert(group);
    }

    /// Unregisters a group. Call it before the group's first process is reaped, because its id can
    /// then be reused.
    pub(crate) fn forget(&self, group: Pid) {
        let mut state = self.state();
        if state.groups.remove(&group) {
            self.tell(&mut state, Frame::Forget(group));
        }
    }

    /// Returns the error of a launcher that has exited without executing its command.
    pub(crate) fn failure(&self, group: Pid) -> Option<io::Error> {
        let mut state = self.state();
        let mut bytes = [0; FRAME_BYTES];
        while let Ok(FRAME_BYTES) = state.failures.read(&mut bytes) {
            if let Some(Frame::Failed(pid, errno)) = Frame::read(bytes) {
                state.failed.push((pid, io::Error::from_raw_os_error(errno)));
            }
        }
        let place = state.failed.iter().position(|(pid, _)| *pid == group)?;
        Some(state.failed.swap_remove(place).1)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a frame after those that are waiting. A dead watchdog is replaced, and the new one is
    /// sent the deadline and all groups.
    fn tell(&self, state: &mut State, frame: Frame) {
        state.unsent.push_back(frame);
        if let Err(error) = state.send() {
            warn!(%error, "the watchdog process is not responding; starting a new one");
            // A frozen watchdog must not wake up next to its replacement with an outdated deadline.
            let _already_over = state.process.kill().and_then(|()| state.process.wait());
            match spawn(&self.program, &self.stem, self.heir.as_ref()) {
                Ok((process, pipe)) => {
                    state.process = process;
                    let dead = std::mem::replace(&mut state.pipe, pipe);
                    state.dead_pipes.push(dead);
                    state.unsent.clear();
                    state.unsent.push_back(Frame::Until(state.until));
                    state.unsent.extend(state.groups.iter().map(|&group| Frame::Watch(group)));
                    let _next_time = state.send();
                }
                Err(error) => warn!(
                    %error,
                    "cannot restart the watchdog process; handlers cannot start without it"
                ),
            }
        }
    }
}

impl State {
    /// Writes as many waiting frames as the pipe accepts. An error means that the watchdog has
    /// stopped reading.
    fn send(&mut self) -> io::Result<()> {
        while let Some(frame) = self.unsent.front() {
            match self.pipe.write(&frame.bytes()) {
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
fn spawn(program: &Path, stem: &Path, heir: Option<&Heir>) -> io::Result<(Child, PipeWriter)> {
    let (read, write) = io::pipe()?;
    let (mut ready, say_ready) = io::pipe()?;
    unblock(&write)?;
    let mut command = Command::new(program);
    command
        .arg0(NAME)
        .arg(WATCH)
        .arg(format!("of-worker={}", std::process::id()))
        .env_clear()
        .env(STEM, stem)
        .envs(platform::is_portable().then_some(platform::SWITCH))
        .envs(heir.map(Heir::env).into_iter().flatten())
        .current_dir("/")
        .stdin(read)
        .stdout(say_ready)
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

fn unblock(pipe: &impl AsFd) -> io::Result<()> {
    let flags = fcntl_getfl(pipe)?;
    Ok(fcntl_setfl(pipe, flags | OFlags::NONBLOCK)?)
}
