//! Runs a future on a single-threaded tokio runtime in the calling thread.

use std::io;

use futures_util::future::LocalBoxFuture;

/// Blocks until `work` has finished, and runs the tasks that it spawns in the meantime. Fails if
/// the runtime cannot be created, for example because no file descriptor is left.
pub fn run<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let mut done = None;
    drive(Box::pin(async { done = Some(work.await) }))?;
    Ok(done.expect("the future has completed"))
}

/// Not generic, so that tokio's event loop is compiled in this crate, which is optimized for speed.
fn drive(work: LocalBoxFuture<'_, ()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(work);
    // Exiting must not wait for a thread that is blocked writing to a terminal.
    runtime.shutdown_background();
    Ok(())
}
