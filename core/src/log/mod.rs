//! The log's bytes, as pure functions over byte slices: docs/internals/storage.md.
//!
//! [`Writer`] turns [`Persist`]s into [`DiskOp`]s, [`recover()`] turns files into [`Recovered`]. The
//! runtime's log thread and the simulated disk perform the same operations.

mod backup;
mod convert;
pub mod disk;
mod tail;

mod layout;
mod recover;
#[cfg(test)]
mod tests;
mod writer;

pub use backup::{BackupError, BackupHead};
pub use convert::{LegacyLog, conversion};
pub use disk::{DiskOp, File};
pub use layout::Identity;
pub use recover::{Found, Owner, RecoverError, recover};
pub use writer::Writer;

pub use crate::consensus::{LogFact, Persist, Recovered};
