//! What a queue lets start at most. A queue without such a row lets everything start.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::seeded_bugs::Bug;
use crate::spec::Rate;
use crate::state::rows::tags::limit;
use crate::time::Timestamp;

/// How far ahead of its rate a queue may start: a leader need not wake for each run, and a clock that
/// leaps ahead wins no more than this.
pub(crate) const AHEAD_MICROS: i64 = 100_000;

/// The limits of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    /// How many attempts may be open at once.
    pub(crate) concurrency: Option<u32>,
    /// How many may open in a while.
    pub(crate) rate: Option<Rate>,
    /// When its rate lets the next one open. Every start moves it on: it is agreed, so that a new
    /// leader goes on where the old one stopped.
    pub(crate) next_start: Timestamp,
    /// How many attempts of one key may be open at once; [`ANY`] when keys only take turns.
    pub(crate) per_key: u32,
}

/// Any number.
pub(crate) const ANY: u32 = u32::MAX;

impl Default for Limits {
    fn default() -> Self {
        Self { concurrency: None, rate: None, next_start: Timestamp::default(), per_key: 1 }
    }
}

impl Limits {
    /// How many may open at `at` as far as the rate goes: when they all do, `next_start` is at most
    /// [`AHEAD_MICROS`] ahead before the last.
    pub(crate) fn starts_at(&self, at: Timestamp) -> u32 {
        let Some(rate) = self.rate else { return u32::MAX };
        let ahead =
            at.plus_micros(AHEAD_MICROS).as_micros().saturating_sub(self.next_start.as_micros());
        if ahead < 0 {
            return 0;
        }
        u32::try_from(1 + ahead.min(AHEAD_MICROS) / rate.gap_micros()).unwrap_or(u32::MAX)
    }

    /// One opens at `at`. What was not used is lost: there is no burst after a rest.
    pub(crate) fn count_start(&mut self, at: Timestamp) {
        if let Some(rate) = self.rate {
            let from = if Bug::RateLimitDrifts.is_on() { at } else { self.next_start.max(at) };
            self.next_start = from.plus_micros(rate.gap_micros());
        }
    }

    /// Another rate, from `at` on: nobody waits for longer than it says, however slow the last one was.
    pub(crate) fn set_rate(&mut self, rate: Option<Rate>, at: Timestamp) {
        self.rate = rate;
        self.next_start = match rate {
            Some(rate) => self.next_start.min(at.plus_micros(rate.gap_micros())),
            None => Timestamp::default(),
        };
    }

    /// Whether the queue can do without.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Appends a queue's row.
pub(crate) fn put_limits(out: &mut Vec<u8>, queue: &str, limits: &Limits) {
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

/// Reads what [`put_limits`] wrote, up to its end.
pub(crate) fn read_limits<'a>(from: &mut Cursor<'a>) -> Result<(&'a str, Limits), DecodeError> {
    let queue = from.text()?;
    let concurrency = Some(from.u32()?).filter(|most| *most > 0);
    let mut limits = Limits { concurrency, ..Limits::default() };
    while from.remaining() > 0 {
        match from.u8()? {
            limit::RATE if limits.rate.is_none() => {
                let rate = Rate { starts: from.u32()?, period_ms: from.u64()? };
                if !rate.is_bounded() {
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
