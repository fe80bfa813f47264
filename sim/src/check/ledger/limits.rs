//! S21: models the concurrency, rate and per-key limits of queues from the attempts in the log.

use std::collections::VecDeque;

use dtask_core::id::Token;
use dtask_core::spec::{Profile, Rate};
use dtask_core::state::{Applied, LimitsPatch, Patch};
use dtask_core::time::Timestamp;

use super::key_limits::KeyStarts;
use super::{Ledger, LedgerEvent, LedgerRecord};
use crate::check::{Violation, hold};

/// How far a queue can run ahead of its rate.
pub(super) const AHEAD_MICROS: i128 = 100_000;
/// The number of earlier starts against which each start is checked.
pub(super) const STARTS_KEPT: usize = 300;

/// The limits of one queue, and its recent starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LimitModel {
    pub concurrency: Option<u32>,
    pub rate: Option<Rate>,
    pub per_key: u32,
    pub key_rate: Option<Rate>,
    pub burst: u32,
    pub ordered: bool,
    pub key_starts: KeyStarts,
    starts: VecDeque<Timestamp>,
    /// When the next start is due at exactly the rate.
    next_start: Timestamp,
}

impl LimitModel {
    pub(super) fn rate_allows(&self, at: Timestamp) -> bool {
        !self.is_rate_reached(at.plus_micros(AHEAD_MICROS as i64))
    }

    /// Whether the queue has started runs as fast as its rate allows.
    pub(super) fn is_rate_reached(&self, at: Timestamp) -> bool {
        self.rate.is_some_and(|rate| self.next_start > at.plus_micros(span(rate, self.burst - 1)))
    }
}

/// The time that this many starts take at exactly the rate, in microseconds.
pub(super) fn span(rate: Rate, starts: u32) -> i64 {
    (rate.period_ms * 1_000).div_ceil(rate.starts.into()) as i64 * i64::from(starts)
}

impl Default for LimitModel {
    fn default() -> Self {
        Self {
            concurrency: None,
            rate: None,
            per_key: 1,
            key_rate: None,
            burst: 1,
            ordered: false,
            key_starts: KeyStarts::new(),
            starts: VecDeque::new(),
            next_start: Timestamp::default(),
        }
    }
}

impl Ledger {
    /// The queues that have limits.
    pub fn limited_queues(&self) -> impl Iterator<Item = &str> {
        self.limits.keys().map(AsRef::as_ref)
    }

    pub fn is_limited(&self, queue: &str) -> bool {
        self.limits.contains_key(queue)
    }

    pub(super) fn set_limits(&mut self, queue: &str, new: &LimitsPatch, answer: Applied) {
        if answer != Applied::Done {
            return;
        }
        self.queue_changes.insert(queue.into(), self.index);
        let mut limited = self.limits.remove(queue).unwrap_or_default();
        let LimitsPatch { concurrency, rate, per_key, key_rate, burst, ordered } = *new;
        limited.concurrency = updated(limited.concurrency, concurrency);
        let before = (limited.key_rate, limited.burst);
        limited.key_rate = updated(limited.key_rate, key_rate);
        limited.burst = updated(Some(limited.burst), burst).unwrap_or(1);
        limited.ordered = ordered.unwrap_or(limited.ordered);
        match limited.key_rate.map(|rate| (rate, limited.burst)) {
            Some(_) if before == (limited.key_rate, limited.burst) => {}
            Some(new) => {
                limited.key_starts.values_mut().for_each(|it| it.change_limit(new, self.at))
            }
            None => limited.key_starts.clear(),
        }
        if limited.key_rate.is_some() || limited.ordered {
            self.ever_demoting.insert(queue.into());
        }
        if rate != Patch::Keep || burst != Patch::Keep {
            limited.rate = updated(limited.rate, rate);
            limited.starts.clear();
            // A new rate never makes the queue wait for more than one of its intervals.
            let latest = limited.rate.map(|rate| self.at.plus_micros(span(rate, limited.burst)));
            limited.next_start = limited.next_start.min(latest.unwrap_or_default());
        }
        limited.per_key = updated(Some(limited.per_key), per_key).unwrap_or(u32::MAX);
        if limited != LimitModel::default() {
            self.limits.insert(queue.into(), limited);
        }
    }

