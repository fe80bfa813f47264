//! Decodes the rows of either database into views.

use bytes::Bytes;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::draft::keywords;
use dtask_core::spec::{Profile, Recurrence, RecurrenceRule, RetryPolicy};
use dtask_core::state::outbox::{self, AttemptRow, RunRow};
use dtask_core::state::view::{AttemptView, RunView, TaskStatus, TaskView, WaitView};
use dtask_core::state::{AuditAction, AuditEntry, OwnPayload};
use dtask_core::time::Timestamp;
use sqlx::{Error, Result};

use super::columns::{
    Columns, bytes, choice, if_selected, keyword, number, required, text, time, unrecognized,
};
use super::keywords::{CAUSES, KEY_ACTOR, OUTCOMES, STATUSES, WAITS};
use super::more::MoreColumn;
use super::schedule_fields;
use crate::read::{
    AuditRow, ChangeEvents, RejectedRow, RowKind, StatsQuery, StatsRow, TaskSummary, WaitCount,
};

pub(super) fn task(row: &dyn Columns) -> Result<TaskView> {
    Ok(TaskView { payload: bytes(row, "payload")?, ..task_brief(row)? })
}

/// A row of `tasks` without its payload.
pub(super) fn task_brief(row: &dyn Columns) -> Result<TaskView> {
    let more = MoreColumn::read(row.text("more")?)?;
    Ok(TaskView {
        id: text(row, "id")?,
        serial: number(row, "incarnation")?,
        name: text(row, "name")?,
        profile: profile(row)?.into(),
        payload: Bytes::new(),
        priority: number(row, "priority")?,
        recurrence: recurrence(row)?,
        at: row.time("at")?,
        status: choice(row, "status", &STATUSES)?,
        wait: wait(row)?,
        last_run: last_run(row, &more)?,
        runs_count: number(row, "runs_count")?,
        last_success_at: row.time("last_success_at")?,
        last_failure_at: row.time("last_failure_at")?,
        consecutive_failures: number(row, "consecutive_failures")?,
        streak_start: more.failing_since.map(Timestamp::from_micros),
        edited_at: more.spec_changed_at.map(Timestamp::from_micros),
        revision: number(row, "revision")?,
        created_at: time(row, "created_at")?,
        updated_at: time(row, "updated_at")?,
        next_run_at: row.time("next_run_at")?,
        finished_at: row.time("finished_at")?,
        trace: more.trace(),
        progress: more.progress()?,
        paused: more.paused(),
        backfill: None,
    })
}

pub(super) fn run(row: &dyn Columns) -> Result<RunRow> {
    Ok(RunRow {
        number: number(row, "change")?,
        task_id: text(row, "task_id")?,
        incarnation: number(row, "incarnation")?,
        queue: Box::default(),
        kind: Box::default(),
        payload: OwnPayload::Unrecorded,
        view: RunView {
            run: RunNumber(number(row, "run")?),
            cause: choice(row, "cause", &CAUSES)?,
            scheduled_for: time(row, "scheduled_for")?,
            moved_from: None,
            status: choice(row, "status", &STATUSES)?,
            reason: text(row, "reason")?,
            attempts: number(row, "attempts")?,
            retry_of: maybe_run(row, "retry_of")?,
            token: row.number("execution_id")?.map(|id| Token(id.unsigned_abs())),
            started_at: row.time("started_at")?,
            finished_at: row.time("finished_at")?,
        },
    })
}

/// A row of `runs` with the column `moved_from`.
pub(super) fn moved_run(row: &dyn Columns) -> Result<RunRow> {
    let mut run = run(row)?;
    run.view.moved_from = row.time("moved_from")?;
    Ok(run)
}

pub(super) fn run_with_payload(row: &dyn Columns) -> Result<RunRow> {
    let payload = match row.number("payload_bytes")? {
        None => OwnPayload::Unrecorded,
        Some(0) => OwnPayload::Absent,
        Some(_) => OwnPayload::Given {
            bytes: bytes(row, "payload")?,
            kind: text(row, "payload_type")?,
            queue: text(row, "payload_queue")?,
        },
    };
    Ok(RunRow { payload, ..moved_run(row)? })
}

pub(super) fn attempt(row: &dyn Columns) -> Result<AttemptRow> {
    let mut whole = attempt_brief(row)?;
    (whole.view.output, whole.view.tail) = (bytes(row, "output")?, bytes(row, "log_tail")?);
    Ok(whole)
}

/// A row of `execution_logs` without its result and log tail, but with `ready_at`.
pub(super) fn timed_attempt(row: &dyn Columns) -> Result<AttemptRow> {
    let mut timed = attempt_brief(row)?;
    timed.view.ready_at = row.time("ready_at")?;
    Ok(timed)
}

