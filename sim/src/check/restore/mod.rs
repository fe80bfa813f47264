//! S45: a restored cluster neither loses nor repeats work that its backup or the surviving history
//! database knew about. The checks compare those inputs with what it holds, starts and stores.

mod cluster;
mod compensations;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::frame::Assignment;
use dtask_core::id::RunNumber;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::{RunCause, TaskView, WaitCode};
use dtask_core::state::{AuditAction, ReconcileReport, RestoreWarning, State};
use dtask_core::time::Timestamp;

use super::{Verdict, hold};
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
use same;

/// The inputs and the result of one restore.
struct Restore<'a> {
    backup: &'a State,
    /// The newest committed state of the old cluster, which the restore does not see.
    lost: &'a State,
    history: &'a HistoryDb,
    restored: &'a State,
    warnings: &'a [RestoreWarning],
}

/// Where the newest version of a task comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Backup,
    History,
}

/// The number of an attempt within its run, and its outcome unless it is open.
type KnownAttempt = (u16, Option<AttemptOutcome>);

/// Everything that was known when a restore began.
#[derive(Debug)]
pub struct RestoreBaseline {
    /// The database as the restore found it.
    history: HistoryDb,
    /// The highest fencing token that the old cluster had issued.
    last_token: u64,
    /// The backup's changes up to this number were committed. Later ones come from the log tail of
    /// a deposed leader.
    committed: u64,
    /// The newest version of each unfinished task, by id.
    unfinished: BTreeMap<Box<str>, (TaskView, Source)>,
    /// The attempts of those tasks in `history`, by task serial and run.
    attempts: BTreeMap<(u64, RunNumber), Vec<KnownAttempt>>,
    /// The ids of the tasks that the restore has warned of.
    warned: BTreeSet<Box<str>>,
}

/// The newest incarnation of every task in memory.
fn tasks(state: &State) -> Vec<TaskView> {
    let mut tasks = Vec::new();
    state.walk_tasks(0, 1 << 24, |task| {
        tasks.extend(state.task_view(task).filter(|it| state.find(&it.id) == Some(task)));
        true
    });
    tasks
}

fn is_ending(backup: &State, task: &TaskView) -> bool {
    let code = task.wait.as_ref().map(|it| it.code);
    let is_awaited = |other: &TaskView| {
        let rest = other.id.strip_prefix(&*task.id).unwrap_or_default();
        !other.status.is_terminal() && (rest.starts_with("~undo.") || rest.starts_with("~child."))
    };
    // A pause of the cluster replaces the wait reason of a schedule.
    matches!(code, Some(WaitCode::Children | WaitCode::Compensating))
        || code == Some(WaitCode::PausedCluster) && tasks(backup).iter().any(is_awaited)
}

/// Whether the task's only open attempts are those of workflows that wait for their steps to stop.
fn is_stopping_steps(backup: &State, id: &str) -> bool {
    let mut open =
        backup.find(id).map(|task| backup.attempt_briefs(task, |_| false)).unwrap_or_default();
    open.retain(|attempt| attempt.outcome.is_none());
    !open.is_empty() && open.iter().all(|it| it.worker.is_empty() && it.stop_requested)
}

impl RestoreBaseline {
    /// Merges a backup, not yet reconciled, with the rows of `history` that are newer.
    pub fn new(backup: &State, committed: u64, history: HistoryDb, last_token: u64) -> Self {
        let held = tasks(backup).into_iter();
        let mut unfinished: BTreeMap<_, _> =
            held.map(|task| (task.id.clone(), (task, Source::Backup))).collect();
        // A request to a deposed leader takes effect unless a row contradicts it, so the backup may
        // have a later version of the same task.
        let mut changed = BTreeMap::new();
        backup.walk_tasks(0, 1 << 24, |task| {
            changed.extend(
                backup.task_brief(task).map(|it| ((it.serial, it.created_at), it.updated_at)),
            );
            true
        });
        // The walk omits the tasks that the tail has deleted, but their rows still await history.
        let mut after = committed.max(backup.stored());
        while let Some(batch) = backup.history_batch(after, 1_000) {
            let deleted = batch.tasks.iter().filter(|row| row.deleted).map(|row| &row.view);
            changed.extend(deleted.map(|it| ((it.serial, it.created_at), it.updated_at)));
            after = batch.through;
        }
        for row in history.newest_tasks().filter(|row| row.number > committed) {
            let view = &row.view;
            let later = changed.get(&(view.serial, view.created_at)) > Some(&view.updated_at);
            if later && row.number < backup.changes() {
                continue;
            }
            if unfinished.get(&view.id).is_none_or(|(held, _)| held.serial <= view.serial) {
                unfinished.insert(view.id.clone(), (view.clone(), Source::History));
                if row.deleted {
                    unfinished.remove(&view.id);
                }
            }
        }
        unfinished.retain(|_, (task, _)| !task.status.is_terminal());
        let serials: BTreeSet<u64> = unfinished.values().map(|(task, _)| task.serial).collect();
        let mut attempts: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for row in history.attempts().filter(|row| serials.contains(&row.incarnation)) {
            // A deposed leader may have given the same serial to another task.
            if unfinished.get(&row.task_id).is_some_and(|(task, _)| task.serial == row.incarnation)
            {
                let known = (row.view.attempt, row.view.outcome);
                attempts.entry((row.incarnation, row.run)).or_default().push(known);
            }
        }
        Self { history, last_token, committed, unfinished, attempts, warned: BTreeSet::new() }
    }

