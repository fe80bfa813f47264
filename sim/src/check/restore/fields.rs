//! S45, field by field: compares a restored state with the backup and the history rows that it
//! was built from. Views are destructured exhaustively, so a new field needs a rule here.

use std::collections::BTreeMap;

use dtask_core::id::RunNumber;
use dtask_core::limits;
use dtask_core::member::LEVEL_2;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::{AttemptView, RunView, TaskStatus, TaskView};
use dtask_core::state::{AuditAction, QueueView, State};
use dtask_core::time::Timestamp;

use super::{Source, tasks};
use crate::check::{Verdict, hold};
use crate::world::history::HistoryDb;

/// Fails unless each named variable equals the field of `$restored` with the same name.
macro_rules! same {
    ($id:expr, $restored:expr, $($field:ident),+) => {$(
        hold!(
            "S45",
            $restored.$field == *$field,
            "{} is restored with {} {:?} instead of {:?}",
            $id,
            stringify!($field),
            $restored.$field,
            $field
        );
    )+};
}

/// The inputs and the result of one restore.
pub(super) struct Comparison<'a> {
    pub(super) backup: &'a State,
    pub(super) history: &'a HistoryDb,
    pub(super) restored: &'a State,
    /// The restore's warnings to the operator.
    pub(super) warnings: &'a [String],
    /// The attempts that are open according to `history`.
    pub(super) open_rows: Vec<&'a AttemptRow>,
}

