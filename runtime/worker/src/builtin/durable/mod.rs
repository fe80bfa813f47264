//! Serves the `dtask flow` calls of a durable command (docs/internals/durable-functions.md).
//!
//! [`Replay`] decides each call. This module adds what only processes have: exit codes, secrets in
//! their output, and callers that can be killed.

mod bodies;
pub(super) mod children;
pub mod fuzzing;
mod halt;
mod inputs;
pub(super) mod output;
mod returns;
mod socket;
pub mod wire;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use bytes::Bytes;
use dtask_client::platform::members::Member;
use dtask_core::frame::Assignment;
use dtask_core::id::RunNumber;
use dtask_core::spec::durable::{Suspension, WriteResult};
use dtask_core::time::Timestamp;
use dtask_core::worker::durable::{Answer, Call, Replay, StepRetries};
use rustix::process::Pid;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::secrets::{MaskedChunk, SecretMask};
use crate::{AttemptLog, Grace};
use children::Parent;
pub(super) use halt::yielded;
use halt::{Halt, fail, lost, overlap};
use inputs::{CallInput, Inputs};
use output::{CallFailure, last_line, recorded_failure};
use returns::Destination;
pub(super) use socket::{dtask_directory, listen};
use wire::{Channel, Operation, Reply, Request};

/// The replay of one attempt of a durable command.
pub(super) struct Flow {
    replay: Replay,
    task_id: String,
    /// The run number and the due time in the idempotency keys of steps.
    key: (RunNumber, Timestamp),
    parent: Parent,
    inputs: Inputs,
    written: mpsc::UnboundedReceiver<WriteResult>,
    is_stopping: Arc<AtomicBool>,
    /// The calls in progress: the enclosing loops, outermost first, and then the current call.
    callers: Vec<Caller>,
    /// A process that has sent no request yet. It may only have a query, which can overlap a call.
    connected: Option<Caller>,
    /// The processes whose calls are refused, and the reasons. The run diverges once no other call
    /// is in progress, so that an earlier step of a pipeline is recorded and does not run again.
    refused: Vec<(Caller, String)>,
    /// Set if the last call returned a recorded failure or a timeout.
    last_failure: Option<CallFailure>,
    /// The script's result, if a call has printed an incomplete value to the script's stdout.
    incomplete: Option<Bytes>,
    halt: Option<Halt>,
}

/// The running command whose calls a [`Flow`] serves.
pub(super) struct Script {
    pub(super) session: Pid,
    pub(super) grace: Grace,
    pub(super) inodes: Inodes,
}

/// The inodes of a command's own ends of its pipes. On macOS, each end has its own.
#[derive(Clone, Copy)]
pub(super) struct Inodes {
    pub(super) stdin: Option<u64>,
    pub(super) stdout: u64,
    pub(super) stderr: u64,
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
    destination: Destination,
    /// The processes of the session at the start of its current body.
    earlier: Vec<Member>,
}

enum Role {
    Call,
    /// `dtask flow first`, which prints the key of the winner, with its keys before escaping.
    Race(Vec<Box<str>>),
    /// A step whose body has started, with its full name.
    Step(Box<str>),
    /// `is_done` is set by `dtask flow done`.
    Loop {
        is_done: bool,
    },
}

