//! Decides which changes are due for the history database (P9.6).
//!
//! A busy leader holds changes back for a few seconds. A later change of the same row then
//! supersedes the earlier one (P9.1), so a short task is written once instead of 2 or 3 times. A
//! reader that waits for a change ends the delay for it.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::limits;
use crate::seeded_bugs::Bug;
use crate::time::Instant;

/// Changes that were applied within this time become due together, and so share a transaction.
const SLICE: Duration = Duration::from_millis(250);
/// The period in which changes are counted to decide whether the leader is busy.
const BUSY_PERIOD: Duration = Duration::from_secs(1);
/// The most changes that are held back, so that the database can store them all within the 2 s that
/// a list waits (P8.7).
const HELD_MAX: u64 = 50_000;
/// The most changes in a batch that a reader waits for. Its events must fit into one message.
const WANTED_BATCH_MAX: usize = 6 * limits::HISTORY_BATCH_CHANGES_MAX;

/// When a leader sends changes to the history database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPacing {
    /// How long a busy leader may hold a change back. At most [`Self::DELAY_MAX`].
    pub delay: Duration,
    /// The number of changes per second from which a leader is busy.
    pub busy_changes: u64,
    /// The number of due changes from which a batch is queued behind the one in flight.
    pub queued_changes: u64,
}

impl HistoryPacing {
    /// Half of the age at which the history backlog is reported as a fault.
    pub const DELAY_MAX: Duration = Duration::from_secs(5);
    pub const DEFAULT: Self = Self {
        delay: Self::DELAY_MAX,
        busy_changes: 500,
        // About half of all changes are superseded, so these fill a batch.
        queued_changes: 2 * limits::HISTORY_BATCH_CHANGES_MAX as u64,
    };
}

/// The limits of the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DueChanges {
    pub(super) through: u64,
    pub(super) rows_max: usize,
}

/// The changes after `after` were applied at `at` or later.
#[derive(Clone, Copy, Debug)]
struct Slice {
    at: Instant,
    after: u64,
}

/// Tracks the age and rate of changes, and the readers that wait for them.
#[derive(Debug)]
pub(super) struct WriteDelay {
    pacing: HistoryPacing,
    /// The recent changes, oldest first.
    slices: VecDeque<Slice>,
    /// The newest change, once one was observed.
    newest: Option<u64>,
    /// The last change that was sent to the database.
    sent: u64,
    /// The newest unsent change that a reader waits for.
    wanted: Option<u64>,
}

impl WriteDelay {
    pub(super) const fn new(pacing: HistoryPacing) -> Self {
        Self { pacing, slices: VecDeque::new(), newest: None, sent: 0, wanted: None }
    }

    /// Records the newest change. The backlog of an earlier leader gets no slice, so it is due.
    /// Returns whether a new slice has begun.
    pub(super) fn observe(&mut self, now: Instant, newest: u64) -> bool {
        let kept = self.pacing.delay.max(BUSY_PERIOD);
        while self.slices.pop_front_if(|slice| now.since(slice.at) >= kept).is_some() {}
        if let Some(after) = self.newest.replace(newest).filter(|after| *after < newest)
            && self.slices.back().is_none_or(|slice| now.since(slice.at) >= SLICE)
        {
            self.slices.push_back(Slice { at: now, after });
            return true;
        }
        false
    }

    pub(super) fn on_wanted(&mut self, change: u64) {
        if change > self.sent {
            self.wanted = self.wanted.max(Some(change));
        }
    }

    /// Records that the database has, or was sent, the changes up to `through` and no later ones.
    pub(super) fn set_sent(&mut self, through: u64) {
        self.sent = through;
        self.wanted.take_if(|wanted| *wanted <= through);
    }

    /// The changes that may be sent now. `may_hold` is asked only if the leader is busy.
    pub(super) fn due(&self, now: Instant, may_hold: impl FnOnce() -> bool) -> DueChanges {
        let newest = self.newest.unwrap_or(0);
        let all = DueChanges { through: newest, rows_max: limits::HISTORY_BATCH_CHANGES_MAX };
        if self.wanted.is_some() && !Bug::WantedHistoryHeldBack.is_on() {
            // A batch that ended between the wanted change and the newest one would lack the rows
            // that have changed again since, although the reader expects them.
            let fits = newest.saturating_sub(self.sent) <= WANTED_BATCH_MAX as u64;
            return if fits { DueChanges { rows_max: WANTED_BATCH_MAX, ..all } } else { all };
        }
        let last_older_than = |age: Duration| {
            let young = self.slices.iter().find(|slice| now.since(slice.at) < age);
            young.map_or(newest, |slice| slice.after)
        };
        if newest - last_older_than(BUSY_PERIOD) < self.pacing.busy_changes || !may_hold() {
            return all;
        }
        let through = last_older_than(self.pacing.delay).max(newest.saturating_sub(HELD_MAX));
        DueChanges { through, ..all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_micros(millis * 1_000)
    }

    /// A leader that has applied `rate` changes per second for 6 seconds.
    fn after_six_seconds(rate: u64) -> WriteDelay {
        let mut delay = WriteDelay::new(HistoryPacing::DEFAULT);
        for millis in (0..=6_000).step_by(50) {
            delay.observe(at(millis), rate * millis / 1_000);
        }
        delay
    }

    #[test]
    fn only_a_busy_leader_holds_changes_back() {
        let due = |rate, may_hold| after_six_seconds(rate).due(at(6_000), || may_hold).through;
        assert_eq!([due(400, true), due(1_000, true), due(1_000, false)], [2_400, 1_000, 6_000]);
    }

    #[test]
    fn everything_is_due_a_second_after_the_changes_stop() {
        assert_eq!(after_six_seconds(1_000).due(at(7_000), || true).through, 6_000);
    }

    #[test]
    fn held_changes_are_limited() {
        assert_eq!(after_six_seconds(100_000).due(at(6_000), || true).through, 600_000 - HELD_MAX);
    }

    #[test]
    fn wanted_change_is_sent_in_one_batch_with_all_later_ones() {
        let mut delay = after_six_seconds(1_000);
        delay.set_sent(1_000);
        delay.on_wanted(900);
        assert_eq!(delay.due(at(6_000), || true).through, 1_000, "it was sent already");
        delay.on_wanted(1_001);
        let due = delay.due(at(6_000), || true);
        assert!(due.through == 6_000 && due.rows_max >= 5_000, "{due:?}");
        delay.set_sent(6_000);
        delay.observe(at(6_050), 6_050);
        assert!(delay.due(at(6_050), || true).through <= 6_000, "the delay applies again");
    }
}
