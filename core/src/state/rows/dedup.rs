//! The rows of the dedup table, which remembers the ids of tasks that have left memory so that a
//! repeated submit does not run again (P8.2). The table is limited by count and by age.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

/// The fields of variable length in the hash by which a repeated submit is recognized.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpecTexts<'a> {
    /// It is not hashed, but a name that equals it counts as no name.
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    pub(crate) payload: &'a [u8],
}

/// Identifies a FIFO queue of the dedup table. It is a hash of the namespace, which limits the
/// number of queues. Two namespaces share one with a probability of 1 in 32,767.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartitionId(u32);

impl PartitionId {
    /// Holds the entries that were added at level 1, whatever their namespace.
    pub(crate) const SHARED: Self = Self(0);

    /// The bit that marks a partition of operation keys.
    const OPERATIONS: u32 = 1 << 15;

    /// The bit that marks a partition of generated task ids. Level 5.
    const GENERATED: u32 = 1 << 16;

    /// Every partition has a lower number.
    pub(crate) const COUNT: u64 = 2 * Self::GENERATED as u64;

    /// Holds a second entry for each id or key that a marked resend was the first to use, because
    /// its unmarked first try may still arrive. No namespace hashes to it. Level 3.
    pub(crate) const RESENT: Self = Self(Self::OPERATIONS);

    /// The partition for a namespace's chosen task ids and the idempotency keys of its submits.
    pub(crate) fn of_tasks(namespace: &str) -> Self {
        Self(1 + (xxh3_64(namespace.as_bytes()) % u64::from(Self::OPERATIONS - 1)) as u32)
    }

    /// The partition for the idempotency keys of a namespace's cancels, triggers, retries and
    /// backfills. History does not store them, so a flood of tasks must not evict them.
    pub(crate) fn of_operations(namespace: &str) -> Self {
        Self(Self::of_tasks(namespace).0 | Self::OPERATIONS)
    }

    pub(crate) const fn has_operations(self) -> bool {
        self.0 & Self::OPERATIONS != 0
    }

    /// The partition for the generated ids of the same namespace.
    pub(crate) const fn generated(self) -> Self {
        Self(self.0 | Self::GENERATED)
    }

    pub(crate) const fn is_generated(self) -> bool {
        self.0 & Self::GENERATED != 0
    }

    /// The size of a partition with `len` entries when a full table picks its largest one.
    pub(crate) const fn weighted(self, len: u64) -> u64 {
        if self.is_generated() { len * limits::GENERATED_ID_WEIGHT } else { len }
    }

    /// Writes the low 16 bits, then the fields of `between`, and then a last byte if the ids are
    /// generated.
    pub(crate) fn put_around(self, out: &mut Vec<u8>, between: impl FnOnce(&mut Vec<u8>)) {
        out.put_u16(self.0 as u16);
        between(out);
        if self.is_generated() {
            out.put_flag(true);
        }
    }

    /// Completes the low 16 bits with the last byte of [`Self::put_around`].
    pub(crate) fn read_rest(low: u16, from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let partition = Self(low.into());
        match from.trailing(Cursor::flag)? {
            None => Ok(partition),
            Some(true) => Ok(partition.generated()),
            Some(false) => Err(DecodeError::Range("a partition of the dedup table")),
        }
    }
}

/// What a partition has evicted. Level 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EvictionMark {
    /// Every evicted entry had a lower number.
    pub(crate) below: u64,
    /// The latest finish time of an entry that was evicted within its window, or 0.
    pub(crate) early_through: Timestamp,
}

impl EvictionMark {
    pub(crate) fn max(self, other: Self) -> Self {
        let early_through = self.early_through.max(other.early_through);
        Self { below: self.below.max(other.below), early_through }
    }

    pub(crate) fn put(self, out: &mut Vec<u8>, partition: PartitionId) {
        partition.put_around(out, |out| {
            out.put_u64(self.below);
            out.put_time(self.early_through);
        });
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<(PartitionId, Self), DecodeError> {
        let (low, mark) = (from.u16()?, Self { below: from.u64()?, early_through: from.time()? });
        Ok((PartitionId::read_rest(low, from)?, mark))
    }
}

/// A moment of the replicated state, against which an evicted id is looked up in history (P8.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DedupPosition {
    /// The number of the next dedup entry. Every task with an earlier entry has left memory, unless
    /// its id has been taken again.
    pub as_of: u64,
    /// The epoch of the history database.
    pub epoch: u64,
    /// The last change that has left memory.
    pub stored: u64,
    /// The changes up to this number are older than the deduplication window.
    pub expired: u64,
    pub at: Timestamp,
}

/// The dedup entry of a task that has left memory, or of a request id. With its number, it takes 56
/// bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DedupEntry {
    /// The keyed hash of the id.
    pub(crate) id: u64,
    /// The hash of the submitted spec, or of the request's content.
    pub(crate) spec: u64,
    pub(crate) serial: u64,
    pub(crate) created_at: Timestamp,
    pub(crate) finished_at: Timestamp,
    pub(crate) status: TaskStatus,
    pub(crate) deleted: bool,
    pub(crate) partition: PartitionId,
}

impl DedupEntry {
    /// Whether the id is no longer reserved at time `at`.
    pub(crate) fn is_out_of_window(&self, at: Timestamp) -> bool {
        self.finished_at + limits::DEDUP_WINDOW <= at
    }

    pub(crate) const fn view(&self) -> FinishedTask {
        FinishedTask {
            serial: self.serial,
            status: self.status,
            created_at: self.created_at,
            finished_at: self.finished_at,
            deleted: self.deleted,
        }
    }
}

/// What the dedup table knows about a task that has left memory (P8.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedTask {
    /// The incarnation of the id.
    pub serial: u64,
    pub status: TaskStatus,
    pub created_at: Timestamp,
    pub finished_at: Timestamp,
    pub deleted: bool,
}
