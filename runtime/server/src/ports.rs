//! The traits through which a node writes to its disk and its history database. The simulator and
//! `--history none` provide other implementations.
//!
//! The results of writes return as inputs through the node's inbox. The exception is the number of
//! the newest durable record, which has its own channel so that nothing can delay it.

use bytes::Bytes;
use dtask_core::id::ClusterId;
use dtask_core::log::Persist;
use dtask_core::state::outbox::HistoryBatch;

/// A node's log and snapshot files. The methods return immediately. Log records are written in
/// order, and so are snapshot files, but independently of each other. A record may therefore refer
/// to a snapshot only after `Input::SnapshotSaved` (P4.3). A failure stops the process (P4.4).
pub trait Disk: Send + 'static {
    /// Makes a record durable, then raises the durable number to `persist.n` (P3.1).
    fn persist(&mut self, persist: Persist);
    /// Appends to the temporary snapshot file, then sends `Input::SnapshotWritten`.
    fn snapshot_write(&mut self, index: u64, data: Bytes);
    /// Syncs and renames the temporary file, then sends `Input::SnapshotSaved`.
    fn snapshot_finish(&mut self, index: u64);
    /// Deletes the temporary snapshot file.
    fn snapshot_abort(&mut self, index: u64);
    /// Opens a finished snapshot file. Returns `None` if it does not exist, or no longer does.
    fn snapshot_read(&self, index: u64) -> Option<Box<dyn SnapshotRead>>;
    /// The data directory, if this disk is a real file system.
    fn directory(&self) -> Option<&std::path::Path> {
        None
    }
}

pub trait SnapshotRead: Send + 'static {
    /// Reads up to `max` bytes. The result is empty at the end of the file.
    fn next(&mut self, max: usize) -> std::io::Result<Bytes>;
}

/// The writer of the history database. The methods return immediately, and their results arrive as
/// `Input::HistoryReady`, `HistoryStored` and `HistoryFailed`.
pub trait HistorySink: Send + 'static {
    /// Opens the database and claims its cursor row. It retries until it succeeds or is closed.
    fn open(&mut self, cluster: ClusterId);
    /// Stores a batch and moves the cursor in one transaction.
    fn store(&mut self, batch: Box<HistoryBatch>);
    fn close(&mut self);
    /// Sets the callback for problems that do not stop the writer.
    fn report_to(&mut self, _report: TroubleCallback) {}
}

/// Shows a problem to the operator. It is called every few seconds while the problem lasts.
pub type TroubleCallback = Box<dyn Fn(&str) + Send + Sync>;

impl<H: HistorySink + ?Sized> HistorySink for Box<H> {
    fn open(&mut self, cluster: ClusterId) {
        (**self).open(cluster);
    }

    fn store(&mut self, batch: Box<HistoryBatch>) {
        (**self).store(batch);
    }

    fn close(&mut self) {
        (**self).close();
    }

    fn report_to(&mut self, report: TroubleCallback) {
        (**self).report_to(report);
    }
}
