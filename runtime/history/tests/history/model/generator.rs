//! Generates a plausible history from a seed, as a sequence of commits and as their result.
//!
//! Each id has up to 3 tasks in turn, over one day. A task is a one-off task or a schedule, and its
//! runs are plain, workflows or durable. It can be edited, retried, deleted and erased.

mod writes;

use dtask_core::rng::Rng;
use dtask_core::spec::durable::EntryKind;
use dtask_core::spec::{AttemptOutcome, RecurrenceRule};
use dtask_core::state::outbox::AuditRow;
use dtask_core::state::view::{RunCause, TaskStatus};
use dtask_core::state::{AuditAction, AuditEntry, JournalAction, NO_ACTOR};
use dtask_core::time::Timestamp;

use super::history::{Commit, History, Origin, Role, Task};
use super::values::{self, Draw as _, HOUR_MS, IDS, NAMES, hour};
use crate::rows::{one_shot, recurring};

/// More rows than one slice of a sweep or an erasure handles.
const MANY: u64 = 2_100;

/// An expensive part of a history, which only some seeds have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extra {
    None,
    /// A durable schedule whose attempts and journals each need several slices.
    ManyRuns,
    /// A durable run with more children than one window of the default retention has tasks.
    ManyChildren,
    /// Journal values that fill pages.
    LargeValues,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Plain,
    Workflow,
    Durable,
}

pub(super) struct Generator {
    pub(super) history: History,
    /// The commits that have not been stored.
    pub(super) commits: Vec<Commit>,
    /// The index of the task that [`Extra`] adds.
    large_task: Option<usize>,
    rng: Rng,
    extra: Extra,
    open: Commit,
    changes: u64,
    tokens: u64,
    /// The time of the current task. It goes back for work that overlaps.
    now: Timestamp,
    /// The latest time that the current id has reached.
    latest: Timestamp,
}

impl Generator {
    pub(super) fn new(seed: u64, extra: Extra) -> Self {
        let mut this = Self {
            history: History::default(),
            commits: Vec::new(),
            large_task: None,
            rng: Rng::new(seed).fork("history"),
            extra,
            open: Commit::default(),
            changes: 0,
            tokens: 0,
            now: hour(0),
            latest: hour(0),
        };
        for id in IDS {
            this.now = hour(this.rng.below(13));
            this.latest = this.now;
            for later_tasks in (0..*this.rng.pick(&[1, 1, 1, 2, 3])).rev() {
                this.submit(id, later_tasks == 0);
            }
        }
        if matches!(extra, Extra::ManyRuns | Extra::ManyChildren) {
            this.submit_large_task();
        }
        this.commit();
        this
    }

    /// Erases the task that [`Extra`] has added, if there is one.
    pub(super) fn erase_large_task(&mut self) {
        let Some(task) = self.large_task else { return };
        if self.history.tasks[task].row.view.finished_at.is_none() {
            self.cancel_schedule(task);
        }
        self.request_erase(task);
        self.delete(task);
    }

    /// Finishes the hooks and notifications that still run, and deletes most finished tasks that a
    /// client has submitted.
    pub(super) fn wind_down(&mut self) {
        self.now = hour(values::END_HOUR);
        for index in 0..self.history.tasks.len() {
            let task = &self.history.tasks[index];
            if task.origin.is_some() && task.row.view.finished_at.is_none() {
                self.close_attempt(index, AttemptOutcome::Succeeded);
                self.finish_run(index, TaskStatus::Succeeded);
            } else if task.origin.is_none()
                && task.row.view.finished_at.is_some()
                && !(task.is_replaced || task.row.deleted || self.rng.one_in(4))
            {
                self.delete(index);
            }
        }
    }

    /// Asks to erase a finished task. A complete erase also deletes it.
    fn request_erase(&mut self, task: usize) {
        let (number, view) = (self.next_change(), &self.history.tasks[task].row.view);
        let serial = view.serial.to_string();
        let entry = AuditEntry::new(self.latest, NO_ACTOR, AuditAction::Erase, &view.id, &serial);
        self.open.audit_entries.push(AuditRow { number, entry });
        self.history.tasks[task].has_erase_request = true;
        self.commit();
        self.catch_up();
    }

    fn delete(&mut self, task: usize) {
        self.history.tasks[task].row.deleted = true;
        self.write_task(task);
        self.commit();
    }

