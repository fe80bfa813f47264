//! Promotes runs that wait behind others with the same concurrency key.
//!
//! Runs do not hand over to each other. Instead, each key that a command touched is re-evaluated
//! after the command. A queued run keeps its position while its key is at the per-key limit. It is
//! demoted if it waits for the key's rate or order, because dispatch would have to skip it in every
//! plan, and any number of keys can wait for those.

use alloc::vec::Vec;

use crate::id::Slot;
use crate::state::State;
use crate::state::index::keys::{KeyId, KeyedRun};
use crate::state::index::queues::QueueId;
use crate::state::rows::record::Phase;

/// Whether a run that is being admitted must wait for others with its concurrency key.
pub(in crate::state) fn must_wait_for_key(state: &State, run: &KeyedRun) -> bool {
    !state.classes.keys.is_group_empty(run)
        || state.key_capacity(run.key) == 0
        || state.next_in_order(run.key).is_some()
}

/// Makes a touched, unlinked run wait for its concurrency key.
pub(in crate::state) fn put_behind_key(state: &mut State, run: KeyedRun) {
    state.edit(run.slot).set_phase(Phase::BehindKey);
    state.classes.keys.add_waiter(run);
    if state.limits_of_key(run.key).is_some_and(|limits| limits.ordered) {
        state.classes.keys.touch(run.key);
    }
}

/// Promotes waiting runs of every touched key that has capacity. Upholds S32.
pub(in crate::state) fn promote_touched_keys(state: &mut State) {
    // A demotion touches its key again, and the second visit changes nothing.
    while !state.classes.keys.is_settled() {
        for key in state.classes.keys.take_touched() {
            if state.key_closed_until(key).is_some() {
                demote_key(state, key, None);
            } else if let Some(next) = state.next_in_order(key) {
                demote_key(state, key, Some(next));
                let waits =
                    state.records.require(next).map(|it| it.phase) == Some(Phase::BehindKey);
                if waits && state.key_capacity(key) > 0 {
                    state.records.keyed_run(next).into_iter().for_each(|run| promote(state, run));
                }
            } else if state.key_capacity(key) > 0 {
                promote_key(state, key);
            }
        }
    }
}

/// Takes the runs of a key out of their ready queues, other than `except`.
fn demote_key(state: &mut State, key: KeyId, except: Option<Slot>) {
    let queued = state.classes.keys.queued(key).filter(|slot| Some(*slot) != except);
    for run in oldest_first(state, queued) {
        state.touch_run(run.slot);
        state.edit(run.slot).unlink();
        state.edit(run.slot).conditions_head(|head| head.was_demoted = true);
        put_behind_key(state, run);
    }
}

/// Queues the first waiting run of each class and priority that has none queued.
fn promote_key(state: &mut State, key: KeyId) {
    for run in oldest_first(state, state.classes.keys.promotable(key)) {
        promote(state, run);
    }
}

fn promote(state: &mut State, run: KeyedRun) {
    state.touch_run(run.slot);
    let sequence = state.meta.next_sequence;
    state.meta.next_sequence += 1;
    state.classes.keys.promote(run);
    state.edit(run.slot).enqueue(run.class, sequence);
}

/// Sorts runs in order of creation, because class ids differ between nodes.
fn oldest_first(state: &State, slots: impl Iterator<Item = Slot>) -> Vec<KeyedRun> {
    let mut runs = Vec::from_iter(slots.filter_map(|slot| state.records.keyed_run(slot)));
    runs.sort_unstable_by_key(|run| run.serial);
    runs
}

/// Touches the keys of a queue that may have been full, after its per-key limit was raised, or
/// `all` its keys. Only this operator command can visit more than 1,000 rows.
pub(in crate::state) fn touch_keys(state: &mut State, queue: QueueId, all: bool) {
    let keys = &mut state.classes.keys;
    for key in if all { keys.all_in(queue) } else { keys.running_in(queue) } {
        keys.touch(key);
    }
}
