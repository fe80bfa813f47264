//! Helpers for the cursor row, which records the cluster that owns a history database (P9.2).

use dtask_core::id::ClusterId;

use super::writer::WriteError;

/// Formats a cluster id as `/v1/cluster` does.
pub(super) fn cluster_text(cluster: ClusterId) -> String {
    format!("{:016x}", cluster.0)
}

pub(super) fn read_cluster(text: &str) -> Option<ClusterId> {
    u64::from_str_radix(text, 16).ok().map(ClusterId)
}

/// Refuses a database that belongs to another cluster.
pub(super) fn check_cluster(found: &str, epoch: u64, ours: ClusterId) -> Result<(), WriteError> {
    if found == cluster_text(ours) {
        return Ok(());
    }
    let found = read_cluster(found).map_or(0, |cluster| cluster.0);
    Err(WriteError::ForeignCluster { found, ours: ours.0, epoch })
}

/// A random epoch for a newly claimed database. It is positive and below 2^53, so it fits JSON.
pub(super) fn fresh_epoch() -> u64 {
    (uuid::Uuid::new_v4().as_u128() as u64 >> 11).max(1)
}
