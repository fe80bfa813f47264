//! What callers ask of a leader, from the question to its answer.

pub mod admission;
mod change;
mod edit;

pub mod intake;
pub(super) mod later;
pub(super) mod replies;
mod retry;
mod revive;

#[cfg(test)]
mod tests;
mod troubles;
