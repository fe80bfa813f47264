//! API operations that read tasks, runs, executions and logs from memory, then history (P8.7).

mod attach;
mod count;
mod criteria;
pub(super) mod events;
pub(super) mod executions;
mod journal;
pub(super) mod labels;
mod list;
pub(super) mod logs;
mod matches;
pub(super) mod one;
mod prefix;
mod progress;
mod pushed;
mod reasons;
pub(super) mod runs;
mod scan;
pub(super) mod search;
pub(super) mod stored;
mod unstored;
mod upcoming;
mod wait;
mod why;
