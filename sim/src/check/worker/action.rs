//! The actions that the model and the worker are compared by.

use bytes::Bytes;
use dtask_core::id::Token;
use dtask_core::time::Timestamp;
use dtask_core::worker::{HandlerSignal, WorkerEvent};

/// An effect, or one element of a frame.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Disconnect,
    Hello,
    Heartbeat(u64, Vec<Token>),
    Draining,
    Start(Token),
    Signal(Token, HandlerSignal),
    AllowOutput(Token, u64),
    Started(Token, Timestamp),
    Progress(Token, u8, Box<str>, Box<str>),
    Save(Token, Bytes),
    /// A journal write or its result, as `Debug` text.
    Write(Token, String),
    Written(Token, String),
    Report(Token),
    LogSessionStart,
    LogSessionEnd,
    LogDismissed,
    LogDeclined(Token),
    LogFenced(Token),
    LogAborted(Token),
    LogProblem(Token),
}

pub(super) fn action_of(event: &WorkerEvent) -> Action {
    match event {
        WorkerEvent::SessionStarted { .. } => Action::LogSessionStart,
        WorkerEvent::SessionEnded { .. } => Action::LogSessionEnd,
        WorkerEvent::Fenced { token } => Action::LogFenced(*token),
        WorkerEvent::Aborted { token } => Action::LogAborted(*token),
        WorkerEvent::Dismissed => Action::LogDismissed,
        WorkerEvent::Declined { token, .. } => Action::LogDeclined(*token),
        WorkerEvent::Problem(problem) => Action::LogProblem(problem.token),
    }
}
