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
    /// Variables of the worker's own environment that processes get besides the usual ones.
    #[cfg(not(madsim))]
    pass_env: Vec<String>,
    /// The secrets that `exec` and `http` tasks may use.
    #[cfg(not(madsim))]
    secrets: super::Secrets,
    /// Kills processes when the worker cannot.
    #[cfg(not(madsim))]
    watchdog: Option<Arc<super::watchdog::Watchdog>>,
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

    /// Passes these variables of the worker's own environment to processes. Counts for handlers
    /// registered after it.
    #[cfg(not(madsim))]
    pub fn pass_env(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.pass_env.extend(names);
        self
    }

    /// Sets the secrets that tasks may use. Call it before you register `exec` and `http`.
    #[cfg(not(madsim))]
    pub fn secrets(self, secrets: super::Secrets) -> Self {
        Self { secrets, ..self }
    }

    /// Starts a watchdog for processes of handlers registered after it: they do not outlive their
    /// lease, whatever happens to this process (frozen, killed). `program` is a binary that calls
    /// [`super::watchdog::intercept`] first, usually this process's own.
    ///
    /// With an `heir` it also tells the schedulers when this process has died, so that nobody waits
    /// for its leases.
    ///
    /// # Errors
    /// When it cannot be started.
    #[cfg(not(madsim))]
    pub fn watchdog(
        mut self,
        program: impl AsRef<std::path::Path>,
        heir: Option<super::watchdog::Heir>,
    ) -> std::io::Result<Self> {
        let watchdog = super::watchdog::Watchdog::start(program.as_ref(), heir)?;
        self.watchdog = Some(Arc::new(watchdog));
        Ok(self)
    }

    /// Registers a command for a type, written `TYPE=COMMAND`: run by `sh -c`, payload on stdin,
    /// result on stdout, log on stderr.
    ///
    /// # Errors
    /// When it is written otherwise, or the type has a handler.
    #[cfg(not(madsim))]
    pub fn command(self, spec: &str) -> Result<Self, HandlerError> {
        let (kind, command) = spec
            .split_once('=')
            .map(|(kind, command)| (kind.trim(), command.trim()))
            .filter(|(kind, command)| !kind.is_empty() && !command.is_empty())
            .ok_or_else(|| HandlerError::Malformed(spec.to_owned()))?;
        let runner = super::process::CommandRunner::new(command, self.processes());
        self.runner(kind, runner)
    }

    /// Registers the type `exec`: command lines that callers send. A cluster that anyone reaches
    /// is then a remote shell, so the operator must ask for it.
    ///
    /// # Errors
    /// When `exec` is registered.
    #[cfg(not(madsim))]
    pub fn exec(self) -> Result<Self, HandlerError> {
        let runner = super::exec::ExecRunner::new(self.processes(), self.secrets.clone());
        self.runner(dtask_client::api::exec::EXEC, runner)
    }

    /// Registers the type `http`: requests that callers send, to where the operator allows them.
    ///
    /// # Errors
    /// When `http` is registered.
    #[cfg(not(madsim))]
    pub fn http(self, requests: super::Requests) -> Result<Self, HandlerError> {
        let runner = super::http::HttpRunner::new(requests, self.secrets.clone());
        self.runner(dtask_client::api::http::HTTP, runner)
    }

    #[cfg(not(madsim))]
    fn processes(&self) -> super::process::Processes {
        super::process::Processes {
            env: super::environment::base_env(&self.pass_env),
            grace: self.grace,
            watchdog: self.watchdog.clone(),
        }
    }

    /// No process may outlive this moment without another word.
    #[cfg(not(madsim))]
    pub(super) fn guard(&self, until: Instant) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.guard(until);
        }
    }

    /// The worker leaves, and no attempt is its any more.
    #[cfg(not(madsim))]
    pub(super) fn settled(&self) {
        if let Some(watchdog) = &self.watchdog {
            watchdog.settled();
        }
    }

    /// Handlers end with the simulated process.
    #[cfg(madsim)]
    pub(super) const fn guard(&self, _: Instant) {}

    /// A simulated process has no watchdog.
    #[cfg(madsim)]
    pub(super) const fn settled(&self) {}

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
