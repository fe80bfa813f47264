//! Serves the `dtask flow` calls of a durable command (docs/internals/durable-functions.md).
//!
//! [`Replay`] decides each call. This module adds what only processes have: exit codes, secrets in
//! their output, and callers that can be killed.

pub mod wire;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use dtask_client::platform::socket_path;
use dtask_core::frame::Assignment;
use dtask_core::journal::{EntryState, JournalEntry, WriteResult};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::flow::{Answer, Call, Replay};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::attempt_dir::{AttemptDir, RequestedDelays};
use super::last_line::StderrTail;
use super::outcome::ending;
use super::secrets::SecretMask;
use crate::runner::AttemptLog;
use wire::{Channel, Operation, Reply, Request, SOCKET_VARIABLE};

/// The exit code of `dtask flow event` after a timeout, as for `dtask task wait`.
const TIMED_OUT: u8 = 7;
/// A recorded failure starts with this text and its exit code, which a replay reads back.
const RECORDED_CODE: &str = "exit code ";
/// A loop's state is passed in an environment variable, which Linux limits to 128 KiB.
const STATE_BYTES_MAX: usize = 64 << 10;
/// The directories that a shell searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The replay of one attempt of a durable command.
pub(super) struct Flow {
    replay: Replay,
    /// The parts of a step's idempotency key before and after its name.
    key: [String; 2],
    written: mpsc::UnboundedReceiver<WriteResult>,
    is_stopping: Arc<AtomicBool>,
    /// The calls in progress: the enclosing loops, outermost first, and then the current call.
    callers: Vec<Caller>,
    /// The exit code and error of the last call, if it returned a recorded failure or a timeout.
    last_failure: Option<(u8, String)>,
    halt: Option<Halt>,
}

/// The event loop's handle to a [`Flow`].
#[derive(Debug)]
pub(super) struct FlowControl {
    written: mpsc::UnboundedSender<WriteResult>,
    is_stopping: Arc<AtomicBool>,
}

/// A `dtask flow` process.
struct Caller {
    channel: Channel,
    /// `None` until its first request.
    role: Option<Role>,
}

enum Role {
    Call,
    /// A step whose body has started, with its full name.
    Step(Box<str>),
    /// `is_done` is set by `dtask flow done`.
    Loop {
        is_done: bool,
    },
}

/// Why an attempt ends before its command does.
enum Halt {
    Exit(Box<HandlerExit>),
    /// A step's body has failed, and `line` is the last line of its stderr.
    StepFailed {
        name: Box<str>,
        code: i32,
        line: Option<String>,
    },
    /// A `dtask flow` process has died during its call.
    CallerKilled,
}

impl Caller {
    fn new(stream: UnixStream) -> Self {
        Self { channel: Channel::new(stream), role: None }
    }
}

impl FlowControl {
    pub(super) fn written(&self, result: WriteResult) {
        // One write is in flight at a time. An error means that the attempt has finished.
        let _ = self.written.send(result);
    }

    /// Must be called before the processes get a signal, so that its effects are not recorded.
    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }
}

impl Flow {
    /// Takes the journal of a durable assignment. Returns `None` for a plain one.
    pub(super) fn take(assignment: &mut Assignment) -> Option<(Box<Self>, FlowControl)> {
        let replay = Replay::new(assignment.journal.take()?);
        let Assignment { task_id, run, scheduled_for, .. } = assignment;
        let (sender, written) = mpsc::unbounded_channel();
        let control = FlowControl { written: sender, is_stopping: Arc::default() };
        let flow = Self {
            replay,
            key: [format!("{task_id}:{run}:"), format!("@{}", scheduled_for.as_micros())],
            written,
            is_stopping: control.is_stopping.clone(),
            callers: Vec::new(),
            last_failure: None,
            halt: None,
        };
        Some((Box::new(flow), control))
    }