    /// S21: a new attempt stays within the limits of its queue and key, and no interval has more
    /// starts than the rate allows.
    pub(super) fn s21_start_is_within_limits(
        &mut self,
        token: Token,
        serial: u64,
        at: Timestamp,
    ) -> Result<LedgerEvent, Violation> {
        let Some(run) = self.records.get(&serial) else { return Ok(LedgerEvent::Nothing) };
        let (id, queue, key) = (&run.id, &run.profile.queue, &run.profile.key);
        if !key.is_empty() {
            let open = self.open_of_key.entry((queue.clone(), key.clone())).or_default();
            *open += 1;
            let most = self.limits.get(queue).map_or(1, |limited| limited.per_key);
            hold!("S21", *open <= most, "token {token} opens {id}: {open} of {most} of key {key}");
        }
        // A workflow does not count, because its steps do.
        if run.profile.has_steps() {
            return Ok(LedgerEvent::Nothing);
        }
        let open = self.open_in.entry(queue.clone()).or_default();
        *open += 1;
        let Some(limited) = self.limits.get_mut(queue) else { return Ok(LedgerEvent::Nothing) };
        if let Some(most) = limited.concurrency {
            hold!("S21", *open <= most, "token {token} opens {id}: {open} of {most} in {queue}");
        }
        if let Some(rate) = limited.rate {
            limited.next_start = limited.next_start.max(at).plus_micros(span(rate, 1));
            limited.starts.push_back(at);
            if limited.starts.len() > STARTS_KEPT {
                limited.starts.pop_front();
            }
            let (limit, starts) = ((rate, limited.burst), &limited.starts);
            hold!(
                "S21",
                are_starts_spread(limit, starts),
                "queue {queue} has {limit:?}: {starts:?}"
            );
        }
        let full = limited.concurrency == Some(*open);
        Ok(if full || limited.rate.is_some() {
            LedgerEvent::LimitReached
        } else {
            LedgerEvent::Nothing
        })
    }

    pub(super) fn release_limits(&mut self, profile: &Profile) {
        if let Some(open) = self.open_in.get_mut(&profile.queue).filter(|_| !profile.has_steps()) {
            *open -= 1;
        }
        let key = (profile.queue.clone(), profile.key.clone());
        if let Some(open) = self.open_of_key.get_mut(&key) {
            *open -= 1;
        }
    }

    /// Whether pauses and limits let a queue start another attempt now.
    pub fn has_room(&self, queue: &str) -> bool {
        let open = self.open_in.get(queue).copied().unwrap_or(0);
        let allows = |it: &LimitModel| {
            it.rate_allows(self.at) && it.concurrency.is_none_or(|most| open < most)
        };
        !self.is_paused(queue) && self.limits.get(queue).is_none_or(allows)
    }

    /// Whether the run's queue is at its concurrency limit.
    pub(super) fn is_queue_full(&self, run: &LedgerRecord) -> bool {
        let queue = &run.profile.queue;
        let most = self.limits.get(queue).and_then(|limited| limited.concurrency);
        most.is_some_and(|most| self.open_in.get(queue).is_some_and(|open| *open >= most))
    }

    /// Whether the rate of the run's queue can delay the next start until `until`.
    pub(super) fn is_rate_limited(&self, run: &LedgerRecord, until: Option<Timestamp>) -> bool {
        let rate = self.limits.get(&run.profile.queue).and_then(|limited| limited.rate);
        rate.zip(until).is_some_and(|(rate, until)| {
            let gap = i128::from(rate.period_ms * 1_000 / u64::from(rate.starts) + 1);
            (1..=gap + AHEAD_MICROS).contains(&i128::from(until.as_micros() - self.at.as_micros()))
        })
    }

    /// Whether the run's concurrency key is at its limit.
    pub fn is_key_full(&self, run: &LedgerRecord) -> bool {
        let Profile { queue, key, .. } = &run.profile;
        let most = self.limits.get(queue).map_or(1, |limited| limited.per_key);
        !key.is_empty() && (self.open_with_key(run) >= most || self.is_key_taken_by_debounce(run))
    }

    /// The number of open attempts with the run's queue and concurrency key.
    pub(super) fn open_with_key(&self, run: &LedgerRecord) -> u32 {
        let Profile { queue, key, .. } = &run.profile;
        self.open_of_key.get(&(queue.clone(), key.clone())).copied().unwrap_or(0)
    }

    /// The other unfinished runs with the same queue, key, type, needs and priority.
    pub fn key_peers<'a>(
        &'a self,
        run: &'a LedgerRecord,
    ) -> impl Iterator<Item = (u64, &'a LedgerRecord)> {
        let rank = |run: &'a LedgerRecord| {
            let Profile { queue, key, kind, .. } = &run.profile;
            (queue, key, kind, &run.profile.conditions().needs, run.priority)
        };
        let all = (!run.profile.key.is_empty()).then(|| self.unfinished());
        let all = all.into_iter().flatten();
        all.filter(move |(_, other)| rank(other) == rank(run) && other.slot != run.slot)
    }
}

/// Whether no interval that ends with the newest start has more starts than the rate and the burst
/// allow.
pub(super) fn are_starts_spread((rate, burst): (Rate, u32), starts: &VecDeque<Timestamp>) -> bool {
    let newest = starts.back().copied().unwrap_or_default();
    (1_i128..).zip(starts.iter().rev()).all(|(count, first)| {
        let length = i128::from(newest.as_micros() - first.as_micros()) + AHEAD_MICROS;
        (count - i128::from(burst)) * i128::from(rate.period_ms) * 1_000
            <= length * i128::from(rate.starts)
    })
}

fn updated<T>(old: Option<T>, change: Patch<T>) -> Option<T> {
    match change {
        Patch::Keep => old,
        Patch::Clear => None,
        Patch::Set(new) => Some(new),
    }
}
