//! Builds the views of tasks, runs and attempts for clients and for the history database.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::queues::paused;
use crate::id::{InstanceId, RecordRef, RunNumber, Slot, Token};
use crate::spec::{AttemptOutcome, TraceContext};
use crate::state::rows::attempts::{Attempt, AttemptEnd};
use crate::state::rows::record::{Hold, Phase, Record, flag};
use crate::state::rows::schedules::RunSeries;
use crate::state::view::{
    AttemptView, PauseView, RunCause, RunView, TaskStatus, TaskSummary, TaskView, WaitCode,
    WaitView,
};
use crate::state::{State, durable, keys, workflows};
use crate::stored_text::COMPENSATION_FAILED;
use crate::time::Timestamp;

impl State {
    /// The number of unpaused schedules that have a next fire time.
    pub fn active_schedules(&self) -> u64 {
        self.records.schedules().due_len() as u64
    }

    /// The view of a task, or of a child run's task. `wait` has only the reasons that the state
    /// knows. The leader adds those that depend on workers.
    pub fn task_view(&self, record: RecordRef) -> Option<TaskView> {
        let brief = self.task_brief(record)?;
        let body = &self.record(self.task_of(record)?)?.body;
        Some(TaskView { payload: Bytes::copy_from_slice(body.payload()), ..brief })
    }

    /// Like [`Self::task_view`] without the payload, which keeps lists cheap.
    pub fn task_brief(&self, record: RecordRef) -> Option<TaskView> {
        let task = self.task_of(record)?;
        let slot = task.slot;
        let record = self.record(task)?;
        let view = match self.records.series(slot) {
            Some(schedule) => self.recurring_view(slot, record, schedule),
            None => self.one_off_view(slot, record),
        };
        view.map(|view| self.explain_pause(slot, view))
    }

    /// The end of a finished attempt's log output.
    pub fn tail_of(&self, token: Token) -> &[u8] {
        self.attempts.get(token.0).and_then(|it| it.result.as_deref()).map_or(&[], AttemptEnd::tail)
    }

    /// The result of a one-off task that has had one run, which a worker has completed. `None` if
    /// the task has been edited or deleted, since its submitter may then not be allowed to read it.
    pub fn sole_result(&self, task: RecordRef) -> Option<&[u8]> {
        let record = self.record(task)?;
        let is_as_submitted = self.records.series(task.slot).is_none()
            && self.records.revision(task.slot) == 1
            && !record.has(flag::DELETED);
        let attempt = self.attempts.get(record.last_token).filter(|attempt| {
            is_as_submitted
                && record.phase == Phase::Done(TaskStatus::Succeeded)
                && attempt.instance != InstanceId::SCHEDULER
        });
        attempt?.result.as_deref().map(AttemptEnd::output)
    }

    /// Whether debounce or conditions, besides its start time, can affect a new task's status.
    pub fn is_conditional(&self, task: RecordRef) -> bool {
        self.profile_of(task).is_some_and(|it| it.debounce.is_some() || it.conditions.is_some())
    }

    fn one_off_view(&self, slot: Slot, record: &Record) -> Option<TaskView> {
        let status = status_of(record.phase);
        let ended = |wanted| (status == wanted).then_some(record.updated_at);
        let due = match record.phase {
            Phase::Waiting { until, .. } => Some(until),
            Phase::Ready { .. }
            | Phase::Held
            | Phase::BehindKey
            | Phase::Running
            | Phase::Scheduled
            | Phase::Done(_) => None,
        };
        let pause = self.task_pause(slot);
        Some(TaskView {
            last_run: self.run_view(slot),
            runs_count: 1,
            last_success_at: ended(TaskStatus::Succeeded),
            last_failure_at: ended(TaskStatus::Failed),
            consecutive_failures: u32::from(status == TaskStatus::Failed),
            at: record.has(flag::HAS_AT).then_some(record.scheduled_for),
            status,
            wait: self.wait_of(slot, record, pause),
            next_run_at: due,
            ..self.base_view(slot, record)?
        })
    }

