//! The row with a queue's concurrency, rate and per-key limits. A queue without one has only the
//! default limit of 1 attempt per concurrency key.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::seeded_bugs::Bug;
use crate::spec::Rate;
use crate::state::rows::tags::limit;
use crate::time::Timestamp;

/// How far a queue may run ahead of its rate. The leader then need not wake for each run, and a
/// clock jump allows no larger burst than this.
pub(crate) const AHEAD_MICROS: i64 = 100_000;

/// The limits of one queue, and the state of its rate limiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueLimits {
    /// The maximum number of open attempts.
    pub(crate) concurrency: Option<u32>,
    pub(crate) rate: Option<Rate>,
    /// When the rate allows the next start. It is replicated, so a new leader continues from it.
    pub(crate) next_start: Timestamp,
    /// The maximum number of open attempts per concurrency key, or [`UNLIMITED`].
    pub(crate) per_key: u32,
}

/// The per-key limit of a queue whose keys only start round-robin.
pub(crate) const UNLIMITED: u32 = u32::MAX;

impl Default for QueueLimits {
    fn default() -> Self {
        Self { concurrency: None, rate: None, next_start: Timestamp::default(), per_key: 1 }
    }
}

impl QueueLimits {
    /// How many attempts the rate allows to start at `at`, using the [`AHEAD_MICROS`] allowance.
    pub(crate) fn starts_at(&self, at: Timestamp) -> u32 {
        let Some(rate) = self.rate else { return u32::MAX };
        let ahead =
            at.plus_micros(AHEAD_MICROS).as_micros().saturating_sub(self.next_start.as_micros());
        if ahead < 0 {
            return 0;
        }
        u32::try_from(1 + ahead.min(AHEAD_MICROS) / rate.gap_micros()).unwrap_or(u32::MAX)
    }

    /// Counts a start at `at`. Unused capacity expires, so an idle period causes no burst.
    pub(crate) fn count_start(&mut self, at: Timestamp) {
        if let Some(rate) = self.rate {
            let from = if Bug::RateLimitDrifts.is_on() { at } else { self.next_start.max(at) };
            self.next_start = from.plus_micros(rate.gap_micros());
        }
    }

    /// Changes the rate at `at`. The next start waits at most one interval of the new rate.
    pub(crate) fn set_rate(&mut self, rate: Option<Rate>, at: Timestamp) {
        self.rate = rate;
        self.next_start = match rate {
            Some(rate) => self.next_start.min(at.plus_micros(rate.gap_micros())),
            None => Timestamp::default(),
        };
    }

    /// Whether all limits have their defaults, so that no row is needed.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

pub(crate) fn put_limits(out: &mut Vec<u8>, queue: &str, limits: &QueueLimits) {
    out.put_text(queue);
    out.put_u32(limits.concurrency.unwrap_or(0));
    if let Some(rate) = limits.rate {
        out.put_u8(limit::RATE);
        out.put_u32(rate.starts);
        out.put_u64(rate.period_ms);
        out.put_time(limits.next_start);
    }
    if limits.per_key != 1 {
        out.put_u8(limit::PER_KEY);
        out.put_u32(limits.per_key);
    }
}

/// Reads what [`put_limits`] wrote, to the end of the input.
pub(crate) fn read_limits<'a>(
    from: &mut Cursor<'a>,
) -> Result<(&'a str, QueueLimits), DecodeError> {
    let queue = from.text()?;
    let concurrency = Some(from.u32()?).filter(|max| *max > 0);
    let mut limits = QueueLimits { concurrency, ..QueueLimits::default() };
    while from.remaining() > 0 {
        match from.u8()? {
            limit::RATE if limits.rate.is_none() => {
                let rate = Rate { starts: from.u32()?, period_ms: from.u64()? };
                if !rate.is_valid() {
                    return Err(DecodeError::Range("a rate"));
                }
                (limits.rate, limits.next_start) = (Some(rate), from.time()?);
            }
            limit::PER_KEY if limits.per_key == 1 => {
                limits.per_key = from.u32()?;
                if limits.per_key < 2 {
                    return Err(DecodeError::Range("a key's limit"));
                }
            }
            other => return Err(DecodeError::Tag("a limit", other)),
        }
    }
    if limits.is_empty() { Err(DecodeError::Range("a limit")) } else { Ok((queue, limits)) }
}
