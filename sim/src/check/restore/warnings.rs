//! S45 for a restore's warnings. The other checks excuse a loss that was reported, so these check
//! that the restore warns, pauses and drops only with a reason, and reports what the docs promise.

use dtask_core::id::{RecordRef, RunNumber};
use dtask_core::state::AuditAction::{
    self, Backfill, CreateToken, DeleteCalendar, LimitQueue, SetCalendar, UpdateSettings,
};
use dtask_core::state::view::{RunCause, RunView, TaskStatus, TaskView, WaitCode};
use dtask_core::state::{State, WarningKind};
use dtask_core::time::Timestamp;

use super::Source;
use super::fields::Comparison;
use crate::check::{Verdict, hold};

impl Comparison<'_> {
    /// Each audited action that a restore cannot repeat gets a warning.
    pub(super) fn lost_actions(&self) -> Verdict {
        let lost = self.history.audit_entries_after(self.backup.changes()).filter(|it| {
            [CreateToken, LimitQueue, UpdateSettings, SetCalendar, DeleteCalendar]
                .contains(&it.action)
                || it.action == AuditAction::ResumeCluster && !it.detail.is_empty()
        });
        let lost = Vec::from_iter(lost.map(|it| it.action));
        let warned = self.warnings.iter().filter(|it| it.kind == WarningKind::ActionLost);
        hold!(
            "S45",
            warned.count() == lost.len(),
            "{lost:?} cause the warnings {:?}",
            self.warnings
        );
        let retention = |state: &State| state.settings()?.retention();
        let expected = retention(self.backup).filter(|_| !lost.contains(&UpdateSettings));
        hold!("S45", retention(self.restored) == expected, "the retention is not {expected:?}");
        Ok(())
    }

    /// Checks the warnings about a task that was rebuilt from its row `known`.
    pub(super) fn warnings_have_reasons(&self, known: &TaskView, task: RecordRef) -> Verdict {
        let TaskView { id, serial, recurrence, .. } = known;
        let old = self.backup.find(id).filter(|old| old.serial == task.serial);
        let before = old.map(|old| self.backup.run_views(old)).unwrap_or_default();
        let runs = Vec::from_iter(self.unfinished_runs(known, Source::History));
        let warnings = Vec::from_iter(self.warnings_of(id));
        let says = |kind| warnings.contains(&&kind);
        let agree = self.rows_agree(known, &runs, &before);

        let is_clear = agree && known.next_run_at.is_some();
        hold!(
            "S45",
            !is_clear || !self.warns_of_pause(id),
            "the rows of {id} agree, but {warnings:?}; the backup has {before:?} through change {}, \
             and history has {:?}",
            self.backup.changes(),
            Vec::from_iter(self.history.runs_of(id, *serial))
        );
        for run in &runs {
            let is_manual = matches!(run.cause, RunCause::Trigger | RunCause::Retry);
            let lacks_payload = is_manual && !before.iter().any(|it| it.run == run.run);
            let may_drop = lacks_payload || !agree || known.revision > 1;
            let is_dropped = says(WarningKind::RunDropped(run.run));
            hold!("S45", may_drop || !is_dropped, "{id} has {run:?}, but {warnings:?}");
        }
        let Some(recurrence) = recurrence else { return Ok(()) };
        let mut entries = self.history.audit_entries_after(self.backup.changes());
        let must = entries.any(|it| it.action == Backfill && it.target == *id)
            || old.and_then(|old| self.backup.task_brief(old)?.backfill).is_some();
        let may = must || !agree || runs.iter().any(|run| run.cause == RunCause::Backfill);
        let is_right = if says(WarningKind::BackfillInDoubt) { may } else { !must };
        hold!("S45", is_right, "{id} had a backfill: {must}, but {warnings:?}");
        let is_edited = known.revision != old.map_or(1, |old| self.backup.revision_of(old));
        let may_miscount = is_edited && recurrence.details.max_runs.is_some();
        // The restore may have evicted a schedule that had finished in the backup.
        let was_over = old.and_then(|old| self.backup.task_brief(old)?.finished_at).is_some();
        hold!(
            "S45",
            was_over || says(WarningKind::MaxRunsInDoubt) == may_miscount,
            "{id} has the warnings {warnings:?}"
        );

        // The row of a paused schedule has no fire time, so the restore computes one.
        let Some(pause) = known.paused.as_ref().filter(|_| known.next_run_at.is_none()) else {
            return Ok(());
        };
        let next = self.restored.due_time(task, Timestamp::MAX);
        let lost = self.lost.find(id).filter(|it| it.serial.0 == *serial);
        let lost = lost.filter(|it| self.lost.revision_of(*it) == known.revision);
        let is_fixed = !recurrence.needs_phase()
            && !recurrence.details.from_finish
            && recurrence.details.max_runs.is_none();
        let latest = lost.and_then(|it| self.lost.due_time(it, Timestamp::MAX));
        let latest = latest.filter(|at| is_fixed && *at > pause.since);
        let fits = next
            .map_or(latest.is_none(), |at| at > pause.since && latest.is_none_or(|it| at <= it));
        // A row's position keeps a fire time that was already overdue at the pause.
        let is_kept = next.is_some() && next == known.progress.position.next();
        hold!(
            "S45",
            fits || is_kept,
            "{id} fires at {next:?} after {pause:?}; the old cluster has {latest:?}"
        );
        Ok(())
    }

    /// Whether history has a row for every run of a task, and the rows of the task, its
    /// `unfinished` runs and their attempts show one moment. `before` has the runs in the backup.
    fn rows_agree(&self, task: &TaskView, unfinished: &[RunView], before: &[RunView]) -> bool {
        let row = |run| self.history.run((&task.id, task.serial, run));
        let is_current = |run: &RunView| {
            let attempts = self.attempts.get(&(task.serial, run.run)).into_iter().flatten();
            let newest = attempts.map(|(number, outcome)| (*number, outcome.is_none())).max();
            newest.unwrap_or_default() == (run.attempts, run.status == TaskStatus::Running)
                && row(run.run).is_some_and(|row| row.view == *run)
        };
        let is_known = |run| {
            row(RunNumber(run)).is_some_and(|it| {
                it.view.status.is_terminal()
                    || it.number > self.backup.changes()
                    || before.contains(&it.view)
            })
        };
        let status = unfinished.iter().map(|run| run.status).max().unwrap_or(TaskStatus::Waiting);
        (task.recurrence.is_none() && task.runs_count == 1)
            || status == task.status
                && (1..=task.runs_count).all(is_known)
                && unfinished.iter().all(is_current)
    }

    /// S36: a task that waits for an upstream task still does, unless that one has finished.
    pub(super) fn dependencies_hold(&self, known: &TaskView, restored: &TaskView) -> Verdict {
        let waits = known.wait.as_ref().is_some_and(|wait| wait.code == WaitCode::Dependency);
        for id in known.profile.conditions().after.iter().filter(|_| waits && known.runs_count == 1)
        {
            let Some(upstream) = self.restored.find(id) else { continue };
            let attempts = self.restored.attempt_briefs(upstream, |_| false);
            let is_stopping = attempts.iter().any(|it| it.stop_requested);
            let is_awaited = !is_stopping
                && self.restored.task_brief(upstream).is_some_and(|it| {
                    it.serial < known.serial
                        && it.recurrence.is_none()
                        && it.runs_count == 1
                        && !it.status.is_terminal()
                });
            let is_released = matches!(restored.status, TaskStatus::Ready | TaskStatus::Running)
                || self.warns(&known.id, &WarningKind::UpstreamMissing(id.clone()));
            hold!("S45", !is_awaited || !is_released, "{} no longer waits for {id}", known.id);
        }
        Ok(())
    }
}
