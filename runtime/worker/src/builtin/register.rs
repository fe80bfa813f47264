//! The methods of [`Handlers`] that configure and register the built-in handlers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dtask_client::api::exec::EXEC;
use dtask_client::api::http::HTTP;

use super::durable::dtask_directory;
use super::environment::base_env;
use super::exec::ExecRunner;
use super::http::{HttpRunner, HttpSettings};
use super::process::{CommandRunner, ProcessSettings};
use super::secrets::Secrets;
use super::watchdog::{FailureReporter, Watchdog};
use crate::handlers::{HandlerError, Handlers};

impl Handlers {
    /// Lets commands inherit these environment variables. Call it before you register commands.
    pub fn pass_env(mut self, names: impl IntoIterator<Item = String>) -> Self {
        self.builtin.pass_env.extend(names);
        self
    }

    /// Limits the bytes that each process of a command may allocate. Call it before you register
    /// commands.
    pub const fn command_memory(mut self, bytes: Option<u64>) -> Self {
        self.builtin.memory = bytes;
        self
    }

    /// Sets the secrets that tasks may use. Call it before you register `exec` and `http`.
    pub fn secrets(mut self, secrets: Secrets) -> Self {
        self.builtin.secrets = secrets;
        self
    }

    /// Starts a watchdog, so that commands do not outlive their leases even if this process is frozen
    /// or killed. Call it before you register commands. `program` must call
    /// [`intercept`](super::watchdog::intercept) first, and is usually this process's binary.
    ///
    /// With `reporter`, the watchdog also tells the leader when this process has died, so that its
    /// attempts are retried before their leases expire.
    pub fn watchdog(
        mut self,
        program: impl AsRef<Path>,
        reporter: Option<FailureReporter>,
    ) -> io::Result<Self> {
        self.builtin.watchdog = Some(Arc::new(Watchdog::start(program.as_ref(), reporter)?));
        Ok(self)
    }

    /// Registers a handler that is written as `TYPE=COMMAND`. `sh -c` runs the command with the
    /// payload on stdin. Its stdout is the result, and its stderr is the log.
    pub fn command(self, spec: &str) -> Result<Self, HandlerError> {
        let (kind, command) = spec
            .split_once('=')
            .map(|(kind, command)| (kind.trim(), command.trim()))
            .filter(|(kind, command)| !kind.is_empty() && !command.is_empty())
            .ok_or_else(|| HandlerError::Malformed(spec.to_owned()))?;
        let runner = CommandRunner::new(command, self.processes());
        self.runner(kind, runner)
    }

    /// Registers the type `exec`, which runs the command line in a task's payload. That gives a
    /// remote shell to every client that can submit tasks, so the operator must opt in.
    pub fn exec(self) -> Result<Self, HandlerError> {
        let runner = ExecRunner::new(self.processes(), self.builtin.secrets.clone());
        self.runner(EXEC, runner)
    }

    /// Registers the type `http`, which sends the request in a task's payload to an allowed URL.
    pub fn http(mut self, requests: HttpSettings) -> Result<Self, HandlerError> {
        self.urls = Some(requests.allowed_urls(&self.builtin.secrets));
        let runner = HttpRunner::new(requests, self.builtin.secrets.clone());
        self.runner(HTTP, runner)
    }

    fn processes(&self) -> ProcessSettings {
        let (env, watchdog) = (base_env(&self.builtin.pass_env), self.builtin.watchdog.clone());
        ProcessSettings {
            env,
            grace: self.grace,
            memory: self.builtin.memory,
            watchdog,
            dtask_directory: dtask_directory(),
        }
    }
}
