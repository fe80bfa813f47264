//! A node's data directory: the Raft log and the snapshots. One thread writes the log with group
//! commit. Another writes snapshots, so that they never delay an fsync of the log (P4.5, P10.1).
//!
//! `dtask_core::log` defines the format, and this module performs its operations. A failure is
//! never retried: the channel that reports durable writes closes, and the host stops the process
//! (P4.4).

#[cfg(not(madsim))]
mod contents;
#[cfg(not(madsim))]
mod directory;
#[cfg(not(madsim))]
mod error;
#[cfg(not(madsim))]
mod kept;
#[cfg(not(madsim))]
mod open;
#[cfg(not(madsim))]
mod options;
#[cfg(not(madsim))]
mod restore;
#[cfg(not(madsim))]
mod rotations;
#[cfg(not(madsim))]
mod snapshot_job;
#[cfg(not(madsim))]
mod snapshots;
#[cfg(not(madsim))]
mod thread;

#[cfg(all(test, not(madsim)))]
mod kept_tests;
#[cfg(all(test, not(madsim)))]
mod tests;

#[cfg(not(madsim))]
pub use contents::is_legacy;
#[cfg(not(madsim))]
pub use error::OpenError;
#[cfg(not(madsim))]
pub use open::{LogStore, OpenedLog, open, prepare_join, record_join};
#[cfg(not(madsim))]
pub use options::{KEEP_LOG_BYTES_DEFAULT, RaftLogOptions};
#[cfg(not(madsim))]
pub use restore::{PendingRestore, has_log, is_empty, read_offline, restore};
#[cfg(not(madsim))]
pub use rotations::Rotations;