    pub fn task_summary(&self, task: RecordRef) -> Option<TaskSummary<'_>> {
        let record = self.record(task)?;
        let schedule = self.records.series(task.slot);
        let name = record.body.name();
        Some(TaskSummary {
            id: record.body.id(),
            name: if name.is_empty() { record.body.id() } else { name },
            profile: &self.records.profile(record.profile)?.profile,
            status: match schedule {
                Some(schedule) => self.recurring_status(record, schedule),
                None => status_of(record.phase),
            },
            created_at: record.created_at,
            recurring: !record.is_done() && schedule.is_some_and(|it| it.recurrence.is_some()),
            one_off: schedule.is_none_or(|it| it.recurrence.is_none()),
            failing: schedule.is_some_and(|schedule| schedule.failures > 0),
            planned: schedule.is_some_and(|it| it.planned().is_some()),
        })
    }

    fn recurring_status(&self, record: &Record, schedule: &RunSeries) -> TaskStatus {
        if let Phase::Done(status) = record.phase {
            return status;
        }
        let runs = schedule.live.values().filter_map(|&slot| self.records.require(slot));
        let mut status = TaskStatus::Waiting;
        for run in runs {
            match run.phase {
                Phase::Running => return TaskStatus::Running,
                Phase::Ready { .. } => status = TaskStatus::Ready,
                Phase::Waiting { .. }
                | Phase::Held
                | Phase::BehindKey
                | Phase::Scheduled
                | Phase::Done(_) => {}
            }
        }
        status
    }

    pub(super) fn task_pause(&self, slot: Slot) -> Option<&PauseView> {
        self.records.extras(slot)?.paused.as_ref()
    }

    fn recurring_view(
        &self,
        slot: Slot,
        record: &Record,
        schedule: &RunSeries,
    ) -> Option<TaskView> {
        let pause = self.task_pause(slot);
        let status = self.recurring_status(record, schedule);
        let latest_live = schedule.live.last_key_value();
        let last_run = match (latest_live, &schedule.last_run) {
            (Some((&number, &slot)), last) if last.as_ref().is_none_or(|l| l.run.0 < number) => {
                self.run_view(slot)
            }
            (Some(_) | None, last) => last.clone(),
        };
        let wait = match (status, latest_live) {
            (TaskStatus::Waiting, Some((_, &slot))) => {
                self.records.get(slot).and_then(|run| self.wait_of(slot, run, pause))
            }
            // One run is running, and the latest one may be waiting for it.
            (TaskStatus::Running, Some((_, &slot))) => {
                let waits = |run: &&Record| matches!(run.phase, Phase::Held | Phase::BehindKey);
                let latest = self.records.get(slot).filter(waits);
                latest.and_then(|run| self.wait_of(slot, run, None))
            }
            (TaskStatus::Waiting, None) => match pause {
                Some(pause) => Some(paused(WaitCode::PausedTask, "the task", pause)),
                None if schedule.hold.is_some() => schedule.wait_for_calendar(),
                None => match schedule.next_run_at {
                    Some(until) => Some(not_due(record.updated_at, until)),
                    None => schedule.backfill.map(|hand| backfilling(record.updated_at, hand.next)),
                },
            },
            (
                TaskStatus::Ready
                | TaskStatus::Running
                | TaskStatus::Succeeded
                | TaskStatus::Failed
                | TaskStatus::Cancelled
                | TaskStatus::Skipped,
                _,
            ) => None,
        };
        Some(TaskView {
            last_run,
            runs_count: schedule.runs,
            last_success_at: schedule.last_success_at,
            last_failure_at: schedule.last_failure_at,
            consecutive_failures: schedule.failures,
            streak_start: schedule.streak_start,
            progress: schedule.progress(),
            recurrence: schedule.recurrence.clone(),
            at: record.has(flag::HAS_AT).then_some(record.scheduled_for),
            status,
            wait,
            next_run_at: schedule.next_run_at.filter(|_| pause.is_none()),
            ..self.base_view(slot, record)?
        })
    }

    /// The wait reason of a run, as far as the state knows it.
    pub(super) fn wait_of(
        &self,
        slot: Slot,
        record: &Record,
        pause: Option<&PauseView>,
    ) -> Option<WaitView> {
        match record.phase {
            Phase::Waiting { until, backoff: false, .. } => Some(not_due(record.updated_at, until)),
            Phase::Waiting { until, backoff: true, .. } => {
                Some(durable::wait_for_retry(self, slot, record, until))
            }
            Phase::Held => match self.records.cause_of_hold(slot, record)? {
                Hold::Pause => pause.map(|pause| paused(WaitCode::PausedTask, "the task", pause)),
                Hold::Upstream => workflows::wait_for_upstream(self, slot, record.updated_at),
                Hold::Journal => durable::wait_for_entry(self, slot, record.updated_at),
                Hold::Previous(before) => self.waits_for(record, before),
            },
            Phase::BehindKey => keys::wait_for_key(self, slot, record.updated_at),
            Phase::Ready { .. } | Phase::Running | Phase::Scheduled | Phase::Done(_) => None,
        }
    }

    fn waits_for(&self, run: &Record, before: Slot) -> Option<WaitView> {
        let before = self.records.get(before)?;
        let (run, before, since) =
            (run.body.run_head().number, before.body.run_head().number, run.updated_at);
        let message = format!("run {run} is waiting for run {before} to finish");
        Some(WaitView { code: WaitCode::PreviousRun, message, since, until: None, position: None })
    }

    /// The fields that one-off tasks and schedules share.
    fn base_view(&self, slot: Slot, record: &Record) -> Option<TaskView> {
        let id = record.body.id();
        let name = record.body.name();
        Some(TaskView {
            id: id.into(),
            serial: record.serial,
            name: if name.is_empty() { id.into() } else { name.into() },
            profile: self.records.profile(record.profile)?.profile.clone(),
            payload: Bytes::new(),
            priority: record.priority,
            recurrence: None,
            at: None,
            status: TaskStatus::Waiting,
            wait: None,
            last_run: None,
            runs_count: 0,
            last_success_at: None,
            last_failure_at: None,
            consecutive_failures: 0,
            streak_start: None,
            edited_at: self.records.extras(slot).and_then(|extras| extras.edited_at),
            revision: self.records.revision(slot),
            created_at: record.created_at,
            updated_at: record.updated_at,
            next_run_at: None,
            finished_at: record.is_done().then_some(record.updated_at),
            paused: self.task_pause(slot).cloned(),
            backfill: self.records.series(slot).and_then(|schedule| schedule.backfill),
            trace: TraceContext::from_stored(record.body.trace()),
            progress: Default::default(),
        })
    }

    /// The view of the run in `slot`, or `None` for a task that has child runs.
    pub(crate) fn run_view(&self, slot: Slot) -> Option<RunView> {
        let record = self.records.get(slot).filter(|record| !record.has(flag::RECURRING))?;
        let status = status_of(record.phase);
        let (run, cause, retry_of, reason) = if record.has(flag::RUN) {
            let head = record.body.run_head();
            (head.number, head.cause, head.retry_of, head.reason)
        } else {
            // Without a reason in its conditions, a one-off task is skipped only by debounce.
            let skipped = self.records.debounce_of(slot).filter(|_| status == TaskStatus::Skipped);
            let why =
                skipped.map_or("", |(_, debounce)| debounce.reason(record.attempts > 0).as_str());
            (RunNumber(1), RunCause::Submit, None, why)
        };
        let why = self
            .records
            .conditions(slot)
            .and_then(|run_conditions| run_conditions.head.finish_reason);
        let reason = why.map_or(reason, |why| why.code());
        let latest = match status {
            TaskStatus::Waiting | TaskStatus::Ready => None,
            TaskStatus::Running
            | TaskStatus::Succeeded
            | TaskStatus::Failed
            | TaskStatus::Cancelled
            | TaskStatus::Skipped => self.attempts.get(record.last_token),
        };
        Some(RunView {
            run,
            cause,
            scheduled_for: record.scheduled_for,
            moved_from: record.moved_from(),
            status,
            reason: self.with_failed_undos(slot, status, self.reason(record, status, reason)),
            attempts: record.attempts,
            retry_of,
            token: Some(Token(record.last_token)).filter(|token| token.0 > 0),
            started_at: latest.map(|attempt| attempt.opened_at),
            finished_at: record.is_done().then_some(record.updated_at),
        })
    }

    /// The task id and view of a run, or `None` for a task that has child runs.
    pub fn run_of(&self, run: RecordRef) -> Option<(Box<str>, RunView)> {
        let task = self.record(self.task_of(run)?)?;
        Some((task.body.id().into(), self.run_view(run.slot)?))
    }

    /// Puts the failed compensations first, because lists show only the first line of a reason.
    fn with_failed_undos(&self, slot: Slot, status: TaskStatus, reason: Box<str>) -> Box<str> {
        let names = self.records.conditions(slot).and_then(|it| it.head.failed_undos.as_ref());
        match names.filter(|_| matches!(status, TaskStatus::Failed | TaskStatus::Cancelled)) {
            None => reason,
            Some(names) if reason.is_empty() => format!("{COMPENSATION_FAILED}{names}").into(),
            Some(names) => {
                let all = format!("{COMPENSATION_FAILED}{names}; {reason}");
                all[..all.floor_char_boundary(crate::limits::ERROR_BYTES_MAX)].into()
            }
        }
    }

    fn reason(&self, record: &Record, status: TaskStatus, reason: &str) -> Box<str> {
        match status {
            TaskStatus::Skipped => reason.into(),
            TaskStatus::Failed if !reason.is_empty() => reason.into(),
            TaskStatus::Cancelled if reason.starts_with(COMPENSATION_FAILED) => reason.into(),
            TaskStatus::Failed => {
                let last = self.attempts.get(record.last_token);
                let ending = last.and_then(|attempt| attempt.result.as_deref());
                match ending {
                    Some(ending) if !ending.error().is_empty() => ending.error().into(),
                    Some(ending) => outcome_text(ending.outcome).into(),
                    None => reason.into(),
                }
            }
            TaskStatus::Waiting
            | TaskStatus::Ready
            | TaskStatus::Running
            | TaskStatus::Succeeded
            | TaskStatus::Cancelled => "".into(),
        }
    }

    /// The runs of a record that are in memory, oldest first. For a task with child runs, these are
    /// the unfinished ones and the latest finished one.
    pub fn run_views(&self, record: RecordRef) -> Vec<RunView> {
        if self.record(record).is_none() {
            return Vec::new();
        }
        let Some(schedule) = self.records.series(record.slot) else {
            return self.run_view(record.slot).into_iter().collect();
        };
        let live = schedule.live.values().filter_map(|&slot| self.run_view(slot));
        let mut runs: Vec<RunView> = live.chain(schedule.last_run.clone()).collect();
        runs.sort_by_key(|run| run.run);
        runs
    }

    /// The attempts of a record that are in memory, oldest first. For a task with child runs, these
    /// belong to the unfinished runs and the latest finished one.
    pub fn attempt_views(&self, record: RecordRef) -> Vec<AttemptView> {
        self.attempt_briefs(record, |_| true)
    }

    /// Like [`Self::attempt_views`], with results and logs only where `with_output` is true.
    pub fn attempt_briefs(
        &self,
        record: RecordRef,
        with_output: impl Fn(Token) -> bool,
    ) -> Vec<AttemptView> {
        if self.record(record).is_none() {
            return Vec::new();
        }
        let mut attempts = Vec::new();
        match self.records.series(record.slot) {
            Some(schedule) => {
                for &slot in schedule.live.values() {
                    self.add_attempts(slot, &with_output, &mut attempts);
                }
                // Without a history database, this is the only record of why the run failed.
                let last = schedule.last_run.as_ref().and_then(|run| run.token);
                self.add_chain(last.map_or(0, |token| token.0), &with_output, &mut attempts);
            }
            None => self.add_attempts(record.slot, &with_output, &mut attempts),
        }
        attempts.sort_by_key(|attempt| attempt.token);
        attempts
    }

    fn add_attempts(
        &self,
        slot: Slot,
        with_output: &impl Fn(Token) -> bool,
        into: &mut Vec<AttemptView>,
    ) {
        if let Some(record) = self.records.get(slot) {
            self.add_chain(record.last_token, with_output, into);
        }
    }

    fn add_chain(
        &self,
        last: u64,
        with_output: &impl Fn(Token) -> bool,
        into: &mut Vec<AttemptView>,
    ) {
        let chain = self.attempts.chain(last);
        into.extend(chain.filter_map(|(token, attempt)| match with_output(Token(token)) {
            // A running workflow shows the current status of its steps as its result.
            true if attempt.instance == InstanceId::SCHEDULER && attempt.result.is_none() => {
                let output = workflows::graph(self, attempt.slot, Token(token)).0.into();
                Some(AttemptView { output, ..self.attempt_brief(token, attempt)? })
            }
            true => self.attempt_view(token, attempt),
            false => self.attempt_brief(token, attempt),
        }));
    }

    pub(crate) fn attempt_view(&self, token: u64, attempt: &Attempt) -> Option<AttemptView> {
        let copy = |text: fn(&AttemptEnd) -> &[u8]| {
            attempt.result.as_deref().map_or_else(Bytes::new, |e| Bytes::copy_from_slice(text(e)))
        };
        let (output, tail) = (copy(AttemptEnd::output), copy(AttemptEnd::tail));
        Some(AttemptView { output, tail, ..self.attempt_brief(token, attempt)? })
    }

    fn attempt_brief(&self, token: u64, attempt: &Attempt) -> Option<AttemptView> {
        let record = self.records.get(attempt.slot)?;
        let ending = attempt.result.as_deref();
        let details = ending.map(AttemptEnd::details).unwrap_or_default();
        let name = self.attempts.instances().get(&attempt.instance).map_or("", |known| &known.name);
        let number =
            if record.has(flag::RUN) { record.body.run_head().number } else { RunNumber(1) };
        Some(AttemptView {
            token: Token(token),
            run: number,
            attempt: attempt.number,
            worker: name.into(),
            outcome: ending.map(|ending| ending.outcome),
            stop_requested: attempt.stop.is_some(),
            output: Bytes::new(),
            tail: Bytes::new(),
            error: ending.map_or("", |ending| ending.error()).into(),
            exit_code: ending.and_then(|ending| ending.exit_code),
            scheduled_for: record.scheduled_for,
            ready_at: attempt.ready_at(),
            opened_at: attempt.opened_at,
            started_at: ending.and_then(|ending| ending.started_at),
            finished_at: ending.and_then(|ending| ending.finished_at),
            progress: details.progress.map(|progress| progress.to_view().into()),
            retry_delay_ms: details.retry_delay_ms,
            backoff: details.backoff,
            error_class: details.error_class.into(),
        })
    }
}

