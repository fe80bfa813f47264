//! Runs a handler in its own session with a clean environment, and captures its output.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use bytes::Bytes;
use dtask_client::api::markers::{Loss, Marker};
use dtask_core::frame::{Assignment, Pipe};
use dtask_core::spec::durable::WriteResult;
use dtask_core::worker::config::ATTACHED_HELD_MAX;
use dtask_core::worker::{HandlerExit, HandlerSignal};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{mpsc, watch};

use super::attempt_dir::{AttemptDir, RequestedDelays, random_stem};
use super::durable::{self, Flow, FlowControl, Inodes, Script};
use super::environment::{task_env, trace_env};
use super::last_line::StderrTail;
use super::outcome::{CapturedStdout, StdoutUse, ending, exit_code, explained, not_started};
use super::output_pump::{OutputPump, PipeEnd};
use super::process_session::ProcessSession;
use super::secrets::SecretMask;
use super::watchdog::Watchdog;
use super::{leftovers, memory};
use crate::Grace;
use crate::runner::{AttemptControl, AttemptEvents, Runner, RunnerStart};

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
        if Marker::of(&self.saved).and_then(Marker::loss) == Some(Loss::Masked) {
            let text = "OUTPUT_MASKED: the checkpoint contained the value of a secret, so it was not \
                        stored exactly; keep that value out of checkpoints";
            return HandlerExit::failure(text, false);
        }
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
        let (mut session, inodes) = match self.start() {
            Ok(started) => started,
            Err(error) => return not_started(&self.argv[0], self.cwd.as_deref(), &error),
        };
        if self.attached {
            events.attached().await;
        }
        events.started().await;
        let script = Script { session: session.id(), grace: self.grace, inodes };
        let child = session.child();
        if let Some(flow) = &mut flow {
            flow.started(&self.env, inodes.stdin);
        }
        let stdin = write_stdin(child.stdin.take(), std::mem::take(&mut self.stdin));
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let mut captured = CapturedStdout::new(self.stdout, self.is_text);
        let mut delays = RequestedDelays::default();
        let mut stderr_tail = StderrTail::default();
        let (mut stdout_end, mut stderr_end) = (PipeEnd::default(), PipeEnd::default());
        let (status, killed) = {
            let (exited, mut over) = watch::channel(false);
            let (log, mask) = (events.log(), &self.mask);
            let pump = OutputPump::new(log, mask, allowed, over.clone(), self.attached);
            let shown = (self.stdout != StdoutUse::Result).then_some(Pipe::Stdout);
            let out = async { stdout_end = pump.read(stdout, shown, |it| captured.push(it)).await };
            let err = async {
                stderr_end = pump.read(stderr, Some(Pipe::Stderr), |it| stderr_tail.push(it)).await;
            };
            let report = folder.follow_report(log, mask, over.clone());
            let report = async { delays = report.await };
            // A process that the command left behind may keep stdin open forever.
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
                        flow.serve(listener, &script, log, mask).await;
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
            Ok(status) => ending(exit_code(status), captured.into_result(stdout_end), delays),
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
        if let Some(flow) = flow {
            ending = flow.finish(ending, delays);
        }
        if killed.is_some() && ending.succeeded {
            // A retry would repeat the finished work, and be cut off in the same way.
            let HandlerExit { exit_code, output, error, .. } = ending;
            ending = HandlerExit { exit_code, output, ..HandlerExit::failure(error, false) };
        }
        let is_cut_off = stdout_end.is_cut_off || stderr_end.is_cut_off;
        let escaped = is_cut_off.then(|| leftovers::ESCAPED.to_owned());
        for note in killed.into_iter().chain(escaped) {
            events.log().write(format!("[dtask: {note}]\n").into()).await;
            let separator = if ending.error.is_empty() { "" } else { "; " };
            ending.error = format!("{}{separator}{note}", ending.error).into();
        }
        explained(ending)
    }

    fn start(&self) -> io::Result<(ProcessSession, Inodes)> {
        let (reader, writer) = (!self.stdin.is_empty()).then(io::pipe).transpose()?.unzip();
        let ((from_stdout, stdout), (from_stderr, stderr)) = (io::pipe()?, io::pipe()?);
        let inodes = Inodes {
            stdin: reader.as_ref().map(inode).transpose()?,
            stdout: inode(&stdout)?,
            stderr: inode(&stderr)?,
        };
        let writer = writer.map(|it| ChildStdin::from_std(OwnedFd::from(it).into())).transpose()?;
        let from_stdout = ChildStdout::from_std(OwnedFd::from(from_stdout).into())?;
        let from_stderr = ChildStderr::from_std(OwnedFd::from(from_stderr).into())?;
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
            .stdout(stdout)
            .stderr(stderr);
        if let Some(cwd) = &self.cwd {
            command.current_dir(cwd);
        }
        let mut session = ProcessSession::spawn(&mut command, self.watchdog.clone())?;
        let child = session.child();
        (child.stdin, child.stdout, child.stderr) = (writer, Some(from_stdout), Some(from_stderr));
        Ok((session, inodes))
    }
}

fn inode(pipe: impl AsFd) -> io::Result<u64> {
    Ok(rustix::fs::fstat(pipe)?.st_ino)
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
