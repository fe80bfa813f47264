//! S45 for durable runs: a restore keeps the journals of the backup, and holds exactly the runs
//! whose journals history shows to have changed since.

use dtask_core::id::RunNumber;
use dtask_core::journal::EntryState;
use dtask_core::state::JournalAction::{Buffered, Diverged, Suspended};
use dtask_core::state::view::TaskView;

use super::fields::Comparison;
use crate::check::{Verdict, hold};

impl Comparison<'_> {
    /// Whether the restore says that it has held or cancelled a run because of its journal.
    pub(super) fn is_journal_outdated(&self, id: &str) -> bool {
        self.warnings_of(id).any(|it| it.contains("because the journal of run"))
    }

    pub(super) fn journals(&self, TaskView { id, serial, .. }: &TaskView) -> Verdict {
        let Self { backup, restored, .. } = *self;
        let later = self.history.journal().filter(|(number, row)| {
            *number > backup.changes()
                && (&row.task_id, row.incarnation) == (id, *serial)
                && !matches!(row.action, Suspended | Diverged)
        });
        let task = restored.find(id);
        let attempts =
            task.map(|task| restored.attempt_briefs(task, |_| false)).unwrap_or_default();
        // A run that started as a workflow has no worker, and at most had events before an edit.
        let is_workflow = |run: &RunNumber| {
            attempts.iter().any(|it| it.run == *run && it.outcome.is_none() && it.worker.is_empty())
        };
        let changed = later.filter(|(_, row)| row.action != Buffered || !is_workflow(&row.run));
        let changed: Vec<RunNumber> = changed.map(|(_, row)| row.run).collect();
        let is_warned = self.is_journal_outdated(id);
        hold!("S45", !is_warned || !changed.is_empty(), "no journal of {id} has changed");
        let Some(task) = task else { return Ok(()) };
        let is_paused = restored.task_brief(task).is_some_and(|it| it.paused.is_some());
        for run in restored.run_views(task).iter().filter(|run| !run.status.is_terminal()) {
            let open = attempts.iter().find(|it| it.run == run.run && it.outcome.is_none());
            let is_held = open.map_or(is_paused && is_warned, |open| open.stop_requested);
            hold!("S45", is_held || !changed.contains(&run.run), "{id} repeats steps in {run:?}");
            let [old, new] = [backup, restored].map(|state| {
                let task = state.find(id).filter(|task| task.serial.0 == *serial)?;
                state.journal_of(state.live_run(task, run.run)?)
            });
            // The restore stops a run whose task is no longer durable.
            if open.is_some_and(|open| open.stop_requested) {
                continue;
            }
            // The restore advances time, which can end a wait.
            let is_kept = old.iter().flatten().all(|old| {
                let mut same = new.iter().flatten().filter(|new| new.name == old.name);
                same.any(|new| new == old || old.state == EntryState::Pending)
            });
            hold!("S45", is_kept, "run {} of {id} has the journal {new:?}, not {old:?}", run.run);
        }
        Ok(())
    }
}