    /// Answers calls until one halts the attempt, and then calls `kill`. The connections stay open,
    /// so that no caller returns to its script before the signal arrives.
    pub(super) async fn serve(
        &mut self,
        listener: UnixListener,
        log: &AttemptLog,
        mask: &SecretMask,
        kill: impl FnOnce(),
    ) -> Infallible {
        let halt = loop {
            if let Err(halt) = self.serve_one(&listener, log, mask).await {
                break halt;
            }
        };
        if self.is_stopping() && matches!(halt, Halt::CallerKilled) {
            // The worker's SIGTERM did that. Other processes keep their grace period, unless the
            // script goes on to another call.
            let accepted = listener.accept().await;
            self.callers.extend(accepted.map(|(stream, _)| Caller::new(stream)));
        } else {
            self.halt = Some(halt);
        }
        kill();
        std::future::pending().await
    }

    /// Closes the connections after the process group has ended, which ends any escaped caller.
    pub(super) fn disconnect(&mut self) {
        if !std::mem::take(&mut self.callers).is_empty() && !self.is_stopping() {
            self.halt.get_or_insert(Halt::CallerKilled);
        }
    }

    /// How the attempt ends, given that its command has ended with `exit`.
    pub(super) fn finish(self, exit: HandlerExit, delays: RequestedDelays) -> HandlerExit {
        let is_stopping = self.is_stopping();
        let failure = |error: &str, retryable| HandlerExit::failure(error, retryable);
        let exit = match (self.halt, self.last_failure) {
            (Some(Halt::Exit(halt)), _) => *halt,
            (Some(Halt::StepFailed { name, code, line }), _) => {
                let exit = ending(code, exit.output, delays);
                let error = step_error(&name, &with_line(&exit.error, line)).into();
                if exit.again_after.is_some() { exit } else { HandlerExit { error, ..exit } }
            }
            (Some(Halt::CallerKilled), _) => {
                failure("a `dtask flow` process was killed before its call had finished", true)
            }
            (None, _) if is_stopping => return exit,
            // A retry would replay the same failure.
            (None, Some((code, error)))
                if exit.exit_code == Some(code.into()) && exit.again_after.is_none() =>
            {
                HandlerExit { retryable: false, error: error.into(), ..exit }
            }
            (None, _) => exit,
        };
        self.replay.finish(exit)
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Handles one request, answered write or new connection.
    async fn serve_one(
        &mut self,
        listener: &UnixListener,
        log: &AttemptLog,
        mask: &SecretMask,
    ) -> Result<(), Halt> {
        let accepts = self.callers.last().is_none_or(|caller| caller.role.is_some());
        let readable = std::future::poll_fn(|context| {
            let found = self.callers.iter_mut().position(|it| it.channel.is_readable(context));
            found.map_or(Poll::Pending, Poll::Ready)
        });
        let answer = tokio::select! {
            // A killed caller is noticed before the script's next call, which is then no overlap.
            biased;
            index = readable => match self.receive(index, mask).await? {
                Some(answer) => answer,
                None => return Ok(()),
            },
            Some(result) = self.written.recv() => self.replay.written(result),
            accepted = listener.accept(), if accepts => {
                let (stream, _) = accepted.map_err(|error| {
                    fail(format!("cannot accept a connection from `dtask flow`: {error}"), true)
                })?;
                self.callers.push(Caller::new(stream));
                return Ok(());
            }
        };
        match answer {
            Answer::Return(entry) => self.return_entry(entry).await,
            Answer::RunStep(name) => {
                let key = self.key.join(&name);
                self.reply(Some(Role::Step(name)), Reply::RunStep, key.as_bytes()).await
            }
            Answer::Iterate { state, .. } => {
                let reply = Reply::Iterate { is_first: state.is_none() };
                let role = Role::Loop { is_done: false };
                self.reply(Some(role), reply, &state.unwrap_or_default()).await
            }
            Answer::Changed(is_new) => self.exit(u8::from(!is_new), b"").await,
            // `receive` has replied, with the body's exit code.
            Answer::Left | Answer::Started(_) | Answer::ReturnAll(_) => Ok(()),
            Answer::Write(changes) => {
                log.write_journal(changes).await;
                Ok(())
            }
            Answer::Halt(exit) => Err(Halt::Exit(exit)),
        }
    }

    /// Reads a request of `callers[index]`, and makes its call if it has one.
    async fn receive(&mut self, index: usize, mask: &SecretMask) -> Result<Option<Answer>, Halt> {
        let (request, data) = self.callers[index].channel.receive().await.map_err(lost)?;
        if self.is_stopping() {
            // The worker adds the reason for the stop.
            return Err(fail("", true));
        }
        let data = mask.all(data.into());
        let call = match request {
            Request::Abort { retryable } => {
                return Err(fail(String::from_utf8_lossy(&data), retryable));
            }
            _ if index + 1 < self.callers.len() => return Err(overlap()),
            Request::Begin { depth, operation } => self.begin(depth, operation).await?,
            Request::Exited { code, record_failure } => {
                Some(self.end_body(code, record_failure, data, mask).await?)
            }
        };
        Ok(call.map(|call| self.replay.call(call)))
    }

    async fn begin(&mut self, depth: usize, operation: Operation) -> Result<Option<Call>, Halt> {
        // A call beside a loop in the background would otherwise become part of its iteration.
        let loops = self.callers.iter().filter(|it| matches!(it.role, Some(Role::Loop { .. })));
        if loops.count() != depth {
            return Err(overlap());
        }
        self.last_failure = None;
        let mut roles = self.callers.iter_mut().rev().map(|caller| &mut caller.role);
        if let Some(own) = roles.next() {
            *own = Some(Role::Call);
        }
        Ok(Some(match operation {
            Operation::Step { name } => Call::Step(name),
            Operation::Sleep { name, ms } => Call::Sleep { name, ms },
            Operation::Event { name, timeout_ms } => Call::Event { name, timeout_ms },
            Operation::Changed { name } => Call::Changed(name),
            Operation::Loop { name } => Call::Loop(name),
            Operation::Done => {
                let Some(Some(Role::Loop { is_done })) = roles.next() else {
                    let error = "`dtask flow done` was called outside a loop or inside a step; \
                                 call it from the command of `dtask flow loop`";
                    return Err(fail(error, false));
                };
                *is_done = true;
                return self.exit(0, b"").await.map(|()| None);
            }
        }))
    }

    /// The call for a body that has exited with `code`. `data` is as in [`Request::Exited`].
    async fn end_body(
        &mut self,
        code: i32,
        record_failure: bool,
        data: Bytes,
        mask: &SecretMask,
    ) -> Result<Call, Halt> {
        let shell_code = u8::try_from(if code < 0 { 128 - code } else { code }).unwrap_or(u8::MAX);
        match (self.callers.last().and_then(|caller| caller.role.as_ref()), code) {
            (Some(Role::Loop { is_done: true }), 0) => Ok(Call::Done(data)),
            (Some(Role::Loop { is_done: false }), 0) => next_state(data).map(Call::Next),
            (Some(Role::Loop { .. }), _) => self.exit(shell_code, b"").await.map(|()| Call::Leave),
            (Some(Role::Step(name)), ..=-1 | 1..) => {
                let mut tail = StderrTail::default();
                tail.push(&data);
                let line = tail.last_line(|line| mask.text(line));
                if !record_failure {
                    return Err(Halt::StepFailed { name: name.clone(), code, line });
                }
                let value = with_line(&format!("{RECORDED_CODE}{shell_code}"), line).into();
                Ok(Call::EndStep { failed: true, value })
            }
            _ => Ok(Call::EndStep { failed: false, value: data }),
        }
    }

    async fn return_entry(&mut self, entry: JournalEntry) -> Result<(), Halt> {
        let JournalEntry { name, state, value, .. } = entry;
        let (code, error) = match state {
            EntryState::Succeeded | EntryState::Pending => return self.exit(0, &value).await,
            EntryState::TimedOut => (TIMED_OUT, format!("the wait for event `{name}` timed out")),
            EntryState::Failed
            | EntryState::Cancelled
            | EntryState::Oversized
            | EntryState::Reset => {
                let error = String::from_utf8_lossy(&value);
                let code = error.strip_prefix(RECORDED_CODE).and_then(|it| it.split(':').next());
                let code = code.and_then(|code| code.parse().ok()).filter(|code| *code != 0);
                (code.unwrap_or(1), step_error(&name, &error))
            }
        };
        self.last_failure = Some((code, error.clone()));
        self.exit(code, error.as_bytes()).await
    }

    async fn exit(&mut self, code: u8, data: &[u8]) -> Result<(), Halt> {
        self.reply(None, Reply::Exit(code), data).await
    }

    /// Replies to the current call, which continues in `role` or else has ended.
    async fn reply(&mut self, role: Option<Role>, reply: Reply, data: &[u8]) -> Result<(), Halt> {
        let caller = self.callers.last_mut().ok_or(Halt::CallerKilled)?;
        caller.channel.send(&reply, data).await.map_err(lost)?;
        caller.role = role;
        self.callers.pop_if(|caller| caller.role.is_none());
        Ok(())
    }
}

/// Creates an attempt's socket, and sets the variables with which its command finds the socket and
/// `dtask`. The mode of the directory admits only the worker's user.
pub(super) fn listen(
    folder: &AttemptDir,
    dtask_directory: Option<&Path>,
    env: &mut BTreeMap<String, OsString>,
) -> io::Result<UnixListener> {
    let socket = folder.path().ok_or_else(|| io::Error::other("it has no directory"))?.join("flow");
    let (short, _directory) = socket_path(&socket)?;
    let listener = UnixListener::bind(short)?;
    env.insert(SOCKET_VARIABLE.to_owned(), socket.into());
    if let Some(directory) = dtask_directory {
        let path = env.entry("PATH".to_owned()).or_insert_with(|| DEFAULT_PATH.into());
        path.extend([":".as_ref(), directory.as_os_str()]);
    }
    Ok(listener)
}

/// The directory of this process's binary, if that is `dtask`.
pub(super) fn dtask_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok().filter(|program| program.ends_with("dtask"))?;
    program.parent().map(Path::to_owned)
}

