//! Runs a handler in its own session with a clean environment, and captures its output.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dtask_core::frame::{Assignment, Pipe};
use dtask_core::spec::durable::{Suspension, WriteResult};
use dtask_core::worker::config::ATTACHED_HELD_MAX;
use dtask_core::worker::{HandlerExit, HandlerSignal, write_cost};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{ChildStdin, Command};
use tokio::sync::{mpsc, watch};

use super::attempt_dir::{AttemptDir, RequestedDelays, random_stem};
use super::durable::{self, Flow, FlowControl};
use super::environment::{task_env, trace_env};
use super::last_line::StderrTail;
use super::outcome::{CapturedStdout, StdoutUse, ending, exit_code, not_started};
use super::process_session::ProcessSession;
use super::secrets::SecretMask;
use super::watchdog::Watchdog;
use super::{leftovers, memory};
use crate::Grace;
use crate::runner::{AttemptControl, AttemptEvents, AttemptLog, Runner, RunnerStart};

const READ_BYTES: usize = 16 << 10;
/// The read size while a client is attached, which is the capacity of a pipe.
const READ_ATTACHED_BYTES: usize = 64 << 10;
/// How long to wait for a pipe that a daemon keeps open after the session has exited.
const PIPE_GRACE: Duration = Duration::from_secs(2);
/// How much is read from a pipe after the session has exited: the most that a pipe can buffer.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Runs the shell command of a `--handler TYPE=COMMAND` option.
#[derive(Debug)]
pub(super) struct CommandRunner {
    command: String,
    processes: ProcessSettings,
}

/// The settings that all commands of a worker share.
#[derive(Clone, Debug, Default)]
pub(super) struct ProcessSettings {
    /// The base environment, which is read once when the handler is registered.
    pub(super) env: BTreeMap<String, OsString>,
    pub(super) grace: Grace,
    /// The memory limit of each process, in bytes.
    pub(super) memory: Option<u64>,
    pub(super) watchdog: Option<Arc<Watchdog>>,
    /// Appended to the `PATH` of a durable command, so that it finds `dtask flow`.
    pub(super) dtask_directory: Option<PathBuf>,
}

impl CommandRunner {
    pub(super) fn new(command: &str, processes: ProcessSettings) -> Self {
        Self { command: command.to_owned(), processes }
    }
}

impl Runner for CommandRunner {
    fn is_durable(&self) -> bool {
        true
    }

    fn begin(&self, mut assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let flow = Flow::take(&mut assignment, None);
        let mut env = self.processes.env.clone();
        env.extend(task_env(&assignment));
        trace_env(&assignment, &mut env);
        let launch = ProcessSpec {
            argv: vec!["sh".into(), "-c".into(), self.command.clone()],
            env,
            mask: SecretMask::default(),
            cwd: None,
            stdin: super::markers::payload(&assignment),
            upstreams: assignment.upstreams,
            saved: assignment.saved,
            stdout: StdoutUse::Result,
            is_text: false,
            attached: false,
            grace: self.processes.grace,
            memory: self.processes.memory,
            watchdog: self.processes.watchdog.clone(),
            dtask_directory: flow.as_ref().and_then(|_| self.processes.dtask_directory.clone()),
        };
        RunnerStart::Running(Box::new(launch.spawn(flow, events)))
    }
}

/// A process to start. Not `Debug`, because its environment can contain secrets.
pub(super) struct ProcessSpec {
    /// The program, which must be present, and its arguments.
    pub(super) argv: Vec<String>,
    /// The complete environment, since nothing is inherited.
    pub(super) env: BTreeMap<String, OsString>,
    /// Hides the secrets in `env` from everything that the process reports.
    pub(super) mask: SecretMask,
    pub(super) cwd: Option<String>,
    pub(super) stdin: Bytes,
    pub(super) upstreams: Bytes,
    pub(super) saved: Bytes,
    pub(super) stdout: StdoutUse,
    /// Stdout is never read as JSON.
    pub(super) is_text: bool,
    /// A client reads the output live, and a slow reader slows the process.
    pub(super) attached: bool,
    pub(super) grace: Grace,
    /// The memory limit of each process, in bytes.
    pub(super) memory: Option<u64>,
    pub(super) watchdog: Option<Arc<Watchdog>>,
    pub(super) dtask_directory: Option<PathBuf>,
}

/// Passes signals, the output limit and answered writes to the task that supervises a session.
#[derive(Debug)]
pub(super) struct ProcessControl {
    signals: mpsc::UnboundedSender<HandlerSignal>,
    allowed: watch::Sender<u64>,
    flow: Option<FlowControl>,
}

