//! S45 beyond the unfinished tasks: what has finished, the open attempts, and the cluster's tokens,
//! queues and settings. All of these have one right value.

use std::collections::BTreeMap;

use dtask_core::limits;
use dtask_core::member::LEVEL_FLOOR;
use dtask_core::state::AuditAction::{
    self, CreateToken, DeleteCalendar, LimitQueue, SetCalendar, UpdateSettings,
};
use dtask_core::state::view::TaskView;
use dtask_core::state::{QueueView, State, WarningKind};

use super::{Restore, same, tasks};
use crate::check::{Verdict, hold};

impl Restore<'_> {
    /// Each audited action that a restore cannot repeat gets a warning, and so does a gap.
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
        let has_gap = self.history.gaps().any(|gap| gap.to > self.backup.changes());
        let is_warned = self.warnings.iter().any(|it| it.kind == WarningKind::ChangesLost);
        hold!("S45", is_warned || !has_gap, "no warning names the gap after the backup");
        let retention = |state: &State| state.settings()?.retention();
        let expected = retention(self.backup).filter(|_| !lost.contains(&UpdateSettings));
        hold!("S45", retention(self.restored) == expected, "the retention is not {expected:?}");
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
        let level = backup.level().max(LEVEL_FLOOR);
        hold!("S24", restored.level() == level, "the restore gives level {}", restored.level());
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
