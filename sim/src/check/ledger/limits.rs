//! What queues let start (S21), counted from the log alone: how many attempts of a queue are open, and
//! when each one opened since its rate was set.

use std::collections::VecDeque;

use dtask_core::id::Token;
use dtask_core::spec::{Profile, Rate};
use dtask_core::state::{Applied, Becomes, NewLimits};
use dtask_core::time::Timestamp;

use super::{Ledger, Meaning, Record};
use crate::check::{Verdict, Violation, hold};

/// How far ahead of its rate a queue may start.
const AHEAD_MICROS: i128 = 100_000;
/// Starts that are remembered: each is compared with all of them.
const STARTS_KEPT: usize = 300;

/// A queue that does not let everything start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Limited {
    concurrency: Option<u32>,
    rate: Option<Rate>,
    per_key: u32,
    starts: VecDeque<Timestamp>,
}

impl Default for Limited {
    fn default() -> Self {
        Self { concurrency: None, rate: None, per_key: 1, starts: VecDeque::new() }
    }
}

impl Ledger {
    /// Queues with limits.
    pub fn limited(&self) -> impl Iterator<Item = &str> {
        self.limits.keys().map(AsRef::as_ref)
    }

    /// Whether a queue has limits.
    pub fn is_limited(&self, queue: &str) -> bool {
        self.limits.contains_key(queue)
    }

    pub(super) fn set_limits(&mut self, queue: &str, new: &NewLimits, answer: Applied) {
        if answer != Applied::Done {
            return;
        }
        self.moved.insert(queue.into(), self.index);
        let mut limited = self.limits.remove(queue).unwrap_or_default();
        limited.concurrency = new.concurrency.over(limited.concurrency);
        if new.rate != Becomes::Same {
            limited.rate = new.rate.over(None);
            limited.starts.clear();
        }
        limited.per_key = match new.per_key {
            Becomes::Same => limited.per_key,
            Becomes::Lifted => u32::MAX,
            Becomes::Is(most) => most,
        };
        if limited != Limited::default() {
            self.limits.insert(queue.into(), limited);
        }
    }

    /// S21: at most so many attempts of a queue are open, but for those that were when the limit fell,
    /// and in no span more have opened than the rate allows.
    pub(super) fn s21_a_start_keeps_to_the_limits(
        &mut self,
        token: Token,
        serial: u64,
        at: Timestamp,
    ) -> Result<Meaning, Violation> {
        let Some(run) = self.records.get(&serial) else { return Ok(Meaning::Nothing) };
        let (id, queue, key) = (&run.id, &run.profile.queue, &run.profile.key);
        if !key.is_empty() {
            let open = self.open_of_key.entry((queue.clone(), key.clone())).or_default();
            *open += 1;
            let most = self.limits.get(queue).map_or(1, |limited| limited.per_key);
            hold!("S21", *open <= most, "token {token} opens {id}: {open} of {most} of key {key}");
        }
        // Its steps count instead.
        if run.profile.has_steps() {
            return Ok(Meaning::Nothing);
        }
        let open = self.open_in.entry(queue.clone()).or_default();
        *open += 1;
        let Some(limited) = self.limits.get_mut(queue) else { return Ok(Meaning::Nothing) };
        if let Some(most) = limited.concurrency {
            hold!("S21", *open <= most, "token {token} opens {id}: {open} of {most} in {queue}");
        }
        if let Some(rate) = limited.rate {
            limited.starts.push_back(at);
            if limited.starts.len() > STARTS_KEPT {
                limited.starts.pop_front();
            }
            s21_starts_are_spread(rate, &limited.starts, queue)?;
        }
        let full = limited.concurrency == Some(*open);
        Ok(if full || limited.rate.is_some() { Meaning::LimitMet } else { Meaning::Nothing })
    }

    pub(super) fn leave_queue(&mut self, profile: &Profile) {
        if let Some(open) = self.open_in.get_mut(&profile.queue).filter(|_| !profile.has_steps()) {
            *open -= 1;
        }
        let key = (profile.queue.clone(), profile.key.clone());
        if let Some(open) = self.open_of_key.get_mut(&key) {
            *open -= 1;
        }
    }

    /// Whether as many runs of its queue go as may.
    pub(super) fn is_at_its_limit(&self, run: &Record) -> bool {
        let queue = &run.profile.queue;
        let most = self.limits.get(queue).and_then(|limited| limited.concurrency);
        most.is_some_and(|most| self.open_in.get(queue).is_some_and(|open| *open >= most))
    }

    /// Whether its queue has a rate by which the next start may have to wait until then.
    pub(super) fn is_ahead_of_its_rate(&self, run: &Record, until: Option<Timestamp>) -> bool {
        let rate = self.limits.get(&run.profile.queue).and_then(|limited| limited.rate);
        rate.zip(until).is_some_and(|(rate, until)| {
            let gap = i128::from(rate.period_ms * 1_000 / u64::from(rate.starts) + 1);
            (1..=gap + AHEAD_MICROS).contains(&i128::from(until.as_micros() - self.at.as_micros()))
        })
    }

    /// Whether as many runs of its key go as may.
    pub fn is_key_full(&self, run: &Record) -> bool {
        let Profile { queue, key, .. } = &run.profile;
        let open = self.open_of_key.get(&(queue.clone(), key.clone())).copied().unwrap_or(0);
        !key.is_empty() && open >= self.limits.get(queue).map_or(1, |limited| limited.per_key)
    }

    /// Unfinished runs that share a run's key, queue, type and priority.
    pub fn sharing<'a>(&'a self, run: &'a Record) -> impl Iterator<Item = (u64, &'a Record)> {
        let rank = |run: &'a Record| {
            let Profile { queue, key, kind, .. } = &run.profile;
            (queue, key, kind, &run.profile.conditions().needs, run.priority)
        };
        let all = (!run.profile.key.is_empty()).then(|| self.unfinished());
        let all = all.into_iter().flatten();
        all.filter(move |(_, other)| rank(other) == rank(run) && other.slot != run.slot)
    }
}

/// S21: the newest start makes no span too full that ends with it.
fn s21_starts_are_spread(rate: Rate, starts: &VecDeque<Timestamp>, queue: &str) -> Verdict {
    let Some(newest) = starts.back() else { return Ok(()) };
    for (after, first) in (0_i128..).zip(starts.iter().rev()) {
        let span = i128::from(newest.as_micros() - first.as_micros());
        let most = (span + AHEAD_MICROS) * i128::from(rate.starts);
        hold!(
            "S21",
            after * i128::from(rate.period_ms) * 1_000 <= most,
            "queue {queue} starts {rate}; {} have started within {span} us",
            after + 1
        );
    }
    Ok(())
}
