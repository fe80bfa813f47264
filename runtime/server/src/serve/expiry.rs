//! Removes old entries from a node's disk, so that erased data is gone within 30 days (P17.17).
//!
//! Every few days the node starts a new segment and takes a snapshot, which moves all earlier files
//! to the kept log. They are deleted from there when they expire.

use std::convert::Infallible;
use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::time::Timestamp;

use crate::host::inbox::NodeHandle;
use crate::storage::Rotations;

/// The time between two steps. Most steps only compare times and list the data directory.
const INTERVAL: Duration = Duration::from_secs(5);

/// Rotates and expires the log of one node.
#[derive(Debug)]
pub(crate) struct Expiry {
    node: NodeHandle,
    rotations: Rotations,
}

impl Expiry {
    pub(super) const fn new(node: NodeHandle, rotations: Rotations) -> Self {
        Self { node, rotations }
    }

    /// Does all that is due at `now`. A later step continues after a failure or a restart.
    pub(crate) async fn step(&mut self, now: Timestamp) {
        self.rotations.expire(now);
        // A node that is behind would otherwise copy old entries into the new segment.
        if self.rotations.is_due(now)
            && matches!(self.node.request(Request::Barrier).await, Ok(Reply::Applied { .. }))
        {
            self.rotations.rotate(now).await;
        }
        // The first chunk of a backup arrives when a snapshot of the current state is on disk.
        if self.rotations.needs_snapshot()
            && let Ok(mut backup) = self.node.request_stream(Request::Backup, None).await
        {
            backup.next().await;
        }
    }
}

/// Runs the steps of these nodes by the system clock, until it is dropped.
pub(crate) async fn watch(mut nodes: Vec<Expiry>) -> Infallible {
    loop {
        for node in &mut nodes {
            node.step(dtask_client::api::when::now()).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
