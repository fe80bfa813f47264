//! S45 for durable runs: a restore keeps the journals of the backup, and holds exactly the runs
//! whose journals history shows to have changed since. The outcomes of the backup's children and the
//! progress of an ending are taken from history instead.

use std::collections::BTreeSet;

use dtask_core::id::RunNumber;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry};
use dtask_core::spec::role::{self, Role};
use dtask_core::state::JournalAction::{Buffered, Diverged, Ending, Started, Suspended, Waiting};
use dtask_core::state::WarningKind::{CompensationsLost, JournalChanged};
use dtask_core::state::view::{TaskView, WaitCode};
use dtask_core::state::{JournalChange, State};

use super::fields::Comparison;
use super::tasks;
use crate::check::{Verdict, hold};
use crate::world::history::HistoryDb;

fn journal_of(state: &State, task: &TaskView, run: RunNumber) -> Option<Vec<JournalEntry>> {
    let task = state.find(&task.id).filter(|it| it.serial.0 == task.serial)?;
    state.journal_of(state.live_run(task, run)?)
}

/// Whether a row belongs to the ending of its run.
fn ends(row: &JournalChange) -> bool {
    row.kind == Some(EntryKind::Compensation) || row.action == Ending
}

/// Whether a row settles a child or a race that is pending in `journal`.
fn settles_child(row: &JournalChange, journal: &[JournalEntry]) -> bool {
    let scope = row.name.rsplit_once('/').map(|(scope, _)| scope);
    row.action != Buffered
        && journal.iter().filter(|it| it.state == EntryState::Pending).any(|it| match it.kind {
            EntryKind::Child => it.name == row.name,
            EntryKind::First => it.name == row.name || scope == Some(&it.name),
            _ => false,
        })
}

/// S45: no compensation starts in both the old and the restored cluster.
pub(super) fn s45_compensations_run_once(history: &HistoryDb) -> Verdict {
    let mut started = BTreeSet::new();
    for (_, row) in history.journal() {
        let starts = (row.kind, row.action) == (Some(EntryKind::Compensation), Waiting);
        let is_first =
            !starts || started.insert((&row.task_id, row.incarnation, row.run, &row.name));
        hold!("S45", is_first, "the restored cluster repeats {row:?}");
    }
    Ok(())
}

