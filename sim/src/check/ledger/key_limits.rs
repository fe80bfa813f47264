//! S112 and S113: models the rate and the order of concurrency keys from the attempts in the log.

use std::collections::{BTreeMap, VecDeque};

use dtask_core::spec::{Profile, Rate};
use dtask_core::state::view::WaitView;
use dtask_core::time::Timestamp;

use super::limits::{AHEAD_MICROS, STARTS_KEPT, are_starts_spread, span};
use super::{Ledger, LedgerRecord};
use crate::check::leader::mentions;
use crate::check::{Verdict, hold};

/// The recent starts of each key of one queue with a key rate.
pub(super) type KeyStarts = BTreeMap<Box<str>, KeyPace>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyPace {
    starts: VecDeque<Timestamp>,
    /// When the next start is due at exactly the rate.
    next_start: Timestamp,
    /// Until when the key may refuse to start a run.
    closed_until: Timestamp,
}

impl KeyPace {
    fn set_next_start(&mut self, next_start: Timestamp, (rate, burst): (Rate, u32), at: Timestamp) {
        let opens = next_start.plus_micros(-span(rate, burst - 1));
        let is_closed = opens > at.plus_micros(AHEAD_MICROS as i64);
        (self.next_start, self.closed_until) = (next_start, if is_closed { opens } else { at });
    }

    /// Follows a change of the rate or burst, which makes no key wait for more than one interval.
    pub(super) fn change_limit(&mut self, (rate, burst): (Rate, u32), at: Timestamp) {
        let latest = at.plus_micros(span(rate, burst) + AHEAD_MICROS as i64);
        self.starts.clear();
        self.set_next_start(self.next_start.min(latest), (rate, burst), at);
    }
}

impl Ledger {
    /// S112: no interval has more starts of one key than the key rate and the burst allow.
    pub(super) fn s112_key_starts_are_spread(&mut self, serial: u64) -> Verdict {
        let Some(run) = self.records.get(&serial).filter(|it| !it.profile.key.is_empty()) else {
            return Ok(());
        };
        let (queue, key, at) = (&run.profile.queue, &run.profile.key, self.at);
        let Some(limits) = self.limits.get_mut(queue) else { return Ok(()) };
        let Some(limit) = limits.key_rate.map(|rate| (rate, limits.burst)) else { return Ok(()) };
        let pace = limits.key_starts.entry(key.clone()).or_default();
        pace.set_next_start(pace.next_start.max(at).plus_micros(span(limit.0, 1)), limit, at);
        pace.starts.push_back(at);
        if pace.starts.len() > STARTS_KEPT {
            pace.starts.pop_front();
        }
        let starts = &pace.starts;
        hold!("S112", are_starts_spread(limit, starts), "key {key} has {limit:?}: {starts:?}");
        Ok(())
    }

    /// S113: in an ordered queue, no attempt starts while another run of its key is ahead.
    pub(super) fn s113_start_is_in_order(&self, serial: u64) -> Verdict {
        // An upstream task releases its dependents only at the end of the entry.
        let is_due = |run: &LedgerRecord| self.is_queued(run).1 && run.flow.upstreams.is_empty();
        let Some(run) = self.record(serial) else { return Ok(()) };
        let ahead = self.runs_ahead(run, is_due).next();
        hold!("S113", ahead.is_none(), "{} (serial {serial}) starts before {ahead:?}", run.id);
        Ok(())
    }

    /// The runs that go first if the run's queue is ordered: those that have begun and have no open
    /// attempt, and then those that `is_due` accepts, each in the order of their creation.
    fn runs_ahead<'a>(
        &'a self,
        run: &'a LedgerRecord,
        is_due: impl Fn(&LedgerRecord) -> bool + 'a,
    ) -> impl Iterator<Item = &'a LedgerRecord> {
        let (queue, key) = (&run.profile.queue, &run.profile.key);
        let is_ordered = !key.is_empty() && self.limits.get(queue).is_some_and(|it| it.ordered);
        let same_key = is_ordered.then(|| self.unfinished()).into_iter().flatten();
        let same_key =
            same_key.filter(move |(_, it)| it.profile.queue == *queue && it.profile.key == *key);
        let mut is_older = true;
        same_key.map(|(_, other)| other).filter(move |other| {
            is_older &= other.slot != run.slot;
            other.open.is_none()
                && match (other.began.is_some(), run.began.is_some()) {
                    (true, true) => is_older,
                    (true, false) => true,
                    (false, true) => false,
                    (false, false) => is_older && is_due(other),
                }
        })
    }

    fn key_closed_until(&self, run: &LedgerRecord) -> Option<Timestamp> {
        let pace = self.limits.get(&run.profile.queue)?.key_starts.get(&run.profile.key)?;
        Some(pace.closed_until).filter(|until| *until > self.at)
    }

    /// The rate limit of the run's key, if it has closed the key.
    pub fn closing_key_rate(&self, run: &LedgerRecord) -> Option<Rate> {
        self.key_closed_until(run).and(self.limits.get(&run.profile.queue)?.key_rate)
    }

    /// Whether the run's queue is ordered, and no run that `is_due` accepts goes before it.
    pub fn is_first_in_order(
        &self,
        run: &LedgerRecord,
        is_due: impl Fn(&LedgerRecord) -> bool,
    ) -> bool {
        let Profile { queue, key, .. } = &run.profile;
        !key.is_empty()
            && self.limits.get(queue).is_some_and(|it| it.ordered)
            && run.open.is_none()
            && self.runs_ahead(run, &is_due).next().is_none()
    }

    /// Whether the rate or the order of the run's key can keep it out of its ready queue.
    pub fn waits_for_key_rate_or_order(&self, run: &LedgerRecord) -> bool {
        self.key_closed_until(run).is_some()
            || self.runs_ahead(run, |other| self.is_queued(other).0).next().is_some()
    }

    /// Whether `wait` truly blames the rate or the order of the run's key.
    pub(super) fn shows_key_rate_or_order(&self, wait: &WaitView, run: &LedgerRecord) -> bool {
        let says = |value: &str| mentions(&wait.message, value);
        let rate = self.limits.get(&run.profile.queue).and_then(|it| it.key_rate);
        let is_closed = wait.until.is_some() && wait.until == self.key_closed_until(run);
        let mut ahead = self.runs_ahead(run, |other| self.is_queued(other).0);
        says(&run.profile.key)
            && (is_closed && rate.is_some_and(|rate| says(&rate.to_string()))
                || ahead.any(|it| says(&it.id)))
    }
}
