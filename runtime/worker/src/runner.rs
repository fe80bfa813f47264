//! What runs an attempt, and what both sides tell each other meanwhile.

use bytes::Bytes;
use dtask_core::frame::{Assignment, Pipe, Progress};
use dtask_core::id::Token;
use dtask_core::worker::{Ending, Input, Signal};
use tokio::sync::mpsc;

/// What an attempt says that its handler has handed back.
pub(super) const ASKED_AGAIN: &str = "the handler asked to be run again later";

/// Runs attempts of one type.
pub trait Runner: Send + Sync + 'static {
    /// Begins an attempt. One that ends at once says so; any other tells `events` of its end and
    /// listens to the control that it returns.
    fn begin(&self, assignment: Box<Assignment>, events: Events) -> Begun;
}

/// What became of a begun attempt.
pub enum Begun {
    /// It has ended; `events` was dropped unused.
    Ended(Ending),
    /// It runs.
    Running(Box<dyn Control>),
}

/// Stops a running attempt.
pub trait Control: Send + 'static {
    /// Asks it to end, or ends it.
    fn signal(&mut self, signal: Signal);

    /// It may write until its writes weigh this much ([`dtask_core::worker::weight`]). Who does not
    /// listen loses what an attached reader does not take in time.
    fn allow(&mut self, weight: u64) {
        let _ = weight;
    }
}

/// Where an attempt tells what happens to it. Dropped without [`Events::ended`] it reports a
/// failure, so that no attempt is forgotten when its handler panics.
#[derive(Debug)]
pub struct Events {
    log: Log,
    told: bool,
}

/// Where an attempt's live output, progress and saved data go. What comes after its end is dropped.
#[derive(Clone, Debug)]
pub struct Log {
    token: Token,
    inbox: mpsc::Sender<Input>,
}

impl Log {
    /// Appends to the attempt's log. Waits while the worker is behind, which slows a handler that
    /// writes faster than anyone can read.
    pub async fn write(&self, data: Bytes) {
        self.write_to(Pipe::Stderr, data).await;
    }

    /// Tells how far the handler has come.
    pub async fn progress(&self, progress: Progress) {
        let _ = self.inbox.send(Input::Progress { token: self.token, progress }).await;
    }

    /// Leaves something for the next attempt of the run.
    pub async fn save(&self, data: Bytes) {
        let _ = self.inbox.send(Input::Saved { token: self.token, data }).await;
    }

    /// Appends to the log of a process whose stdout is part of it.
    pub(super) async fn write_to(&self, pipe: Pipe, data: Bytes) {
        if !data.is_empty() {
            // An error means that the worker's life is over: nobody is left to tell.
            let _ = self.inbox.send(Input::Output { token: self.token, pipe, data }).await;
        }
    }
}

impl Events {
    pub(super) const fn new(token: Token, inbox: mpsc::Sender<Input>) -> Self {
        Self { log: Log { token, inbox }, told: false }
    }

    /// The attempt ends within `begin`: nothing is told.
    pub fn unused(mut self) {
        self.told = true;
    }

    /// What the handler writes waits for a reader. Comes first.
    pub async fn attached(&self) {
        let _ = self.log.inbox.send(Input::Attached { token: self.log.token }).await;
    }

    /// The handler has started.
    pub async fn started(&self) {
        let _ = self.log.inbox.send(Input::Started { token: self.log.token }).await;
    }

    /// Where the live output goes.
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// The handler has ended and nothing of it is left.
    pub async fn ended(mut self, ending: Ending) {
        // Told only after the wait: a task that is aborted in it must still report.
        if let Ok(permit) = self.log.inbox.reserve().await {
            permit.send(Input::Ended { token: self.log.token, ending });
        }
        self.told = true;
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        if self.told {
            return;
        }
        let ending = Ending::failure(
            "the handler exited without a result (it panicked or was killed)",
            true,
        );
        let input = Input::Ended { token: self.log.token, ending };
        if let Err(mpsc::error::TrySendError::Full(input)) = self.log.inbox.try_send(input) {
            let inbox = self.log.inbox.clone();
            tokio::spawn(async move {
                let _ = inbox.send(input).await;
            });
        }
    }
}
