//! The registry of a worker's handlers by task type.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dtask_client::api::markers::Marker;
use dtask_core::frame::Assignment;
use dtask_core::spec::destination::AllowedUrls;
use dtask_core::time::Instant;
use dtask_core::worker::HandlerExit;

use super::Grace;
use super::alarm::LeaseAlarm;
use super::builtin::BuiltinSettings;
use super::function::{FunctionRunner, TaskError, TaskHandle};
use crate::runner::{AttemptEvents, Runner, RunnerStart};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandlerError {
    #[error("more than one handler is registered for task type {0:?}")]
    Duplicate(String),
    #[error("invalid handler {0:?}; use TYPE=COMMAND, such as resize=./resize.sh")]
    Malformed(String),
}

/// The handlers of a worker by task type, and the settings that they share.
#[derive(Default)]
pub struct Handlers {
    runners: BTreeMap<Box<str>, Arc<dyn Runner>>,
    /// Kills this process if a function outlives its lease.
    pub(super) alarm: Option<LeaseAlarm>,
    /// See [`Handlers::drain_when`].
    pub(super) must_drain: Option<Box<dyn Fn() -> bool + Send + Sync>>,
    pub(super) grace: Grace,
    pub(super) builtin: BuiltinSettings,
    /// Where the built-in `http` handler may send requests.
    pub(super) urls: Option<AllowedUrls>,
}

impl Handlers {
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a custom runner. Like every registration, it fails if the type has a handler.
    pub fn runner(
        mut self,
        kind: impl Into<Box<str>>,
        runner: impl Runner,
    ) -> Result<Self, HandlerError> {
        let kind = kind.into();
        if self.runners.contains_key(&kind) {
            return Err(HandlerError::Duplicate(kind.into()));
        }
        self.runners.insert(kind, Arc::new(runner));
        Ok(self)
    }

    /// Registers an async function. When it must stop, [`TaskHandle::stopped`] resolves, and later
    /// its future is dropped. Code that never awaits cannot be stopped, so it should protect its
    /// side effects with the fencing token.
    pub fn function<F, R>(
        self,
        kind: impl Into<Box<str>>,
        function: F,
    ) -> Result<Self, HandlerError>
    where
        F: Fn(TaskHandle) -> R + Send + Sync + 'static,
        R: Future<Output = Result<Bytes, TaskError>> + Send + 'static,
    {
        self.runner(kind, FunctionRunner::new(function))
    }

    /// Calls `set` with each new deadline at which this process must be killed, so that no function
    /// outlives its lease. The deadline is on the monotonic clock, or `None` while nothing runs.
    pub fn alarm(self, set: impl FnMut(Option<Instant>) + Send + Sync + 'static) -> Self {
        Self { alarm: Some(LeaseAlarm::new(Box::new(set))), ..self }
    }

    /// Checks `condition` before each frame from the leader. Once it holds, the worker returns new
    /// attempts without starting them, waits for the running ones, and exits.
    pub fn drain_when(self, condition: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { must_drain: Some(Box::new(condition)), ..self }
    }

    /// Sets the grace periods. Call it before you register commands.
    pub fn grace(self, grace: Grace) -> Self {
        Self { grace, ..self }
    }

    /// Registers a type whose attempts succeed immediately, without a tokio task (`dtask bench`).
    pub fn noop(self, kind: impl Into<Box<str>>) -> Result<Self, HandlerError> {
        self.runner(kind, NoopRunner)
    }

    pub fn kinds(&self) -> Vec<Box<str>> {
        self.runners.keys().cloned().collect()
    }

    pub(super) fn is_durable(&self) -> bool {
        self.runners.values().any(|runner| runner.is_durable())
    }

    pub(super) fn begin(&self, assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        if let Some(reference @ Marker::Reference { .. }) = Marker::of(&assignment.payload) {
            events.discard();
            // Another worker of the type may have the store.
            return RunnerStart::Ended(HandlerExit::failure(reference.to_string(), true));
        }
        match self.runners.get(&assignment.kind) {
            Some(runner) if assignment.journal.is_some() && !runner.is_durable() => {
                events.discard();
                let text = format!(
                    "the task is durable, but this worker's handler for task type {:?} cannot keep \
                     a journal; submit the task without `durable`",
                    assignment.kind
                );
                RunnerStart::Ended(HandlerExit::failure(text, false))
            }
            Some(runner) => runner.begin(assignment, events),
            None => {
                events.discard();
                let text =
                    format!("this worker has no handler for task type {:?}", assignment.kind);
                RunnerStart::Ended(HandlerExit::failure(text, true))
            }
        }
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.runners.keys()).finish()
    }
}

struct NoopRunner;

impl Runner for NoopRunner {
    fn begin(&self, _: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        events.discard();
        RunnerStart::Ended(HandlerExit::success(Bytes::new()))
    }
}
