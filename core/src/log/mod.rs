//! The on-disk Raft log (docs/internals/storage.md), as pure functions without I/O.
//!
//! [`Writer`] turns [`Persist`]s into [`DiskOp`]s, and [`recover()`] turns files into
//! [`Recovered`]. The runtime's log thread and the simulated disk perform the same operations.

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
