//! Calls that look at tasks and at what they have done: memory first, then history (P8.7).

mod attach;
pub(super) mod events;
mod found;
mod list;
pub(super) mod logs;
pub(super) mod one;
mod planned;
mod progress;
mod reasons;
pub(super) mod runs;
