//! The leader's side of writing history: batches for the database, and its position in the log.

pub mod delay;
pub mod fit;
pub mod projection;
mod sync;
#[cfg(test)]
mod tests;

pub(crate) use sync::HistorySync;
