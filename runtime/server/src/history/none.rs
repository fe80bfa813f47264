//! The history backend for `--history none`. Finished tasks exist only while they are in memory.

use dtask_core::id::ClusterId;
use dtask_core::state::outbox::HistoryBatch;

use crate::ports::HistorySink;

/// Stores nothing. It reports epoch 0, so the leader evicts finished tasks by itself (P9.5).
#[derive(Debug)]
pub struct NoHistory {
    node: crate::host::inbox::NodeHandle,
}

impl NoHistory {
    /// The epoch that means "no database".
    const EPOCH: u64 = 0;

    pub const fn new(node: crate::host::inbox::NodeHandle) -> Self {
        Self { node }
    }

    fn send(&self, input: dtask_core::node::Input) {
        let node = self.node.clone();
        // The inbox may be full and the caller is the loop that empties it, so it must not wait.
        tokio::spawn(async move { node.send(input).await });
    }
}

impl HistorySink for NoHistory {
    fn open(&mut self, _: ClusterId) {
        self.send(dtask_core::node::Input::HistoryReady { epoch: Self::EPOCH, through: 0 });
    }

    /// The host has already recorded its metrics for the batch.
    fn store(&mut self, _: Box<HistoryBatch>) {}

    fn close(&mut self) {}
}
