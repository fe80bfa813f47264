//! Decides what becomes of each durable run: it continues, continues to end, or is held.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::families::{LiveRuns, cancel_orphans, restore_children, restore_ending, take_undos};
use super::hold::hold_run;
use super::later_changes::LaterChanges;
use crate::id::{RecordRef, RunNumber};
use crate::state::restore::identity::{DurableRun, RunIdentity};
use crate::state::restore::links::DependencyLinks;
use crate::state::restore::{RestoreWarning, WarningKind};
use crate::state::rows::durable::Journal;
use crate::state::{JournalAction, State, durable, keys};

/// Decides what becomes of each durable run that has a family or has changed, and reports it.
pub(in crate::state::restore) fn restore_durable_runs(
    state: &mut State,
    journals: &BTreeMap<DurableRun, LaterChanges>,
    links: &DependencyLinks,
    warnings: &mut Vec<RestoreWarning>,
) {
    let slots = state.records.slab().slots().filter(|_| !journals.is_empty());
    let live = LiveRuns::from_iter(slots.filter_map(|slot| {
        state.records.get(slot)?;
        Some((RunIdentity::of(state, slot)?, state.records.reference(slot)))
    }));
    let mut runs = Vec::from_iter(journals);
    // A parent is older than its children, so each is linked before its own turn.
    runs.sort_by_key(|(run, _)| run.incarnation);
    for (key, later) in runs {
        let run = live.get(&key.identity()).copied();
        // An earlier iteration can have finished this run, by cancelling it with its parent.
        let run = run.filter(|run| state.record(*run).is_some_and(|it| !it.is_done()));
        let mut warn = |kind: WarningKind, what| warnings.push(kind.about_task(&key.task_id, what));
        let compensates =
            run.is_some_and(|run| restore_run(state, run, key.run, later, &live, &mut warn));
        let backup = links.journal(key).map_or(&[][..], Journal::undos);
        if let Some(names) = (!compensates).then(|| later.family.unfinished(backup))
            && !names.is_empty()
        {
            warn(
                WarningKind::CompensationsDropped,
                format!(
                    "a restore dropped the compensations {names} of run {}; check whether that \
                 work must be undone",
                    key.run
                ),
            );
        }
        keys::promote_touched_keys(state);
    }
    cancel_orphans(state, warnings);
}

/// Returns whether the run keeps its compensations. It does not if the restore itself cancels
/// it or if it may have finished, because nothing then shows that its work should be undone.
fn restore_run(
    state: &mut State,
    run: RecordRef,
    number: RunNumber,
    later: &LaterChanges,
    live: &LiveRuns,
    warn: &mut impl FnMut(WarningKind, String),
) -> bool {
    let (slot, family) = (run.slot, &later.family);
    // Without a journal, there is nothing to diverge from.
    if let (Some(error), Some(_)) = (later.divergence.clone(), state.records.journal(slot)) {
        state.edit(slot).journal(|journal| journal.head.diverged = error);
    }
    let lost = restore_children(state, slot, family, live);
    let is_stopping = family.ending.is_some() || durable::is_aborting(state, slot);
    // An orphan is cancelled after all runs are restored, unless it is stopping already.
    let is_orphan = durable::is_orphan(state, slot) && !is_stopping;
    // Only a run whose function will be replayed can repeat work, so no other is held.
    let is_held = (later.has_progressed || !lost.is_empty())
        && !(is_stopping || is_orphan || state.records.ending(slot).is_some());
    // A pause does not hold a manual run.
    let is_manual = state.run_view(slot).is_some_and(|run| run.cause.is_manual());
    let compensates = !(later.is_doubtful || is_orphan || is_held && is_manual);
    if !compensates {
        take_undos(state, slot, |_| true);
    } else if is_stopping {
        let lost = restore_ending(state, slot, family, live);
        if !lost.is_empty() {
            warn(
                WarningKind::CompensationsLost,
                format!(
                    "the compensations {lost} of run {number} count as failed because their \
                 outcome was lost; check whether that work must be undone"
                ),
            );
        }
    }
    if is_held {
        let restored = durable::journal_change(state, slot, JournalAction::Restored, None);
        durable::append_change(state, restored);
        let cause = format!("the journal of run {number} changed after the backup");
        let kind =
            WarningKind::JournalChanged { is_paused: !is_manual, has_lost_child: !lost.is_empty() };
        let effects = later.effects(state.records.journal(slot), lost);
        if let Some(what) = hold_run(state, run, is_manual, &format!("{cause}; {effects}")) {
            warn(kind, what);
        }
    }
    compensates
}
