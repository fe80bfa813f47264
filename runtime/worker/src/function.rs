//! Handlers that are async functions in the worker's own process.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::{Assignment, Progress};
use dtask_core::limits::PROGRESS_DATA_BYTES_MAX;
use dtask_core::worker::{HandlerExit, HandlerSignal};
use futures_util::FutureExt as _;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::runner::{
    AttemptControl, AttemptEvents, AttemptLog, RERUN_REQUESTED, Runner, RunnerStart,
};

/// The argument of a function handler, through which it reads its attempt and reports on it.
#[derive(Clone, Debug)]
pub struct TaskHandle {
    pub assignment: Arc<Assignment>,
    stop: CancellationToken,
    log: AttemptLog,
}

impl TaskHandle {
    pub(super) fn new(assignment: Arc<Assignment>, log: AttemptLog) -> Self {
        Self { assignment, stop: CancellationToken::new(), log }
    }

    /// Resolves when the function must stop: on cancellation, timeout, lease loss or the end of a
    /// drain. After a grace period, its future is dropped.
    pub async fn stopped(&mut self) {
        self.stop.cancelled().await;
    }

    /// The signal of [`TaskHandle::stopped`] as a token, which other tasks and threads can hold.
    pub const fn cancellation(&self) -> &CancellationToken {
        &self.stop
    }

    /// A handle for a part of the attempt, whose token can also be cancelled by itself.
    #[must_use]
    pub fn for_part(&self) -> Self {
        Self { stop: self.stop.child_token(), ..self.clone() }
    }

    pub async fn log(&self, text: impl Into<Bytes>) {
        self.log.write(text.into()).await;
    }

    /// Reports progress, from 0 to 100.
    pub async fn progress(&self, percent: u32, note: &str) {
        self.log.progress(Progress::new(percent, note)).await;
    }

    /// Reports progress with `json`, which must be the text of a JSON value. Reports nothing and
    /// returns a permanent failure if that is larger than 4 KiB.
    pub async fn progress_with_data(
        &self,
        percent: u32,
        note: &str,
        json: &str,
    ) -> Result<(), TaskError> {
        check_progress_data(json).map_err(TaskError::fatal)?;
        self.log.progress(Progress::new(percent, note).with_data(json)).await;
        Ok(())
    }

    /// Saves a checkpoint of at most 16 KiB, which the run's next attempt finds in its assignment.
    pub async fn save(&self, data: impl Into<Bytes>) {
        self.log.save(data.into()).await;
    }
}

/// Fails with a message for the handler's author if the leader would drop this data.
pub(super) fn check_progress_data(json: &str) -> Result<(), String> {
    match json.len() {
        ..=PROGRESS_DATA_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "the progress data has {bytes} bytes, but the limit is {PROGRESS_DATA_BYTES_MAX}"
        )),
    }
}

/// The error that a function handler returns.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TaskError {
    pub message: String,
    /// The name of the error's type, or empty.
    pub class: &'static str,
    pub retryable: bool,
    /// If set, this is not a failure: the function asks to be run again after this delay.
    pub again_after: Option<Duration>,
    /// If set, the retry waits exactly this long instead of the task's backoff.
    pub retry_after: Option<Duration>,
}

impl TaskError {
    pub fn retry(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            class: "",
            retryable: true,
            again_after: None,
            retry_after: None,
        }
    }

    /// A failure that uses up a retry, which waits exactly `wait` instead of the task's backoff.
    pub fn retry_after(message: impl Into<String>, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..Self::retry(message) }
    }

    /// A failure that is not retried.
    pub fn fatal(message: impl Into<String>) -> Self {
        Self { retryable: false, ..Self::retry(message) }
    }

    /// Requests another attempt after `wait`, without using up a retry.
    pub fn again_after(wait: Duration) -> Self {
        Self { again_after: Some(wait), ..Self::retry(RERUN_REQUESTED) }
    }
}

impl From<TaskError> for HandlerExit {
    fn from(TaskError { message, class, retryable, again_after, retry_after }: TaskError) -> Self {
        let retry_exactly = retry_after.is_some();
        Self {
            again_after,
            retry_after,
            retry_exactly,
            error_class: class.into(),
            ..Self::failure(message, retryable)
        }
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
    fn begin(&self, assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let function = self.function.clone();
        let run = move |handle| {
            function(handle).map(|result| result.map_or_else(Into::into, HandlerExit::success))
        };
        RunnerStart::Running(Box::new(start_function(assignment, events, run)))
    }
}

/// Runs `function` as an attempt in a new tokio task, for a [`Runner`].
pub fn start_function<R: Future<Output = HandlerExit> + Send + 'static>(
    assignment: Box<Assignment>,
    events: AttemptEvents,
    function: impl FnOnce(TaskHandle) -> R + Send + 'static,
) -> impl AttemptControl {
    let handle = TaskHandle::new(assignment.into(), events.log().clone());
    let cancel_token = handle.stop.clone();
    let task = tokio::spawn(async move {
        events.started().await;
        let ending = function(handle).await;
        events.ended(ending).await;
    });
    FunctionControl { cancel_token, task }
}

struct FunctionControl {
    cancel_token: CancellationToken,
    task: JoinHandle<()>,
}

impl AttemptControl for FunctionControl {
    fn signal(&mut self, signal: HandlerSignal) {
        // A kill may come without a preceding `Term`, and blocking code can see only the token.
        self.cancel_token.cancel();
        if signal == HandlerSignal::Kill {
            self.task.abort();
        }
    }
}

impl Drop for FunctionControl {
    fn drop(&mut self) {
        self.cancel_token.cancel();
        self.task.abort();
    }
}
