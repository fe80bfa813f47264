//! The leader and the history database.

pub mod fit;

pub mod projection;
mod sync;
#[cfg(test)]
mod tests;

pub(crate) use sync::HistorySync;
