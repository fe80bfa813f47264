//! Which types a worker runs, and how one attempt is begun, stopped and ended.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::time::Instant;
use dtask_core::worker::Ending;

use super::Grace;
use super::alarm::Alarm;
use super::builtin::BuiltinSettings;
use super::function::{FunctionRunner, TaskError, TaskHandle};
use crate::runner::{Begun, Events, Runner};

/// Why a handler cannot be registered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandlerError {
    /// Two handlers for one type.
    #[error("more than one handler is registered for task type {0:?}")]
    Twice(String),
    /// Not `TYPE=COMMAND`.
    #[error("invalid handler {0:?}; use TYPE=COMMAND, such as resize=./resize.sh")]
    Malformed(String),
}

/// The types that a worker runs.
#[derive(Default)]
pub struct Handlers {
    runners: BTreeMap<Box<str>, Arc<dyn Runner>>,
    /// Ends this process when a function outlives its lease.
    pub(super) alarm: Option<Alarm>,
    /// How long handlers and their child processes have to exit.
    pub(super) grace: Grace,
    pub(super) builtin: BuiltinSettings,
}

impl Handlers {
    /// No types yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers a runner of one's own.
    ///
    /// # Errors
    /// When the type has one.
    pub fn runner(
        mut self,
        kind: impl Into<Box<str>>,
        runner: impl Runner,
    ) -> Result<Self, HandlerError> {
        let kind = kind.into();
        if self.runners.contains_key(&kind) {
            return Err(HandlerError::Twice(kind.into()));
        }
        self.runners.insert(kind, Arc::new(runner));
        Ok(self)
    }

    /// Registers an async function. It gets the attempt with its token and payload, and returns
    /// the result. It is told when it shall stop ([`TaskHandle::stopped`]) and dropped at its
    /// next await when it does not; code that never awaits cannot be stopped, so side effects
    /// rely on the fencing token.
    ///
    /// # Errors
    /// When the type has a handler.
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

    /// `set` is told the moment of the monotonic clock at which this process must be ended, since a
    /// function would else outlive its lease; `None` while nothing runs.
    pub fn alarm(self, set: impl FnMut(Option<Instant>) + Send + Sync + 'static) -> Self {
        Self { alarm: Some(Alarm::new(Box::new(set))), ..self }
    }

    /// Sets the grace periods. Call it before you register commands.
    pub fn grace(self, grace: Grace) -> Self {
        Self { grace, ..self }
    }

    /// Registers a type whose attempts succeed at once, without a task of their own (`dtask
    /// bench`).
    ///
    /// # Errors
    /// When the type has a handler.
    pub fn noop(self, kind: impl Into<Box<str>>) -> Result<Self, HandlerError> {
        self.runner(kind, Noop)
    }

    /// The registered types.
    pub fn kinds(&self) -> Vec<Box<str>> {
        self.runners.keys().cloned().collect()
    }

    pub(super) fn begin(&self, assignment: Box<Assignment>, events: Events) -> Begun {
        match self.runners.get(&assignment.kind) {
            Some(runner) => runner.begin(assignment, events),
            None => {
                events.unused();
                let text =
                    format!("this worker has no handler for task type {:?}", assignment.kind);
                Begun::Ended(Ending::failure(text, true))
            }
        }
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.runners.keys()).finish()
    }
}

struct Noop;

impl Runner for Noop {
    fn begin(&self, _: Box<Assignment>, events: Events) -> Begun {
        events.unused();
        Begun::Ended(Ending::success(Bytes::new()))
    }
}
