//! Handles client requests on the leader, from admission through the log command to the reply.

pub mod admission;
pub mod backlog;
pub mod cost;
mod edit;
mod mutations;

pub mod intake;
pub(super) mod replies;
mod retry;
mod revive;

#[cfg(test)]
mod tests;