/// Converts an iteration's stdout to the next state. Like `$(...)`, it removes final newlines.
fn next_state(mut stdout: Bytes) -> Result<Bytes, Halt> {
    stdout.truncate(stdout.iter().rposition(|byte| *byte != b'\n').map_or(0, |last| last + 1));
    if stdout.len() <= STATE_BYTES_MAX && !stdout.contains(&0) {
        return Ok(stdout);
    }
    let error = format!(
        "the state of a loop exceeds {STATE_BYTES_MAX} bytes or contains a NUL byte; print only the \
         next state to stdout, and everything else to stderr"
    );
    Err(fail(error, false))
}

fn step_error(name: &str, error: &str) -> String {
    format!("the step `{name}` failed: {error}")
}

fn with_line(error: &str, line: Option<String>) -> String {
    line.map_or_else(|| error.to_owned(), |line| format!("{error}: {line}"))
}

fn fail(error: impl Into<Box<str>>, retryable: bool) -> Halt {
    Halt::Exit(Box::new(HandlerExit::failure(error, retryable)))
}

fn overlap() -> Halt {
    let error = "a call was made while another call was in progress; calls must not overlap, so \
                 do not run `dtask flow` in the background or twice in a pipeline";
    fail(error, false)
}

fn lost(error: io::Error) -> Halt {
    if error.kind() != io::ErrorKind::InvalidData {
        return Halt::CallerKilled;
    }
    fail("cannot read a request of `dtask flow`; use the same version of dtask as the worker", true)
}
