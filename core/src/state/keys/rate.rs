//! The rate limits of concurrency keys (P17.14). Upholds S112: a key's starts stay within the rate,
//! whether or not the key has tasks in between.
//!
//! A start writes the key's row, and closes the key if the rate allows no further start. Only
//! `apply` reopens it, so the leader needs no clock for each key.

use alloc::vec::Vec;

use crate::limits::ROWS_PER_COMMAND_MAX;
use crate::seeded_bugs::Bug;
use crate::state::index::keys::KeyId;
use crate::state::rows::key_rates::{KeyRate, KeyRateId};
use crate::state::rows::limits::AHEAD_MICROS;
use crate::state::{Refusal, State};

/// Counts a start against the rate limit of a touched key.
pub(in crate::state) fn count_key_start(state: &mut State, key: KeyId) {
    let Some(limiter) = state.limits_of_key(key).and_then(|it| it.key_limiter()) else { return };
    let Some((queue, name)) = state.names_of_key(key) else { return };
    let (id, at) = (state.key_rate_id(queue, name), state.meta.at);
    let is_alone = || state.classes.keys.firsts(key).next().is_none();
    let before = state.key_rates.rows().get(&id).map_or(at, |row| row.next_start);
    let next_start = limiter.after_start(before, at);
    let row = KeyRate { queue: queue.into(), key: name.into(), next_start, closed_until: None };
    let is_kept = !(Bug::KeyRateEndsWithTasks.is_on() && is_alone());
    state.put_key_rate(id, row.with(limiter, next_start, at).filter(|_| is_kept));
}

/// Reopens the keys that are due, removes the rows of those that have recovered, and continues
/// a review. The rest stays due for the next entry.
pub(in crate::state) fn wake_key_rates(state: &mut State) {
    let at = state.meta.at;
    for _ in 0..ROWS_PER_COMMAND_MAX {
        let Some((_, id)) = state.key_rates.first_due().filter(|it| it.0 <= at) else { break };
        let row = state.key_rates.rows().get(&id).filter(|row| row.next_start > at);
        replace_key_rate(state, id, row.map(|row| KeyRate { closed_until: None, ..row.clone() }));
    }
    if let Some(first) = state.cluster.review.remove(&()) {
        review_key_rates(state, first);
    }
}

/// Adapts the rows from `first` on to the current limits of their queues, so that no key waits
/// for more than one interval of a new rate. The next entry continues after 1,000 rows.
pub(in crate::state) fn review_key_rates(state: &mut State, first: KeyRateId) {
    let at = state.meta.at;
    let rest = state.key_rates.rows().range(first..).map(|(id, _)| *id);
    let ids = Vec::from_iter(rest.take(ROWS_PER_COMMAND_MAX + 1));
    if let Some(next) = ids.get(ROWS_PER_COMMAND_MAX) {
        state.cluster.review.insert((), *next);
    }
    for id in ids.into_iter().take(ROWS_PER_COMMAND_MAX) {
        let Some(before) = state.key_rates.rows().get(&id) else { continue };
        let after = state.gate_of(&before.queue).limits.key_limiter().and_then(|limiter| {
            // The allowance leaves the rows of queues with unchanged limits as they are.
            let latest = limiter.exhausted(at).plus_micros(AHEAD_MICROS);
            before.clone().with(limiter, before.next_start.min(latest), at)
        });
        if after.as_ref() != Some(before) {
            replace_key_rate(state, id, after);
        }
    }
}

/// Replaces or removes a row, and touches its key if that has tasks.
fn replace_key_rate(state: &mut State, id: KeyRateId, row: Option<KeyRate>) {
    if let Some(before) = state.key_rates.rows().get(&id)
        && let Some(queue) = state.classes.queues.find(&before.queue)
        && let Some(key) = state.classes.keys.find(queue, &before.key)
    {
        state.classes.keys.touch(key);
    }
    state.put_key_rate(id, row);
}

/// Refuses a task that can add a row while there are as many rows as the cluster may have
/// tasks. Dropping a row instead would let its key exceed the rate.
pub(in crate::state) fn check_key_rate_limit(state: &State, profile: u32) -> Result<(), Refusal> {
    let rows = state.key_rates.rows();
    if rows.is_empty() || (rows.len() as u64) < state.quotas().live_tasks_max {
        return Ok(());
    }
    let is_new = |key| {
        state.limits_of_key(key).is_some_and(|limits| limits.key_rate.is_some())
            && state.key_rate_of(key).is_none()
    };
    // The steps of a workflow have keys of their own, and cannot be refused later.
    let interned = state.records.profile(profile);
    let adds = interned.is_some_and(|it| it.profile.has_steps() || it.key.is_some_and(is_new));
    if adds { Err(Refusal::KeyRatesFull) } else { Ok(()) }
}
