//! S66: every field of a task, run or attempt that a client or the history database sees has the
//! value that follows from the log. Each view is destructured without `..`, so a new field does not
//! compile until it is checked here.

use std::collections::BTreeMap;

use dtask_core::id::{InstanceId, RunNumber, Token};
use dtask_core::spec::text::JsonString;
use dtask_core::spec::{AttemptOutcome, Profile};
use dtask_core::state::OwnPayload;
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, RunRow, TaskRow};
use dtask_core::state::view::{AttemptView, PauseView, RunCause, RunView, TaskStatus, TaskView};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, Violation, hold};

/// Fails with `$id` unless each field of `$subject` equals its expected value.
macro_rules! hold_fields {
    ($id:literal, $subject:expr, $($field:ident == $expected:expr),+ $(,)?) => {$(
        let expected = $expected;
        $crate::check::hold!(
            $id,
            $field == expected,
            "{} has {} {:?}, but the log gives {expected:?}",
            $subject,
            stringify!($field),
            $field
        );
    )+};
}
pub(super) use hold_fields;

/// The parts of a [`LedgerRecord`] that only views show.
#[derive(Clone, Debug)]
pub(super) struct Visible {
    /// The display name of a task; empty stands for its id.
    pub name: Box<str>,
    /// The time that the spec of a one-off task names.
    pub at: Option<Timestamp>,
    pub created_at: Timestamp,
    pub scheduled_for: Timestamp,
    pub moved_from: Option<Timestamp>,
    pub number: u32,
    pub cause: RunCause,
    pub retry_of: Option<RunNumber>,
    /// All attempts of a run, including interrupted ones.
    pub attempts: u16,
    pub last_token: Option<Token>,
    /// Why the run failed or was skipped. A text that ends with `: ` is only the reason's start.
    pub reason: Box<str>,
    /// Whether history knows if the run has a payload of its own (manual runs).
    pub records_payload: bool,
    pub last_success_at: Option<Timestamp>,
    pub last_failure_at: Option<Timestamp>,
    /// The latest pause. It is in effect only while [`LedgerRecord::paused`] is set.
    pub pause: Option<PauseView>,
    /// A task's runs that have no record, by number: skipped fire times, and the first run of a
    /// one-off task that ran again.
    pub closed_runs: BTreeMap<u32, RunView>,
    /// The last run whose closed fire time left an earlier missed one in `dtask troubles`.
    pub keeps_missed: Option<u32>,
    /// The latest fire time that was held and not released, and the reason.
    pub hold: Option<(Timestamp, Box<str>)>,
}

impl Visible {
    pub(super) fn new(created_at: Timestamp) -> Self {
        Self {
            name: Box::default(),
            at: None,
            created_at,
            scheduled_for: created_at,
            moved_from: None,
            keeps_missed: None,
            hold: None,
            number: 1,
            cause: RunCause::Submit,
            retry_of: None,
            attempts: 0,
            last_token: None,
            reason: Box::default(),
            records_payload: false,
            last_success_at: None,
            last_failure_at: None,
            pause: None,
            closed_runs: BTreeMap::new(),
        }
    }
}

impl LedgerRecord {
    /// The number of a run within its task, from 1.
    pub const fn run_number(&self) -> u32 {
        self.visible.number
    }

    pub(super) fn display_name(&self) -> &str {
        if self.visible.name.is_empty() { &self.id } else { &self.visible.name }
    }

    /// The status of a run. `Waiting` also stands for `Ready`, which S32 tells apart.
    pub(super) const fn run_status(&self) -> TaskStatus {
        match (self.done, self.open) {
            (None, None) => TaskStatus::Waiting,
            (None, Some(_)) => TaskStatus::Running,
            (Some(end), _) => end.status(),
        }
    }
}

const fn without_ready(status: TaskStatus) -> TaskStatus {
    if matches!(status, TaskStatus::Ready) { TaskStatus::Waiting } else { status }
}

