//! Attempts by fencing token: open ones, and closed ones until history has stored them.
//!
//! A record points to its latest attempt, and each attempt to the previous one. The chain ends at
//! the first attempt that has left memory.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::Put;
use crate::id::InstanceId;
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::rows::token_map::TokenMap;
use crate::time::Timestamp;

/// One try of a run on one worker, either open or closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attempt {
    /// The slot of the run. When a one-off task is rerun, only the last attempt of its first run
    /// moves to the new child record.
    pub(crate) slot: u32,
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

/// All attempts in memory, with open and closed ones in separate maps.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    open: TokenMap<Attempt>,
    closed: TokenMap<Attempt>,
}

impl Attempts {
    pub(crate) fn insert(&mut self, token: u64, attempt: Attempt) {
        if attempt.result.is_none() {
            self.open.insert(token, attempt);
        } else {
            self.closed.insert(token, attempt);
        }
    }

    pub(crate) fn open(&self, token: u64) -> Option<&Attempt> {
        self.open.get(token)
    }

    pub(crate) fn open_mut(&mut self, token: u64) -> Option<&mut Attempt> {
        self.open.get_mut(token)
    }

    /// Finds an attempt, whether it is open or closed.
    pub(crate) fn get(&self, token: u64) -> Option<&Attempt> {
        self.closed.get(token).or_else(|| self.open.get(token))
    }

    pub(crate) fn take_open(&mut self, token: u64) -> Option<Attempt> {
        self.open.take(token)
    }

    pub(crate) fn take_closed(&mut self, token: u64) -> Option<Attempt> {
        self.closed.take(token)
    }

    pub(crate) fn closed_mut(&mut self, token: u64) -> Option<&mut Attempt> {
        self.closed.get_mut(token)
    }

    /// Open attempts, oldest first.
    pub(crate) fn all_open(&self) -> impl Iterator<Item = (u64, &Attempt)> {
        self.open.range_from(0)
    }

    /// The first attempt, open or closed, with this token or a later one.
    pub(crate) fn first_from(&self, token: u64) -> Option<(u64, &Attempt)> {
        let open = self.open.range_from(token).next();
        let closed = self.closed.range_from(token).next();
        match (open, closed) {
            (Some(a), Some(b)) => Some(if a.0 < b.0 { a } else { b }),
            (one, other) => one.or(other),
        }
    }

    /// The attempts in memory that lead up to the token `last`, newest first.
    pub(crate) fn chain(&self, last: u64) -> impl Iterator<Item = (u64, &Attempt)> {
        let mut token = last;
        core::iter::from_fn(move || {
            let attempt = self.get(token)?;
            let named = token;
            token = attempt.previous;
            Some((named, attempt))
        })
    }

    pub(crate) fn closed_len(&self) -> usize {
        self.closed.len()
    }

    pub(crate) fn open_len(&self) -> usize {
        self.open.len()
    }
}
