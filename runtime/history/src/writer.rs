//! The trait that a history backend implements for its only writer, the leader.

use std::future::Future;

use dtask_core::id::ClusterId;
use dtask_core::state::Retention;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;

/// The cursor row, which identifies the database and records its progress (P9.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CursorPosition {
    /// Drawn at random when the database was claimed.
    pub epoch: u64,
    /// The number of the last stored change.
    pub through: u64,
}

impl CursorPosition {
    /// Validates the row, which any database user can change and the leader puts into the log.
    pub fn checked(self) -> Result<Self, WriteError> {
        if (1..1 << 53).contains(&self.epoch) {
            return Ok(self);
        }
        let epoch = self.epoch;
        Err(WriteError::Unavailable(format!(
            "table dtask_cursor contains the invalid epoch {epoch}, which DTask did not write; \
             repair that row"
        )))
    }
}

/// One pass of the default retention over all tasks.
#[derive(Clone, Debug)]
pub struct DefaultSweep {
    pub retention: Retention,
    /// The pass is done with the task ids up to this one.
    pub after: String,
}

/// Work that is done between batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Erases the data of the tasks that clients have asked to erase.
    Erasures,
    /// Removes what erasures have left in the unused space of the database's files. Only SQLite
    /// does this.
    UnusedSpace,
    /// Deletes the audit and wait entries from before a time.
    Audit { before: Timestamp },
    /// Copies the tasks of earlier bulk actions to `dtask_audit`. It needs feature level 4.
    AuditCopies,
}

#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error(
        "the history database belongs to cluster {found:016x}, but this is cluster {ours:016x}; \
         give this cluster its own database, or move the existing one out of the way"
    )]
    ForeignCluster { found: u64, ours: u64, epoch: u64 },
    #[error(
        "the history database has epoch {found}, but the pending changes expect epoch {wanted}; \
         the database was replaced or restored"
    )]
    ForeignEpoch { found: u64, wanted: u64 },
    #[error(
        "the history database is at change {found}, but this node expected change {after}; another \
         leader wrote to it, or it was restored from an older backup"
    )]
    CursorMoved { found: u64, after: u64 },
    /// The database is unreachable or refused a statement. The write is retried.
    #[error("cannot write to the history database: {0}")]
    Unavailable(String),
}

/// The leader's write connection to a history database.
pub trait HistoryWriter: Send + 'static {
    /// Connects, migrates, and claims or checks the cursor row (P9.2).
    fn open(
        &mut self,
        cluster: ClusterId,
    ) -> impl Future<Output = Result<CursorPosition, WriteError>> + Send;

    /// Stores a batch and moves the cursor in one transaction. Returns the cursor, which is beyond
    /// the batch's `through` if an earlier try had succeeded. A row whose data the database rejects
    /// is recorded as lost, and the other rows are stored. After an error, the outcome is unknown
    /// and the writer must be reopened.
    fn store(
        &mut self,
        batch: &HistoryBatch,
    ) -> impl Future<Output = Result<u64, WriteError>> + Send;

    /// Checks that the database is still available. It is called every few seconds while idle, so
    /// that an outage is known before the next change. After an error, the writer must be reopened.
    fn ping(&mut self) -> impl Future<Output = Result<(), WriteError>> + Send {
        async { Ok(()) }
    }

    /// Deletes a slice of the history that is older than its `retain`, and returns whether more is
    /// due. Batches can still be stored after an error.
    fn sweep(&mut self, _now: Timestamp) -> impl Future<Output = Result<bool, WriteError>> + Send {
        async { Ok(false) }
    }

    /// Advances a pass of the default retention by one slice, and returns whether it has more to
    /// do. Batches can still be stored after an error.
    fn sweep_default(
        &mut self,
        _now: Timestamp,
        _pass: &mut DefaultSweep,
    ) -> impl Future<Output = Result<bool, WriteError>> + Send {
        async { Ok(false) }
    }

    /// Does one slice of `work`, and returns whether more may be due. Batches can still be stored
    /// after an error.
    fn clean(&mut self, _work: Cleanup) -> impl Future<Output = Result<bool, WriteError>> + Send {
        async { Ok(false) }
    }

    /// When the open database last rejected a row, if it ever did.
    fn rejected_at(&self) -> Option<Timestamp> {
        None
    }

    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_epoch_is_rejected() {
        let is_accepted = |epoch| CursorPosition { epoch, through: 0 }.checked().is_ok();
        assert_eq!(
            [0, 1, (1 << 53) - 1, i64::MAX as u64].map(is_accepted),
            [false, true, true, false]
        );
    }
}
