//! Queries on concurrency keys: how many runs a key may start, and why a run waits for its key.

use alloc::collections::BTreeMap;
use alloc::format;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::id::Slot;
use crate::seeded_bugs::Bug;
use crate::spec::Rate;
use crate::state::index::keys::KeyId;
use crate::state::index::queues::ClassId;
use crate::state::rows::key_rates::{KeyRate, KeyRateId};
use crate::state::rows::limits::{QueueLimits, UNLIMITED};
use crate::state::view::{WaitCode, WaitView};
use crate::state::{State, digest};
use crate::time::Timestamp;

/// A concurrency key that has room for a run, but whose rate or order keeps runs waiting.
pub(crate) struct PacedKey<'a> {
    pub(crate) queue: &'a str,
    pub(crate) key: &'a str,
    /// The rate limit, if it has closed the key.
    pub(crate) rate: Option<Rate>,
    /// The task whose run must start next, if the queue is ordered.
    pub(crate) first: Option<&'a str>,
}

impl State {
    /// How many more attempts with this concurrency key one plan may start.
    pub fn key_capacity(&self, key: KeyId) -> u32 {
        let (Some(limits), free) = (self.limits_of_key(key), free_in_key(self, key)) else {
            return 0;
        };
        let row = self.key_rate_of(key);
        if row.is_some_and(|row| row.closed_until.is_some()) {
            return 0;
        }
        let (at, next_start) = (self.meta.at, row.map_or(self.meta.at, |row| row.next_start));
        // A row that has not been reviewed yet can be open although a new rate would close it.
        let starts =
            limits.key_limiter().map_or(u32::MAX, |it| it.starts_at(next_start, at).max(1));
        // In an ordered queue, `apply` chooses the next run after each start.
        free.min(if limits.ordered { 1 } else { starts })
    }

    pub(crate) fn limits_of_key(&self, key: KeyId) -> Option<&QueueLimits> {
        Some(&self.classes.queues.get(self.classes.keys.get(key)?.queue)?.gate.limits)
    }

    /// The names of a key's queue and of the key.
    pub(crate) fn names_of_key(&self, key: KeyId) -> Option<(&str, &str)> {
        let key = self.classes.keys.get(key)?;
        Some((&self.classes.queues.get(key.queue)?.name, &key.name))
    }

    pub(crate) fn key_rate_id(&self, queue: &str, key: &str) -> KeyRateId {
        let seed = xxh3_64_with_seed(queue.as_bytes(), digest::seed(self.key));
        xxh3_128_with_seed(key.as_bytes(), seed)
    }

    pub(crate) fn key_rate_of(&self, key: KeyId) -> Option<&KeyRate> {
        let rows = self.key_rates.rows();
        let (queue, name) = (!rows.is_empty()).then(|| self.names_of_key(key))??;
        rows.get(&self.key_rate_id(queue, name))
    }

    /// When a key reopens, if its rate limit has closed it.
    pub(crate) fn key_closed_until(&self, key: KeyId) -> Option<Timestamp> {
        self.key_rate_of(key)?.closed_until
    }

    /// The only run of a key that may start next, if its queue is ordered: the oldest run that is
    /// between two attempts, or else the oldest that is due. Upholds S113 (P17.15).
    pub(crate) fn next_in_order(&self, key: KeyId) -> Option<Slot> {
        self.limits_of_key(key).filter(|limits| limits.ordered)?;
        let keys = &self.classes.keys;
        let retry = keys.first_retry(key).filter(|_| !Bug::OrderedKeyFreedInBackoff.is_on());
        let serial = |slot: &Slot| self.records.reference(*slot).serial;
        retry.or_else(|| keys.firsts(key).min_by_key(serial))
    }

    /// Those of the first `scanned` keys with waiting runs that a rate or an order holds back.
    pub(crate) fn paced_keys(&self, scanned: usize) -> impl Iterator<Item = PacedKey<'_>> {
        let keys = self.classes.keys.with_waiters().take(scanned);
        keys.filter(|id| free_in_key(self, *id) > 0).filter_map(|id| {
            let limit = self.limits_of_key(id)?.key_rate;
            let rate = limit.filter(|_| self.key_closed_until(id).is_some());
            let first =
                self.next_in_order(id).and_then(|it| self.id_of(self.records.reference(it)));
            let (queue, key) = self.names_of_key(id)?;
            (rate.is_some() || first.is_some()).then_some(PacedKey { queue, key, rate, first })
        })
    }

    /// How many runs of a key may execute now: the queue's limit, or 1 while a debounced task runs.
    pub fn key_limit(&self, key: KeyId) -> u32 {
        let Some(entry) = self.classes.keys.get(key) else { return 0 };
        if entry.open_debounced > 0 && self.rules().runs_debounced_alone() {
            return 1;
        }
        self.classes.queues.get(entry.queue).map_or(1, |it| it.gate.limits.per_key)
    }

    /// Whether the key is at its limit, so that dispatch skips its queued runs.
    pub fn is_key_full(&self, key: Option<KeyId>) -> bool {
        key.is_some_and(|key| self.key_capacity(key) == 0)
    }

    /// The number of queued runs in each class that a full key, not a lack of workers, blocks.
    pub fn blocked_by_key(&self) -> BTreeMap<ClassId, usize> {
        let keys = &self.classes.keys;
        let full = keys.running().filter(|key| self.is_key_full(Some(*key)));
        let mut blocked = BTreeMap::new();
        for run in
            full.flat_map(|key| keys.queued(key)).filter_map(|slot| self.records.keyed_run(slot))
        {
            *blocked.entry(run.class).or_default() += 1;
        }
        blocked
    }
}

/// How many more attempts the per-key limit allows.
pub(in crate::state) fn free_in_key(state: &State, key: KeyId) -> u32 {
    state.classes.keys.get(key).map_or(0, |it| state.key_limit(key).saturating_sub(it.open))
}

pub(in crate::state) fn wait_for_key(
    state: &State,
    slot: Slot,
    since: Timestamp,
) -> Option<WaitView> {
    let run = state.records.keyed_run(slot)?;
    let (limits, (_, key)) = (state.limits_of_key(run.key)?, state.names_of_key(run.key)?);
    let wait = |message, until| {
        Some(WaitView { code: WaitCode::KeyLimit, message, since, until, position: None })
    };
    let behind = |limit, ahead: Option<Slot>| match ahead
        .and_then(|slot| state.id_of(state.records.reference(slot)))
    {
        Some(task) => wait(format!("{limit}, and task {task} is ahead of this one"), None),
        None => wait(limit, None),
    };
    if free_in_key(state, run.key) > 0 {
        if let Some(next) = state.next_in_order(run.key).filter(|next| *next != slot) {
            return behind(format!("runs of concurrency key {key} start in order"), Some(next));
        } else if let Some(until) = state.key_closed_until(run.key) {
            let rate = limits.key_rate.map(|rate| format!(" of {rate}")).unwrap_or_default();
            let message = format!(
                "concurrency key {key} is at its rate limit{rate}; its next run can start at \
                 {until}"
            );
            return wait(message, Some(until));
        }
    }
    let limit = match limits.per_key {
        1 => format!("concurrency key {key} allows 1 run at a time"),
        _ if state.key_limit(run.key) == 1 => {
            format!("concurrency key {key} starts no run while a debounced task runs")
        }
        UNLIMITED => format!("runs of concurrency key {key} start round-robin with other keys"),
        max => format!("concurrency key {key} allows {max} runs at a time"),
    };
    behind(limit, state.classes.keys.blocker(&run))
}
