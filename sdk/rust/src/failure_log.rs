//! Writes failed attempts to the worker's own log: through `tracing` if the program has installed a
//! subscriber, and to stderr otherwise.

use std::io::Write as _;
use std::time::{Duration, Instant};

use dtask_process::work::{TaskError, TaskHandle};
use tracing::subscriber::NoSubscriber;

/// The worker starts its timer slightly before the function starts, so it may stop the function
/// slightly before the function's own deadline.
const TIMER_LEAD: Duration = Duration::from_millis(100);

/// Watches one attempt. It logs when it is dropped, because a function that outlasts its timeout is
/// dropped and never returns.
pub(crate) struct FailureLog {
    handle: TaskHandle,
    deadline: Option<Instant>,
    error: Option<String>,
}

impl FailureLog {
    pub(crate) const fn new(handle: TaskHandle, deadline: Option<Instant>) -> Self {
        Self { handle, deadline, error: None }
    }

    /// Records what the function returned. An error after a stop request is no failure.
    pub(crate) fn returned(mut self, error: Option<&TaskError>) {
        let stopped = self.handle.cancellation().is_cancelled();
        let failure = error.filter(|error| error.again_after.is_none() && !stopped);
        self.error = failure.map(|error| error.message.clone());
    }
}

impl Drop for FailureLog {
    fn drop(&mut self) {
        let stopped = self.handle.cancellation().is_cancelled();
        let now = Instant::now() + if stopped { TIMER_LEAD } else { Duration::ZERO };
        let timed_out = self.deadline.is_some_and(|deadline| deadline <= now);
        let Some(error) = self.error.as_deref().or(timed_out.then_some("the run timeout passed"))
        else {
            return;
        };
        let it = &self.handle.assignment;
        let (task, kind, run, attempt) = (&*it.task_id, &*it.kind, it.run.0, it.attempt);
        if tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
            let _nowhere_to_report = writeln!(
                std::io::stderr(),
                "dtask: task {task} (type {kind}, run {run}, attempt {attempt}) failed: {error}"
            );
        } else {
            tracing::error!(task, "type" = kind, run, attempt, error, "attempt failed");
        }
    }
}