impl Comparison<'_> {
    /// Compares an unfinished task, its runs and its open attempts with their newest known version.
    pub(super) fn task(&self, known: &TaskView, source: Source) -> Verdict {
        let Self { backup, restored, .. } = *self;
        // `s45_nothing_known_is_lost` reports a missing task.
        let Some(task) = restored.find(&known.id) else { return Ok(()) };
        let Some(view) = restored.task_view(task) else { return Ok(()) };
        let TaskView {
            id,
            serial,
            name,
            profile,
            payload,
            priority,
            recurrence,
            at,
            status,
            wait,
            last_run,
            runs_count,
            last_success_at,
            last_failure_at,
            consecutive_failures,
            streak_start,
            revision,
            edited_at,
            created_at,
            // The restore itself is a change.
            updated_at: _,
            next_run_at,
            finished_at,
            paused,
            backfill,
            trace,
            progress: _,
        } = known;
        same!(id, view, serial, name, profile, payload, priority, recurrence, at);
        same!(id, view, runs_count, revision, created_at);
        // The database may be newer than the backup, whose feature level cannot store these.
        let is_stored = source == Source::Backup || backup.level() >= LEVEL_2;
        if is_stored {
            same!(id, view, trace, edited_at);
        }

        // The restore advances time and resolves dependencies, which can finish a run that has
        // conditions. It also stops a run that it cannot continue, and then warns.
        let (runs, now) = (restored.run_views(task), Some(restored.at()));
        let has_finished = runs.iter().any(|run| run.finished_at == now)
            || [view.last_success_at, view.last_failure_at].contains(&now)
            || self
                .unfinished_runs(known, last_run.as_ref(), source)
                .filter(|run| runs.iter().all(|it| it.run != run.run))
                .any(|run| self.is_finished_by_restore(*serial, run.run));
        let is_warned = self.warnings.iter().any(|line| line.starts_with(&format!("task {id}:")));
        // A schedule without a next fire time ends if history lacks the rows of its unfinished runs.
        let has_no_work = source == Source::History
            && view.finished_at == now
            && (recurrence.is_some() && next_run_at.is_none() && paused.is_none())
            && self.unfinished_runs(known, last_run.as_ref(), source).next().is_none();
        if is_warned || has_no_work || has_finished && may_have_conditions(known) {
            return Ok(());
        }
        same!(id, view, last_success_at, last_failure_at, consecutive_failures);
        same!(id, view, finished_at, paused);
        if is_stored {
            same!(id, view, streak_start);
        }
        // The status depends on earlier runs, whose rows may be behind the task's or lost in a gap.
        if source == Source::Backup || *runs_count <= 1 {
            let restored = view.status;
            hold!("S45", is_same_phase(restored, *status), "{id} is {restored:?}, not {status:?}");
        }

        // A view hides the fire time of a paused task or cluster.
        let old = backup.find(id).filter(|old| old.serial == task.serial);
        let next_fire = restored.due_time(task, Timestamp::MAX);
        let expected = match source {
            Source::Backup => {
                // History has no column for a backfill's progress.
                same!(id, view, backfill);
                old.and_then(|old| backup.due_time(old, Timestamp::MAX))
            }
            Source::History => next_run_at.filter(|_| recurrence.is_some()).or(next_fire),
        };
        hold!("S45", next_fire == expected, "{id} fires at {next_fire:?}, not at {expected:?}");
        let until = wait.as_ref().and_then(|wait| wait.until).filter(|at| *at > restored.at());
        // A ready run's time is that of its queue's rate limit.
        if until.is_some() && recurrence.is_none() && *status == TaskStatus::Waiting {
            let restored = view.wait.as_ref().and_then(|wait| wait.until);
            hold!("S45", restored == until, "{id} waits until {restored:?}, not {until:?}");
        }

        let may_expire = may_have_conditions(known);
        for known in self.unfinished_runs(known, last_run.as_ref(), source) {
            let run = runs.iter().find(|run| run.run == known.run);
            if run.is_none() && may_expire && self.is_finished_by_restore(*serial, known.run) {
                continue;
            }
            hold!("S45", run.is_some(), "{id} has lost its unfinished run {known:?}");
            run.map_or(Ok(()), |run| same_run(id, &known, run))?;
            let inputs = old.and_then(|old| backup.run_input(old, known.run));
            // An update may have moved the task to a type or queue that the payload is not for.
            if inputs.is_some() && old.is_some_and(|old| backup.revision_of(old) == *revision) {
                let restored = restored.run_input(task, known.run);
                hold!("S45", restored == inputs, "{id} has inputs {restored:?}, not {inputs:?}");
            }
        }
        let attempts = restored.attempt_briefs(task, |_| false);
        let open: Vec<AttemptView> = match (source, old) {
            (Source::Backup, Some(old)) => backup.attempt_briefs(old, |_| false),
            _ => {
                // A row of an earlier attempt stays open if a gap has lost its end.
                let is_running = |it: &AttemptView| {
                    let phase = (it.run, it.attempt, TaskStatus::Running);
                    runs.iter().any(|run| (run.run, run.attempts, run.status) == phase)
                };
                let rows = self.open_rows.iter().filter(|row| row.incarnation == *serial);
                rows.map(|row| &row.view).filter(|it| is_running(it)).cloned().collect()
            }
        };
        for open in open.iter().filter(|open| open.outcome.is_none()) {
            let attempt = attempts.iter().find(|attempt| attempt.token == open.token);
            hold!("S45", attempt.is_some(), "{id} has lost its open attempt {open:?}");
            // A backup from before the upgrade is restored at level 1, which has no such field.
            let ready_at = open.ready_at.filter(|_| restored.level() >= LEVEL_2);
            let open = AttemptView { ready_at, ..open.clone() };
            attempt.map_or(Ok(()), |it| same_attempt(known, &open, it))?;
        }
        Ok(())
    }

    /// Whether the restored history backlog shows that the restore finished this run. The task's
    /// view does not show the end of a backfill run, unless that is its latest run.
    fn is_finished_by_restore(&self, serial: u64, run: RunNumber) -> bool {
        let batch = |after| self.restored.history_batch(after, limits::HISTORY_BATCH_CHANGES_MAX);
        std::iter::successors(batch(self.restored.stored()), |last| batch(last.through))
            .flat_map(|batch| batch.runs)
            .filter(|row| (row.incarnation, row.view.run) == (serial, run))
            .any(|row| row.view.finished_at == Some(self.restored.at()))
    }

    fn unfinished_runs(
        &self,
        task: &TaskView,
        last_run: Option<&RunView>,
        source: Source,
    ) -> impl Iterator<Item = RunView> {
        let runs: Vec<RunView> = match source {
            Source::Backup => {
                self.backup.find(&task.id).map(|it| self.backup.run_views(it)).unwrap_or_default()
            }
            Source::History => {
                let rows = self.history.runs_of(&task.id, task.serial);
                let newer = rows.filter(|row| row.number > self.backup.changes());
                // A task's row is never older than those of its runs, so it comes last and wins.
                newer.map(|row| &row.view).chain(last_run).cloned().collect()
            }
        };
        let newest: BTreeMap<_, _> = runs.into_iter().map(|run| (run.run, run)).collect();
        newest.into_values().filter(|run| !run.status.is_terminal())
    }

    /// S33, S38: an attempt that is still open has the payload and checkpoint of the backup.
    pub(super) fn open_attempts(&self) -> Verdict {
        let inputs = |state: &State, token| {
            let given = state.assignment(state.open_attempt(token)?.target, token)?;
            Some(((given.kind, given.queue), (given.payload, given.saved)))
        };
        for token in self.backup.open_attempts().map(|attempt| attempt.token) {
            if let (Some(old), Some(new)) =
                (inputs(self.backup, token), inputs(self.restored, token))
            {
                hold!(
                    "S45",
                    old.0 != new.0 || old.1 == new.1,
                    "token {token}: {old:?} became {new:?}"
                );
            }
        }
        Ok(())
    }

    /// A task that finished after the backup stays finished, and its id is still deduplicated (S9).
    pub(super) fn finished_tasks(&self, remembers_all_ids: bool) -> Verdict {
        let newer = self.history.newest_tasks().filter(|row| row.number > self.backup.changes());
        for row in newer.filter(|row| row.view.status.is_terminal()) {
            let TaskView { id, serial, status, updated_at, .. } = &row.view;
            let live = self.restored.find(id).map(|task| task.serial.0);
            hold!("S45", live.is_none_or(|live| live > *serial), "finished {id} is restored");
            let is_recent = *updated_at + limits::DEDUP_WINDOW > self.restored.at();
            if remembers_all_ids && is_recent && !row.deleted && live.is_none() {
                let ended = self.restored.finished_task(id);
                let is_known =
                    ended.as_ref().is_some_and(|it| it.serial > *serial || it.status == *status);
                hold!("S9", is_known, "{id} was {status:?}; the restore remembers {ended:?}");
            }
        }
        Ok(())
    }

    /// S8: a restored task is known, or is a step or notification that the restore itself created.
    pub(super) fn no_unknown_tasks(&self, is_known: impl Fn(&str) -> bool) -> Verdict {
        for task in tasks(self.restored).iter().filter(|task| !task.status.is_terminal()) {
            let is_new = task.created_at == self.restored.at();
            // A deleted task stays in memory until its attempts have stopped.
            let row = self.history.incarnation(&task.id, task.serial);
            let is_deleted = row.is_some_and(|row| row.deleted);
            hold!("S8", is_known(&task.id) || is_new || is_deleted, "the restore invents {task:?}");
        }
        Ok(())
    }

    /// Access tokens, queues and settings are those of the backup, with the revocations, pauses
    /// and resumes that the audit log records after it.
    pub(super) fn cluster(&self) -> Verdict {
        let Self { backup, restored, .. } = *self;
        let mut tokens = backup.grants().clone();
        let mut pauses: BTreeMap<&str, &str> =
            backup.paused_queues().map(|(queue, pause)| (queue, &*pause.note)).collect();
        let mut settings_changed = false;
        for entry in self.history.audit_entries_after(backup.changes()) {
            match entry.action {
                AuditAction::RevokeToken => drop(tokens.remove(&entry.target)),
                AuditAction::PauseQueue => drop(pauses.insert(&entry.target, &entry.detail)),
                AuditAction::ResumeQueue => drop(pauses.remove(&*entry.target)),
                verb => settings_changed |= verb == AuditAction::UpdateSettings,
            }
        }
        hold!(
            "S22",
            *restored.grants() == tokens,
            "tokens {:?}, not {tokens:?}",
            restored.grants()
        );
        hold!("S24", restored.level() == backup.level(), "the restore changes the feature level");
        let [old, new] = [backup, restored].map(|state| state.settings().map(|row| &row.values));
        hold!("S45", settings_changed || old == new, "settings {old:?} are restored as {new:?}");

        let queues = backup.queues().into_iter().chain(restored.queues()).map(|queue| queue.name);
        for name in queues.chain(pauses.keys().map(|name| Box::from(*name))) {
            let QueueView {
                concurrency,
                rate,
                per_key,
                // Compared with `pauses` below.
                paused: _,
                // Derived from the tasks, and checked by `State::check_consistency`.
                name: _,
                running: _,
                ready: _,
                waiting_for_key: _,
                blocked_by: _,
                types: _,
                work: _,
            } = &backup.queue(&name);
            let queue = restored.queue(&name);
            same!(name, queue, concurrency, rate, per_key);
            let (note, expected) = (queue.paused.as_ref().map(|it| &*it.note), pauses.get(&*name));
            let fits = if name.is_empty() { note.is_some() } else { note.as_ref() == expected };
            hold!("S45", fits, "queue {name:?} has the pause {note:?}, not {expected:?}");
        }
        Ok(())
    }
}

