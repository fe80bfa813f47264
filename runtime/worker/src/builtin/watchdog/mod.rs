//! The watchdog of a worker's processes: another process, in a session of its own, that kills them
//! when the worker cannot (P7.4): frozen beyond its lease, or dead.
//!
//! It is the worker's own binary, executed again. It hears through a pipe of one deadline and of
//! every process group; a handler's first process is that binary too (`launch`), which names
//! itself in the pipe before it becomes the handler, so that no handler runs unknown. The pipe's
//! end means that the worker is dead: everything is killed at once, and when nothing of it is left,
//! the schedulers are told (`heir`).

mod frame;
mod heir;
mod launch;
mod process;

use std::collections::{HashSet, VecDeque};
use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtask_client::platform::{self, init};
use dtask_core::time::Instant;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::Pid;
use tracing::warn;

use frame::{FRAME_BYTES, Frame};
pub use heir::Heir;

/// First argument of the process that watches.
const WATCH: &str = "--watch-handlers";
/// First argument of a handler's first process.
const LAUNCH: &str = "--launch-handler";
/// The variable that tells it which folders to remove after the worker's death.
const STEM: &str = "DTASK_FOLDERS";
/// What `ps` shows of the process that watches.
const NAME: &str = "dtask-watchdog";
/// Frames that may wait behind a full pipe, beside the four thousand in it. A watchdog that reads
/// none of so many is as good as dead.
const UNSENT_MAX: usize = 1_024;
/// The longest that a watchdog outlives its worker: 10 s for the handlers to exit, and 10 s to find
/// a leader.
const OUTLIVES_MAX: Duration = Duration::from_secs(20);

/// Becomes a watchdog or a handler when the process was started as one. To be called first in
/// `main` by every binary that gives itself to [`crate::Handlers::watchdog`].
pub fn intercept() -> Option<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let first = words.next()?;
    if first == WATCH {
        Some(process::run())
    } else if first == LAUNCH {
        Some(launch::run(words))
    } else {
        None
    }
}

/// If this process is PID 1, makes it an init process and returns in a child of it. If that child
/// crashes, the init process keeps the container alive until the watchdog has told the leader.
///
/// # Safety
/// The process must have only one thread.
pub unsafe fn fork_if_pid_1() -> io::Result<()> {
    // SAFETY: the caller gives the same guarantee.
    unsafe { init::fork_if_pid_1(init::Helper { name: NAME, timeout: OUTLIVES_MAX }) }
}

/// A running watchdog. When the last handle is dropped, it kills what it still knows and ends.
#[derive(Debug)]
pub(super) struct Watchdog {
    program: PathBuf,
    stem: PathBuf,
    heir: Option<Heir>,
    state: Mutex<State>,
    /// Where launchers tell that a program cannot be executed: their end, kept open for them.
    failures: PipeWriter,
}

#[derive(Debug)]
struct State {
    process: Child,
    /// The watchdog reads the other end.
    pipe: PipeWriter,
    /// Pipes of watchdogs that have died: a launcher may still be about to open one by its number,
    /// which must not become another file's.
    dead_pipes: Vec<PipeWriter>,
    /// Frames that did not fit into the pipe: the watchdog is frozen.
    unsent: VecDeque<Frame>,
    until: Instant,
    groups: HashSet<Pid>,
    failures: PipeReader,
    /// Failures that were read for others.
    failed: Vec<(Pid, io::Error)>,
}

impl Watchdog {
    /// Starts it. Waits for its first word, so that no signal to the worker's session reaches it.
    pub(super) fn start(program: &Path, heir: Option<Heir>) -> io::Result<Self> {
        let stem = super::folder::fresh_stem();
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

    /// What the paths of attempts' folders begin with, so that it finds those that are left.
    pub(super) fn stem(&self) -> &Path {
        &self.stem
    }

    /// Moves the deadline.
    pub(super) fn guard(&self, until: Instant) {
        let mut state = self.state();
        state.until = until;
        self.tell(&mut state, Frame::Until(until));
    }

    /// The worker leaves no attempt behind: there is nothing to say after its death.
    pub(super) fn settled(&self) {
        self.tell(&mut self.state(), Frame::Settled);
    }

    /// The command that makes the watchdog know a process and then becomes `argv`.
    pub(super) fn launcher(&self, argv: &[String]) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.program);
        command.arg(LAUNCH).arg(std::process::id().to_string());
        platform::share_pipe(command.as_std_mut(), &self.state().pipe);
        platform::share_pipe(command.as_std_mut(), &self.failures);
        command
            .arg(dtask_client::files::given().map_or_else(String::new, |files| files.to_string()))
            .args(argv);
        command
    }

    /// A launcher was started.
    pub(super) fn started(&self, group: Pid) {
        self.state().groups.insert(group);
    }

    /// A group is about to be over. To be called before its first process is reaped: then its
    /// number may be another's.
    pub(super) fn forget(&self, group: Pid) {
        let mut state = self.state();
        if state.groups.remove(&group) {
            self.tell(&mut state, Frame::Forget(group));
        }
    }

    /// Why a launcher that has exited did not become its handler, if it did not.
    pub(super) fn failure(&self, group: Pid) -> Option<io::Error> {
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

    /// Sends a frame behind those that wait. A watchdog that has died is replaced by another, which
    /// hears everything anew.
    fn tell(&self, state: &mut State, frame: Frame) {
        state.unsent.push_back(frame);
        if let Err(error) = state.send() {
            warn!(%error, "the watchdog process is not responding; starting a new one");
            // Dead, or frozen: then it may not wake up beside the next one with an old deadline.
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
    /// Sends what waits, as far as the pipe takes it. An error means that nobody reads any more.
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
    // Not waited for at the end: it ends after this process, or a moment after its pipe is closed.
    let child = command.spawn()?;
    // This side's copies of the watchdog's ends go with it.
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
