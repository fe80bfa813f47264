//! Predicts which rows the database does not have yet, so that COPY can insert them.
//!
//! Task serials and fencing tokens only increase, so a row is new if its number is above the
//! database's highest at the time of opening, and this writer has not sent it. The prediction only
//! affects speed: an upsert of a new row is slower, and a COPY of an existing one fails, after which
//! the batch is stored with upserts.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use sqlx::{Result, Row as _};

use super::connection::PgSession;

/// How many 64-bit words remember the latest numbers: 4 million numbers in 512 KiB. A row that is
/// first written after that many newer ones gets an upsert.
const WORDS_MAX: u64 = 1 << 16;
/// How long only upserts are used after a failure. Clients that reuse task ids would otherwise make
/// every batch fail once.
const PAUSE: Duration = Duration::from_secs(60);

/// The highest serial and fencing token. Serials have no index, but they rise with `created_at`.
const HIGHEST: &str = "SELECT (SELECT max(incarnation) FROM tasks WHERE NOT deleted \
                       AND created_at = (SELECT max(created_at) FROM tasks WHERE NOT deleted)), \
                       (SELECT max(id) FROM execution_logs)";

/// The task serials and fencing tokens that have no row yet.
#[derive(Debug, Default)]
pub(super) struct NewRows {
    pub(super) tasks: UnsentNumbers,
    pub(super) attempts: UnsentNumbers,
    paused_until: Option<Instant>,
}

impl NewRows {
    /// Starts again from the rows that the database has.
    pub(super) async fn reset(&mut self, db: &mut PgSession) -> Result<()> {
        let row = db.one(HIGHEST).await?;
        let above = |column| -> Result<UnsentNumbers> {
            let highest: Option<i64> = row.try_get(column)?;
            Ok(UnsentNumbers::above(highest.map_or(0, i64::unsigned_abs)))
        };
        (self.tasks, self.attempts) = (above(0)?, above(1)?);
        Ok(())
    }

    /// Stops the use of COPY for [`PAUSE`], even if the database is reopened.
    pub(super) fn pause(&mut self) {
        self.paused_until = Some(Instant::now() + PAUSE);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some_and(|until| Instant::now() < until)
    }
}

/// A sliding bitmap of the numbers that were sent. Numbers below it count as sent.
#[derive(Debug, Default)]
pub(super) struct UnsentNumbers {
    /// The number of the first bit.
    first: u64,
    sent: VecDeque<u64>,
}

impl UnsentNumbers {
    const fn above(highest: u64) -> Self {
        Self { first: highest + 1, sent: VecDeque::new() }
    }

    /// Marks a number as sent, and returns whether it was unsent.
    pub(super) fn take(&mut self, number: u64) -> bool {
        let Some(offset) = number.checked_sub(self.first) else { return false };
        let excess = (offset / 64).saturating_sub(WORDS_MAX - 1);
        self.sent.drain(..excess.min(self.sent.len() as u64) as usize);
        self.first += excess * 64;
        let (word, bit) = ((offset / 64 - excess) as usize, 1 << (offset % 64));
        if word >= self.sent.len() {
            self.sent.resize(word + 1, 0);
        }
        let was_unsent = self.sent[word] & bit == 0;
        self.sent[word] |= bit;
        was_unsent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_higher_number_is_unsent_once_in_any_order() {
        let mut numbers = UnsentNumbers::above(10);
        let taken = [10, 500, 11, 500, 499, 11].map(|number| numbers.take(number));
        assert_eq!(taken, [false, true, true, false, true, false]);
    }

    #[test]
    fn numbers_that_leave_the_bitmap_count_as_sent() {
        let mut numbers = UnsentNumbers::above(0);
        let far = WORDS_MAX * 64 + 1;
        let taken = [100, far, 100, 101, 5, u64::MAX, far + 1].map(|number| numbers.take(number));
        assert_eq!(taken, [true, true, false, true, false, true, false]);
        assert_eq!(numbers.sent.len() as u64, WORDS_MAX);
    }
}
