//! Handles client requests on the leader, from admission through the log command to the reply.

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