/// Copies stdout and stderr of a process to the attempt's log, with masking and flow control.
struct OutputPump<'a> {
    /// Set when a pipe is abandoned because a process outside the session holds it open.
    is_cut_off: &'a AtomicBool,
    log: &'a AttemptLog,
    mask: &'a SecretMask,
    /// The limit for `written`, which rises as an attached client reads.
    allowed: watch::Receiver<u64>,
    /// The number of pipes that wait for `allowed` to rise.
    blocked: watch::Sender<u8>,
    /// The total size of the output that has been logged.
    written: AtomicU64,
    /// Becomes true when the session has exited.
    over: watch::Receiver<bool>,
    read_bytes: usize,
}

impl AttemptControl for ProcessControl {
    fn signal(&mut self, signal: HandlerSignal) {
        if let Some(flow) = &self.flow {
            flow.stop();
        }
        // There are at most 2 signals per attempt. An error means that the attempt has finished.
        let _ = self.signals.send(signal);
        if signal == HandlerSignal::Kill {
            // A killed process no longer waits for an attached reader.
            self.allow(u64::MAX);
        }
    }

    fn allow(&mut self, weight: u64) {
        self.allowed.send_replace(weight);
    }

    fn written(&mut self, result: WriteResult) {
        if let Some(flow) = &self.flow {
            flow.written(result);
        }
    }
}

impl ProcessSpec {
    /// Starts the process in a new tokio task. Dropping the returned control kills the session.
    pub(super) fn spawn(
        self,
        flow: Option<(Box<Flow>, FlowControl)>,
        events: AttemptEvents,
    ) -> ProcessControl {
        let (flow, flow_control) = flow.unzip();
        let (signals, requests) = mpsc::unbounded_channel();
        let (allowed, room) =
            watch::channel(if self.attached { ATTACHED_HELD_MAX } else { u64::MAX });
        // The channel must still close when the control is dropped.
        let own_signals = signals.downgrade();
        let kill = move || {
            let _worker_is_gone = own_signals.upgrade().map(|it| it.send(HandlerSignal::Kill));
        };
        tokio::spawn(async move {
            let ending = self.run(&events, requests, room, flow, kill).await;
            events.ended(ending).await;
        });
        ProcessControl { signals, allowed, flow: flow_control }
    }

