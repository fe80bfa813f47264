//! The state at the end of the log, which recovery computes and the writer maintains.

use alloc::collections::VecDeque;

use crate::consensus::{HardState, SnapshotMeta};
use crate::log::layout::{Founding, LogIdentity};
use crate::log::{LogMetadata, Persist};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// The highest index written to the segment since the last reset.
    pub(super) highest: u64,
}

/// Everything that is needed to append the next record or start the next segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogTail {
    pub(super) identity: LogIdentity,
    /// The boot count that new records carry.
    pub(super) boot_count: u64,
    /// The CRC of the last record.
    pub(super) seed: u32,
    /// The log offset of the next record.
    pub(super) offset: u64,
    /// Oldest first. The last one is being written.
    pub(super) segments: VecDeque<Segment>,
    /// The log offset of the last segment's first record. `len` is that segment's file length.
    pub(super) base: u64,
    pub(super) len: u64,
    pub(super) hard_state: HardState,
    pub(super) snapshot: SnapshotMeta,
    pub(super) last_index: u64,
    pub(super) formed: Option<Founding>,
}

impl LogTail {
    pub(super) fn apply(&mut self, persist: &Persist) {
        self.hard_state = persist.hard_state;
        match &persist.metadata {
            None => {}
            Some(LogMetadata::Formed { cluster, voters }) => {
                self.formed = Some((*cluster, voters.clone()));
            }
            Some(LogMetadata::Compacted(meta)) => {
                self.snapshot = meta.clone();
                self.last_index = self.last_index.max(meta.index);
            }
            Some(LogMetadata::Reset(meta)) => {
                self.snapshot = meta.clone();
                self.last_index = meta.index;
                for segment in &mut self.segments {
                    segment.highest = 0;
                }
            }
        }
        if let Some(last) = persist.entries.last() {
            self.last_index = last.index;
            if let Some(segment) = self.segments.back_mut() {
                segment.highest = segment.highest.max(last.index);
            }
        }
    }
}
