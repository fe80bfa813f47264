//! Attempts by fencing token: open ones, and closed ones until history has stored them.
//!
//! A record points to its latest attempt, and each attempt to the previous one. The chain ends at
//! the first attempt that has left memory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::Put;
use crate::id::{InstanceId, Slot};
use crate::spec::{AttemptOutcome, StopReason};
use crate::time::Timestamp;

/// One try of a run on one worker, either open or closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The slot of the run. When a one-off task is rerun, only the last attempt of its first run
    /// moves to the new child record.
    pub(crate) slot: Slot,
    pub(crate) serial: u64,
    /// The attempt's number within its run, from 1.
    pub(crate) number: u16,
    pub(crate) instance: InstanceId,
    /// The value of [`Self::ready_at`], or 0 for `None`, which keeps the row small.
    pub(crate) ready_at: Timestamp,
    /// When the attempt started, in replicated time.
    pub(crate) opened_at: Timestamp,
    /// Set once a stop request is committed (P7.6).
    pub(crate) stop: Option<StopReason>,
    /// The number of its latest change (P9.1).
    pub(crate) change: u64,
    /// The fencing token of the run's previous attempt, or 0.
    pub(crate) previous: u64,
    /// `None` while the attempt is open.
    pub(crate) result: Option<Box<AttemptEnd>>,
}

impl Attempt {
    /// When the run entered its ready queue, if the attempt started late. Level 2.
    pub(crate) fn ready_at(&self) -> Option<Timestamp> {
        Some(self.ready_at).filter(|at| *at != Timestamp::default())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AttemptEnd {
    pub(crate) outcome: AttemptOutcome,
    pub(crate) started_at: Option<Timestamp>,
    pub(crate) finished_at: Option<Timestamp>,
    pub(crate) exit_code: Option<i32>,
    /// Error, output and tail in one allocation, in this order.
    texts: Box<[u8]>,
    error_len: u16,
    output_len: u32,
}

impl AttemptEnd {
    pub(crate) fn new(
        outcome: AttemptOutcome,
        times: (Option<Timestamp>, Option<Timestamp>),
        exit_code: Option<i32>,
        texts: (&str, &[u8], &[u8]),
    ) -> Self {
        let (error, output, tail) = texts;
        let mut packed = Vec::with_capacity(error.len() + output.len() + tail.len());
        packed.raw(error.as_bytes());
        packed.raw(output);
        packed.raw(tail);
        Self {
            outcome,
            started_at: times.0,
            finished_at: times.1,
            exit_code,
            texts: packed.into_boxed_slice(),
            error_len: error.len() as u16,
            output_len: output.len() as u32,
        }
    }

    /// The size of the error, output and tail.
    pub(crate) const fn bytes(&self) -> u64 {
        self.texts.len() as u64
    }

    pub(crate) fn error(&self) -> &str {
        core::str::from_utf8(self.texts.get(..self.error_len as usize).unwrap_or(&[])).unwrap_or("")
    }

    pub(crate) fn output(&self) -> &[u8] {
        let from = self.error_len as usize;
        self.texts.get(from..from + self.output_len as usize).unwrap_or(&[])
    }

    pub(crate) fn tail(&self) -> &[u8] {
        self.texts.get(self.error_len as usize + self.output_len as usize..).unwrap_or(&[])
    }
}
