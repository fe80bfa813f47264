//! Handles client requests on the leader, from admission through the log command to the reply.

pub mod admission;
mod edit;
mod mutations;

pub(super) mod deferred;
pub mod intake;
pub(super) mod replies;
mod retry;
mod revive;

#[cfg(test)]
mod tests;
mod troubles;
