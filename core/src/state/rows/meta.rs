//! The singleton row with the state's counters and replicated time.

use alloc::vec::Vec;

use super::change_ages::ChangeAges;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::member::{LEVEL_1, LEVEL_2, TEST_LEVEL};
use crate::time::Timestamp;

/// The largest counter that a snapshot may have, so that `apply` cannot overflow it.
const COUNTER_MAX: u64 = 1 << 62;

/// The counters, feature level and replicated time of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The cluster's feature level (P5.1).
    pub(crate) level: u32,
    /// The number of entries applied at the rehearsal level. It is not stored below that level.
    pub(crate) rehearsed: u64,
    pub(crate) applied: u64,
    /// Replicated time, which never decreases (S16).
    pub(crate) at: Timestamp,
    pub(crate) next_serial: u64,
    /// The fencing token of the next attempt. Upholds S11: it only increases.
    pub(crate) next_token: u64,
    /// The queue position of the next run that becomes ready.
    pub(crate) next_sequence: u64,
    /// The epoch of the history database, or 0 before the first write (P9.2).
    pub(crate) epoch: u64,
    /// The rows that history will never get (P9.5).
    pub(crate) dropped: DroppedRows,
    /// The capacity of the dedup table (P8.2). It is replicated because evictions affect results.
    pub(crate) dedup_capacity: u64,
    /// Tasks that finished up to this time may be unknown even to history, or 0. A restore sets it.
    /// At level 1, so does the eviction of a dedup entry within its window.
    pub(crate) evicted_through: Timestamp,
    /// It is not stored below level 2.
    pub(crate) change_ages: ChangeAges,
}

impl Default for Meta {
    fn default() -> Self {
        Self {
            level: LEVEL_1,
            rehearsed: 0,
            applied: 0,
            at: Timestamp::default(),
            next_serial: 1,
            next_token: 1,
            next_sequence: FIRST_SEQUENCE,
            epoch: 0,
            dropped: DroppedRows::default(),
            dedup_capacity: limits::DEDUP_IDS_MAX as u64,
            evicted_through: Timestamp::default(),
            change_ages: ChangeAges::default(),
        }
    }
}

impl Meta {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u32(self.level);
        if self.level >= TEST_LEVEL {
            out.put_u64(self.rehearsed);
        }
        out.put_u64(self.applied);
        out.put_time(self.at);
        out.put_u64(self.next_serial);
        out.put_u64(self.next_token);
        out.put_u64(self.next_sequence);
        out.put_u64(self.epoch);
        out.put_u64(self.dropped.tasks);
        out.put_u64(self.dropped.runs);
        out.put_u64(self.dropped.attempts);
        out.put_u64(self.dedup_capacity);
        out.put_time(self.evicted_through);
        if self.level >= LEVEL_2 {
            self.change_ages.put(out);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let level = from.u32()?;
        let read = Self {
            level,
            rehearsed: if level >= TEST_LEVEL { from.u64()? } else { 0 },
            applied: from.u64()?,
            at: from.time()?,
            next_serial: from.u64()?,
            next_token: from.u64()?,
            next_sequence: from.u64()?,
            epoch: from.u64()?,
            dropped: DroppedRows { tasks: from.u64()?, runs: from.u64()?, attempts: from.u64()? },
            dedup_capacity: from.u64()?,
            evicted_through: from.time()?,
            change_ages: if level >= LEVEL_2 {
                ChangeAges::read(from)?
            } else {
                ChangeAges::default()
            },
        };
        let DroppedRows { tasks, runs, attempts } = read.dropped;
        let counters = [read.applied, read.next_serial, read.next_token, read.next_sequence];
        if counters
            .into_iter()
            .chain([read.epoch, read.rehearsed, tasks, runs, attempts])
            .any(|n| n > COUNTER_MAX)
        {
            return Err(DecodeError::Range("a counter"));
        }
        Ok(read)
    }
}

/// The numbers of rows that left memory without being stored in history (P9.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DroppedRows {
    pub tasks: u64,
    pub runs: u64,
    pub attempts: u64,
}

/// Queue positions count up from here, and down for runs that go to the front (P17.5).
pub(crate) const FIRST_SEQUENCE: u64 = 1 << 56;