const fn status_of(phase: Phase) -> TaskStatus {
    match phase {
        Phase::Waiting { .. } | Phase::Held | Phase::BehindKey | Phase::Scheduled => {
            TaskStatus::Waiting
        }
        Phase::Ready { .. } => TaskStatus::Ready,
        Phase::Running => TaskStatus::Running,
        Phase::Done(status) => status,
    }
}

fn not_due(since: Timestamp, until: Timestamp) -> WaitView {
    let message: String = format!("due at {until}");
    WaitView { code: WaitCode::NotDue, message, since, until: Some(until), position: None }
}

/// The wait reason of a schedule that has no fire time left and is between two backfill runs.
fn backfilling(since: Timestamp, next: Timestamp) -> WaitView {
    let message = format!("the backfill has not yet created its run for {next}");
    WaitView { code: WaitCode::NotDue, message, since, until: None, position: None }
}

/// The reason of a failed run whose worker reported no error.
pub(super) const fn outcome_text(outcome: AttemptOutcome) -> &'static str {
    match outcome {
        AttemptOutcome::Succeeded => "succeeded",
        AttemptOutcome::Failed => "failed",
        AttemptOutcome::TimedOut => "timed out",
        AttemptOutcome::Lost => "the worker was lost",
        AttemptOutcome::Cancelled => "cancelled",
        AttemptOutcome::Interrupted => "the worker was shutting down",
    }
}