/// Whether a deadline or a dependency can apply to a run of the task: its own, that of an earlier
/// revision, or that of the workflow of which it is a step.
fn may_have_conditions(task: &TaskView) -> bool {
    !task.profile.is_plain() || task.revision > 1 || task.id.contains('~')
}

/// Waiting and ready are one phase here, because time passes and runs are queued again.
fn is_same_phase(one: TaskStatus, other: TaskStatus) -> bool {
    let is_pending = |status| matches!(status, TaskStatus::Waiting | TaskStatus::Ready);
    one == other || is_pending(one) && is_pending(other)
}

fn same_run(id: &str, known: &RunView, restored: &RunView) -> Verdict {
    let RunView {
        run,
        cause,
        scheduled_for,
        status,
        reason,
        attempts,
        retry_of,
        // These two belong to the latest attempt, which `same_attempt` compares if it is open.
        token: _,
        started_at: _,
        finished_at,
    } = known;
    same!(id, restored, run, cause, scheduled_for, reason, attempts, retry_of, finished_at);
    hold!("S45", is_same_phase(restored.status, *status), "{id} has {restored:?} for {known:?}");
    Ok(())
}

fn same_attempt(task: &TaskView, known: &AttemptView, restored: &AttemptView) -> Verdict {
    let AttemptView {
        token,
        run,
        attempt,
        worker,
        outcome,
        stop_requested,
        scheduled_for,
        ready_at,
        opened_at,
        // An open attempt has no result yet.
        output: _,
        tail: _,
        error: _,
        exit_code: _,
        started_at: _,
        finished_at: _,
    } = known;
    let id = &task.id;
    same!(id, restored, token, run, attempt, outcome, scheduled_for, ready_at, opened_at);
    // A run is restored with its task's newest spec. If that is a workflow, it has no worker.
    if !task.profile.has_steps() {
        same!(id, restored, worker);
    }
    // A deadline may have expired during the restore.
    if *stop_requested || !may_have_conditions(task) {
        same!(id, restored, stop_requested);
    }
    Ok(())
}