/// A row of `execution_logs` without its result, log tail and `ready_at`.
pub(super) fn attempt_brief(row: &dyn Columns) -> Result<AttemptRow> {
    let run = RunNumber(number(row, "run")?);
    let mut attempt = AttemptRow {
        number: number(row, "change")?,
        task_id: text(row, "task_id")?,
        incarnation: number(row, "incarnation")?,
        run,
        queue: text(row, "queue")?,
        view: AttemptView {
            token: Token(number(row, "id")?),
            run,
            attempt: number(row, "attempt")?,
            worker: text(row, "worker_id")?,
            outcome: choice(row, "status", &OUTCOMES)?,
            stop_requested: row.flag("stop_requested")?,
            output: Bytes::new(),
            tail: Bytes::new(),
            error: text(row, "error")?,
            exit_code: match row.number("exit_code")? {
                Some(_) => Some(number(row, "exit_code")?),
                None => None,
            },
            scheduled_for: time(row, "scheduled_for")?,
            ready_at: None,
            opened_at: time(row, "opened_at")?,
            started_at: row.time("started_at")?,
            finished_at: row.time("finished_at")?,
            progress: None,
            retry_delay_ms: None,
            backoff: None,
            error_class: Default::default(),
        },
    };
    if let Some(json) = if_selected(row.text("details"))? {
        crate::attempt_details::read(json, &mut attempt.view)
            .map_err(|error| Error::Decode(format!("column details: {error}").into()))?;
    }
    Ok(attempt)
}

pub(super) fn status_count(row: &dyn Columns) -> Result<(TaskStatus, u64)> {
    Ok((choice(row, "status", &STATUSES)?, number(row, "tasks")?))
}

pub(super) fn opened(row: &dyn Columns) -> Result<(Token, Timestamp)> {
    Ok((Token(number(row, "id")?), time(row, "opened_at")?))
}

pub(super) fn changes(row: &dyn Columns) -> Result<ChangeEvents> {
    let (first, last) = (number(row, "first")?, number(row, "last")?);
    Ok(ChangeEvents { first, last, events: bytes(row, "events")? })
}

/// A row of `tasks` without its payload, and the id or name that matched a search.
pub(super) fn search_hit(row: &dyn Columns) -> Result<(Box<str>, TaskView)> {
    Ok((text(row, "found")?, task_brief(row)?))
}

pub(super) fn token(row: &dyn Columns) -> Result<Token> {
    number(row, "id").map(Token)
}

pub(super) fn label(row: &dyn Columns) -> Result<TaskSummary> {
    Ok(TaskSummary {
        id: text(row, "id")?,
        incarnation: number(row, "incarnation")?,
        name: text(row, "name")?,
        kind: text(row, "type")?,
        queue: text(row, "queue")?,
    })
}

/// A row of `dtask_rejected`.
pub(super) fn loss(row: &dyn Columns) -> Result<RejectedRow> {
    let execution = row.number("execution_id")?.map(|id| Token(id.unsigned_abs()));
    let kind = match (maybe_run(row, "run")?, execution) {
        (Some(run), Some(token)) => RowKind::Execution { run, token },
        (Some(run), None) => RowKind::Run(run),
        (None, _) => RowKind::Task { deleted: row.flag("deleted")? },
    };
    Ok(RejectedRow {
        task_id: text(row, "task_id")?,
        incarnation: number(row, "incarnation")?,
        kind,
    })
}

/// One bucket of statistics. The status and queue columns exist only if the query groups by them.
pub(super) fn hour(row: &dyn Columns, query: &StatsQuery) -> Result<StatsRow> {
    Ok(StatsRow {
        at: time(row, "at")?,
        status: query.by_status.then(|| text(row, "status")).transpose()?,
        queue: query.by_queue.then(|| text(row, "queue")).transpose()?,
        count: number(row, "count")?,
        wait_ms: number(row, "wait")?,
        run_ms: number(row, "run")?,
        run_max_ms: number(row, "run_max")?,
        first_attempts: number(row, "first_attempts")?,
        first_wait_ms: number(row, "first_wait")?,
    })
}

pub(super) fn wait_count(row: &dyn Columns, query: &StatsQuery) -> Result<WaitCount> {
    Ok(WaitCount {
        at: time(row, "at")?,
        status: query.by_status.then(|| text(row, "status")).transpose()?,
        queue: query.by_queue.then(|| text(row, "queue")).transpose()?,
        bin: number(row, "bin")?,
        count: number(row, "count")?,
    })
}

