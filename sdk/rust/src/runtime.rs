//! The background tokio runtime that drives the connections and timers of all clients.
//!
//! A client therefore works on any executor, and its connections stay alive while the caller's own
//! runtime is idle, has paused time or has shut down.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};

use tokio::runtime::{Builder, Handle};

/// A handle to the runtime, whose single thread runs until the process exits.
#[derive(Clone, Debug)]
pub(crate) struct BackgroundRuntime(Handle);

impl BackgroundRuntime {
    /// Returns the runtime, and starts it on first use.
    pub(crate) fn get() -> io::Result<Self> {
        static SHARED: Mutex<Option<BackgroundRuntime>> = Mutex::new(None);
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(runtime) = &*shared {
            return Ok(runtime.clone());
        }
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = Self(runtime.handle().clone());
        let thread = std::thread::Builder::new().name("dtask-client".to_owned());
        thread.spawn(move || runtime.block_on(pending::<()>()))?;
        Ok(shared.insert(handle).clone())
    }

    /// Polls `work` in the caller's task, but with its sockets, timers and spawned tasks on this
    /// runtime.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|context| {
            let _entered = self.0.enter();
            work.as_mut().poll(context)
        })
        .await
    }
}
