//! One node of a transcript's cluster, with its in-memory disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::consensus::{LogEntry, SnapshotMeta};
use dtask_core::log::{LogMetadata, Persist, Recovered};
use dtask_core::machine::Driver;
use dtask_core::node::Node;

/// A node and the state that survives its crash.
pub(crate) struct HostedNode {
    /// `None` while the node is down.
    pub(crate) driver: Option<Driver<Node>>,
    pub(crate) disk: Recovered,
    /// Snapshot files that are being written, by index. `files` has the finished ones.
    pub(crate) writing: BTreeMap<u64, Vec<Bytes>>,
    pub(crate) files: BTreeMap<u64, Vec<Bytes>>,
    /// Snapshot bytes written since the node started.
    pub(crate) snapshot_bytes: u64,
    pub(crate) boot_count: u64,
    /// The offset of the node's wall clock, in microseconds.
    pub(crate) ahead: i64,
}

impl HostedNode {
    /// Applies a durable record to the disk.
    pub(crate) fn write(&mut self, persist: Persist) {
        let disk = &mut self.disk;
        disk.hard_state = persist.hard_state;
        if let Some(first) = persist.entries.first().map(|entry: &LogEntry| entry.index) {
            disk.entries.retain(|entry| entry.index < first);
            disk.entries.extend(persist.entries);
        }
        match persist.metadata {
            Some(LogMetadata::Formed { cluster, voters }) => disk.formed = Some((cluster, voters)),
            Some(LogMetadata::Compacted(meta)) => {
                disk.entries.retain(|entry| entry.index > meta.index);
                self.adopt(meta);
            }
            Some(LogMetadata::Reset(meta)) => {
                disk.entries.clear();
                self.adopt(meta);
            }
            None => {}
        }
    }

    fn adopt(&mut self, meta: SnapshotMeta) {
        self.disk.snapshot =
            self.files.get(&meta.index).cloned().expect("saved before it is named");
        self.files.retain(|index, _| *index >= meta.index);
        self.disk.meta = Some(meta);
    }
}
