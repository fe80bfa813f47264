//! Handlers that are async functions of the worker's own process.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::{Assignment, Progress};
use dtask_core::worker::{Ending, Signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::runner::{ASKED_AGAIN, Begun, Control, Events, Log, Runner};

/// An attempt, as its function sees it.
#[derive(Clone, Debug)]
pub struct TaskHandle {
    /// Task, run, attempt, step, payload, upstreams, saved data, and the fencing token.
    pub assignment: Arc<Assignment>,
    stop: CancellationToken,
    log: Log,
}

impl TaskHandle {
    /// Resolves when the function shall come to an end (cancelled, timed out, lease lost, worker
    /// draining). It has a few seconds; then it is dropped at its next await.
    pub async fn stopped(&mut self) {
        self.stop.cancelled().await;
    }

    /// The same as a token, for other tasks and threads.
    pub const fn cancellation(&self) -> &CancellationToken {
        &self.stop
    }

    /// Writes to the attempt's log.
    pub async fn log(&self, text: impl Into<Bytes>) {
        self.log.write(text.into()).await;
    }

    /// Tells how far the function has come, 0 to 100.
    pub async fn progress(&self, percent: u32, note: &str) {
        self.log.progress(Progress::new(percent, note)).await;
    }

    /// Leaves at most 16 KiB for the next attempt of the run, which finds them in its assignment.
    pub async fn save(&self, data: impl Into<Bytes>) {
        self.log.save(data.into()).await;
    }
}

/// Why a function failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TaskError {
    /// For people.
    pub message: String,
    /// Another attempt may help.
    pub retryable: bool,
    /// It is no failure: the function asks to be run again after so long.
    pub again_after: Option<Duration>,
}

impl TaskError {
    /// A failure that another attempt may mend.
    pub fn retry(message: impl Into<String>) -> Self {
        Self { message: message.into(), retryable: true, again_after: None }
    }

    /// A failure for good.
    pub fn fatal(message: impl Into<String>) -> Self {
        Self { message: message.into(), retryable: false, again_after: None }
    }

    /// Not now: the run goes on after `wait`, and this costs it no attempt.
    pub fn again_after(wait: Duration) -> Self {
        Self { again_after: Some(wait), ..Self::retry(ASKED_AGAIN) }
    }
}

pub(super) struct FunctionRunner<F> {
    function: Arc<F>,
}

impl<F> FunctionRunner<F> {
    pub(super) fn new(function: F) -> Self {
        Self { function: Arc::new(function) }
    }
}

impl<F, R> Runner for FunctionRunner<F>
where
    F: Fn(TaskHandle) -> R + Send + Sync + 'static,
    R: Future<Output = Result<Bytes, TaskError>> + Send + 'static,
{
    fn begin(&self, assignment: Box<Assignment>, events: Events) -> Begun {
        let stop = CancellationToken::new();
        let asks = stop.clone();
        let log = events.log().clone();
        let handle = TaskHandle { assignment: Arc::from(assignment), stop, log };
        let function = self.function.clone();
        let task = tokio::spawn(async move {
            events.started().await;
            let ending = match function(handle).await {
                Ok(output) => Ending::success(output),
                Err(TaskError { message, retryable, again_after }) => {
                    Ending { again_after, ..Ending::failure(message, retryable) }
                }
            };
            events.ended(ending).await;
        });
        Begun::Running(Box::new(FunctionControl { asks, task }))
    }
}

struct FunctionControl {
    asks: CancellationToken,
    task: JoinHandle<()>,
}

impl Control for FunctionControl {
    fn signal(&mut self, signal: Signal) {
        // A kill may come without a warning, and what blocks hears the token alone.
        self.asks.cancel();
        if signal == Signal::Kill {
            self.task.abort();
        }
    }
}

impl Drop for FunctionControl {
    /// The attempt has ended, or the worker has.
    fn drop(&mut self) {
        self.asks.cancel();
        self.task.abort();
    }
}
