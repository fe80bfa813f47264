//! The worker behind `dtask work`, `dtask dev` and the Rust SDK. It hosts the state machine in
//! `dtask_core::worker`, which makes all decisions: this crate keeps the connection and runs
//! handlers.
//!
//! Register handlers in [`Handlers`], then await [`run`].

mod alarm;
#[cfg_attr(not(feature = "builtin"), path = "no_builtin.rs")]
mod builtin;
mod config;
mod detached;
mod function;
mod grace;
mod handlers;
mod host;
mod runner;
mod search;
mod session;
#[cfg(all(test, feature = "builtin"))]
mod tests;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

#[cfg(feature = "builtin")]
pub use builtin::account_home;
#[cfg(feature = "builtin")]
pub use builtin::{HttpSettings, SecretPattern, Secrets, SecretsError, UrlPrefix, watchdog};
#[cfg(feature = "builtin")]
#[doc(hidden)]
pub use builtin::{
    SecretMask, StderrTail, check_temporary_directory, commit_calls, exit_code, flow_fuzzing,
    flow_wire, retry_after,
};
pub use config::{Drained, WorkConfig, WorkError, random_instance};
pub use detached::run_detached;
pub use function::{TaskError, TaskHandle, start_function};
pub use grace::Grace;
pub use handlers::{HandlerError, Handlers};
pub use runner::{AttemptControl, AttemptEvents, AttemptLog, Runner, RunnerStart};

/// Runs a worker until `shutdown` resolves, and then drains it. Dropping the future kills every
/// handler. Fails if the configuration is invalid or the cluster rejects the worker, but keeps
/// trying if the cluster is unreachable.
pub async fn run(
    config: WorkConfig,
    shutdown: impl Future<Output = ()>,
) -> Result<Drained, WorkError> {
    config::check(&config)?;
    let (stop, stopping) = oneshot::channel();
    let mut worker = run_boxed(config, stopping);
    tokio::select! {
        biased;
        () = shutdown => drop(stop),
        ended = &mut worker => return ended,
    }
    worker.await
}

/// Boxed, so that the event loop is compiled only in this crate, which is optimized for speed.
fn run_boxed(
    config: WorkConfig,
    stopping: oneshot::Receiver<()>,
) -> BoxFuture<'static, Result<Drained, WorkError>> {
    Box::pin(host::run(config, false, async move { stopping.await.unwrap_or(()) }))
}
