//! No history: ended tasks are known for as long as they are in memory.

use dtask_core::id::ClusterId;
use dtask_core::state::outbox::HistoryBatch;

use crate::ports::History;

/// `--history none`, told by epoch zero: the leader lets ended tasks go by itself (P9.5), nothing
/// can be read.
#[derive(Debug)]
pub struct NoHistory {
    node: crate::host::inbox::NodeHandle,
}

impl NoHistory {
    /// What the leader takes for "there is no database".
    const EPOCH: u64 = 0;

    /// Answers to `node`.
    pub const fn new(node: crate::host::inbox::NodeHandle) -> Self {
        Self { node }
    }

    fn tell(&self, input: dtask_core::node::Input) {
        let node = self.node.clone();
        // The inbox may be full, and the caller is the loop that empties it: it must not wait.
        tokio::spawn(async move { node.tell(input).await });
    }
}

impl History for NoHistory {
    fn open(&mut self, _: ClusterId) {
        self.tell(dtask_core::node::Input::HistoryReady { epoch: Self::EPOCH, through: 0 });
    }

    /// The host has counted what it needs.
    fn store(&mut self, _: Box<HistoryBatch>) {}

    fn close(&mut self) {}
}
