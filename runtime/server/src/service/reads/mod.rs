//! API operations that read a task, runs, executions and logs from memory, then history (P8.7).

mod attach;
pub(super) mod events;
pub(super) mod executions;
pub(super) mod labels;
pub(super) mod logs;
pub(super) mod one;
mod progress;
mod pushed;
mod reasons;
pub(super) mod runs;
pub(super) mod stored;
mod wait;
mod why;
