//! S45, field by field: compares a restored state with the backup and the history rows that it
//! was built from. Views are destructured exhaustively, so a new field needs a rule here.

use std::collections::BTreeMap;

use dtask_core::id::RunNumber;
use dtask_core::limits;
use dtask_core::member::{LEVEL_2, LEVEL_3};
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::WaitCode::{Backoff, Children, Event, KeyLimit, NotDue, Sleep};
use dtask_core::state::view::{AttemptView, TaskStatus, TaskView};
use dtask_core::state::{AuditAction, QueueView, RestoreWarning, State, WarningKind};
use dtask_core::time::Timestamp;

use super::{KnownAttempt, Source, tasks};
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
pub(super) use same;

/// The inputs and the result of one restore.
pub(super) struct Comparison<'a> {
    pub(super) backup: &'a State,
    /// The newest committed state of the old cluster, which the restore does not see.
    pub(super) lost: &'a State,
    pub(super) history: &'a HistoryDb,
    pub(super) restored: &'a State,
    /// The restore's warnings to the operator.
    pub(super) warnings: &'a [RestoreWarning],
    /// The attempts in `history`, by task serial and run.
    pub(super) attempts: &'a BTreeMap<(u64, RunNumber), Vec<KnownAttempt>>,
    /// The attempts that are open according to `history`.
    pub(super) open_rows: Vec<&'a AttemptRow>,
}

