//! S45 for each unfinished task. The checks do not predict what a restore makes of doubtful rows.
//! They require that a task is as it was known, unless the restore warns of it or advances it.

use dtask_core::id::{RecordRef, RunNumber};
use dtask_core::limits;
use dtask_core::spec::durable::{EntryKind, EntryState};
use dtask_core::state::JournalAction::{Buffered, Diverged, Ending, Started, Suspended};
use dtask_core::state::view::{RunView, TaskStatus, TaskView, WaitCode};
use dtask_core::state::{JournalChange, State, WarningKind};
use dtask_core::time::Timestamp;

use super::{Restore, Source, same};
use crate::check::{Verdict, hold};

impl Restore<'_> {
    pub(super) fn task(&self, known: &TaskView, source: Source) -> Verdict {
        // `s45_nothing_known_is_lost` reports a missing task.
        let Some(task) = self.restored.find(&known.id) else { return Ok(()) };
        let Some(view) = self.restored.task_view(task) else { return Ok(()) };
        let TaskView { id, name, priority, recurrence, at, created_at, trace, edited_at, .. } =
            known;
        same!(id, view, name, priority, recurrence, at, created_at, trace, edited_at);
        self.journals_are_kept(known, task)?;
        self.dependencies_hold(known, &view)?;
        let is_in_doubt = self.warnings_of(id).any(|it| *it == WarningKind::Paused);
        let is_clear = self.has_all_rows() && (recurrence.is_none() || known.next_run_at.is_some());
        hold!("S45", !is_in_doubt || !is_clear, "{id} is paused, although no row is missing");
        self.compensations_are_dropped_with_their_run(id)?;
        if self.warnings_of(id).next().is_some() {
            return Ok(());
        }
        let ended = self.runs_ended_by_restore(known);
        let mut runs = unfinished_runs(self.lost, known);
        // A recovered node can have entries that are not committed yet.
        runs.retain(|run| source == Source::History || is_unfinished(self.backup, known, *run));
        for run in runs.into_iter().filter(|run| run.0 <= known.runs_count) {
            // Time passes, so a deadline, a dependency or an ending can finish a run.
            let is_kept = is_unfinished(self.restored, known, run)
                || ended.contains(&run) && may_have_conditions(known);
            hold!("S45", is_kept, "{id} has lost its run {run} without a warning");
        }
        self.no_step_repeats(known, task)?;
        let is_advanced = !ended.is_empty() || self.later_journal_rows(known).next().is_some();
        if is_advanced { Ok(()) } else { self.is_unchanged(known, source, task, &view) }
    }

    /// With complete history, only a run that the restore drops or cancels loses its compensations.
    /// The warning about a cancelled child is on its root task.
    fn compensations_are_dropped_with_their_run(&self, id: &str) -> Verdict {
        let ends_run = |kind: &WarningKind| {
            matches!(
                kind,
                WarningKind::RunDropped(_)
                    | WarningKind::RunCancelled(_)
                    | WarningKind::JournalChanged { is_paused: false, .. }
            )
        };
        let is_right = !self.warnings_of(id).any(|it| *it == WarningKind::CompensationsDropped)
            || !self.has_all_rows()
            || id.contains('~')
            || self.warnings_of(id).any(ends_run);
        hold!("S45", is_right, "{id} loses compensations, although its runs continue");
        Ok(())
    }

    fn is_unchanged(
        &self,
        known: &TaskView,
        source: Source,
        task: RecordRef,
        view: &TaskView,
    ) -> Verdict {
        let TaskView {
            id,
            status,
            paused,
            finished_at,
            last_success_at,
            last_failure_at,
            consecutive_failures,
            ..
        } = known;
        same!(
            id,
            view,
            paused,
            finished_at,
            last_success_at,
            last_failure_at,
            consecutive_failures
        );
        let position = &known.progress.position;
        same!(id, view.progress, position);
        // Waiting and ready are one phase here, because runs are queued again.
        let is_running = [status, &view.status].map(|it| *it == TaskStatus::Running);
        hold!("S45", is_running[0] == is_running[1], "{id} is {:?}, not {status:?}", view.status);

        // A view hides the fire time of a paused task or cluster.
        let fire_time = |state: &State| state.due_time(state.find(id)?, Timestamp::MAX);
        let expected = match source {
            Source::Backup => fire_time(self.backup),
            Source::History => known.next_run_at.filter(|_| known.recurrence.is_some()),
        };
        let found = self.restored.due_time(task, Timestamp::MAX);
        hold!(
            "S45",
            expected.is_none() || found == expected,
            "{id} fires at {found:?}, not {expected:?}"
        );

        let timer = |it: &TaskView| {
            let wait = it.wait.as_ref().filter(|_| it.recurrence.is_none())?;
            let is_own = matches!(wait.code, WaitCode::NotDue | WaitCode::Backoff);
            Some((wait.code, wait.until.filter(|until| is_own && *until > self.restored.at())?))
        };
        let (expected, found) = (timer(known), timer(view));
        hold!(
            "S45",
            expected.is_none() || found == expected,
            "{id} waits for {found:?}, not {expected:?}"
        );
        Ok(())
    }

    /// Whether history has every change of the old cluster, so that no row leaves a doubt.
    fn has_all_rows(&self) -> bool {
        let history = self.history;
        history.through() == self.lost.changes()
            && history.gaps().next().is_none()
            && history.swept().is_empty()
    }

    /// The runs of a task that the restore has given their final row.
    fn runs_ended_by_restore(&self, task: &TaskView) -> Vec<RunNumber> {
        let (restored, serial) = (self.restored, task.serial);
        let batch = |after| restored.history_batch(after, limits::HISTORY_BATCH_CHANGES_MAX);
        let is_new = |run: &RunView| {
            let row = self.history.run((&task.id, serial, run.run));
            run.finished_at == Some(restored.at())
                || row.is_some_and(|it| !it.view.status.is_terminal())
        };
        let mut ended = Vec::new();
        for batch in std::iter::successors(batch(restored.stored()), |last| batch(last.through)) {
            let own = batch.runs.iter().filter(|row| row.incarnation == serial).map(|it| &it.view);
            let tasks = batch.tasks.iter().filter(|row| row.view.serial == serial);
            let runs = own.chain(tasks.filter_map(|row| row.view.last_run.as_ref()));
            ended.extend(runs.filter(|it| it.status.is_terminal() && is_new(it)).map(|it| it.run));
        }
        ended
    }

    /// The entries and events that history has added to a task's journals after the backup.
    fn later_journal_rows(&self, task: &TaskView) -> impl Iterator<Item = &JournalChange> {
        let later = self.history.journal().filter(|(number, _)| *number > self.backup.changes());
        later.map(|(_, row)| row).filter(|row| {
            (&row.task_id, row.incarnation) == (&task.id, task.serial)
                && !matches!(row.action, Suspended | Diverged | Started)
        })
    }

    /// For a task without a warning: no run can repeat a step that it recorded after the backup.
    fn no_step_repeats(&self, known: &TaskView, task: RecordRef) -> Verdict {
        let ends = |run| {
            let rows = [self.backup, self.restored].map(|state| state.journal_changes_after(0));
            self.history.journal().chain(rows.into_iter().flatten()).any(|(_, row)| {
                (row.incarnation, row.run) == (known.serial, run)
                    && (row.action == Ending || row.kind == Some(EntryKind::Compensation))
            })
        };
        let attempts = self.restored.attempt_briefs(task, |_| false);
        let is_stopping = |run| attempts.iter().any(|it| it.run == run && it.stop_requested);
        let mut steps = self
            .later_journal_rows(known)
            .filter(|row| row.kind == Some(EntryKind::Step) && row.action != Buffered);
        let repeated = steps.find(|row| {
            is_unfinished(self.restored, known, row.run) && !ends(row.run) && !is_stopping(row.run)
        });
        hold!("S45", repeated.is_none(), "{} repeats {repeated:?} without a warning", known.id);
        Ok(())
    }

    /// A run that continues has every result of its journal in the backup.
    fn journals_are_kept(&self, known: &TaskView, task: RecordRef) -> Verdict {
        let Some(before) = self.backup.find(&known.id).filter(|it| it.serial == task.serial) else {
            return Ok(());
        };
        for run in unfinished_runs(self.restored, known) {
            let [old, new] = [(self.backup, before), (self.restored, task)]
                .map(|(state, task)| state.journal_of(state.live_run(task, run)?));
            let Some((old, new)) = old.zip(new) else { continue };
            // An entry with this prefix only marks the step that is in progress.
            let mut results = old
                .iter()
                .filter(|it| it.state != EntryState::Pending && !it.name.starts_with("#started"));
            let lost = results.find(|it| !new.contains(it));
            hold!("S45", lost.is_none(), "run {run} of {} has lost {lost:?}", known.id);
        }
        Ok(())
    }

    /// S36: a task that waits for an upstream task still does, unless that one has finished.
    fn dependencies_hold(&self, known: &TaskView, restored: &TaskView) -> Verdict {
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
            let missing = WarningKind::UpstreamMissing(id.clone());
            let is_released = matches!(restored.status, TaskStatus::Ready | TaskStatus::Running)
                || self.warnings_of(&known.id).any(|it| *it == missing);
            hold!("S45", !is_awaited || !is_released, "{} no longer waits for {id}", known.id);
        }
        Ok(())
    }

    fn warnings_of(&self, id: &str) -> impl Iterator<Item = &WarningKind> {
        let own = self.warnings.iter().filter(move |it| it.task.as_deref() == Some(id));
        own.map(|it| &it.kind)
    }
}

fn unfinished_runs(state: &State, task: &TaskView) -> Vec<RunNumber> {
    let task = state.find(&task.id).filter(|it| it.serial.0 == task.serial);
    let runs = task.into_iter().flat_map(|task| state.run_views(task));
    runs.filter(|run| !run.status.is_terminal()).map(|run| run.run).collect()
}

fn is_unfinished(state: &State, task: &TaskView, run: RunNumber) -> bool {
    unfinished_runs(state, task).contains(&run)
}

/// Whether a deadline or a dependency can apply to a run of the task: its own, that of an earlier
/// revision, or that of the workflow of which it is a step.
fn may_have_conditions(task: &TaskView) -> bool {
    !task.profile.is_plain() || task.revision > 1 || task.id.contains('~')
}
