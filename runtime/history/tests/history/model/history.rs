//! A generated history in memory: the latest version of each row, and how the rows are related.
//!
//! The rules of the model follow these relations, while the SQL derives them from ids and names.
//! No two rows have the same change number, so that number identifies a row in any table.

use std::collections::BTreeMap;

use dtask_core::state::outbox::{AttemptRow, AuditRow, JournalRow, RunRow, TaskRow};
use dtask_core::state::view::TaskStatus;

#[derive(Default)]
pub(super) struct History {
    /// Every task that has existed, oldest first.
    pub(super) tasks: Vec<Task>,
    /// The index of the latest task with each id.
    pub(super) latest: BTreeMap<Box<str>, usize>,
}

pub(super) struct Task {
    pub(super) row: TaskRow,
    pub(super) runs: Vec<Run>,
    /// `None` if a client has submitted the task.
    pub(super) origin: Option<Origin>,
    /// A later task has the same id, and has taken over its row in `tasks`.
    pub(super) is_replaced: bool,
    /// A client has asked to erase the task, and it has not run since.
    pub(super) has_erase_request: bool,
}

/// The run that made the cluster create a task.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    /// The index of the submitted task.
    pub(super) root: usize,
    /// The index of the run in that task.
    pub(super) run: usize,
    pub(super) role: Role,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Step,
    Child,
    Compensation,
    Hook,
    Notification,
    DefaultNotification,
}

pub(super) struct Run {
    pub(super) row: RunRow,
    /// The only run of a one-off task has no row in `runs`.
    pub(super) has_row: bool,
    pub(super) attempts: Vec<AttemptRow>,
    pub(super) journal: Vec<JournalRow>,
}

/// The versions of rows that reach the database in the same batch.
#[derive(Default)]
pub(super) struct Commit {
    /// The highest change number so far.
    pub(super) through: u64,
    pub(super) tasks: Vec<TaskRow>,
    pub(super) runs: Vec<RunRow>,
    pub(super) attempts: Vec<AttemptRow>,
    pub(super) journal: Vec<JournalRow>,
    pub(super) audit_entries: Vec<AuditRow>,
}

impl History {
    /// The tasks that have a row in `tasks`, including deleted ones.
    pub(super) fn current(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|task| !task.is_replaced)
    }

    /// The runs of all tasks, each with its task.
    pub(super) fn runs(&self) -> impl Iterator<Item = (&Task, &Run)> {
        self.tasks.iter().flat_map(|task| task.runs.iter().map(move |run| (task, run)))
    }

    /// Describes the row with a change number, for a failure.
    pub(super) fn describe(&self, number: u64) -> String {
        let Some(task) = self.tasks.iter().find(|task| task.numbers().contains(&number)) else {
            return format!("change {number}, which is not the latest version of any row");
        };
        let view = &task.row.view;
        let mut text = format!(
            "task {} (incarnation {}, {:?}, finished at {:?}, retain {:?})",
            view.id,
            view.serial,
            view.status,
            view.finished_at,
            task.retain_ms()
        );
        if let Some(run) = task.runs.iter().find(|run| run.numbers().any(|it| it == number)) {
            let view = &run.row.view;
            text += &format!(", run {} ({:?} at {:?})", view.run, view.status, view.finished_at);
            if let Some(AttemptRow { view, .. }) =
                run.attempts.iter().find(|it| it.number == number)
            {
                text += &format!(", attempt {} (finished at {:?})", view.attempt, view.finished_at);
            } else if run.journal.iter().any(|row| row.number == number) {
                text += &format!(", journal row {number}");
            }
        }
        text
    }
}

impl Task {
    pub(super) fn retain_ms(&self) -> Option<u64> {
        self.row.view.profile.conditions().retain_ms
    }

    pub(super) fn role(&self) -> Option<Role> {
        self.origin.map(|origin| origin.role)
    }

    pub(super) fn has_failed_last(&self) -> bool {
        self.runs.last().is_some_and(Run::has_failed)
    }

    /// The change numbers of all its rows in the database.
    pub(super) fn numbers(&self) -> Vec<u64> {
        let own = (!self.is_replaced).then_some(self.row.number);
        own.into_iter().chain(self.runs.iter().flat_map(Run::numbers)).collect()
    }
}

impl Run {
    pub(super) fn has_failed(&self) -> bool {
        self.row.view.status == TaskStatus::Failed
    }

    /// The change numbers of its own row, its attempts and its journal.
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        let own = self.has_row.then_some(self.row.number);
        let attempts = self.attempts.iter().map(|row| row.number);
        own.into_iter().chain(attempts).chain(self.journal.iter().map(|row| row.number))
    }
}
