//! Reports the progress of a long forecast on standard error.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::show::out;

/// The time between two lines. A shorter forecast prints none.
const INTERVAL: Duration = Duration::from_secs(3);

/// The time of the latest line, shared by all threads.
#[derive(Debug)]
pub(super) struct Progress(Mutex<Instant>);

impl Progress {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    /// Prints a line, unless the previous one is recent.
    pub(super) fn show(&self, line: impl FnOnce() -> String) {
        if let Ok(mut last) = self.0.try_lock()
            && last.elapsed() >= INTERVAL
        {
            *last = Instant::now();
            out::note(&format!("progress: {}", line()));
        }
    }
}
