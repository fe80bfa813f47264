//! What a history database must do for its one writer, the leader.

use std::future::Future;

use dtask_core::id::ClusterId;
use dtask_core::state::Retention;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;

/// The cursor row: which database this is, and how far it has come (P9.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Drawn at random when the database was claimed.
    pub epoch: u64,
    /// The last change that it holds.
    pub through: u64,
}

impl Cursor {
    /// Whoever may write to the database can write anything here, and what a leader reads goes into the log.
    pub(super) fn checked(self) -> Result<Self, WriteError> {
        if (1..1 << 53).contains(&self.epoch) {
            return Ok(self);
        }
        let epoch = self.epoch;
        Err(WriteError::Away(format!(
            "table dtask_cursor contains the invalid epoch {epoch}, which DTask did not write; \
             repair that row"
        )))
    }
}

/// One pass of the default retention over all tasks.
#[derive(Clone, Debug)]
pub struct DefaultSweep {
    /// What to delete.
    pub retention: Retention,
    /// The pass is done with the task ids up to this one.
    pub after: String,
}

/// Why a database was not opened, or a batch not stored.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// It belongs to another cluster; the operator's move.
    #[error(
        "the history database belongs to cluster {found:016x}, but this is cluster {ours:016x}; \
         give this cluster its own database, or move the existing one out of the way"
    )]
    ForeignCluster {
        /// Whose it is.
        found: u64,
        /// Who asked.
        ours: u64,
        /// Which database it is.
        epoch: u64,
    },
    /// It is another database than the batch was made for: replaced, or restored.
    #[error(
        "the history database has epoch {found}, but the pending changes expect epoch {wanted}; \
         the database was replaced or restored"
    )]
    ForeignEpoch {
        /// The row's.
        found: u64,
        /// The batch's.
        wanted: u64,
    },
    /// The cursor stands elsewhere: another leader wrote, or an older backup was restored.
    #[error(
        "the history database is at change {found}, but this node expected change {after}; another \
         leader wrote to it, or it was restored from an older backup"
    )]
    Moved {
        /// The row's.
        found: u64,
        /// The batch's.
        after: u64,
    },
    /// It cannot be reached, or refused a statement. Tried again.
    #[error("cannot write to the history database: {0}")]
    Away(String),
}

/// One connection of the one writer.
pub trait Writer: Send + 'static {
    /// Connects, migrates, and claims or checks the cursor row (P9.2).
    ///
    /// # Errors
    /// [`WriteError::ForeignCluster`] or [`WriteError::Away`].
    fn open(
        &mut self,
        cluster: ClusterId,
    ) -> impl Future<Output = Result<Cursor, WriteError>> + Send;

    /// Stores a batch and moves the cursor in one transaction, and returns where the cursor
    /// stands: at the batch's `through`, or beyond if an earlier try had been stored already.
    /// A row whose data the database rejects is recorded as lost, and the other rows are stored.
    ///
    /// # Errors
    /// Nothing of the batch is stored then. The writer must be opened again.
    fn store(
        &mut self,
        batch: &HistoryBatch,
    ) -> impl Future<Output = Result<u64, WriteError>> + Send;

    /// Looks whether the database that was opened is still there. Called every few seconds while
    /// nothing is stored, so that a loss is known before the next change.
    ///
    /// # Errors
    /// It is not. The writer must be opened again.
    fn look(&mut self) -> impl Future<Output = Result<(), WriteError>> + Send {
        async { Ok(()) }
    }

    /// Forgets a slice of what has outlived its `retain` by `now`, and tells whether more has.
    ///
    /// # Errors
    /// It was not; batches may be stored all the same.
    fn sweep(&mut self, _now: Timestamp) -> impl Future<Output = Result<bool, WriteError>> + Send {
        async { Ok(false) }
    }

    /// Advances a pass of the default retention by one slice, and returns whether it has more to do.
    ///
    /// # Errors
    /// The slice failed. Batches can still be stored.
    fn sweep_default(
        &mut self,
        _now: Timestamp,
        _pass: &mut DefaultSweep,
    ) -> impl Future<Output = Result<bool, WriteError>> + Send {
        async { Ok(false) }
    }

    /// When the open database last rejected a row, if it ever did.
    fn rejected_at(&self) -> Option<Timestamp> {
        None
    }

    /// Lets go of the connection.
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_that_no_node_gives_is_not_believed() {
        let is_believed = |epoch| Cursor { epoch, through: 0 }.checked().is_ok();
        assert_eq!(
            [0, 1, (1 << 53) - 1, i64::MAX as u64].map(is_believed),
            [false, true, true, false]
        );
    }
}
