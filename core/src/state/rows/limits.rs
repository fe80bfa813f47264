//! The row with a queue's concurrency, rate and per-key limits. A queue without one has only the
//! default limit of 1 attempt per concurrency key.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits::BURST_MAX;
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
    /// The state of the rate's [`Limiter`]. It is replicated, so a new leader continues from it.
    pub(crate) next_start: Timestamp,
    /// The maximum number of open attempts per concurrency key, or [`UNLIMITED`].
    pub(crate) per_key: u32,
    /// The rate limit of each concurrency key. Level 3.
    pub(crate) key_rate: Option<Rate>,
    /// How many starts each rate limit allows at once. Level 3.
    pub(crate) burst: u32,
    /// Whether the runs of a concurrency key start in order, retries first. Level 3.
    pub(crate) ordered: bool,
}

/// A rate with a burst. Its state is one time, `next_start`: when the next start would be due if
/// all earlier ones had been spaced evenly. From that time on, the whole burst is available.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limiter {
    gap: i64,
    /// How long before `next_start` the burst allows a start.
    credit: i64,
}

impl Limiter {
    fn new(rate: Rate, burst: u32) -> Self {
        Self { gap: rate.gap_micros(), credit: rate.gap_micros() * i64::from(burst - 1) }
    }

    /// When the next start is allowed, without the [`AHEAD_MICROS`] allowance.
    pub(crate) const fn opens_at(self, next_start: Timestamp) -> Timestamp {
        next_start.plus_micros(-self.credit)
    }

    /// How many attempts may start at `at`, using the [`AHEAD_MICROS`] allowance.
    pub(crate) fn starts_at(self, next_start: Timestamp, at: Timestamp) -> u32 {
        let owed = next_start.as_micros().saturating_sub(at.as_micros()).max(0);
        let ahead = AHEAD_MICROS + self.credit - owed;
        if ahead < 0 { 0 } else { u32::try_from(1 + ahead / self.gap).unwrap_or(u32::MAX) }
    }

    /// The state after a start at `at`. Unused capacity beyond the burst expires.
    pub(crate) fn after_start(self, next_start: Timestamp, at: Timestamp) -> Timestamp {
        next_start.max(at).plus_micros(self.gap)
    }

    /// The state in which the next start is one interval after `at`.
    pub(crate) const fn exhausted(self, at: Timestamp) -> Timestamp {
        at.plus_micros(self.credit + self.gap)
    }
}

/// The per-key limit of a queue whose keys only start round-robin.
pub(crate) const UNLIMITED: u32 = u32::MAX;

impl Default for QueueLimits {
    fn default() -> Self {
        Self {
            concurrency: None,
            rate: None,
            next_start: Timestamp::default(),
            per_key: 1,
            key_rate: None,
            burst: 1,
            ordered: false,
        }
    }
}

impl QueueLimits {
    fn limiter(&self) -> Option<Limiter> {
        self.rate.map(|rate| Limiter::new(rate, self.burst))
    }

    pub(crate) fn key_limiter(&self) -> Option<Limiter> {
        self.key_rate.map(|rate| Limiter::new(rate, self.burst))
    }

    /// How many attempts the queue's rate allows to start at `at`.
    pub(crate) fn starts_at(&self, at: Timestamp) -> u32 {
        self.limiter().map_or(u32::MAX, |limiter| limiter.starts_at(self.next_start, at))
    }

    /// When the queue's rate allows the next start, if it has one.
    pub(crate) fn opens_at(&self) -> Option<Timestamp> {
        self.limiter().map(|limiter| limiter.opens_at(self.next_start))
    }

    pub(crate) fn count_start(&mut self, at: Timestamp) {
        if let Some(limiter) = self.limiter() {
            let from = if Bug::RateLimitDrifts.is_on() { at } else { self.next_start };
            self.next_start = limiter.after_start(from, at);
        }
    }

    /// Follows a change of the rate or burst at `at`. The next start waits at most one interval.
    pub(crate) fn adjust_next_start(&mut self, at: Timestamp) {
        let latest = self.limiter().map(|limiter| limiter.exhausted(at));
        self.next_start = latest.map(|latest| self.next_start.min(latest)).unwrap_or_default();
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
        put_rate(out, rate);
        out.put_time(limits.next_start);
    }
    if limits.per_key != 1 {
        out.put_u8(limit::PER_KEY);
        out.put_u32(limits.per_key);
    }
    if let Some(rate) = limits.key_rate {
        out.put_u8(limit::KEY_RATE);
        put_rate(out, rate);
    }
    if limits.burst != 1 {
        out.put_u8(limit::BURST);
        out.put_u32(limits.burst);
    }
    if limits.ordered {
        out.put_u8(limit::ORDERED);
    }
}

pub(crate) fn put_rate(out: &mut Vec<u8>, rate: Rate) {
    out.put_u32(rate.starts);
    out.put_u64(rate.period_ms);
}

pub(crate) fn read_rate(from: &mut Cursor<'_>) -> Result<Rate, DecodeError> {
    Ok(Rate { starts: from.u32()?, period_ms: from.u64()? })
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
                (limits.rate, limits.next_start) = (Some(read_rate(from)?), from.time()?);
            }
            limit::PER_KEY if limits.per_key == 1 => {
                limits.per_key = from.u32()?;
                if limits.per_key < 2 {
                    return Err(DecodeError::Range("a key's limit"));
                }
            }
            limit::KEY_RATE if limits.key_rate.is_none() => {
                limits.key_rate = Some(read_rate(from)?)
            }
            limit::BURST if limits.burst == 1 => {
                limits.burst = from.u32()?;
                if !(2..=BURST_MAX).contains(&limits.burst) {
                    return Err(DecodeError::Range("a burst"));
                }
            }
            limit::ORDERED if !limits.ordered => limits.ordered = true,
            other => return Err(DecodeError::Tag("a limit", other)),
        }
    }
    if [limits.rate, limits.key_rate].into_iter().flatten().any(|rate| !rate.is_valid()) {
        return Err(DecodeError::Range("a rate"));
    }
    if limits.is_empty() { Err(DecodeError::Range("a limit")) } else { Ok((queue, limits)) }
}
