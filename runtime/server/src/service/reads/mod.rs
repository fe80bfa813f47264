//! API operations that read tasks, runs, executions and logs: first from memory, then from the
//! history database (P8.7).

mod attach;
pub(super) mod events;
pub(super) mod executions;
mod found;
pub(super) mod labels;
mod list;
pub(super) mod logs;
pub(super) mod one;
mod planned;
mod progress;
mod reasons;
pub(super) mod runs;
pub(super) mod search;
pub(super) mod stored;
mod unstored;
mod wait;
mod walk;
