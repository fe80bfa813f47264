//! S45 for the runs of a restored task. They are compared with their rows, and with the old
//! cluster, which still knows what the rows leave out.

use std::collections::BTreeMap;

use dtask_core::id::{RecordRef, RunNumber};
use dtask_core::limits;
use dtask_core::state::OwnPayload;
use dtask_core::state::view::{RunView, TaskStatus, TaskView};

use super::Source;
use super::fields::{Comparison, is_same_phase, may_have_conditions, same};
use crate::check::{Verdict, hold};

impl Comparison<'_> {
    /// Compares each run that is known to be unfinished with that of the restored `task`.
    pub(super) fn runs(&self, known: &TaskView, source: Source, task: RecordRef) -> Verdict {
        let TaskView { id, serial, revision, .. } = known;
        let Self { backup, restored, .. } = *self;
        let old = backup.find(id).filter(|old| old.serial == task.serial);
        let runs = restored.run_views(task);
        for row in self.unfinished_runs(known, source) {
            let run = runs.iter().find(|run| run.run == row.run && !run.status.is_terminal());
            let Some(run) = run else {
                let is_over = self.is_finished_by_restore(*serial, row.run)
                    && (may_have_conditions(known)
                        || self.names_run(id, row.run)
                        || !self.old_cluster_runs(known).contains(&row.run));
                hold!("S45", is_over, "{id} has lost its unfinished run {row:?}");
                continue;
            };
            self.same_run(known, source, &row, run)?;
            let mut inputs = old.and_then(|old| backup.run_input(old, row.run));
            // S22: a recreated run has its task's type and queue, and no payload for other ones.
            if let Some(input) = inputs.as_mut().filter(|_| source == Source::History)
                && let OwnPayload::Given { kind, queue, .. } = &input.payload
                && (kind, queue) != (&known.profile.kind, &known.profile.queue)
            {
                input.payload = OwnPayload::Unrecorded;
            }
            // An update may have moved the task to a type or queue that the payload is not for.
            if inputs.is_some() && old.is_some_and(|old| backup.revision_of(old) == *revision) {
                let restored = restored.run_input(task, row.run);
                hold!("S45", restored == inputs, "{id} has inputs {restored:?}, not {inputs:?}");
            }
        }
        Ok(())
    }

    /// A run that the old cluster has not finished is restored, or the restore says that it may be
    /// lost. It must then pause the task, unless nothing is left of it.
    pub(super) fn no_run_is_lost(&self, known: &TaskView, task: RecordRef) -> Verdict {
        let TaskView { id, serial, .. } = known;
        let has_ended = self.restored.task_brief(task).is_some_and(|it| it.status.is_terminal());
        let is_reported = self.is_held(id) || has_ended && self.is_warned(id);
        for run in self.old_cluster_runs(known) {
            let is_kept = self.restored.live_run(task, run).is_some()
                || self.is_finished_by_restore(*serial, run);
            hold!("S45", is_kept || is_reported, "{id} has lost its run {run} without a pause");
        }
        Ok(())
    }

    /// The runs of this version of a task that are still unfinished in the old cluster.
    fn old_cluster_runs(&self, known: &TaskView) -> Vec<RunNumber> {
        let task = self.lost.find(&known.id).filter(|task| task.serial.0 == known.serial);
        let runs = task.into_iter().flat_map(|task| self.lost.run_views(task));
        let unfinished = runs.filter(|run| !run.status.is_terminal()).map(|run| run.run);
        unfinished.filter(|run| run.0 <= known.runs_count).collect()
    }

    /// The restored row of a run, if the restore has finished that run. The task's view does not
    /// show the end of an earlier run.
    pub(super) fn end_by_restore(&self, serial: u64, run: RunNumber) -> Option<RunView> {
        let batch = |after| self.restored.history_batch(after, limits::HISTORY_BATCH_CHANGES_MAX);
        std::iter::successors(batch(self.restored.stored()), |last| batch(last.through))
            .flat_map(|batch| batch.runs)
            .find(|row| (row.incarnation, row.view.run) == (serial, run))
            .map(|row| row.view)
            .filter(|run| run.status.is_terminal())
    }

    fn is_finished_by_restore(&self, serial: u64, run: RunNumber) -> bool {
        self.end_by_restore(serial, run).is_some()
    }

    /// The newest version of each run that the backup or its row shows as unfinished.
    pub(super) fn unfinished_runs(
        &self,
        task: &TaskView,
        source: Source,
    ) -> impl Iterator<Item = RunView> {
        let old = self.backup.find(&task.id).filter(|old| old.serial.0 == task.serial);
        let mut runs = old.map(|it| self.backup.run_views(it)).unwrap_or_default();
        if source == Source::History {
            // A one-off task's first run gets its row only when the task is rerun.
            runs.retain(|run| task.recurrence.is_some() || run.run.0 > 1);
            let rows = self.history.runs_of(&task.id, task.serial);
            let newer = rows.filter(|row| row.number > self.backup.changes());
            // A task's row is never older than those of its runs, so it comes last and wins.
            runs.extend(newer.map(|row| &row.view).chain(&task.last_run).cloned());
        }
        let newest: BTreeMap<_, _> = runs.into_iter().map(|run| (run.run, run)).collect();
        newest.into_values().filter(|run| !run.status.is_terminal())
    }

    fn same_run(&self, task: &TaskView, source: Source, row: &RunView, run: &RunView) -> Verdict {
        let RunView {
            run: number,
            cause,
            scheduled_for,
            moved_from,
            status,
            reason,
            attempts,
            retry_of,
            // These two belong to the latest attempt, which `same_attempt` compares if it is open.
            token: _,
            started_at: _,
            finished_at,
        } = row;
        let id = &task.id;
        // An attempt's row can be newer than its run's.
        let rows = self.attempts.get(&(task.serial, *number)).filter(|_| source == Source::History);
        let newest = rows.into_iter().flatten().max_by_key(|(attempt, _)| *attempt);
        let (attempts, status) = match newest {
            Some((newest, None)) if newest > attempts => (newest, TaskStatus::Running),
            Some((newest, Some(_)))
                if newest > attempts || newest == attempts && *status == TaskStatus::Running =>
            {
                let is_held = self.is_held(id);
                hold!("S45", is_held, "run {number} of {id} may have finished, but is not paused");
                (newest, TaskStatus::Waiting)
            }
            _ => (attempts, *status),
        };
        let moved_from = &moved_from.filter(|_| self.backup.level() >= dtask_core::member::LEVEL_4);
        same!(id, run, cause, scheduled_for, moved_from, reason, attempts, retry_of, finished_at);
        // The task's row shows that no attempt is open any more.
        let has_ended = status == TaskStatus::Running && task.status != TaskStatus::Running;
        let fits = match has_ended {
            true => run.status != TaskStatus::Running && self.is_held(id),
            false => is_same_phase(run.status, status),
        };
        hold!("S45", fits, "{id} has {run:?} for {row:?}");
        Ok(())
    }
}