impl Ledger {
    /// The view that a run's record should have.
    pub(super) fn run_view(&self, run: &LedgerRecord) -> RunView {
        let Visible { number, cause, scheduled_for, attempts, retry_of, last_token, .. } =
            run.visible;
        let status = run.run_status();
        let last = last_token.filter(|_| status != TaskStatus::Waiting);
        let has_reason = matches!(status, TaskStatus::Failed | TaskStatus::Skipped)
            || status == TaskStatus::Cancelled && !run.flow.family.failed.is_empty();
        RunView {
            run: RunNumber(number),
            cause,
            scheduled_for,
            moved_from: run.visible.moved_from,
            status,
            reason: if has_reason { run.visible.reason.clone() } else { Box::default() },
            attempts,
            retry_of,
            token: last_token,
            started_at: last.and_then(|token| self.attempt(token)).map(|it| it.opened_at),
            finished_at: run.done.map(|_| run.done_at),
        }
    }

    /// The record of run `number` of a task, unless the run is one of [`Visible::closed_runs`].
    pub(super) fn run_record<'a>(
        &'a self,
        task: &'a LedgerRecord,
        number: u32,
    ) -> Option<&'a LedgerRecord> {
        if matches!(task.kind, RecordKind::OneOff) {
            return (number == 1).then_some(task);
        }
        self.record((*task.runs.get((number as usize).checked_sub(1)?)?)?)
    }

    /// The view that run `number` of a task should have, if the task has such a run.
    pub(super) fn numbered_run(&self, task: &LedgerRecord, number: u32) -> Option<RunView> {
        let recorded = self.run_record(task, number).map(|run| self.run_view(run));
        recorded.or_else(|| task.visible.closed_runs.get(&number).cloned())
    }

    /// The status of a task. `Waiting` also stands for `Ready`.
    pub(super) fn task_status(&self, task: &LedgerRecord) -> TaskStatus {
        let (RecordKind::Recurring { unfinished, .. } | RecordKind::Rerun { unfinished }) =
            &task.kind
        else {
            return task.run_status();
        };
        if task.done.is_none() {
            let is_running = unfinished.iter().any(|run| self.records[run].open.is_some());
            return if is_running { TaskStatus::Running } else { TaskStatus::Waiting };
        }
        if task.cancelled && task.recurrence().is_some() {
            return TaskStatus::Cancelled;
        }
        self.numbered_run(task, task.runs.len() as u32).map_or(TaskStatus::Skipped, |it| it.status)
    }

    fn task_record(&self, serial: u64) -> Result<&LedgerRecord, Violation> {
        let task = self.record(serial).filter(|task| !matches!(task.kind, RecordKind::Run { .. }));
        task.ok_or_else(|| Violation::new("S8", format!("serial {serial} is shown as a task")))
    }

    /// S66 for a task. Listings leave out the payload, which `has_payload` says.
    pub fn s66_task_matches(&self, view: &TaskView, has_payload: bool) -> Verdict {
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
            last_run,
            runs_count,
            last_success_at,
            last_failure_at,
            consecutive_failures,
            revision,
            created_at,
            updated_at,
            next_run_at,
            finished_at,
            paused,
            backfill,
            trace,
            progress: _,
            // S27 checks the wait reason, and S64 the two times.
            wait: _,
            streak_start: _,
            edited_at: _,
        } = view;
        let task = self.task_record(*serial)?;
        let (next_fire, cursor) = match &task.kind {
            RecordKind::Recurring { next, backfill: hand, .. } => (*next, *hand),
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => (None, None),
        };
        let (name, profile, trace) = (&**name, &**profile, trace.as_stored());
        let (recurrence, paused) = (recurrence.as_ref(), paused.as_ref());
        let status = without_ready(*status);
        let payload_hash = has_payload.then(|| xxh3_64(payload));
        hold_fields!(
            "S66",
            format_args!("task {id} (serial {serial})"),
            id == &task.id,
            name == task.display_name(),
            profile == &task.profile,
            payload_hash == has_payload.then_some(task.payload_hash),
            priority == &task.priority,
            recurrence == task.recurrence(),
            at == &task.visible.at,
            status == self.task_status(task),
            runs_count == &self.run_count(*serial),
            last_success_at == &task.visible.last_success_at,
            last_failure_at == &task.visible.last_failure_at,
            consecutive_failures == &task.failures,
            revision == &task.revision,
            created_at == &task.visible.created_at,
            finished_at == &task.done.map(|_| task.done_at),
            paused == task.paused.and(task.visible.pause.as_ref()),
            backfill == &cursor,
            trace == &*task.trace,
        );
        self.s66_progress_matches(task, view)?;
        let is_next = match (&task.kind, *next_run_at) {
            (RecordKind::OneOff, Some(next)) => {
                status == TaskStatus::Waiting && (task.not_before..=task.due_by).contains(&next)
            }
            (RecordKind::OneOff, None) => {
                status != TaskStatus::Waiting || task.not_before <= self.at
            }
            // A history row keeps the fire time while the cluster is paused.
            (_, None) if self.queue_paused_at("").is_some() => true,
            (_, next) => next == next_fire.filter(|_| paused.is_none()),
        };
        hold!("S66", is_next, "{id} runs next at {next_run_at:?}, but the log gives {task:?}");
        let is_in_range = (*created_at..=self.at).contains(updated_at);
        hold!("S66", is_in_range, "{id} was updated at {updated_at}, seen at {}", self.at);
        let last_number = last_run.as_ref().map_or(0, |run| run.run.0);
        hold!("S66", last_number == *runs_count, "{id} shows run {last_number} of {runs_count}");
        last_run.as_ref().map_or(Ok(()), |run| self.s66_run_matches(*serial, run))
    }

    /// S66 for a run of the task with the serial `task`.
    pub fn s66_run_matches(&self, task: u64, view: &RunView) -> Verdict {
        let RunView {
            run,
            cause,
            scheduled_for,
            moved_from,
            status,
            reason,
            attempts,
            retry_of,
            token,
            started_at,
            finished_at,
        } = view;
        let task = self.task_record(task)?;
        let Some(expected) = self.numbered_run(task, run.0) else {
            return Err(Violation::new("S8", format!("{} never had run {run}", task.id)));
        };
        let status = without_ready(*status);
        let is_prefix = expected.reason.ends_with(": ") && reason.starts_with(&*expected.reason);
        // The first run of a one-off task that returns from history has lost its attempts.
        let is_restored = *cause == RunCause::Submit && task.rerun_index > 0 && token.is_none();
        // A run that finishes between attempts may have let its last attempt go.
        let may_lack_start = is_restored
            || matches!(status, TaskStatus::Cancelled | TaskStatus::Failed | TaskStatus::Skipped);
        hold_fields!(
            "S66",
            format_args!("run {run} of {}", task.id),
            cause == &expected.cause,
            scheduled_for == &expected.scheduled_for,
            moved_from == &expected.moved_from,
            status == expected.status,
            reason == if is_prefix { reason } else { &expected.reason },
            attempts == &expected.attempts,
            retry_of == &expected.retry_of,
            token == &expected.token.filter(|_| !is_restored),
            started_at == &expected.started_at.filter(|_| started_at.is_some() || !may_lack_start),
            finished_at == &expected.finished_at,
        );
        Ok(())
    }

    /// S66 for an attempt. Listings leave out the result and the output, which `is_whole` says.
    pub fn s66_attempt_matches(&self, view: &AttemptView, is_whole: bool) -> Verdict {
        let AttemptView {
            token,
            run,
            attempt,
            worker,
            outcome,
            stop_requested,
            output,
            tail,
            error,
            exit_code,
            scheduled_for,
            ready_at: _,
            opened_at,
            started_at,
            finished_at,
            progress,
            retry_delay_ms,
            backoff,
            error_class,
        } = view;
        let Some(known) = self.attempt(*token) else {
            return Err(Violation::new("S8", format!("token {token} was never opened")));
        };
        let (record, worker) = (&self.records[&known.serial], &**worker);
        // A run that its key took out of the ready queue records no time, also after an edit.
        let may_demote =
            |it: &Profile| !it.key.is_empty() && self.ever_demoting.contains(&it.queue);
        let mut profiles = record.former_profiles.iter().chain([&record.profile]);
        if view.ready_at.is_some() || record.profile.key.is_empty() || !profiles.any(may_demote) {
            super::waits::s81_late_attempt_has_ready_time(view)?;
        }
        let registered = self.instances.get(&known.instance);
        hold_fields!(
            "S66",
            format_args!("attempt {token} of {}", record.id),
            run == &RunNumber(record.visible.number),
            attempt == &known.number,
            worker == registered.map_or("", |instance| &*instance.name),
            outcome == &known.outcome,
            stop_requested == &known.stop.is_some(),
            scheduled_for == &record.visible.scheduled_for,
            opened_at == &known.opened_at,
        );
        if known.instance == InstanceId::SCHEDULER {
            let is_final = is_whole && outcome.is_some();
            return if is_final { self.s36_result_lists_steps(known, output) } else { Ok(()) };
        }
        let result = known.result.clone().unwrap_or_default();
        let hashes =
            |texts: [&[u8]; 2]| (is_whole && outcome.is_some()).then(|| texts.map(xxh3_64));
        let text_hashes = hashes([output, tail]);
        hold_fields!(
            "S66",
            format_args!("attempt {token} of {}", record.id),
            text_hashes == text_hashes.map(|_| result.text_hashes),
            error == &result.error,
            error_class == &result.error_class,
            exit_code == &result.exit_code,
            started_at == &result.started_at,
            finished_at == &result.finished_at,
        );
        hold_fields!(
            "S115",
            format_args!("attempt {token} of {}", record.id),
            progress == &result.progress,
            retry_delay_ms == &result.retry_delay_ms,
        );
        let wanted = &result.backoff;
        let is_right = match (backoff, wanted) {
            (Some(it), Some((from, until))) => it.from == *from && until.contains(&it.until),
            (backoff, wanted) => backoff.is_none() && wanted.is_none(),
        };
        hold!("S81", is_right, "attempt {token} has the backoff {backoff:?}, not {wanted:?}");
        Ok(())
    }

    /// S66 for all rows of a batch that shows the current state.
    pub fn s66_rows_match(&self, batch: &HistoryBatch) -> Verdict {
        batch.tasks.iter().try_for_each(|row| self.s66_task_row_matches(row))?;
        batch.runs.iter().try_for_each(|row| self.s66_run_row_matches(row))?;
        batch.attempts.iter().try_for_each(|row| self.s66_attempt_row_matches(row))
    }

    pub fn s66_task_row_matches(&self, row: &TaskRow) -> Verdict {
        let TaskRow { deleted, view, number: _ } = row;
        hold_fields!("S66", view.id, deleted == &self.task_record(view.serial)?.deleted);
        self.s66_task_matches(view, true)
    }

    pub fn s66_run_row_matches(&self, row: &RunRow) -> Verdict {
        let RunRow { task_id, incarnation, queue, kind, view, payload, number: _ } = row;
        self.s66_run_matches(*incarnation, view)?;
        let task = self.task_record(*incarnation)?;
        let Some(run) = self.run_record(task, view.run.0) else { return Ok(()) };
        let own_payload = match payload {
            OwnPayload::Unrecorded => None,
            OwnPayload::Absent => Some(None),
            OwnPayload::Given { bytes, kind, queue } => Some(Some((xxh3_64(bytes), kind, queue))),
        };
        let own =
            self.stored_payload(run).map(|hash| (hash, &run.profile.kind, &run.profile.queue));
        hold_fields!(
            "S66",
            format_args!("the row of run {} of {}", view.run, task.id),
            task_id == &task.id,
            queue == &run.profile.queue,
            kind == &run.profile.kind,
            own_payload == run.visible.records_payload.then_some(own),
        );
        Ok(())
    }

    pub fn s66_attempt_row_matches(&self, row: &AttemptRow) -> Verdict {
        let AttemptRow { task_id, incarnation, run, queue, view, number: _ } = row;
        self.s66_attempt_matches(view, true)?;
        let serial = self.attempts[&view.token].serial;
        let record = &self.records[&serial];
        hold_fields!(
            "S66",
            format_args!("the row of attempt {}", view.token),
            task_id == &record.id,
            incarnation == &self.task_of(serial),
            run == &view.run,
            queue == &record.profile.queue,
        );
        Ok(())
    }
}

/// A [`Visible::reason`] or an error as a JSON string, which stays open if only its start is known.
pub(super) fn reason_as_json(reason: &str) -> String {
    let mut json = JsonString(reason).to_string();
    json.truncate(json.len() - usize::from(reason.ends_with(": ")));
    json
}

/// The reason of a run whose last attempt failed with `error`.
pub(super) fn failure_reason(outcome: AttemptOutcome, error: &str) -> Box<str> {
    match outcome {
        _ if !error.is_empty() => error,
        AttemptOutcome::TimedOut => "timed out",
        AttemptOutcome::Lost => "the worker was lost",
        AttemptOutcome::Succeeded
        | AttemptOutcome::Failed
        | AttemptOutcome::Cancelled
        | AttemptOutcome::Interrupted => outcome.name(),
    }
    .into()
}
