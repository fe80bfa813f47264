//! A tokio runtime on its own thread, for work that must not wait behind the load generator.

use anyhow::{Context as _, Result};
use tokio::runtime::{Builder, Runtime};

/// Dropping it stops all of its tasks without blocking.
#[derive(Debug)]
pub(super) struct SideRuntime(Option<Runtime>);

impl SideRuntime {
    pub(super) fn start(thread_name: &str) -> Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(thread_name)
            .enable_all()
            .build();
        Ok(Self(Some(runtime.with_context(|| format!("cannot start the thread {thread_name}"))?)))
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.0 {
            runtime.spawn(task);
        }
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