    /// Adds a submitted task and all its changes. Only the last one with its id can be unfinished.
    fn submit(&mut self, id: &str, is_last: bool) {
        let name = match self.rng.below(4) {
            0 => self.rng.text(&NAMES),
            // It only looks like a default notification of another task.
            1 => format!("{}~failure", self.rng.pick(&IDS)).into(),
            _ => id.into(),
        };
        let (is_schedule, retain_ms) = (self.rng.one_in(3), values::own_retain_ms(&mut self.rng));
        let task = self.create(id, &name, None, retain_ms, is_schedule);
        let work = *self.rng.pick(&[Work::Plain, Work::Workflow, Work::Durable]);
        let finishes = !is_last || self.rng.chance(if is_schedule { 1 } else { 3 }, 4);
        let runs = if is_schedule { self.rng.below(9) } else { *self.rng.pick(&[1, 1, 2, 3]) };
        for number in 1..=runs {
            if number > 1 && self.rng.one_in(5) {
                self.edit(task);
            }
            let stays_open = if is_schedule { self.rng.one_in(5) } else { number == runs };
            self.run(task, work, stays_open && !finishes);
        }
        if !finishes {
            return;
        }
        self.catch_up();
        if is_schedule {
            self.cancel_schedule(task);
        }
        match self.rng.below(10) {
            0 => self.delete(task),
            1 => {
                self.request_erase(task);
                self.delete(task);
            }
            2 => {
                self.delete(task);
                self.request_erase(task);
            }
            // The erase is interrupted before it deletes the task, which may then run again.
            3 | 4 if is_last && !is_schedule => {
                self.request_erase(task);
                if self.rng.one_in(2) {
                    self.run(task, work, false);
                }
            }
            _ => {}
        }
        self.catch_up();
    }

    fn submit_large_task(&mut self) {
        (self.now, self.latest) = (hour(0), hour(0));
        let retain_ms = self.rng.one_in(2).then_some(HOUR_MS);
        let task = self.create("big", "big", None, retain_ms, self.extra == Extra::ManyRuns);
        self.large_task = Some(task);
        let (runs, children) = if self.extra == Extra::ManyRuns { (MANY, 0) } else { (1, MANY) };
        for _ in 0..runs {
            self.start_run(task, if runs > 1 { RunCause::Schedule } else { RunCause::Submit });
            self.open_attempt(task);
            self.record(task, "fetch", Some(EntryKind::Step), JournalAction::Succeeded);
            for _ in 0..children {
                let child = self.create_for(task, Role::Child);
                self.start_run(child, RunCause::Submit);
                self.set_time(self.now.plus_micros(1_000_000));
                self.finish_run(child, TaskStatus::Cancelled);
            }
            self.set_time(self.now.plus_micros(1_000_000));
            self.close_attempt(task, AttemptOutcome::Succeeded);
            self.finish_run(task, TaskStatus::Succeeded);
        }
        if runs > 1 && self.rng.one_in(2) {
            self.cancel_schedule(task);
        }
    }

    fn create(
        &mut self,
        id: &str,
        name: &str,
        origin: Option<Origin>,
        retain_ms: Option<u64>,
        is_schedule: bool,
    ) -> usize {
        let task = self.history.tasks.len();
        let mut row = one_shot(task as u64 + 1);
        let view = &mut row.view;
        (view.id, view.name, view.created_at) = (id.into(), name.into(), self.now);
        (view.status, view.finished_at) = (TaskStatus::Waiting, None);
        (view.last_run, view.last_success_at, view.runs_count) = (None, None, 0);
        view.profile = values::task_profile(&mut self.rng, retain_ms).into();
        view.recurrence = is_schedule.then(|| recurring(0).view.recurrence).flatten();
        if let Some(recurrence) = view.recurrence.as_mut().filter(|_| self.rng.one_in(2)) {
            recurrence.rule = RecurrenceRule::Every { period_ms: HOUR_MS, start: None };
        }
        if let Some(earlier) = self.history.latest.insert(id.into(), task) {
            self.history.tasks[earlier].is_replaced = true;
        }
        let (runs, is_replaced, has_erase_request) = (Vec::new(), false, false);
        self.history.tasks.push(Task { row, runs, origin, is_replaced, has_erase_request });
        self.write_task(task);
        task
    }

    /// Creates a task for the latest run of `root`, with the id and name that the cluster gives it.
    fn create_for(&mut self, root: usize, role: Role) -> usize {
        let (parent, number) = (&self.history.tasks[root], self.history.tasks.len() + 1);
        let (own, run) = (&parent.row.view.id, parent.runs.len() - 1);
        let token = parent.runs[run].row.view.token.map_or(0, |token| token.0);
        let id = match role {
            Role::Step => format!("{own}~{token}~step.{number}"),
            Role::Child => format!("{own}~child.{number}"),
            Role::Compensation => format!("{own}~undo.{number}"),
            Role::Hook => format!("{own}~on_finish.{number}"),
            Role::Notification => format!("{own}~failure.{number}"),
            Role::DefaultNotification => format!("cluster~failure.{number}"),
        };
        let name = match role {
            Role::DefaultNotification => format!("{own}~failure"),
            Role::Notification => id.clone(),
            Role::Step | Role::Child | Role::Compensation | Role::Hook => format!("{own}~part"),
        };
        // Only a child can have a `retain` that its root does not have.
        let own_ms = (role == Role::Child && self.large_task.is_none())
            .then(|| values::own_retain_ms(&mut self.rng));
        let retain_ms = own_ms.flatten().or(parent.retain_ms());
        self.create(&id, &name, Some(Origin { root, run, role }), retain_ms, false)
    }

    fn edit(&mut self, task: usize) {
        let retain_ms = values::own_retain_ms(&mut self.rng);
        let view = &mut self.history.tasks[task].row.view;
        view.profile = values::task_profile(&mut self.rng, retain_ms).into();
        view.revision += 1;
    }

