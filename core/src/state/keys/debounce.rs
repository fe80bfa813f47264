//! Debounce: of a burst of one-off tasks with the same concurrency key, only one runs.
//!
//! Tasks are debounced only against tasks with the same policy, so one client's policy cannot drop
//! another's task. From level 5, they must also have the same program (`spec/work.rs`). A burst has
//! at most one candidate, so a command touches at most one other task. A task stops being a
//! candidate once it has started, was edited or triggered, or has reached its maximum delay. The
//! next task then starts a new burst.
//!
//! From level 3, no task runs after a newer one either: a debounced task runs alone in its key, and
//! its start replaces the older tasks that still wait.

use alloc::vec::Vec;
use core::ops::RangeInclusive;
use core::time::Duration;

use crate::id::{RecordRef, Slot};
use crate::seeded_bugs::Bug;
use crate::spec::{Debounce, work};
use crate::state::State;
use crate::state::changes::Changes;
use crate::state::index::keys::KeyedRun;
use crate::state::rows::record::Phase;
use crate::state::tables::Records;
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

impl State {
    /// Whether no other run of a run's concurrency key can start while this one is running.
    pub fn runs_alone(&self, run: RecordRef) -> bool {
        self.rules().runs_debounced_alone() && self.records.debounce_of(run.slot).is_some()
    }
}

/// Debounces a new, unlinked task against the waiting task with the same key. Returns the
/// latest time at which the new task is due, or `None` if it must be skipped.
pub(in crate::state) fn apply_debounce(
    state: &mut State,
    slot: Slot,
    changes: &mut Changes,
) -> Option<Timestamp> {
    let Some((key, debounce)) = state.records.debounce_of(slot) else {
        return Some(Timestamp::MAX);
    };
    index_debounced(state, slot);
    let (own, overlap) = (state.records.keyed_run(slot)?, debounce.overlap());
    let waiting = (state.classes.keys.newest(key, overlap, merged_programs(state, own)))
        .find(|it| is_debounce_candidate(state, *it));
    if let Some(waiting) = waiting.map(|it| it.slot) {
        if debounce == Debounce::BufferOne {
            return None;
        }
        let since = state.records.burst_start(waiting);
        replace_task(state, waiting, changes);
        state.edit(slot).extras(|extras| extras.burst_start = Some(since));
    }
    state.classes.keys.set_newest(own, overlap);
    Some(state.records.debounce_deadline(slot, debounce))
}

/// The hashes of the programs that a debounced task is merged with. Upholds S140.
fn merged_programs(state: &State, task: KeyedRun) -> RangeInclusive<u64> {
    let is_exact = state.rules().merges_only_same_work() && !Bug::DebounceMergesOtherWork.is_on();
    match state.classes.keys.debounced_program(task).filter(|_| is_exact) {
        Some(program) => program..=program,
        None => 0..=u64::MAX,
    }
}

/// Skips the older tasks of the burst of a task that is about to start. Upholds S49:
/// a retry, or a task that was overtaken in its queue, would overwrite the newer task's effect.
///
/// Several are skipped at once only if tasks that reached `postpone_max` have piled up, and a
/// newer one overtakes them with another priority or other labels.
pub(in crate::state) fn replace_older_tasks(state: &mut State, slot: Slot, changes: &mut Changes) {
    if state.classes.keys.debounced_len() < 2 || !state.rules().replaces_older_debounced() {
        return;
    }
    let policy = |slot| state.records.debounce_of(slot).map(|(_, debounce)| debounce.overlap());
    let Some(own) = state.records.keyed_run(slot).filter(|run| run.is_debounced) else { return };
    let is_outdated = |older: &Slot| {
        state.records.require(*older).is_some_and(|task| match (task.phase, task.attempts) {
            (Phase::Running, _) => false,
            (_, 0) => !state.records.is_exempt(*older),
            (_, _) => !Bug::DebouncedRetrySurvives.is_on(),
        })
    };
    let programs = merged_programs(state, own);
    let older = state.classes.keys.debounced_before(own);
    let older = older.filter(|(it, its)| programs.contains(its) && policy(*it) == policy(slot));
    for older in older.map(|(older, _)| older).filter(is_outdated).collect::<Vec<_>>() {
        replace_task(state, older, changes);
    }
}

