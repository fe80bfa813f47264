//! Snapshots (P10.1): a `SnapshotWalk` encodes the state between entries, and `load` decodes it.
//!
//! The stream is a sequence of items `kind u8, len u32, bytes`. The header and the small tables
//! come first. Records, attempts, dedup entries and audit entries follow, interleaved because
//! before-images are written early. An end mark is last. A profile's item precedes the first record
//! that uses it. Derived structures are not stored.
//!
//! The header always starts with the layout version, the feature level and the first release that
//! supports it, so that any binary can name the release that it needs (P15.2).

pub mod legacy;
mod load;

pub use load::SnapshotLoader;

use alloc::boxed::Box;

use bytes::Bytes;

use super::State;
use crate::cursor::{DecodeError, Put};
use crate::member::{FeatureLevels, release};
use crate::state::rows::tags::kind;
use crate::state::tables::SnapshotWalk;

/// The version of the stream's layout.
const VERSION: u8 = 1;
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStep {
    /// The next bytes of the stream, which may be empty.
    pub data: Bytes,
    pub done: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("no snapshot is in progress")]
    NotRunning,
    /// The rows do not sum to the state's digest, so the stream must be discarded. Either memory
    /// was corrupted or the snapshot code has a bug.
    #[error(
        "the snapshot's digest {walked:032x} does not match the state's digest {expected:032x}"
    )]
    Diverged {
        /// The digest of the rows in the stream.
        walked: u128,
        /// The state's digest when the snapshot began.
        expected: u128,
    },
    #[error("the snapshot is malformed")]
    Decode(#[from] DecodeError),
    /// This binary does not support the data's feature level (P15.2).
    #[error(
        "the data is at feature level {needed}, but this version supports {known}; start DTask \
         {release}{}",
        if *needed > known.max { " or newer" } else { ", then start this version after the level has risen" }
    )]
    Level {
        needed: u32,
        known: FeatureLevels,
        /// The first release that supports `needed`.
        release: Box<str>,
    },
    #[error("the snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    #[error("the snapshot is truncated")]
    Incomplete,
}

impl State {
    /// Starts a snapshot at the applied index, and drops any that is in progress.
    pub fn begin_snapshot(&mut self) {
        let mut walk = SnapshotWalk::new(self);
        walk.item(kind::META, |out| {
            out.put_u8(VERSION);
            out.put_u32(self.meta.level);
            out.put_text(release(self.meta.level));
            out.raw(&self.key.0);
            self.meta.put(out);
            out.put_u64(self.outbox.newest());
            out.put_u64(self.outbox.stored());
            out.put_u64(self.ids.table().floor());
            out.put_u128(self.digest());
        });
        for table in self.small_tables() {
            table.visit(&mut |kind, put| walk.hashed_item(kind, put));
        }
        for (partition, mark) in self.ids.table().marks() {
            walk.hashed_item(kind::EVICTIONS, |out| mark.put(out, partition));
        }
        self.walk = Some(Box::new(walk));
    }

    /// Encodes about `bytes` more of the snapshot. Entries may be applied between steps, and the
    /// stream still shows the state at the snapshot's index. Fails if no snapshot is in progress,
    /// or if the finished stream does not match the digest and must be discarded.
    pub fn step_snapshot(&mut self, bytes: usize) -> Result<SnapshotStep, SnapshotError> {
        let mut walk = self.walk.take().ok_or(SnapshotError::NotRunning)?;
        let done = walk.advance(self, bytes);
        let data = Bytes::from(walk.take_output());
        if done {
            let (walked, expected) = walk.digests();
            if walked != expected {
                return Err(SnapshotError::Diverged { walked, expected });
            }
        } else {
            self.walk = Some(walk);
        }
        Ok(SnapshotStep { data, done })
    }

    pub fn abort_snapshot(&mut self) {
        self.walk = None;
    }

    /// The size of the before-images that wait for the next step. Intake slows when this is large.
    pub fn snapshot_backlog(&self) -> usize {
        self.walk.as_ref().map_or(0, |walk| walk.backlog())
    }

    pub const fn is_snapshotting(&self) -> bool {
        self.walk.is_some()
    }
}