impl Comparison<'_> {
    /// Whether the restore says that it has held or cancelled a run because of its journal.
    pub(super) fn is_journal_outdated(&self, id: &str) -> bool {
        self.warnings_of(id).any(|it| matches!(it, JournalChanged { .. }))
    }

    /// The changes to a task's journals after the backup.
    fn later_rows(&self, task: &TaskView) -> impl Iterator<Item = &JournalChange> {
        let later = self.history.journal().filter(|(number, _)| *number > self.backup.changes());
        later.map(|(_, row)| row).filter(|row| {
            (&row.task_id, row.incarnation) == (&task.id, task.serial)
                && !matches!(row.action, Suspended | Diverged | Started)
        })
    }

    /// Whether the restore may have moved a task on because of its children, its ending or its parent.
    pub(super) fn has_family_changed(&self, task: &TaskView) -> bool {
        let is_about_child =
            |kind| matches!(kind, Some(EntryKind::Child | EntryKind::First | EntryKind::Undo));
        self.later_rows(task)
            .any(|row| ends(row) || is_about_child(row.kind) || row.name.contains("#released"))
    }

    /// Whether a run has failed or was cancelled, before or by the restore, and is still ending.
    fn is_unwinding(&self, task: &TaskView, run: RunNumber) -> bool {
        let unstored = [self.backup, self.restored].map(|state| state.journal_changes_after(0));
        self.history.journal().chain(unstored.into_iter().flatten()).any(|(_, row)| {
            (row.incarnation, row.run) == (task.serial, run)
                && ends(row)
                && row.value != "succeeded"
        })
    }

    /// S45: an unfinished child is stopping, or a restored run waits for it.
    pub(super) fn no_orphans(&self) -> Verdict {
        let (restored, mut awaited) = (self.restored, BTreeSet::new());
        restored.walk_tasks(0, 1 << 24, |task| {
            let runs = restored.run_views(task).into_iter();
            let journals =
                runs.filter_map(|run| restored.journal_of(restored.live_run(task, run.run)?));
            let pending = journals.flatten().filter(|it| it.state == EntryState::Pending);
            let root = role::root_of(restored.id_of(task).unwrap_or_default());
            awaited.extend(pending.map(|it| format!("{root}~{}", it.name)));
            true
        });
        // A deleted parent whose id another task has taken cannot be read.
        let hidden = restored.durable_runs().filter(|run| {
            restored.find(&run.task_id).is_none_or(|it| it.serial.0 != run.incarnation)
        });
        let hidden = Vec::from_iter(hidden.map(|run| run.task_id));
        for task in tasks(restored)
            .iter()
            .filter(|it| Role::of(&it.id) == Role::Child && !it.status.is_terminal())
        {
            let attempts = restored.find(&task.id).map(|it| restored.attempt_briefs(it, |_| false));
            // A gap in history can hide the rows of an ending that began before the backup.
            let old = self.backup.find(&task.id).and_then(|it| self.backup.task_brief(it));
            let old_wait = old.and_then(|it| it.wait).map(|it| it.code);
            let is_stopping = attempts.iter().flatten().any(|it| it.stop_requested)
                || old_wait == Some(WaitCode::Compensating)
                || self.is_unwinding(task, RunNumber(1));
            let is_awaited = awaited.contains(&*task.name)
                || hidden.iter().any(|id| role::root_of(id) == role::root_of(&task.id));
            hold!("S45", is_stopping || is_awaited, "no run waits for {task:?}");
        }
        Ok(())
    }

    pub(super) fn journals(&self, known: &TaskView) -> Verdict {
        let (backup, restored, id) = (self.backup, self.restored, &known.id);
        let old = |run| journal_of(backup, known, run).unwrap_or_default();
        let later =
            self.later_rows(known).filter(|row| !ends(row) && !settles_child(row, &old(row.run)));
        let task = restored.find(id);
        let attempts =
            task.map(|task| restored.attempt_briefs(task, |_| false)).unwrap_or_default();
        // A run that started as a workflow has no worker, and at most had events before an edit.
        let is_workflow = |run: &RunNumber| {
            attempts.iter().any(|it| it.run == *run && it.outcome.is_none() && it.worker.is_empty())
        };
        let changed = later.filter(|row| row.action != Buffered || !is_workflow(&row.run));
        let changed: Vec<RunNumber> = changed.map(|row| row.run).collect();
        let is_warned = self.is_journal_outdated(id);
        let has_lost_child = self.warnings_of(id).any(|it| {
            matches!(it, CompensationsLost | JournalChanged { has_lost_child: true, .. })
        });
        hold!(
            "S45",
            !is_warned || !changed.is_empty() || has_lost_child,
            "no journal of {id} has changed"
        );
        let Some(task) = task else { return Ok(()) };
        let is_paused = restored.task_brief(task).is_some_and(|it| it.paused.is_some());
        for run in restored.run_views(task).iter().filter(|run| !run.status.is_terminal()) {
            let open = attempts.iter().find(|it| it.run == run.run && it.outcome.is_none());
            let is_held = open.map_or(is_paused && is_warned, |open| open.stop_requested);
            // The function of a run that has failed or was cancelled never runs again.
            let is_unwinding = self.is_unwinding(known, run.run);
            let is_held = is_held || is_unwinding && open.is_none();
            hold!(
                "S45",
                is_held || !changed.contains(&run.run),
                "{id} repeats {:?} in {run:?}",
                Vec::from_iter(self.later_rows(known))
            );
            let [old, new] = [backup, restored].map(|state| journal_of(state, known, run.run));
            // The restore stops a run whose task is no longer durable.
            if open.is_some_and(|open| open.stop_requested) {
                continue;
            }
            // The restore advances time, which can end a wait.
            let is_kept = old.iter().flatten().all(|old| {
                let mut same = new.iter().flatten().filter(|new| new.name == old.name);
                let mut rows = self.later_rows(known).filter(|row| {
                    row.action != Buffered && (row.run, &row.name) == (run.run, &old.name)
                });
                match (old.state, old.kind, rows.next()) {
                    (EntryState::Pending, EntryKind::Child, Some(row)) => same
                        .any(|new| Some(new.state) == row.action.state() && new.value == row.value),
                    // An ending drops the started step and the waits, as no replay follows it.
                    _ if is_unwinding && old.name.starts_with("#started") => true,
                    (EntryState::Pending, ..) => same.next().is_some() || is_unwinding,
                    _ => same.any(|new| new == old),
                }
            });
            hold!("S45", is_kept, "run {} of {id} has the journal {new:?}, not {old:?}", run.run);
        }
        Ok(())
    }
}