    pub const fn history(&self) -> &HistoryDb {
        &self.history
    }

    /// S45: every unfinished task is restored with its newest spec. S22: no revoked token is.
    pub fn s45_nothing_known_is_lost(&self, backup: &State, restored: &State) -> Verdict {
        let spec = |it: &TaskView| {
            (it.serial, it.revision, it.runs_count, it.payload.clone(), it.profile.clone())
        };
        for (id, (known, _)) in &self.unfinished {
            let held = restored.find(id).and_then(|task| restored.task_view(task));
            let same = match &held {
                // The restore can finish a deleted task that only waited for its children or steps.
                None => {
                    restored.is_deleted(id)
                        && (is_ending(backup, known) || is_stopping_steps(backup, id))
                }
                Some(held) => spec(held) == spec(known),
            };
            hold!("S45", same, "the restored cluster has {held:?} for {known:?}");
        }
        let entries = self.history.audit_entries_after(self.committed);
        for revoke in entries.filter(|entry| {
            matches!(entry.action, AuditAction::RevokeToken | AuditAction::RotateToken)
        }) {
            let grant = restored.grants().get(&revoke.target);
            // A resent rotation is audited again, and a backup can have the secret that it issued.
            let grant = grant.filter(|grant| *grant.fingerprint() != *revoke.detail);
            let is_back = grant.is_some_and(|grant| grant.created_at < revoke.at);
            hold!("S22", !is_back, "the restored cluster accepts revoked token {}", revoke.target);
        }
        Ok(())
    }

    /// S45: whatever differs from the backup and the newer rows is among the `warnings`. `lost` is
    /// the old cluster's newest state. With `remembers_all_ids`, no finished id is evicted.
    pub fn s45_nothing_changes_silently(
        &mut self,
        [backup, lost, restored]: [&State; 3],
        warnings: &[RestoreWarning],
        remembers_all_ids: bool,
    ) -> Verdict {
        self.warned.extend(warnings.iter().filter_map(|it| it.task.clone()));
        // An uncommitted tail and the database use the same change numbers for different changes,
        // so neither is the newer version.
        if self.committed < backup.changes() {
            return Ok(());
        }
        let restore = Restore { backup, lost, history: &self.history, restored, warnings };
        for (task, source) in self.unfinished.values() {
            restore.task(task, *source).map_err(|mut violation| {
                let held = restored.find(&task.id).and_then(|it| restored.task_brief(it));
                violation.detail += &format!("\n  {source:?}: {task:?}\n  restored: {held:?}");
                violation
            })?;
        }
        restore.no_unknown_tasks(|id| self.unfinished.contains_key(id))?;
        restore.finished_tasks(remembers_all_ids)?;
        restore.open_attempts()?;
        restore.lost_actions()?;
        restore.cluster()
    }

    /// S45: the report counts the rows that are newer than the backup, and the recovery point `end`
    /// is the time of the newest change up to the database's cursor.
    pub fn s45_report_is_true(&self, old: &State, it: &ReconcileReport, end: Timestamp) -> Verdict {
        let (history, after, cursor) = (&self.history, old.changes(), self.history.through());
        let audited = history.audit_entries_after(after).map(|entry| entry.at);
        let mut least = audited.fold(old.at(), Timestamp::max);
        let runs = history.runs().filter(|row| row.number <= cursor).map(|row| &row.view);
        let times = runs.filter_map(|run| run.finished_at.or(run.started_at));
        let times = times.chain(history.journal().map(|(_, row)| row.at));
        let (mut most, mut counts, mut unsure) = (times.fold(least, Ord::max), [0; 4], 0);
        for row in history.newest_tasks().filter(|row| row.number > after) {
            let TaskView { id, serial, status, created_at, updated_at, .. } = &row.view;
            let held = old.find(id).and_then(|task| old.task_brief(task));
            let known =
                held.as_ref().map(|it| it.serial).max(old.finished_task(id).map(|it| it.serial));
            let at = if row.number <= cursor { *updated_at } else { least };
            most = most.max(at);
            // The backup may have a later task with this id.
            if row.deleted || known > Some(*serial) || old.is_deleted(id) {
                unsure += 1;
                continue;
            }
            least = least.max(at);
            let was_live = held.is_some_and(|it| it.serial == *serial && it.finished_at.is_none());
            let kinds = [status.is_terminal(), *created_at > old.at(), was_live];
            counts[kinds.iter().position(|it| *it).unwrap_or(kinds.len())] += 1;
        }
        let (found, sure) = ([it.finished, it.accepted, it.changed], counts.iter().sum::<u64>());
        let fits = (sure..=sure + unsure).contains(&found.iter().sum())
            && found.iter().zip(counts).all(|(found, count)| *found >= count)
            && (least..=most).contains(&end);
        let expected = (counts, least, most);
        hold!("S45", fits || self.committed < after, "{found:?} through {end}, not {expected:?}");
        Ok(())
    }

