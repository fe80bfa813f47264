//! Snapshots (P10.1): `walk` encodes the state while entries are applied, and `load` decodes it.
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
mod walk;

pub use load::SnapshotLoader;
pub use walk::SnapshotWalk;

use alloc::boxed::Box;

use bytes::Bytes;

use super::State;
use crate::cursor::{DecodeError, Put};
use crate::member::{FeatureLevels, release};
use crate::state::rows::codec;
use crate::state::rows::dedup::PartitionId;
use crate::state::rows::grants::put_named_grant;
use crate::state::rows::limits::put_limits;
use crate::state::rows::tags::kind;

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
        for (id, known) in self.instances.all() {
            walk.hashed_item(kind::INSTANCE, |out| codec::put_instance(out, id, known));
        }
        for (&node, member) in &self.members {
            walk.hashed_item(kind::MEMBER, |out| codec::put_member(out, node, member));
        }
        for (queue, pause) in &self.pauses {
            walk.hashed_item(kind::PAUSE, |out| codec::put_queue_pause(out, queue, pause));
        }
        for (queue, at) in &self.resumed {
            walk.hashed_item(kind::RESUMED, |out| codec::put_resumed(out, queue, *at));
        }
        if let Some(through) = self.skips_through {
            walk.hashed_item(kind::SKIPS, |out| out.put_time(through));
        }
        for (queue, limits) in &self.limits {
            walk.hashed_item(kind::LIMIT, |out| put_limits(out, queue, limits));
        }
        for (name, pass) in &self.grants {
            walk.hashed_item(kind::GRANT, |out| put_named_grant(out, name, pass));
        }
        if let Some(settings) = &self.settings {
            walk.hashed_item(kind::SETTINGS, |out| settings.put(out));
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
            walk.verify()?;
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

    /// Saves a record's before-image. Call it before the record changes or is freed.
    pub(super) fn keep_record_image(&mut self, slot: u32) {
        if let Some(mut walk) = self.walk.take() {
            walk.keep_record(self, slot);
            self.walk = Some(walk);
        }
    }

    /// Excludes a record with an old serial that was loaded after the snapshot began.
    pub(super) fn exclude_from_snapshot(&mut self, slot: u32) {
        if let Some(walk) = &mut self.walk {
            walk.exclude(slot);
        }
    }

    /// Saves an attempt's before-image. Call it before the attempt changes or is freed.
    pub(super) fn keep_attempt_image(&mut self, token: u64) {
        if let Some(mut walk) = self.walk.take() {
            walk.keep_attempt(self, token);
            self.walk = Some(walk);
        }
    }

    /// Saves the oldest journal entry before it is removed.
    pub(super) fn keep_journal_image(&mut self, number: u64) {
        if let Some(mut walk) = self.walk.take() {
            walk.keep_journal_entry(self, number);
            self.walk = Some(walk);
        }
    }

    /// Saves the oldest dedup entry of a partition before it is evicted.
    pub(super) fn keep_dedup_image(&mut self, partition: PartitionId) {
        if let Some(mut walk) = self.walk.take() {
            walk.keep_oldest_dedup_entry(self, partition);
            self.walk = Some(walk);
        }
    }
}
