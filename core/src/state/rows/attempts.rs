//! Attempts by fencing token: open ones, and closed ones until history has stored them.
//!
//! A record points to its latest attempt, and each attempt to the previous one. The chain ends at
//! the first attempt that has left memory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::attempt_details::AttemptDetails;
use crate::cursor::{Cursor, Put};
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
    /// Error, output and tail in one allocation, in this order. If `has_details`, the encoded
    /// details and their 16-bit length follow, so that other attempts need no space for them.
    texts: Box<[u8]>,
    error_len: u16,
    output_len: u32,
    has_details: bool,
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
            has_details: false,
        }
    }

    /// Adds the details, which must be within their limits. They replace earlier ones.
    pub(crate) fn add_details(&mut self, details: AttemptDetails<'_>) {
        if details.is_empty() {
            return;
        }
        let start = self.split().0.len();
        let mut packed = core::mem::take(&mut self.texts).into_vec();
        packed.truncate(start);
        details.put(&mut packed);
        packed.put_u16((packed.len() - start) as u16);
        (self.texts, self.has_details) = (packed.into_boxed_slice(), true);
    }

    pub(crate) fn details(&self) -> AttemptDetails<'_> {
        AttemptDetails::read(&mut Cursor::new(self.split().1)).unwrap_or_default()
    }

    /// The texts, and the encoded details that follow them.
    pub(crate) fn split(&self) -> (&[u8], &[u8]) {
        match self.texts.split_last_chunk().filter(|_| self.has_details) {
            Some((rest, len)) => rest.split_at(rest.len() - usize::from(u16::from_le_bytes(*len))),
            None => (&self.texts, &[]),
        }
    }

    /// The size of the error, output, tail and details.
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
        self.split().0.get(self.error_len as usize + self.output_len as usize..).unwrap_or(&[])
    }
}
