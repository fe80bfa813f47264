//! The signals that ask a process to stop.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits until somebody asks this command to stop: by Ctrl-C, as `timeout` does, or by closing the
/// terminal. Gives the signal's number.
///
/// # Errors
/// The system refuses.
pub(crate) async fn asked() -> io::Result<u8> {
    let mut signals = Signals::new()?;
    if ignores_hangup() {
        return Ok(signals.next().await);
    }
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::select! {
        biased;
        number = signals.next() => Ok(number),
        _ = hangup.recv() => Ok(1),
    }
}

/// Whether it was started by `nohup`: then it outlives its terminal.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|m| m & 1 == 1)
}

/// SIGINT (Ctrl-C) and SIGTERM.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// From here on the signals no longer end the process by themselves.
    ///
    /// # Errors
    /// The system refuses.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// The number of the next signal.
    pub(crate) async fn next(&mut self) -> u8 {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => 2,
            _ = self.terminate.recv() => 15,
        }
    }
}
