//! Changes single rows of a generated history, and adds each new version to the open commit.

use bytes::Bytes;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::spec::durable::{EntryKind, Fingerprint, Identity};
use dtask_core::state::outbox::{AttemptRow, JournalRow, RunRow};
use dtask_core::state::view::{AttemptView, RunCause, RunView, TaskStatus};
use dtask_core::state::{JournalAction, JournalChange, OwnPayload};
use dtask_history::read::JOURNAL_PAGE_BYTES;

use super::{Extra, Generator};
use crate::model::history::{Run, Task};
use crate::model::values::{Draw as _, HOUR_MS, WORKERS};
use crate::rows::attempt;

impl Generator {
    pub(super) fn start_run(&mut self, task: usize, cause: RunCause) {
        if self.history.tasks[task].runs.last().is_some_and(|first| !first.has_row) {
            self.last_run(task).has_row = true;
            self.write_run(task);
        }
        let own = &mut self.history.tasks[task];
        let repeated = own.runs.last().map(|it| &it.row.view).filter(|_| cause == RunCause::Retry);
        let due = if cause == RunCause::Backfill { self.now.minus_ms(HOUR_MS) } else { self.now };
        let view = RunView {
            run: RunNumber(own.runs.len() as u32 + 1),
            cause,
            scheduled_for: repeated.map_or(due, |run| run.scheduled_for),
            moved_from: None,
            status: TaskStatus::Ready,
            reason: Box::default(),
            attempts: 0,
            retry_of: repeated.map(|run| run.run),
            token: None,
            started_at: None,
            finished_at: None,
        };
        let row = RunRow {
            number: 0,
            task_id: own.row.view.id.clone(),
            incarnation: own.row.view.serial,
            queue: own.row.view.profile.queue.clone(),
            kind: own.row.view.profile.kind.clone(),
            view,
            payload: OwnPayload::Unrecorded,
        };
        let has_row = cause != RunCause::Submit;
        own.runs.push(Run { row, has_row, attempts: Vec::new(), journal: Vec::new() });
        own.has_erase_request = false;
    }

    pub(super) fn open_attempt(&mut self, task: usize) {
        // The gaps spread the attempts over several spans of SQLite's index.
        self.tokens += self.rng.range(1, 20);
        let (token, now, worker) = (Token(self.tokens), self.now, self.rng.text(&WORKERS));
        let (number, run) = (self.next_change(), self.last_run(task));
        let view = &mut run.row.view;
        (view.status, view.token, view.started_at) = (TaskStatus::Running, Some(token), Some(now));
        view.attempts += 1;
        let view = AttemptView {
            token,
            run: view.run,
            attempt: view.attempts,
            worker,
            outcome: None,
            scheduled_for: view.scheduled_for,
            opened_at: now,
            started_at: Some(now),
            finished_at: None,
            ..attempt(0).view
        };
        let RunRow { task_id, incarnation, queue, .. } = run.row.clone();
        let row = AttemptRow { number, task_id, incarnation, run: view.run, queue, view };
        run.attempts.push(row.clone());
        self.open.attempts.push(row);
        self.write_run(task);
    }

    pub(super) fn close_attempt(&mut self, task: usize, outcome: AttemptOutcome) {
        let (number, now) = (self.next_change(), self.now);
        let row = self.last_run(task).attempts.last_mut().expect("an attempt is open");
        (row.number, row.view.outcome, row.view.finished_at) = (number, Some(outcome), Some(now));
        let row = row.clone();
        self.open.attempts.push(row);
        self.write_run(task);
    }

    pub(super) fn finish_run(&mut self, task: usize, status: TaskStatus) {
        let now = self.now;
        let view = &mut self.last_run(task).row.view;
        (view.status, view.finished_at) = (status, Some(now));
        self.write_run(task);
        self.commit();
    }

    /// Adds a row to the journal of the task's latest run.
    pub(super) fn record(
        &mut self,
        task: usize,
        name: &str,
        kind: Option<EntryKind>,
        action: JournalAction,
    ) {
        let is_large = self.extra == Extra::LargeValues && self.rng.one_in(8);
        let sizes = if is_large { [JOURNAL_PAGE_BYTES / 2, JOURNAL_PAGE_BYTES] } else { [0, 9] };
        let (size, bits) = (*self.rng.pick(&sizes), self.rng.next_u64());
        let (number, at, run) = (self.next_change(), self.now, self.last_run(task));
        let fingerprint = Fingerprint::from_bits(bits);
        let change = JournalChange {
            error_class: if action == JournalAction::Failed { "shop.Declined" } else { "" }.into(),
            identity: Identity { fingerprint, child_number: bits % 3 },
            payload_hash: run.journal.is_empty().then_some(bits >> 1),
            at,
            task_id: run.row.task_id.clone(),
            incarnation: run.row.incarnation,
            run: run.row.view.run,
            token: run.row.view.token,
            name: name.into(),
            kind,
            action,
            due: (action == JournalAction::Waiting).then_some(at),
            value: Bytes::from(vec![bits as u8; size]),
        };
        let row = JournalRow { number, change };
        run.journal.push(row.clone());
        self.open.journal.push(row);
    }

    /// Writes the task's latest run, and then the task, which shows that run.
    fn write_run(&mut self, task: usize) {
        let number = self.next_change();
        let Task { row, runs, .. } = &mut self.history.tasks[task];
        let run = runs.last_mut().expect("the task has a run");
        run.row.number = number;
        self.open.runs.extend(run.has_row.then(|| run.row.clone()));
        let (view, latest) = (&mut row.view, &run.row.view);
        (view.runs_count, view.last_run) = (latest.run.0, Some(latest.clone()));
        if view.recurrence.is_none() {
            (view.status, view.finished_at) = (latest.status, latest.finished_at);
        }
        self.write_task(task);
    }

    pub(super) fn write_task(&mut self, task: usize) {
        let number = self.next_change();
        let row = &mut self.history.tasks[task].row;
        (row.number, row.view.updated_at) = (number, self.now);
        self.open.tasks.push(row.clone());
    }

    pub(super) fn commit(&mut self) {
        self.open.through = self.changes;
        self.commits.push(std::mem::take(&mut self.open));
    }

    pub(super) fn last_run(&mut self, task: usize) -> &mut Run {
        self.history.tasks[task].runs.last_mut().expect("the task has a run")
    }

    pub(super) fn next_change(&mut self) -> u64 {
        self.changes += 1;
        self.changes
    }
}
