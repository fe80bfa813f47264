//! Calls about what tasks run in: nodes, queues, workers, tokens, backups.

pub(super) mod backup;
mod members;
mod queues;
mod served;
mod settings;
mod tokens;
mod workers;
