//! The signals that ask a process to stop.

use std::io;

use dtask_client::platform;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Waits for the first signal that asks this command to stop, and returns its number.
pub(crate) async fn next_stop_signal() -> io::Result<u8> {
    Ok(Signals::new()?.next().await)
}

/// SIGINT (Ctrl-C), SIGTERM, and SIGHUP from a closed terminal.
#[derive(Debug)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`, and after the first signal.
    hangup: Option<Signal>,
}

impl Signals {
    /// Installs handlers, so that these signals no longer kill the process.
    pub(crate) fn new() -> io::Result<Self> {
        let hangup = (!platform::ignores_hangup()).then(|| signal(SignalKind::hangup()));
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: hangup.transpose()?,
        })
    }

    /// The number of the next signal.
    ///
    /// SIGHUP counts only as the first signal, so it never cuts a drain short. A closing terminal
    /// can send it twice, and systemd can send it right after SIGTERM.
    pub(crate) async fn next(&mut self) -> u8 {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        let number = tokio::select! {
            biased;
            _ = self.interrupt.recv() => 2,
            _ = self.terminate.recv() => 15,
            Some(()) = hangup => 1,
        };
        // tokio never uninstalls a handler, so a later SIGHUP has no effect.
        self.hangup = None;
        number
    }
}
