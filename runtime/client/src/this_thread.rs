//! Runs a program's work on the thread that it began with.

use std::io;

use futures_util::future::LocalBoxFuture;

/// Waits for `work`, and runs what it spawns meanwhile.
///
/// # Errors
/// The system refuses a file to wait on.
pub fn run<T>(work: impl Future<Output = T>) -> io::Result<T> {
    let mut done = None;
    drive(Box::pin(async { done = Some(work.await) }))?;
    Ok(done.expect("it was driven to its end"))
}

/// Not generic, so that tokio's loop is compiled here, for speed.
fn drive(work: LocalBoxFuture<'_, ()>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(work);
    // Whoever leaves does not wait for a terminal that takes nothing.
    runtime.shutdown_background();
    Ok(())
}