    async fn run(
        mut self,
        events: &AttemptEvents,
        mut requests: mpsc::UnboundedReceiver<HandlerSignal>,
        allowed: watch::Receiver<u64>,
        mut flow: Option<Box<Flow>>,
        kill: impl FnOnce(),
    ) -> HandlerExit {
        let stem = self.watchdog.as_ref().map_or_else(random_stem, |it| it.stem().to_owned());
        let upstreams = super::markers::upstreams(&self.upstreams);
        let (folder, files) = match AttemptDir::create(&stem, &upstreams, &self.saved) {
            Ok(made) => made,
            Err(error) => {
                let text = format!(
                    "cannot write the attempt's temporary files: {error}; check the worker's TMPDIR"
                );
                return HandlerExit::failure(text, true);
            }
        };
        self.env.extend(files);
        let listen = |_| durable::listen(&folder, self.dtask_directory.as_deref(), &mut self.env);
        let listener = match flow.as_ref().map(listen).transpose() {
            Ok(listener) => listener,
            Err(error) => {
                let text = format!(
                    "cannot create the attempt's socket: {error}; check the worker's TMPDIR"
                );
                return HandlerExit::failure(text, true);
            }
        };
        let (mut session, input_inode) = match self.start() {
            Ok(started) => started,
            Err(error) => return not_started(&self.argv[0], self.cwd.as_deref(), &error),
        };
        if self.attached {
            events.attached().await;
        }
        events.started().await;
        let child = session.child();
        if let Some(flow) = &mut flow {
            flow.started(&self.env, input_inode);
        }
        let stdin = write_stdin(child.stdin.take(), std::mem::take(&mut self.stdin));
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let mut captured = CapturedStdout::new(self.stdout, self.is_text);
        let mut delays = RequestedDelays::default();
        let mut stderr_tail = StderrTail::default();
        let is_cut_off = AtomicBool::new(false);
        let (id, mut killed_orphans, mut stopped_orphans) = (session.id(), None, None);
        let (status, killed) = {
            let (exited, over) = watch::channel(false);
            let read_bytes = if self.attached { READ_ATTACHED_BYTES } else { READ_BYTES };
            let written = AtomicU64::new(0);
            let pump = OutputPump {
                log: events.log(),
                mask: &self.mask,
                allowed,
                blocked: watch::Sender::new(0),
                written,
                over,
                read_bytes,
                is_cut_off: &is_cut_off,
            };
            let shown = (self.stdout != StdoutUse::Result).then_some(Pipe::Stdout);
            let out = pump.read(stdout, shown, |data| captured.push(data));
            let err = pump.read(stderr, Some(Pipe::Stderr), |data| stderr_tail.push(data));
            let report = async {
                delays = folder.follow_report(pump.log, pump.mask, pump.over.clone()).await
            };
            // A process that the command left behind may keep stdin open forever.
            let mut over = pump.over.clone();
            let stdin = async {
                tokio::select! {
                    biased;
                    () = stdin => {}
                    _ = over.changed() => {}
                }
            };
            let mut pipes = std::pin::pin!(async { tokio::join!(out, err, stdin, report) });
            let mut piped = false;
            let ended = {
                let (grace, blocked) = (self.grace, &pump.blocked);
                let mut ended =
                    std::pin::pin!(supervise(&mut session, grace, blocked, &mut requests));
                let mut calls = std::pin::pin!(async {
                    if let Some((flow, listener)) = flow.as_mut().zip(listener.as_ref()) {
                        flow.serve(listener, pump.log, pump.mask).await;
                        if flow.may_continue_later() {
                            killed_orphans = leftovers::wait_for_orphans(
                                id,
                                grace,
                                blocked,
                                &mut stopped_orphans,
                            )
                            .await;
                            // A later stop has not killed them.
                            stopped_orphans.take_if(|_| !flow.is_stopping());
                        }
                        kill();
                    }
                    std::future::pending::<Infallible>().await
                });
                loop {
                    tokio::select! {
                        biased;
                        ended = &mut ended => break ended,
                        never = &mut calls => match never {},
                        _ = &mut pipes, if !piped => piped = true,
                    }
                }
            };
            let Some(ended) = ended else {
                return HandlerExit::failure(
                    "the worker stopped before the command finished",
                    true,
                );
            };
            if let Some(flow) = &mut flow {
                drop(listener);
                flow.disconnect();
            }
            exited.send_replace(true);
            if !piped {
                pipes.await;
            }
            ended
        };
        if let Some(error) = session.launch_error() {
            return not_started(&self.argv[0], self.cwd.as_deref(), &error);
        }
        let mut ending = match status {
            Ok(status) => ending(exit_code(status), captured.into_result(), delays),
            Err(error) => {
                HandlerExit::failure(format!("cannot wait for the process: {error}"), true)
            }
        };
        // A command that was stopped from outside has not written why it ended.
        let was_stopped = [-libc::SIGKILL, -libc::SIGTERM].map(Some).contains(&ending.exit_code);
        if !(ending.succeeded || was_stopped || ending.again_after.is_some())
            && let Some(line) = stderr_tail.last_line(|line| self.mask.text(line))
        {
            ending.error = format!("{}: {line}", ending.error).into();
        }
        events.log().write(self.mask.note()).await;
        let replay_skips_work = flow.as_ref().is_some_and(|flow| flow.has_completed_body());
        if let Some(flow) = flow {
            killed_orphans = killed_orphans.or(stopped_orphans.filter(|_| flow.is_stopping()));
            ending = flow.finish(ending, delays);
        }
        // A run that has diverged stays open, so that a deploy can repair it.
        let killed =
            killed.or(killed_orphans).filter(|_| ending.suspension != Some(Suspension::Diverged));
        if killed.is_some() && (ending.succeeded || replay_skips_work) {
            // A retry would repeat the finished work, and be cut off in the same way. A replay
            // would succeed without the killed work, so not even a stop may lead to one.
            let HandlerExit { exit_code, output, error, .. } = ending;
            ending = HandlerExit { exit_code, output, ..HandlerExit::failure(error, false) };
            ending.conclusive = replay_skips_work;
        }
        let escaped = is_cut_off.into_inner().then(|| leftovers::ESCAPED.to_owned());
        for note in killed.into_iter().chain(escaped) {
            events.log().write(format!("[dtask: {note}]\n").into()).await;
            let separator = if ending.error.is_empty() { "" } else { "; " };
            ending.error = format!("{}{separator}{note}", ending.error).into();
        }
        ending
    }