    /// S45: no finished run, started attempt or consumed fire time runs again.
    pub fn s45_nothing_known_runs_again(&self, restored: &State, given: &Assignment) -> Verdict {
        let Assignment { task_id: id, run, attempt, token, .. } = given;
        hold!("S29", token.0 > self.last_token, "the restored cluster reuses token {token}");
        let Some(task) = restored.find(id) else { return Ok(()) };
        let serial = task.serial.0;
        let newest = self.history.task(id).map_or(0, |row| row.view.serial);
        hold!("S45", newest <= serial, "{id} starts with serial {serial}; its newest is {newest}");
        let row = self.history.incarnation(id, serial);
        let rows = self.history.runs_of(id, serial).map(|row| &row.view);
        let is_fired = || {
            let runs = restored.run_views(task);
            runs.iter().any(|it| it.run == *run && it.cause == RunCause::Schedule)
        };
        for known in rows.chain(row.and_then(|row| row.view.last_run.as_ref())) {
            let again = if known.run == *run {
                known.status.is_terminal() || known.attempts >= *attempt
            } else {
                known.cause == RunCause::Schedule
                    && known.scheduled_for == given.scheduled_for
                    && is_fired()
            };
            hold!("S45", !again, "{id} starts run {run} attempt {attempt}; history had {known:?}");
        }
        let mut interrupted = 0;
        let known = self.unfinished.get(id).filter(|(task, _)| task.serial == serial);
        let is_known = known.is_some();
        // The task had finished, and a retention has deleted its rows.
        let is_swept = self.history.swept().contains(id)
            && known.is_some_and(|(task, _)| run.0 <= task.runs_count || is_fired());
        hold!("S45", !is_swept || self.warned.contains(id), "{id} runs again without a warning");
        let attempts = self.attempts.get(&(serial, *run)).filter(|_| is_known);
        for (known, outcome) in attempts.into_iter().flatten() {
            hold!(
                "S45",
                known < attempt,
                "{id} starts run {run} attempt {attempt}; history had {known}"
            );
            interrupted += u16::from(*outcome == Some(AttemptOutcome::Interrupted));
        }
        // S14: attempts from before the restore still count. One more attempt is always allowed,
        // because a gap in history may hide interrupted ones. A durable run gets its retries again
        // with each entry (P19.5).
        if let Some((known, Source::History)) = self.unfinished.get(id)
            && let Some(known_run) = known.last_run.as_ref().filter(|it| it.run == *run)
            && (known.serial, restored.revision_of(task)) == (serial, 1)
            && given.journal.is_none()
        {
            let most = (known.profile.retry.max_retries + interrupted).max(known_run.attempts) + 1;
            let most = most + known.profile.conditions().lost_retries.unwrap_or(0) as u16;
            hold!("S14", *attempt <= most, "{id} starts attempt {attempt} of at most {most}");
        }
        Ok(())
    }

    /// S45: once the restored cluster has stored all its changes, `history` matches its tasks.
    pub fn s45_history_continues(&self, restored: &State, history: &HistoryDb) -> Verdict {
        if history.through() < restored.changes() {
            return Ok(());
        }
        compensations::s45_compensations_run_once(history)?;
        self.s45_compensations_are_kept(history)?;
        let facts =
            |it: &TaskView| (it.serial, it.revision, it.runs_count, it.status.is_terminal());
        // A row that was lost in a gap is written with its task's next change.
        let is_complete = self.history.gaps().next().is_none();
        let has_changed = |task: &TaskView| {
            self.unfinished.get(&task.id).is_none_or(|(it, _)| facts(it) != facts(task))
        };
        for task in tasks(restored).into_iter().filter(|task| is_complete || has_changed(task)) {
            let row = history.task(&task.id);
            let same = row.is_some_and(|row| facts(&row.view) == facts(&task));
            hold!(
                "S45",
                same,
                "the restored cluster has {task:?}, but its history has {row:?}; the restore knew \
                 {:?}, with {} gaps and without the rows of {:?}",
                self.unfinished.get(&task.id),
                self.history.gaps().count(),
                self.history.swept()
            );
        }
        for (id, (known, _)) in &self.unfinished {
            let row = history.incarnation(id, known.serial);
            let finished = row.is_some_and(|row| row.deleted || row.view.status.is_terminal());
            let is_held = restored.find(id).is_some();
            hold!("S45", is_held || finished, "{id} has left memory, but history has {row:?}");
        }
        Ok(())
    }
}