fn profile(row: &dyn Columns) -> Result<Profile> {
    let no_retry_exit = text(row, "no_retry_exit")?;
    let more = MoreColumn::read(row.text("more")?)?;
    Ok(Profile {
        kind: text(row, "type")?,
        queue: text(row, "queue")?,
        retry: RetryPolicy {
            max_retries: number(row, "max_retries")?,
            backoff: choice(row, "backoff", &keywords::BACKOFF)?,
            backoff_base_ms: number(row, "backoff_base")?,
            backoff_max_ms: number(row, "backoff_max")?,
            no_retry_exit: serde_json::from_str(&no_retry_exit)
                .map_err(|error| unrecognized("no_retry_exit", &error.to_string()))?,
        },
        run_timeout_ms: number(row, "timeout")?,
        key: more.key.clone(),
        debounce: more.debounce(),
        conditions: more.conditions(),
        about: more.about(row.text("owner")?),
    })
}

fn recurrence(row: &dyn Columns) -> Result<Option<Recurrence>> {
    let rule = match (row.number("every")?, row.text("cron_expr")?) {
        (Some(_), _) => RecurrenceRule::Every {
            period_ms: number(row, "every")?,
            start: row.time("starts_at")?,
        },
        (None, Some(expr)) => RecurrenceRule::Cron {
            expr: expr.into(),
            zone: text(row, "timezone")?,
            gap: choice(row, "dst_gap", &keywords::DST_GAP)?,
            fold: choice(row, "dst_fold", &keywords::DST_FOLD)?,
        },
        (None, None) => return Ok(None),
    };
    Ok(Some(Recurrence {
        rule,
        misfire: choice(row, "misfire", &keywords::MISFIRE)?,
        catch_up_ms: number(row, "catch_up")?,
        overlap: choice(row, "overlap", &keywords::OVERLAP)?,
        details: MoreColumn::read(row.text("more")?)?.details()?,
    }))
}

pub(super) fn audit_entry(row: &dyn Columns) -> Result<AuditRow> {
    Ok(AuditRow {
        at: time(row, "at")?,
        change: required(row.number("change")?, "change")?.unsigned_abs(),
        actor: text(row, "actor")?,
        action: text(row, "act")?,
        target: text(row, "target")?,
        detail: text(row, "detail")?,
        before: if_selected(schedule_fields::read(row, "before"))?,
        after: if_selected(schedule_fields::read(row, "after"))?,
        bulk: if_selected(row.text("selection"))?
            .map(Box::from)
            .zip(if_selected(row.number("count"))?.map(i64::unsigned_abs)),
    })
}

/// A row of `dtask_audit` as the core wrote it. It fails for an action of a newer release.
pub(super) fn typed_audit_entry(row: &dyn Columns) -> Result<outbox::AuditRow> {
    let AuditRow { at, change, actor, action, target, detail, before, after, .. } =
        audit_entry(row)?;
    let by = if *actor == *KEY_ACTOR { Box::default() } else { actor };
    let action = keyword(&action, "act", &AuditAction::ALL)?;
    let entry = AuditEntry { at, by, action, target, detail, before, after, bulk: None };
    Ok(outbox::AuditRow { number: change, entry })
}

fn wait(row: &dyn Columns) -> Result<Option<WaitView>> {
    if row.text("wait")?.is_none() {
        return Ok(None);
    }
    Ok(Some(WaitView {
        position: None,
        code: choice(row, "wait", &WAITS)?,
        message: text(row, "wait_message")?.into(),
        since: time(row, "wait_since")?,
        until: row.time("wait_until")?,
    }))
}

fn last_run(row: &dyn Columns, more: &MoreColumn) -> Result<Option<RunView>> {
    if row.number("last_run")?.is_none() {
        return Ok(None);
    }
    Ok(Some(RunView {
        run: RunNumber(number(row, "last_run")?),
        cause: choice(row, "last_run_cause", &CAUSES)?,
        scheduled_for: time(row, "last_run_scheduled_for")?,
        moved_from: more.last_run_moved_from.map(Timestamp::from_micros),
        status: choice(row, "last_run_status", &STATUSES)?,
        reason: text(row, "last_run_reason")?,
        attempts: number(row, "last_run_attempts")?,
        retry_of: maybe_run(row, "last_run_retry_of")?,
        // These are in `runs` and `execution_logs`, which keeps the task's row small.
        token: None,
        started_at: None,
        finished_at: None,
    }))
}

fn maybe_run(row: &dyn Columns, column: &str) -> Result<Option<RunNumber>> {
    match row.number(column)? {
        Some(_) => Ok(Some(RunNumber(number(row, column)?))),
        None => Ok(None),
    }
}