impl Caller {
    fn new(stream: UnixStream) -> Self {
        let channel = Channel::new(stream);
        Self { channel, role: None, destination: Destination::Read, earlier: Vec::new() }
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
    /// Takes the journal of a durable assignment, whose command runs in `cwd`. Returns `None` for a
    /// plain one.
    pub(super) fn take(
        assignment: &mut Assignment,
        cwd: Option<&str>,
    ) -> Option<(Box<Self>, FlowControl)> {
        let replay = Replay::new(assignment.journal.take()?, assignment.accepts_held_entries);
        let run = assignment.key_run.unwrap_or(assignment.run);
        let Assignment { task_id, scheduled_for, queue, .. } = &*assignment;
        let (sender, written) = mpsc::unbounded_channel();
        let control = FlowControl { written: sender, is_stopping: Arc::default() };
        let flow = Self {
            replay,
            task_id: task_id.to_string(),
            key: (run, *scheduled_for),
            parent: Parent::new(queue, cwd),
            inputs: Inputs::new(cwd),
            written,
            is_stopping: control.is_stopping.clone(),
            callers: Vec::new(),
            connected: None,
            refused: Vec::new(),
            last_failure: None,
            incomplete: None,
            halt: None,
        };
        Some((Box::new(flow), control))
    }

    /// Takes the variables and the inode of the standard input with which the command has started.
    pub(super) fn started(&mut self, env: &BTreeMap<String, OsString>, stdin: Option<u64>) {
        self.inputs.started(env, stdin);
    }

    /// Answers calls until one halts the attempt, after which the script must be killed. The
    /// connections stay open, so that no caller returns to its script before the signal arrives.
    pub(super) async fn serve(
        &mut self,
        listener: &UnixListener,
        script: &Script,
        log: &AttemptLog,
        mask: &SecretMask,
    ) {
        let halt = loop {
            if let Err(halt) = self.serve_one(listener, script, log, mask).await {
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
    }

    /// Closes the connections after the session has ended, which ends any escaped caller.
    pub(super) fn disconnect(&mut self) {
        self.callers.extend(self.connected.take());
        self.callers.extend(self.refused.drain(..).map(|(caller, _)| caller));
        if !std::mem::take(&mut self.callers).is_empty() && !self.is_stopping() {
            self.halt.get_or_insert(Halt::CallerKilled);
        }
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Handles one request, answered write or new connection.
    async fn serve_one(
        &mut self,
        listener: &UnixListener,
        script: &Script,
        log: &AttemptLog,
        mask: &SecretMask,
    ) -> Result<(), Halt> {
        if let Some((_, reason)) = self.refused.first()
            && self.callers.iter().all(|it| matches!(it.role, Some(Role::Loop { .. })))
            && let Answer::Halt(exit) = self.replay.call(Call::Refuse(reason.clone()))
        {
            return Err(Halt::Exit(exit));
        }
        let accepts = self.connected.is_none();
        let readable = std::future::poll_fn(|context| {
            let mut callers = self.callers.iter_mut().chain(&mut self.connected);
            let found = callers.position(|it| it.channel.is_readable(context));
            found.map_or(Poll::Pending, Poll::Ready)
        });
        let answer = tokio::select! {
            // A killed caller is noticed before the script's next call, which is then no overlap.
            biased;
            index = readable => match self.receive(index, script, log, mask).await? {
                Some(answer) => answer,
                None => return Ok(()),
            },
            Some(result) = self.written.recv() => self.replay.written(result),
            accepted = listener.accept(), if accepts => {
                let (stream, _) = accepted.map_err(|error| {
                    fail(format!("cannot accept a connection from `dtask flow`: {error}"), true)
                })?;
                self.connected = Some(Caller::new(stream));
                return Ok(());
            }
        };
        match answer {
            Answer::Return(entry) => self.return_entry(entry).await,
            Answer::ReturnAll(items) => self.return_items(items).await,
            Answer::Started(handle) => self.exit(0, format!("{handle}\n").as_bytes()).await,
            Answer::RunStep(name) => {
                if let Some(changes) = self.replay.record_start() {
                    log.write_journal(changes).await;
                    return Ok(());
                }
                let run = self.replay.kept_key_run().unwrap_or(self.key.0);
                let key = format!("{}:{run}:{name}@{}", self.task_id, self.key.1.as_micros());
                self.begin_body(script)?;
                self.reply(Some(Role::Step(name)), Reply::RunStep, key.as_bytes()).await
            }
            Answer::Iterate { state, .. } => {
                let reply = Reply::Iterate { is_first: state.is_none() };
                let role = Role::Loop { is_done: false };
                self.begin_body(script)?;
                self.reply(Some(role), reply, &state.unwrap_or_default()).await
            }
            Answer::Changed(is_new) => self.exit(u8::from(!is_new), b"").await,
            // `receive` has replied, with the body's exit code.
            Answer::Nothing => Ok(()),
            Answer::Write(changes) => {
                log.write_journal(changes).await;
                Ok(())
            }
            Answer::Halt(exit) => Err(Halt::Exit(exit)),
        }
    }

    /// Reads a request of `callers[index]`, or else of `connected`, and makes its call if it has one.
    async fn receive(
        &mut self,
        index: usize,
        script: &Script,
        log: &AttemptLog,
        mask: &SecretMask,
    ) -> Result<Option<Answer>, Halt> {
        if index == self.callers.len() {
            self.callers.extend(self.connected.take());
        }
        let (request, data) = self.callers[index].channel.receive().await.map_err(lost)?;
        self.check_running()?;
        let MaskedChunk { data, is_changed, .. } = mask.replace(&[], data.into(), false);
        let call = match request {
            Request::Abort { retryable } => {
                return Err(fail(String::from_utf8_lossy(&data), retryable));
            }
            Request::Refuse => {
                let reason = String::from_utf8_lossy(&data).into_owned();
                self.refused.push((self.callers.remove(index), reason));
                return Ok(None);
            }
            Request::Begin {
                operation: Operation::Step { name, input } | Operation::Loop { name, input },
                ..
            } if self.inputs.has_unread_stdin(&input) => {
                let reason = format!(
                    "the call `{}` has a pipe or a file on its standard input, which a replay \
                     cannot compare; add </dev/null if its command does not read it, as in a \
                     `while read` loop, and otherwise use dtask flow step NAME --stdin",
                    mask.text(&name)
                );
                self.refused.push((self.callers.remove(index), reason));
                return Ok(None);
            }
            _ if index + 1 < self.callers.len() => return Err(overlap()),
            Request::Restart => return Err(Halt::Exit(Box::new(yielded()))),
            Request::Begin { depth, operation, stdout } => {
                self.callers[index].destination = Destination::of(stdout, script.inodes);
                self.check_order(depth, &operation)?;
                return self.begin(operation, mask).await;
            }
            Request::Exited { code, record_failure } => {
                self.wait_for_background(script, code, &data, mask).await?;
                self.end_body(code, record_failure, data, is_changed, mask).await?
            }
            Request::TryFailed { code, retries, delay_ms, requested_ms } => {
                self.wait_for_background(script, code, &data, mask).await?;
                let error = recorded_failure(code, last_line(&data, mask));
                if let Some(Role::Step(name)) = &self.callers[index].role {
                    let line = format!("[dtask: a try of {}]\n", output::step_error(name, &error));
                    log.write(mask.all(line.into())).await;
                }
                let retry = self.replay.next_try(StepRetries { retries, delay_ms }, requested_ms);
                retry.unwrap_or_else(|| Call::EndStep { failed: true, value: error.into() })
            }
        };
        Ok(Some(self.replay.call(call)))
    }

    /// Ends an attempt that is being stopped, so that the effects of the stop are not recorded.
    fn check_running(&self) -> Result<(), Halt> {
        // The worker adds the reason for the stop.
        if self.is_stopping() { Err(fail("", true)) } else { Ok(()) }
    }

    /// Checks that an operation may follow the earlier ones. A query always may.
    fn check_order(&mut self, depth: usize, operation: &Operation) -> Result<(), Halt> {
        if matches!(operation, Operation::Replaying | Operation::Id { .. }) {
            return Ok(());
        }
        // A call beside a loop in the background would otherwise become part of its iteration.
        let loops = self.callers.iter().filter(|it| matches!(it.role, Some(Role::Loop { .. })));
        if loops.count() != depth {
            return Err(overlap());
        }
        // Without `pipefail`, a shell ignores the failure of the call that was to supply the items.
        if let (Some(CallFailure { error, .. }), Operation::Map { name, lines, .. }) =
            (self.last_failure.take(), operation)
            && lines.is_empty()
        {
            return Err(fail(format!("{error}; the map `{name}` after it got no input"), false));
        }
        Ok(())
    }

    /// Makes the call of an operation, or answers it and returns `None`.
    async fn begin(
        &mut self,
        operation: Operation,
        mask: &SecretMask,
    ) -> Result<Option<Answer>, Halt> {
        let mut roles = self.callers.iter_mut().rev().map(|caller| &mut caller.role);
        if let Some(own) = roles.next() {
            *own = Some(if let Operation::First { events, tasks, .. } = &operation {
                Role::Race(tasks.iter().map(|(key, _)| key).chain(events).cloned().collect())
            } else {
                Role::Call
            });
        }
        let child = |name: &str, task| self.parent.child(name, task, mask);
        let call = match operation {
            Operation::Step { name, input } => {
                let CallInput { input, parts } = self.inputs.of_call(input, mask);
                return Ok(Some(explained(self.replay.call(Call::Step { name, input }), parts)));
            }
            Operation::Sleep { name, ms } => Call::Sleep { name, ms },
            Operation::Event { name, timeout_ms } => Call::Event { name, timeout_ms },
            Operation::Changed { name } => Call::Changed(name),
            Operation::Loop { name, input } => {
                let CallInput { input, parts } = self.inputs.of_call(input, mask);
                return Ok(Some(explained(self.replay.call(Call::Loop { name, input }), parts)));
            }
            Operation::Call { name, task } => Call::Child { task: child(&name, task)?, name },
            Operation::Start { name, task } => Call::Start { task: child(&name, task)?, name },
            Operation::Join { handle } => Call::Join(handle),
            Operation::Undo { name, task } => Call::Undo { task: child(&name, task)?, name },
            Operation::Map { name, task, lines } => {
                Call::Map { tasks: self.parent.items(&name, task, lines, mask)?, name }
            }
            Operation::First { name, events, tasks, timeout_ms } => {
                let mut candidates = Vec::from_iter(events.into_iter().map(|key| (key, None)));
                for (key, task) in tasks {
                    candidates.push((key, Some(child(&name, task)?)));
                }
                Call::First { name, candidates, timeout_ms }
            }
            Operation::Release { name } => Call::Release(name),
            Operation::Replaying => {
                let code = u8::from(!self.replay.is_replaying());
                return self.exit(code, b"").await.map(|()| None);
            }
            Operation::Id { handle } => return self.return_id(&handle).await.map(|()| None),
            Operation::Done => {
                let Some(Some(Role::Loop { is_done })) = roles.next() else {
                    let error = "`dtask flow done` was called outside a loop or inside a step; \
                                 call it from the command of `dtask flow loop`";
                    return Err(fail(error, false));
                };
                *is_done = true;
                return self.exit(0, b"").await.map(|()| None);
            }
        };
        Ok(Some(self.replay.call(call)))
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

/// Adds to a divergence at a step or a loop which parts of that call are compared.
fn explained(mut answer: Answer, parts: Option<String>) -> Answer {
    if let (Answer::Halt(exit), Some(parts)) = (&mut answer, parts)
        && exit.suspension == Some(Suspension::Diverged)
    {
        exit.error = format!("{}; the input of this call is {parts}", exit.error).into();
    }
    answer
}
