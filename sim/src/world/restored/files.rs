//! Reads and writes the files that a restore works with: snapshots and a stopped node's disk.

use std::fmt::Display;

use bytes::Bytes;
use dtask_core::id::NodeId;
use dtask_core::log::Recovered;
use dtask_core::member::FeatureLevels;
use dtask_core::state::State;
use dtask_core::state::snapshot::SnapshotLoader;

use crate::check::Violation;
use crate::world::disk::Disk;
use crate::world::log_thread::{find_log, snapshot_name};

/// The feature levels of a binary that can read every state.
pub(in crate::world) const ANY_LEVEL: FeatureLevels =
    FeatureLevels { max: u32::MAX, ..FeatureLevels::SUPPORTED };

/// The violation for a restore that fails outright.
pub(in crate::world) fn broken(why: impl Display) -> Violation {
    Violation::new("S45", format!("the cluster cannot be restored: {why}"))
}

pub(in crate::world) fn encode_snapshot(state: &mut State) -> Result<Vec<u8>, Violation> {
    let mut file = Vec::new();
    state.begin_snapshot();
    while state.is_snapshotting() {
        file.extend_from_slice(&state.step_snapshot(1 << 20).map_err(broken)?.data);
    }
    Ok(file)
}

pub(in crate::world) fn decode_snapshot(file: &[u8]) -> Result<State, Violation> {
    let mut loader = SnapshotLoader::with_levels(ANY_LEVEL);
    loader.push(file).and_then(|()| loader.finish()).map_err(broken)
}

/// Reads the log and snapshot of a stopped node. Returns `None` if it never joined a cluster.
pub(in crate::world) fn read_disk(disk: &Disk, id: NodeId) -> Result<Option<Recovered>, Violation> {
    let Some(mut found) = find_log(disk, id)?.map(|found| found.recovered) else { return Ok(None) };
    let file = found.meta.as_ref().and_then(|meta| disk.read(&snapshot_name(meta.index)));
    found.snapshot.extend(file.map(Bytes::copy_from_slice));
    Ok(Some(found).filter(|found| found.formed.is_some()))
}