fn replace_task(state: &mut State, slot: Slot, changes: &mut Changes) {
    state.edit(slot).touch();
    state.edit(slot).unlink();
    state.finish(slot, TaskStatus::Skipped, changes);
}

/// Adds a task to the index of unfinished debounced tasks, if it is one.
pub(in crate::state) fn index_debounced(state: &mut State, slot: Slot) {
    let is_unfinished = state.records.require(slot).is_some_and(|task| !task.is_done());
    if let Some(run) = state.records.keyed_run(slot).filter(|run| run.is_debounced && is_unfinished)
        && state.classes.keys.debounced_program(run).is_none()
        && let Some(own) = state.records.profile_at(slot)
    {
        let program = work::program_hash(&own.profile.kind, state.records.payload_of(slot));
        state.classes.keys.add_debounced(run, program);
    }
}

pub(in crate::state) fn unindex_debounced(state: &mut State, slot: Slot) {
    if state.classes.keys.debounced_len() > 0
        && let Some(run) = state.records.keyed_run(slot)
    {
        state.classes.keys.remove_debounced(run);
    }
}

/// Whether a new task would be debounced against this one.
fn is_debounce_candidate(state: &State, task: RecordRef) -> bool {
    let slot = task.slot;
    let (Some(record), Some((_, debounce))) = (state.record(task), state.records.debounce_of(slot))
    else {
        return false;
    };
    let waits = record.attempts == 0 && !record.is_done();
    waits
        && !state.records.is_exempt(slot)
        && state.records.debounce_deadline(slot, debounce) > state.meta.at
}

/// Exempts a triggered task from being replaced by a later one.
pub(in crate::state) fn exempt_from_debounce(state: &mut State, slot: Slot) {
    if state.records.debounce_of(slot).is_some() {
        state.edit(slot).extras(|extras| extras.debounce_exempt = true);
        index_debounced(state, slot);
    }
}

/// Adds a task from a snapshot to the indexes of its key.
pub(in crate::state) fn index_debounce_candidate(state: &mut State, slot: Slot) {
    index_debounced(state, slot);
    let task = state.records.reference(slot);
    if let Some((_, debounce)) = state.records.debounce_of(slot)
        && is_debounce_candidate(state, task)
        && let Some(run) = state.records.keyed_run(slot)
    {
        state.classes.keys.set_newest(run, debounce.overlap());
    }
}

/// For the consistency check: whether a debounced task is in the indexes of its key.
pub(in crate::state) fn is_debounce_indexed(state: &State, slot: Slot) -> bool {
    let task = state.records.reference(slot);
    let Some(((key, debounce), run)) =
        state.records.debounce_of(slot).zip(state.records.keyed_run(slot))
    else {
        return true;
    };
    let keys = &state.classes.keys;
    let program = keys.debounced_program(run);
    let is_newest =
        program.is_some_and(|it| keys.newest(key, debounce.overlap(), it..=it).eq([task]));
    program.is_some() == state.record(task).is_some_and(|it| !it.is_done())
        && (is_newest || !is_debounce_candidate(state, task))
}

impl Records {
    /// A client that edits or triggers a task wants that specific task to start.
    fn is_exempt(&self, slot: Slot) -> bool {
        self.extras(slot).is_some_and(|own| own.debounce_exempt || own.edits > 0)
    }

    /// The latest time at which a task is due, however many tasks follow it (P6.5).
    fn debounce_deadline(&self, slot: Slot, debounce: Debounce) -> Timestamp {
        match debounce.postpone_max_ms() {
            Some(max_ms) => self.burst_start(slot) + Duration::from_millis(max_ms),
            None => Timestamp::MAX,
        }
    }

    /// When the first task of this task's burst was submitted.
    fn burst_start(&self, slot: Slot) -> Timestamp {
        let since = self.extras(slot).and_then(|own| own.burst_start);
        since.or_else(|| Some(self.require(slot)?.created_at)).unwrap_or_default()
    }
}
