//! The leader and the history database.

pub mod fit;
mod heir;
pub mod projection;
#[cfg(test)]
mod tests;