impl Comparison<'_> {
    /// Whether the restore changes the status or the wait of another task with this one's key.
    fn changes_key_peers(&self, task: &TaskView) -> bool {
        let own = (&task.profile.queue, &task.profile.key);
        let is_peer =
            |it: &TaskView| it.id != task.id && (&it.profile.queue, &it.profile.key) == own;
        let peers = |state| {
            let place = |it: TaskView| (it.serial, (it.status, it.wait.map(|wait| wait.code)));
            BTreeMap::from_iter(tasks(state).into_iter().filter(is_peer).map(place))
        };
        peers(self.backup) != peers(self.restored)
    }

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
            // Compared by `runs`.
            last_run: _,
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
            progress,
        } = known;
        same!(id, view, serial, name, profile, payload, priority, recurrence, at);
        same!(id, view, runs_count, revision, created_at);
        // The database may be newer than the backup, whose feature level cannot store these.
        let is_stored = source == Source::Backup || backup.level() >= LEVEL_2;
        if is_stored {
            same!(id, view, trace, edited_at);
        }

        self.no_run_is_lost(known, task)?;
        self.dependencies_hold(known, &view)?;
        if source == Source::History {
            self.warnings_have_reasons(known, task)?;
        }
        // The restore advances time and resolves dependencies, which can finish a run that has
        // conditions.
        let (runs, now) = (restored.run_views(task), Some(restored.at()));
        let ended: Vec<_> = self
            .unfinished_runs(known, source)
            .filter(|run| restored.live_run(task, run.run).is_none())
            .filter_map(|run| self.end_by_restore(*serial, run.run))
            .collect();
        let has_finished = runs.iter().chain(&ended).any(|run| run.finished_at == now)
            || [view.last_success_at, view.last_failure_at].contains(&now);
        if has_finished && may_have_conditions(known) {
            return Ok(());
        }
        self.runs(known, source, task)?;
        same!(id, view, last_success_at, last_failure_at, consecutive_failures);
        if is_stored {
            same!(id, view, streak_start);
        }
        // A task that has no fire time left ends with the last run that can be continued.
        if view.finished_at == now && finished_at.is_none() {
            let would_fire = recurrence.is_some() && next_run_at.is_some();
            hold!("S45", self.is_warned(id) && !would_fire, "the restore finishes {id}");
            return Ok(());
        }
        same!(id, view, finished_at);
        if backup.level() >= LEVEL_3 && progress.counted_runs.is_some() {
            let (old, new) = (progress.counted_runs, view.progress.counted_runs);
            // A run that the restore skips no longer counts.
            let fits = new == old || !ended.is_empty() && new < old;
            hold!("S45", fits, "{id} counts {new:?} runs toward max_runs, not {old:?}");
        }
        let is_held = self.is_held(id);
        if paused.is_some() || !is_held {
            same!(id, view, paused);
        }
        let has_dropped_run = ended.iter().any(|run| self.names_run(id, run.run));
        let fits = is_same_phase(view.status, *status)
            || view.status != TaskStatus::Running && (is_held || has_dropped_run);
        hold!("S45", fits, "{id} is restored as {:?} instead of {status:?}", view.status);

        // A view hides the fire time of a paused task or cluster.
        let old = backup.find(id).filter(|old| old.serial == task.serial);
        let next_fire = restored.due_time(task, Timestamp::MAX);
        let expected = match source {
            Source::Backup => {
                // History has no column for a backfill's progress.
                if !is_held || view.backfill.is_some() {
                    same!(id, view, backfill);
                }
                old.and_then(|old| backup.due_time(old, Timestamp::MAX))
            }
            Source::History => next_run_at.filter(|_| recurrence.is_some()),
        };
        // The row of a paused task has no fire time, and a period can count from the end of a run.
        let is_computed = source == Source::History && view.paused.is_some() || !ended.is_empty();
        let fits = next_fire == expected || expected.is_none() && is_computed;
        hold!("S45", fits, "{id} fires at {next_fire:?}, not at {expected:?}");
        let position = &progress.position.for_level(backup.level());
        same!(id, view.progress, position);
        let keeps_phase = backup.level() >= LEVEL_3 && next_fire.is_none();
        let is_lost = keeps_phase && progress.phase.is_some() && view.progress.phase.is_none();
        hold!("S45", !is_lost, "{id} has lost the phase of its interval");
        let until = wait.as_ref().and_then(|wait| wait.until).filter(|at| *at > restored.at());
        // A ready run's time is that of its queue's rate limit.
        let is_waiting = recurrence.is_none() && *status == TaskStatus::Waiting;
        // A key's rate limit is not the task's own time, and a pause takes the task out of its queue.
        // Only the key's next run shows that time, and the restore may have put another one ahead.
        let is_behind =
            view.wait.as_ref().is_some_and(|it| it.code == KeyLimit && it.until.is_none());
        let has_left_key = wait.as_ref().is_some_and(|wait| wait.code == KeyLimit)
            && (is_held || is_behind && self.changes_key_peers(&view));
        // A pause hides a suspension, and a row can show one that the backup's journal lacks.
        let is_suspended =
            wait.as_ref().is_some_and(|wait| matches!(wait.code, Sleep | Event | Children));
        let may_differ = has_left_key || is_suspended && (is_held || source == Source::History);
        if until.is_some() && is_waiting && !may_differ {
            let restored = view.wait.as_ref().and_then(|wait| wait.until);
            hold!("S45", restored == until, "{id} waits until {restored:?}, not {until:?}");
            let codes = [wait, &view.wait].map(|wait| wait.as_ref().map(|wait| wait.code));
            let is_mixed = [NotDue, Backoff].iter().all(|code| codes.contains(&Some(*code)));
            hold!("S45", !is_mixed, "the restore changes why {id} waits: {codes:?}");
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
            // A deadline may have expired, and the restore stops a run that it cannot continue.
            let may_stop = may_have_conditions(known) || self.names_run(id, open.run);
            attempt.map_or(Ok(()), |it| same_attempt(id, &open, it, may_stop))?;
        }
        Ok(())
    }

    pub(super) fn warnings_of(&self, id: &str) -> impl Iterator<Item = &WarningKind> {
        let own = self.warnings.iter().filter(move |it| it.task.as_deref() == Some(id));
        own.map(|it| &it.kind)
    }

    pub(super) fn warns(&self, id: &str, kind: &WarningKind) -> bool {
        self.warnings_of(id).any(|it| it == kind)
    }

    /// Whether a warning is about the task itself, and not about its upstream tasks.
    pub(super) fn is_warned(&self, id: &str) -> bool {
        use WarningKind::{UpstreamMissing, UpstreamRunMissed};
        self.warnings_of(id).any(|it| !matches!(it, UpstreamMissing(_) | UpstreamRunMissed))
    }

    /// Whether a warning is about this run alone.
    pub(super) fn names_run(&self, id: &str, run: RunNumber) -> bool {
        use WarningKind::{RunCancelled, RunDropped, RunMayHaveFinished, StepsMayRepeat};
        [RunDropped, RunCancelled, RunMayHaveFinished, StepsMayRepeat]
            .iter()
            .any(|kind| self.warns(id, &kind(run)))
    }

    pub(super) fn warns_of_pause(&self, id: &str) -> bool {
        use WarningKind::{JournalChanged, Paused};
        self.warnings_of(id).any(|it| matches!(it, Paused | JournalChanged { is_paused: true, .. }))
    }

    /// Whether the task is paused, and the restore says that it has to be.
    pub(super) fn is_held(&self, id: &str) -> bool {
        let view = self.restored.find(id).and_then(|task| self.restored.task_brief(task));
        view.is_some_and(|it| it.paused.is_some()) && self.warns_of_pause(id)
    }

    /// A finished task whose row was deleted does not run again: it is paused, or being stopped.
    pub(super) fn swept_tasks(&self) -> Verdict {
        for id in self.history.swept() {
            let Some(task) = self.restored.find(id) else { continue };
            let runs = self.restored.run_views(task);
            let open = self.restored.attempt_briefs(task, |_| false);
            let stops = |run| open.iter().any(|it| it.run == run && it.stop_requested);
            // A run that is ending gets no attempt, and only waits for its children to stop.
            let wait = self.restored.task_brief(task).and_then(|it| it.wait);
            let is_ending =
                wait.is_some_and(|it| it.code == Children && it.message.starts_with("the run "));
            let has_ended = self.restored.due_time(task, Timestamp::MAX).is_none()
                && runs.iter().all(|run| run.status.is_terminal() || stops(run.run) || is_ending);
            // A workflow that the restore advances creates its steps again.
            let is_new = self.backup.find(id) != Some(task);
            hold!(
                "S45",
                self.is_held(id) || has_ended || is_new,
                "{id} has no row, and runs again"
            );
            // A pause does not hold a backfill.
            let [had, has] = [self.backup, self.restored].map(|it| it.task_brief(task)?.backfill);
            let says = self.warns(id, &WarningKind::BackfillStopped);
            let is_right = is_new || !self.is_held(id) || has.is_none() && says == had.is_some();
            hold!("S45", is_right, "{id} has no row, and its backfill {had:?} becomes {has:?}");
        }
        Ok(())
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

    /// Access tokens, calendars, queues and settings are those of the backup, with the revocations,
    /// pauses and resumes that the audit log records after it. All sessions end.
    pub(super) fn cluster(&self) -> Verdict {
        let Self { backup, restored, .. } = *self;
        hold!("S45", restored.calendars() == backup.calendars(), "the restore changes calendars");
        let mut tokens = backup.grants().clone();
        tokens.retain(|_, grant| grant.session.is_none());
        let mut pauses: BTreeMap<&str, &str> =
            backup.paused_queues().map(|(queue, pause)| (queue, &*pause.note)).collect();
        let mut settings_changed = false;
        for entry in self.history.audit_entries_after(backup.changes()) {
            match entry.action {
                // The backup has this rotation, which was resent.
                AuditAction::RotateToken
                    if tokens
                        .get(&entry.target)
                        .is_some_and(|it| *it.fingerprint() == *entry.detail) => {}
                AuditAction::RevokeToken | AuditAction::RotateToken => {
                    drop(tokens.remove(&entry.target))
                }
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
                key_rate,
                burst,
                ordered,
                // Compared with `pauses` below.
                paused: _,
                // Derived from the tasks, and checked by `State::check_consistency`.
                name: _,
                waiting: _,
                running: _,
                ready: _,
                waiting_for_key: _,
                blocked_by: _,
                types: _,
                work: _,
            } = &backup.queue(&name);
            let queue = restored.queue(&name);
            same!(name, queue, concurrency, rate, per_key, key_rate, burst, ordered);
            let (note, expected) = (queue.paused.as_ref().map(|it| &*it.note), pauses.get(&*name));
            let fits = if name.is_empty() { note.is_some() } else { note.as_ref() == expected };
            hold!("S45", fits, "queue {name:?} has the pause {note:?}, not {expected:?}");
        }
        Ok(())
    }
}

/// Whether a deadline or a dependency can apply to a run of the task: its own, that of an earlier
/// revision, or that of the workflow of which it is a step.
pub(super) fn may_have_conditions(task: &TaskView) -> bool {
    !task.profile.is_plain() || task.revision > 1 || task.id.contains('~')
}

/// Waiting and ready are one phase here, because time passes and runs are queued again.
pub(super) fn is_same_phase(one: TaskStatus, other: TaskStatus) -> bool {
    let is_pending = |status| matches!(status, TaskStatus::Waiting | TaskStatus::Ready);
    one == other || is_pending(one) && is_pending(other)
}

fn same_attempt(id: &str, known: &AttemptView, restored: &AttemptView, may_stop: bool) -> Verdict {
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
        progress: _,
        retry_delay_ms: _,
        error_class: _,
    } = known;
    same!(id, restored, token, run, attempt, worker, outcome, scheduled_for, ready_at, opened_at);
    if *stop_requested || !may_stop {
        same!(id, restored, stop_requested);
    }
    Ok(())
}
