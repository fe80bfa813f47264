//! S45: what a backup or the database knew is neither lost nor run again by the cluster that begins with
//! them. Judged by the rows as they were on that day, and by what that cluster holds, starts and stores.

use std::collections::BTreeMap;

use dtask_core::frame::Assignment;
use dtask_core::state::view::{RunCause, TaskView};
use dtask_core::state::{State, Verb};

use super::chain::Chain;
use super::{Verdict, hold};
use crate::world::history::HistoryDb;

/// What was known.
#[derive(Debug)]
pub struct Heritage<'a> {
    history: &'a HistoryDb,
    chain: &'a Chain,
    /// Up to this change the backup is the log's.
    sure: u64,
    /// Unfinished tasks, by the later word of the two.
    unfinished: BTreeMap<Box<str>, TaskView>,
}

fn tasks(state: &State) -> Vec<TaskView> {
    let mut tasks = Vec::new();
    state.walk_tasks(0, 1 << 24, |task| {
        tasks.extend(state.task_view(task).filter(|it| state.find(&it.id) == Some(task)));
        true
    });
    tasks
}

impl<'a> Heritage<'a> {
    /// Before the backup has heard of any row.
    pub fn of(backup: &State, sure: u64, history: &'a HistoryDb, chain: &'a Chain) -> Self {
        let mut unfinished: BTreeMap<_, _> =
            tasks(backup).into_iter().map(|task| (task.id.clone(), task)).collect();
        // What a caller asked of a deposed leader takes effect unless a row belies it: the backup may have a
        // later word of the very task.
        let mut changed = BTreeMap::new();
        backup.walk_tasks(0, 1 << 24, |task| {
            changed.extend(
                backup.task_brief(task).map(|it| ((it.serial, it.created_at), it.updated_at)),
            );
            true
        });
        for row in history.newest_tasks().filter(|row| row.number > sure) {
            let later =
                changed.get(&(row.view.serial, row.view.created_at)) > Some(&row.view.updated_at);
            if later && row.number < backup.changes() {
                continue;
            }
            if unfinished.get(&row.view.id).is_none_or(|held| held.serial <= row.view.serial) {
                unfinished.insert(row.view.id.clone(), row.view.clone());
                if row.deleted {
                    unfinished.remove(&row.view.id);
                }
            }
        }
        unfinished.retain(|_, task| !task.status.is_terminal());
        Self { history, chain, sure, unfinished }
    }

    /// S45: each unfinished task is there, with its newest spec. S22: no token that was taken back is.
    pub fn s45_nothing_known_is_lost(&self, heir: &State) -> Verdict {
        let spec = |it: &TaskView| {
            (it.serial, it.revision, it.runs_count, it.payload.clone(), it.profile.clone())
        };
        for (id, known) in &self.unfinished {
            let held = heir.find(id).and_then(|task| heir.task_view(task));
            let same = held.as_ref().is_some_and(|held| spec(held) == spec(known));
            hold!("S45", same, "the heir has {held:?} for {known:?}");
        }
        for act in self.history.acts_after(self.sure).filter(|act| act.verb == Verb::RevokeToken) {
            let back = heir.passes().get(&act.target).is_some_and(|pass| pass.made_at < act.at);
            hold!("S22", !back, "the heir lets {} in again", act.target);
        }
        Ok(())
    }

    /// S45: no run starts that had ended, no attempt that had begun, and no fire time that was taken.
    pub fn s45_nothing_known_runs_again(&self, heir: &State, given: &Assignment) -> Verdict {
        let Assignment { task_id: id, run, attempt, token, .. } = given;
        hold!(
            "S29",
            token.0 > self.chain.state().attempts_opened(),
            "the heir gives token {token} anew"
        );
        let Some(task) = heir.find(id) else { return Ok(()) };
        let serial = task.serial.0;
        let newest = self.history.task(id).map_or(0, |row| row.view.serial);
        hold!("S45", newest <= serial, "the heir starts {id} {serial}, whose id went to {newest}");
        let row = self.history.incarnation(id, serial);
        let rows = self.history.runs_of(id, serial).map(|row| &row.view);
        let is_fired = || {
            heir.run_views(task).iter().any(|it| it.run == *run && it.cause == RunCause::Schedule)
        };
        for known in rows.chain(row.and_then(|row| row.view.last_run.as_ref())) {
            let again = if known.run == *run {
                known.status.is_terminal() || known.attempts >= *attempt
            } else {
                known.cause == RunCause::Schedule
                    && known.scheduled_for == given.scheduled_for
                    && is_fired()
            };
            hold!(
                "S45",
                !again,
                "the heir starts {id} run {run} attempt {attempt}; history had {known:?}"
            );
        }
        let mut own =
            self.history.attempts().filter(|it| (it.incarnation, it.run) == (serial, *run));
        let known = own.find(|it| it.view.attempt >= *attempt && it.task_id == *id);
        hold!(
            "S45",
            known.is_none(),
            "the heir starts {id} run {run} attempt {attempt}; history had {known:?}"
        );
        Ok(())
    }

    /// S45: once the heir has stored everything, the rows of its tasks are its own.
    pub fn s45_history_goes_on(&self, heir: &State, now: &HistoryDb) -> Verdict {
        if now.through() < heir.changes() {
            return Ok(());
        }
        let facts =
            |it: &TaskView| (it.serial, it.revision, it.runs_count, it.status.is_terminal());
        // A row that was lost in a gap comes with its task's next change.
        let is_whole = self.history.gaps().next().is_none();
        let is_new = |task: &TaskView| {
            self.unfinished.get(&task.id).is_none_or(|it| facts(it) != facts(task))
        };
        for task in tasks(heir).into_iter().filter(|task| is_whole || is_new(task)) {
            let row = now.task(&task.id);
            let same = row.is_some_and(|row| facts(&row.view) == facts(&task));
            hold!("S45", same, "the heir has {task:?}, its history {row:?}");
        }
        for known in self.unfinished.values().filter(|it| heir.find(&it.id).is_none()) {
            let row = now.incarnation(&known.id, known.serial);
            let ended = row.is_some_and(|row| row.deleted || row.view.status.is_terminal());
            hold!("S45", ended, "{} has left the heir, and its history has {row:?}", known.id);
        }
        Ok(())
    }
}