    /// Also returns the inode of the process's end of its input pipe. On macOS, each end has its own.
    fn start(&self) -> io::Result<(ProcessSession, Option<u64>)> {
        let (reader, writer) = (!self.stdin.is_empty()).then(io::pipe).transpose()?.unzip();
        let inode = reader.as_ref().map(rustix::fs::fstat).transpose()?.map(|it| it.st_ino);
        let writer = writer.map(|it| ChildStdin::from_std(OwnedFd::from(it).into())).transpose()?;
        let mut command = match &self.watchdog {
            Some(watchdog) => watchdog.launcher(&self.argv, self.memory),
            None => {
                let mut command = Command::new(&self.argv[0]);
                command.args(&self.argv[1..]);
                memory::limit(command.as_std_mut(), self.memory);
                command
            }
        };
        command
            .env_clear()
            .envs(&self.env)
            .stdin(reader.map_or_else(Stdio::null, Stdio::from))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        if let Some(cwd) = &self.cwd {
            command.current_dir(cwd);
        }
        let mut session = ProcessSession::spawn(&mut command, self.watchdog.clone())?;
        session.child().stdin = writer;
        Ok((session, inode))
    }
}

/// Forwards signals to the session until all of it has ended. Returns the command's exit status and
/// an error if child processes were killed, or `None` if the worker is gone.
async fn supervise(
    session: &mut ProcessSession,
    grace: Grace,
    blocked: &watch::Sender<u8>,
    signals: &mut mpsc::UnboundedReceiver<HandlerSignal>,
) -> Option<(io::Result<ExitStatus>, Option<String>)> {
    let mut received = None;
    loop {
        tokio::select! {
            biased;
            signal = signals.recv() => {
                session.signal(signal?);
                received = received.max(signal);
            }
            exited = session.exited() => match exited {
                Ok(()) => break,
                Err(error) => return Some((Err(error), None)),
            },
        }
    }
    let killed = leftovers::wait(session, grace, blocked, signals, received).await;
    Some((session.reap().await, killed))
}

async fn write_stdin(pipe: Option<ChildStdin>, data: Bytes) {
    if let Some(mut pipe) = pipe {
        // A process may exit without reading all of its input.
        let _ = pipe.write_all(&data).await;
    }
}

impl OutputPump<'_> {
    /// Reads a pipe to its end, passes the masked data to `keep`, and logs it if `shown` is set.
    async fn read(
        &self,
        pipe: Option<impl AsyncRead + Unpin>,
        shown: Option<Pipe>,
        mut keep: impl FnMut(&[u8]),
    ) {
        let Some(mut pipe) = pipe else { return };
        let mut over = self.over.clone();
        let (mut left, mut grace) = (PIPE_BYTES_MAX, PIPE_GRACE);
        let (mut buffer, mut held) = (BytesMut::new(), Bytes::new());
        loop {
            // The rest of an allocation is used first, so that small writes share one.
            if buffer.capacity() < self.read_bytes / 4 {
                buffer.reserve(self.read_bytes);
            }
            let is_over = *over.borrow();
            let read = if is_over {
                let began = tokio::time::Instant::now();
                let read = tokio::time::timeout(grace, pipe.read_buf(&mut buffer)).await;
                grace = grace.saturating_sub(began.elapsed());
                read
            } else {
                tokio::select! {
                    biased;
                    read = pipe.read_buf(&mut buffer) => Ok(read),
                    _ = over.changed() => continue,
                }
            };
            self.is_cut_off.fetch_or(read.is_err(), Ordering::Relaxed);
            let Ok(Ok(n @ 1..)) = read else { break };
            let data = self.mask.chunk(&mut held, buffer.split().freeze());
            keep(&data);
            self.write(shown, data).await;
            if is_over {
                left = left.saturating_sub(n);
                if left == 0 {
                    return self.is_cut_off.store(true, Ordering::Relaxed);
                }
            }
        }
        let rest = self.mask.all(held);
        keep(&rest);
        self.write(shown, rest).await;
    }

    /// Logs output once flow control allows it.
    async fn write(&self, pipe: Option<Pipe>, data: Bytes) {
        let Some(pipe) = pipe.filter(|_| !data.is_empty()) else { return };
        let written = self.written.load(Ordering::Relaxed);
        if *self.allowed.borrow() <= written {
            self.blocked.send_modify(|pipes| *pipes += 1);
            // An error means that the attempt has finished.
            let _ = self.allowed.clone().wait_for(|allowed| *allowed > written).await;
            self.blocked.send_modify(|pipes| *pipes -= 1);
        }
        self.written.fetch_add(write_cost(data.len()), Ordering::Relaxed);
        self.log.write_to(pipe, data).await;
    }
}