    fn cancel_schedule(&mut self, task: usize) {
        self.advance();
        let view = &mut self.history.tasks[task].row.view;
        (view.status, view.finished_at) = (TaskStatus::Cancelled, Some(self.now));
        self.write_task(task);
        self.commit();
    }

    /// Adds a run with its attempts, its journal and the tasks that it creates.
    fn run(&mut self, task: usize, work: Work, stays_open: bool) {
        use RunCause::{Backfill, Retry, Schedule, Submit, Trigger};
        let own = &self.history.tasks[task];
        let (is_schedule, is_root) = (own.row.view.recurrence.is_some(), own.origin.is_none());
        let cause = match (is_schedule, own.runs.is_empty()) {
            (true, true) => Schedule,
            (true, false) => *self.rng.pick(&[Schedule, Schedule, Backfill, Retry, Trigger]),
            (false, true) => Submit,
            (false, false) => *self.rng.pick(&[Retry, Retry, Trigger]),
        };
        self.start_run(task, cause);
        if cause == Schedule && self.rng.one_in(4) {
            let reason = self.rng.text(&["misfire", "closed by calendar bank: Sunday"]);
            self.last_run(task).row.view.reason = reason;
            return self.finish_run(task, TaskStatus::Skipped);
        }
        if work == Work::Durable && cause == Retry {
            self.record(task, "fetch", Some(EntryKind::Step), JournalAction::Succeeded);
            self.record(task, "", None, JournalAction::Copied);
        }
        let (status, outcome) = *self.rng.pick(&[
            (TaskStatus::Succeeded, AttemptOutcome::Succeeded),
            (TaskStatus::Succeeded, AttemptOutcome::Succeeded),
            (TaskStatus::Failed, AttemptOutcome::Failed),
            (TaskStatus::Failed, AttemptOutcome::TimedOut),
            (TaskStatus::Cancelled, AttemptOutcome::Cancelled),
        ]);
        let retries = if work == Work::Workflow { 0 } else { *self.rng.pick(&[0, 0, 1, 2]) };
        let mut opened_at = self.now;
        for later_attempts in (0..=retries).rev() {
            self.advance();
            opened_at = self.now;
            self.open_attempt(task);
            self.commit();
            self.work(task, work);
            if later_attempts == 0 && stays_open {
                return;
            }
            self.advance();
            let failure = *self.rng.pick(&[AttemptOutcome::Failed, AttemptOutcome::Lost]);
            self.close_attempt(task, if later_attempts == 0 { outcome } else { failure });
        }
        let may_compensate = is_root && work == Work::Durable && status != TaskStatus::Succeeded;
        if may_compensate && self.rng.one_in(2) {
            self.record(task, "refund", Some(EntryKind::Compensation), JournalAction::Waiting);
            self.run_for(task, Role::Compensation, Work::Plain, false);
        }
        self.finish_run(task, status);
        let finished_at = self.now;
        for role in [Role::Hook, Role::Notification, Role::DefaultNotification] {
            if is_root && self.rng.one_in(5) {
                let stays_open = self.rng.one_in(4);
                self.run_for(task, role, Work::Plain, stays_open);
                self.now = finished_at;
            }
        }
        if is_schedule && self.rng.one_in(4) {
            // The next run overlaps with this one.
            self.now = opened_at;
        }
    }

    /// Does the work of the open attempt.
    fn work(&mut self, task: usize, work: Work) {
        let is_root = self.history.tasks[task].origin.is_none();
        for _ in 0..self.rng.range(1, 4) {
            match work {
                Work::Plain => {}
                Work::Workflow => self.run_for(task, Role::Step, Work::Plain, false),
                Work::Durable if is_root && self.rng.one_in(5) => {
                    self.record(task, "ship", Some(EntryKind::Child), JournalAction::Waiting);
                    let work = *self.rng.pick(&[Work::Plain, Work::Durable]);
                    self.run_for(task, Role::Child, work, false);
                    self.record(task, "ship", Some(EntryKind::Child), JournalAction::Succeeded);
                }
                Work::Durable => {
                    let (name, kind) = (self.rng.text(&NAMES), *self.rng.pick(&EntryKind::ALL));
                    let action = *self.rng.pick(&JournalAction::ALL);
                    self.record(task, &name, Some(kind), action);
                }
            }
        }
    }

    fn run_for(&mut self, root: usize, role: Role, work: Work, stays_open: bool) {
        let task = self.create_for(root, role);
        self.run(task, work, stays_open);
        if !stays_open && self.rng.one_in(8) {
            self.delete(task);
        }
    }

    fn advance(&mut self) {
        let next = values::next_time(&mut self.rng, self.now);
        self.set_time(next);
    }

    /// Moves the time past everything that has happened to the current id.
    fn catch_up(&mut self) {
        self.set_time(self.latest.plus_micros(1));
    }

    fn set_time(&mut self, now: Timestamp) {
        (self.now, self.latest) = (now, self.latest.max(now));
    }
}
