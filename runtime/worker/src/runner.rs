//! The interface between the worker's event loop and a handler's attempts.

use bytes::Bytes;
use dtask_core::frame::{Assignment, Pipe, Progress};
use dtask_core::id::Token;
use dtask_core::spec::durable::{JournalChanges, WriteResult};
use dtask_core::worker::{HandlerExit, HandlerSignal, Input};
use tokio::sync::mpsc;

/// The error text of an attempt whose handler has requested a later one.
pub(super) const RERUN_REQUESTED: &str = "the handler asked to be run again later";

/// Starts the attempts of one task type.
pub trait Runner: Send + Sync + 'static {
    /// Starts an attempt. Unless it finishes immediately, it must report its end to `events` and
    /// obey the returned control.
    fn begin(&self, assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart;

    /// Whether it replays the journal of a durable task. If not, it gets no such task's attempts.
    fn is_durable(&self) -> bool {
        false
    }
}

pub enum RunnerStart {
    /// The attempt finished immediately, and did not use `events`.
    Ended(HandlerExit),
    Running(Box<dyn AttemptControl>),
}

/// The event loop's handle to a running attempt.
pub trait AttemptControl: Send + 'static {
    /// Asks the attempt to stop, or kills it.
    fn signal(&mut self, signal: HandlerSignal);

    /// Lets the attempt write output up to this total [`dtask_core::worker::write_cost`]. An
    /// attempt that ignores the limit loses any output that an attached reader takes too late.
    fn allow(&mut self, weight: u64) {
        let _ = weight;
    }

    /// Answers [`AttemptLog::write_journal`].
    fn written(&mut self, result: WriteResult) {
        let _ = result;
    }
}

/// Reports the start and end of an attempt. If it is dropped without [`AttemptEvents::ended`], it
/// reports a failure, so that an attempt is not forgotten when its handler panics.
#[derive(Debug)]
pub struct AttemptEvents {
    log: AttemptLog,
    has_reported: bool,
}

/// Reports an attempt's live output, progress and checkpoints. Anything after its end is dropped.
#[derive(Clone, Debug)]
pub struct AttemptLog {
    token: Token,
    inbox: mpsc::Sender<Input>,
}

impl AttemptLog {
    /// Appends to the log. It waits while the event loop is behind, which applies backpressure.
    pub async fn write(&self, data: Bytes) {
        self.write_to(Pipe::Stderr, data).await;
    }

    pub async fn progress(&self, progress: Progress) {
        let _ = self.inbox.send(Input::Progress { token: self.token, progress }).await;
    }

    /// Saves a checkpoint for the next attempt of the run.
    pub async fn save(&self, data: Bytes) {
        let _ = self.inbox.send(Input::Saved { token: self.token, data }).await;
    }

    /// Changes the journal of a durable run. Wait for [`AttemptControl::written`] before the next.
    pub async fn write_journal(&self, changes: JournalChanges) {
        let _ = self.inbox.send(Input::Write { token: self.token, changes }).await;
    }

    pub(super) async fn write_to(&self, pipe: Pipe, data: Bytes) {
        if !data.is_empty() {
            // An error means that the worker has stopped.
            let _ = self.inbox.send(Input::Output { token: self.token, pipe, data }).await;
        }
    }
}

impl AttemptEvents {
    pub(super) const fn new(token: Token, inbox: mpsc::Sender<Input>) -> Self {
        Self { log: AttemptLog { token, inbox }, has_reported: false }
    }

    /// Discards this value without a report, for an attempt that finishes within [`Runner::begin`].
    pub fn discard(mut self) {
        self.has_reported = true;
    }

    /// Reports that a client reads the output live, so none is dropped. Call it before `started`.
    pub async fn attached(&self) {
        let _ = self.log.inbox.send(Input::Attached { token: self.log.token }).await;
    }

    pub async fn started(&self) {
        let _ = self.log.inbox.send(Input::Started { token: self.log.token }).await;
    }

    pub const fn log(&self) -> &AttemptLog {
        &self.log
    }

    /// Reports the result. The handler and all of its processes must have stopped.
    pub async fn ended(mut self, exit: HandlerExit) {
        // `has_reported` is set after the wait, so that an abort during it reports a failure.
        if let Ok(permit) = self.log.inbox.reserve().await {
            permit.send(Input::Finished { token: self.log.token, exit });
        }
        self.has_reported = true;
    }
}

impl Drop for AttemptEvents {
    fn drop(&mut self) {
        if self.has_reported {
            return;
        }
        let exit = HandlerExit::failure(
            "the handler exited without a result (it panicked or was killed)",
            true,
        );
        let input = Input::Finished { token: self.log.token, exit };
        if let Err(mpsc::error::TrySendError::Full(input)) = self.log.inbox.try_send(input) {
            let inbox = self.log.inbox.clone();
            tokio::spawn(async move {
                let _ = inbox.send(input).await;
            });
        }
    }
}
