//! The on-disk Raft log (docs/internals/storage.md), as pure functions without I/O.
//!
//! [`LogWriter`] turns [`Persist`]s into [`DiskOp`]s, and [`recover()`] turns files into
//! [`Recovered`]. The runtime's log thread and the simulated disk perform the same operations.

mod backup;
mod convert;
pub mod disk;
mod kept;
mod tail;

mod layout;
mod recover;
#[cfg(test)]
mod tests;
mod writer;

pub use backup::{BackupError, BackupHeader};
pub use convert::{LegacyLog, conversion};
pub use disk::{DataFile, DiskOp};
pub use kept::{KEPT_DIRECTORY, KeptLog, SnapshotBudget};
pub use layout::LogIdentity;
pub use recover::{
    ExpectedOwner, RecoverError, RecoveredLog, SegmentReader, SegmentStart, recover,
};
pub use writer::LogWriter;

pub use crate::consensus::{LogMetadata, Persist, Recovered};
