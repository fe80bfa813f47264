//! S45 for durable runs: a restore keeps the journals of the backup, and holds exactly the runs
//! whose journals history shows to have changed since.

use dtask_core::id::RunNumber;
use dtask_core::journal::EntryState;
use dtask_core::state::JournalAction::{Diverged, Suspended};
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
        let changed: Vec<RunNumber> = later.map(|(_, row)| row.run).collect();
        let is_warned = self.is_journal_outdated(id);
        hold!("S45", !is_warned || !changed.is_empty(), "no journal of {id} has changed");
        let Some(task) = restored.find(id) else { return Ok(()) };
        let is_paused = restored.task_brief(task).is_some_and(|it| it.paused.is_some());
        let attempts = restored.attempt_briefs(task, |_| false);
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
