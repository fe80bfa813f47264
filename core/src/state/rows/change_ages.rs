//! Tracks which change numbers are older than the deduplication window. A gap in history matters to
//! a resent submit only if it is younger (P8.2), and history records no time for a gap.

use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::time::Timestamp;

/// The number of periods in a window. A change is known to be old at most one period late.
const PERIODS: usize = 6;
const PERIOD_MICROS: u64 = limits::DEDUP_WINDOW.as_micros() as u64 / PERIODS as u64;

/// The newest change number at the start of the current period and of each earlier one. Level 2.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangeAges {
    /// The current period, counted from 1970. It is 0 before the first entry at level 2.
    period: u64,
    /// The current period comes first.
    newest_before: [u64; PERIODS + 1],
}

impl ChangeAges {
    /// Moves to the time of an entry. `newest` is the newest change number before that entry.
    pub(crate) fn advance(&mut self, at: Timestamp, newest: u64) {
        let period = at.as_micros().max(0) as u64 / PERIOD_MICROS;
        if period <= self.period {
            return;
        }
        // The age of the changes from level 1 is unknown, so they count as made now.
        if self.period != 0 {
            let passed = (period - self.period).min(PERIODS as u64 + 1) as usize;
            self.newest_before.rotate_right(passed);
            self.newest_before[..passed].fill(newest);
        }
        self.period = period;
    }

    /// The changes up to this number are older than the window.
    pub(crate) const fn expired(&self) -> u64 {
        self.newest_before[PERIODS]
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.period);
        for number in self.newest_before {
            out.put_u64(number);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let mut read = Self { period: from.u64()?, ..Self::default() };
        for number in &mut read.newest_before {
            *number = from.u64()?;
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minute(number: u64) -> Timestamp {
        Timestamp::from_seconds(60 * number as i64)
    }

    #[test]
    fn change_expires_between_60_and_70_minutes_after_it_was_made() {
        let mut ages = ChangeAges::default();
        // Change `n` is made in minute `n`.
        for now in 1_000..1_300 {
            ages.advance(minute(now), now - 1);
            let expected = if now < 1_070 { 0..=0 } else { now - 70..=now - 60 };
            assert!(expected.contains(&ages.expired()), "{} at {now}", ages.expired());
        }
        ages.advance(minute(5_000), 1_299);
        assert_eq!(ages.expired(), 1_299, "after an idle time");
    }
}
