//! The columns of the history tables and the values that a row binds to them, shared by both
//! databases. `rows` reads them back by name.

use std::fmt;

use ColumnType::{Bytes, Flag, Number, Text, Time};
use dtask_core::spec::draft::keywords;
use dtask_core::spec::{Recurrence, RecurrenceRule};
use dtask_core::state::OwnPayload;
use dtask_core::state::outbox::{AttemptRow, AuditRow, RunRow, TaskRow};
use dtask_core::time::Timestamp;

use super::keywords::{CAUSES, OUTCOMES, STATUSES, WAITS as WAIT_CODES, actor, word};
use super::sql::signed;
use super::{attempt_details, more, schedule_fields};

/// The schema of a history table. `Display` writes its column list.
pub(super) struct TableSchema {
    pub name: &'static str,
    pub key: &'static str,
    /// The columns, in the order in which rows bind them.
    pub columns: &'static [ColumnSchema],
    /// The condition under which an upsert replaces an existing row.
    pub newer: &'static str,
}

pub(super) struct ColumnSchema {
    pub name: &'static str,
    pub kind: ColumnType,
    /// True if the column is NULL for a simple one-off task or a plain scheduled run.
    pub rare: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnType {
    Text,
    Number,
    Flag,
    /// A blob of up to 4 MiB.
    Bytes,
    Time,
}

const fn column(name: &'static str, kind: ColumnType) -> ColumnSchema {
    ColumnSchema { name, kind, rare: false }
}

const fn rare(name: &'static str, kind: ColumnType) -> ColumnSchema {
    ColumnSchema { name, kind, rare: true }
}

pub(super) static TASKS: TableSchema = TableSchema {
    name: "tasks",
    key: "id",
    columns: &[
        column("id", Text),
        column("incarnation", Number),
        column("change", Number),
        column("deleted", Flag),
        column("name", Text),
        column("type", Text),
        column("queue", Text),
        column("status", Text),
        column("priority", Number),
        column("payload", Bytes),
        rare("at", Time),
        rare("every", Number),
        rare("starts_at", Time),
        rare("cron_expr", Text),
        rare("timezone", Text),
        rare("dst_gap", Text),
        rare("dst_fold", Text),
        rare("misfire", Text),
        rare("catch_up", Number),
        rare("overlap", Text),
        column("max_retries", Number),
        column("backoff", Text),
        column("backoff_base", Number),
        column("backoff_max", Number),
        column("no_retry_exit", Text),
        column("timeout", Number),
        rare("wait", Text),
        rare("wait_message", Text),
        rare("wait_since", Time),
        rare("wait_until", Time),
        column("last_run", Number),
        column("last_run_cause", Text),
        column("last_run_scheduled_for", Time),
        column("last_run_status", Text),
        column("last_run_reason", Text),
        column("last_run_attempts", Number),
        column("last_run_retry_of", Number),
        column("last_success_at", Time),
        rare("last_failure_at", Time),
        column("consecutive_failures", Number),
        column("runs_count", Number),
        column("revision", Number),
        column("created_at", Time),
        column("updated_at", Time),
        rare("next_run_at", Time),
        column("finished_at", Time),
        rare("owner", Text),
        rare("more", Text),
    ],
    newer: "excluded.incarnation > tasks.incarnation \
            OR excluded.incarnation = tasks.incarnation AND excluded.change >= tasks.change",
};

pub(super) static RUNS: TableSchema = TableSchema {
    name: "runs",
    key: "task_id, incarnation, run",
    columns: &[
        column("task_id", Text),
        column("incarnation", Number),
        column("run", Number),
        column("change", Number),
        column("cause", Text),
        column("scheduled_for", Time),
        column("status", Text),
        column("reason", Text),
        column("attempts", Number),
        column("retry_of", Number),
        column("execution_id", Number),
        column("started_at", Time),
        column("finished_at", Time),
        rare("payload_type", Text),
        rare("payload_queue", Text),
        rare("payload", Bytes),
        rare("moved_from", Time),
    ],
    newer: "excluded.change >= runs.change",
};

pub(super) static ATTEMPTS: TableSchema = TableSchema {
    name: "execution_logs",
    key: "id",
    columns: &[
        column("id", Number),
        column("change", Number),
        column("task_id", Text),
        column("incarnation", Number),
        column("run", Number),
        column("attempt", Number),
        column("queue", Text),
        column("worker_id", Text),
        column("status", Text),
        column("stop_requested", Flag),
        column("output", Bytes),
        column("log_tail", Bytes),
        column("error", Text),
        column("exit_code", Number),
        column("scheduled_for", Time),
        column("opened_at", Time),
        column("started_at", Time),
        column("finished_at", Time),
        rare("ready_at", Time),
        rare("details", Text),
    ],
    newer: "excluded.change >= execution_logs.change",
};

pub(super) static AUDIT: TableSchema = TableSchema {
    name: "dtask_audit",
    key: "at, change",
    columns: &[
        column("at", Time),
        column("change", Number),
        column("actor", Text),
        column("act", Text),
        column("target", Text),
        column("detail", Text),
        rare("before", Text),
        rare("after", Text),
    ],
    // Audit entries never change.
    newer: "false",
};

pub(super) static BULK_TASKS: TableSchema = TableSchema {
    name: "dtask_bulk_tasks",
    key: "at, change",
    columns: &[
        column("at", Time),
        column("change", Number),
        column("actor", Text),
        column("act", Text),
        column("target", Text),
        column("detail", Text),
        column("bulk_id", Number),
    ],
    newer: "false",
};

pub(super) static WAITS: TableSchema = TableSchema {
    name: "dtask_waits",
    key: "at, change",
    columns: &[
        column("at", Time),
        column("change", Number),
        column("line", Text),
        column("code", Text),
        column("detail", Text),
    ],
    newer: "false",
};

pub(super) static JOURNAL: TableSchema = TableSchema {
    name: "dtask_journal",
    key: "task_id, incarnation, run, change",
    columns: &[
        column("task_id", Text),
        column("incarnation", Number),
        column("run", Number),
        column("change", Number),
        column("at", Time),
        column("execution_id", Number),
        column("name", Text),
        column("kind", Text),
        column("action", Text),
        column("due_at", Time),
        column("value", Bytes),
        rare("error_class", Text),
        rare("fingerprint", Number),
        rare("child_number", Number),
        rare("payload_hash", Number),
    ],
    newer: "false",
};

impl TableSchema {
    /// The comma-separated names of the `wanted` columns.
    pub(super) fn names(&self, wanted: impl Fn(&ColumnSchema) -> bool) -> String {
        let names: Vec<_> = self.columns.iter().filter(|it| wanted(it)).map(|it| it.name).collect();
        names.join(", ")
    }

    /// The columns without blobs. Lists select these, so the database does not read the blobs.
    pub(super) fn brief(&self) -> String {
        self.names(|column| column.kind != Bytes)
    }

    /// The columns that are neither blobs nor rare.
    pub(super) fn common_brief(&self) -> String {
        self.names(|column| column.kind != Bytes && !column.rare)
    }

    /// The columns that are not rare.
    pub(super) fn common(&self) -> String {
        self.names(|column| !column.rare)
    }

    pub(super) fn on_conflict(&self) -> String {
        let is_key = |name: &str| self.key.split(", ").any(|key| key == name);
        let others = self.columns.iter().map(|column| column.name).filter(|name| !is_key(name));
        let set: Vec<_> = others.map(|name| format!("{name} = excluded.{name}")).collect();
        format!("ON CONFLICT ({}) DO UPDATE SET {} WHERE {}", self.key, set.join(", "), self.newer)
    }
}

impl fmt::Display for TableSchema {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.names(|_| true))
    }
}

/// Binds a row's values to a statement, column by column.
pub(super) trait BindRow<'r> {
    /// Binds a text that many rows may share.
    fn text(&mut self, value: &'r str) -> &mut Self;
    fn owned_text(&mut self, value: String) -> &mut Self;
    fn signed(&mut self, value: i64) -> &mut Self;
    fn flag(&mut self, value: bool) -> &mut Self;
    fn bytes(&mut self, value: &'r [u8]) -> &mut Self;
    fn time(&mut self, at: Timestamp) -> &mut Self;
    fn nulls(&mut self, count: usize) -> &mut Self;

    /// Binds a borrowed text that differs in each row.
    fn unique_text(&mut self, value: &'r str) -> &mut Self {
        self.text(value)
    }

    /// Values stay below 2^63 (P7.1), and a larger one saturates.
    fn number(&mut self, value: impl Into<u64>) -> &mut Self {
        self.signed(signed(value.into()))
    }

    fn maybe(&mut self, value: Option<i64>) -> &mut Self {
        match value {
            Some(value) => self.signed(value),
            None => self.nulls(1),
        }
    }

    fn maybe_time(&mut self, at: Option<Timestamp>) -> &mut Self {
        match at {
            Some(at) => self.time(at),
            None => self.nulls(1),
        }
    }
}

/// Whether all rare columns of the task's row are NULL.
pub(super) fn is_plain(task: &TaskRow) -> bool {
    let view = &task.view;
    view.at.is_none()
        && view.recurrence.is_none()
        && view.wait.is_none()
        && view.last_failure_at.is_none()
        && view.next_run_at.is_none()
        && view.profile.about.owner.is_empty()
        && more::is_plain(view)
}

/// Binds a row of [`TASKS`]. With `plain`, the rare columns are omitted.
pub(super) fn task<'r>(row: &mut impl BindRow<'r>, task: &'r TaskRow, plain: bool) {
    let view = &task.view;
    let profile = &view.profile;
    row.unique_text(&view.id).number(view.serial).number(task.number).flag(task.deleted);
    row.unique_text(&view.name).text(&profile.kind).text(&profile.queue);
    row.text(word(&STATUSES, &view.status)).number(view.priority).bytes(&view.payload);
    if !plain {
        row.maybe_time(view.at);
        match &view.recurrence {
            None => row.nulls(9),
            Some(recurrence) => schedule(row, recurrence),
        };
    }
    let retry = &profile.retry;
    row.number(retry.max_retries).text(word(&keywords::BACKOFF, &retry.backoff));
    row.number(retry.backoff_base_ms).number(retry.backoff_max_ms);
    match retry.no_retry_exit.as_slice() {
        [] => row.text("[]"),
        // The debug format of a list of numbers is valid JSON.
        codes => row.owned_text(format!("{codes:?}")),
    };
    row.number(profile.run_timeout_ms);
    if !plain {
        match &view.wait {
            None => row.nulls(4),
            Some(wait) => row
                .text(word(&WAIT_CODES, &wait.code))
                .text(wait.message.as_str())
                .time(wait.since)
                .maybe_time(wait.until),
        };
    }
    match &view.last_run {
        None => row.nulls(7),
        Some(run) => row
            .number(run.run.0)
            .text(word(&CAUSES, &run.cause))
            .time(run.scheduled_for)
            .text(word(&STATUSES, &run.status))
            .text(&run.reason)
            .number(run.attempts)
            .maybe(run.retry_of.map(|run| run.0.into())),
    };
    row.maybe_time(view.last_success_at);
    if !plain {
        row.maybe_time(view.last_failure_at);
    }
    row.number(view.consecutive_failures).number(view.runs_count).number(view.revision);
    row.time(view.created_at).time(view.updated_at);
    if !plain {
        row.maybe_time(view.next_run_at);
    }
    row.maybe_time(view.finished_at);
    if !plain {
        match &*profile.about.owner {
            "" => row.nulls(1),
            owner => row.text(owner),
        };
        match more::write(view) {
            Some(more) => row.owned_text(more),
            None => row.nulls(1),
        };
    }
}

/// Binds the columns from `every` to `overlap`.
fn schedule<'v, 'r, V: BindRow<'r>>(row: &'v mut V, recurrence: &'r Recurrence) -> &'v mut V {
    match &recurrence.rule {
        RecurrenceRule::Every { period_ms, start } => {
            row.number(*period_ms).maybe_time(*start).nulls(4);
        }
        RecurrenceRule::Cron { expr, zone, gap, fold } => {
            row.nulls(2).text(expr).text(zone);
            row.text(word(&keywords::DST_GAP, gap)).text(word(&keywords::DST_FOLD, fold));
        }
    }
    row.text(word(&keywords::MISFIRE, &recurrence.misfire))
        .number(recurrence.catch_up_ms)
        .text(word(&keywords::OVERLAP, &recurrence.overlap))
}

pub(super) fn run<'r>(row: &mut impl BindRow<'r>, run: &'r RunRow) {
    let view = &run.view;
    row.text(&run.task_id).number(run.incarnation).number(view.run.0).number(run.number);
    row.text(word(&CAUSES, &view.cause)).time(view.scheduled_for);
    row.text(word(&STATUSES, &view.status)).text(&view.reason).number(view.attempts);
    row.maybe(view.retry_of.map(|run| run.0.into()));
    row.maybe(view.token.map(|token| signed(token.0)));
    row.maybe_time(view.started_at).maybe_time(view.finished_at);
    match &run.payload {
        OwnPayload::Unrecorded => row.nulls(3),
        OwnPayload::Absent => row.nulls(2).bytes(&[]),
        OwnPayload::Given { bytes, kind, queue } => row.text(kind).text(queue).bytes(bytes),
    };
    row.maybe_time(view.moved_from);
}

pub(super) fn attempt<'r>(row: &mut impl BindRow<'r>, attempt: &'r AttemptRow) {
    let view = &attempt.view;
    row.number(view.token.0).number(attempt.number).unique_text(&attempt.task_id);
    row.number(attempt.incarnation).number(attempt.run.0).number(view.attempt);
    row.text(&attempt.queue).text(&view.worker);
    row.text(word(&OUTCOMES, &view.outcome)).flag(view.stop_requested);
    row.bytes(&view.output).bytes(&view.tail).text(&view.error);
    row.maybe(view.exit_code.map(i64::from));
    row.time(view.scheduled_for).time(view.opened_at);
    row.maybe_time(view.started_at).maybe_time(view.finished_at).maybe_time(view.ready_at);
    match attempt_details::write(view) {
        Some(details) => row.owned_text(details),
        None => row.nulls(1),
    };
}

pub(super) fn bulk_task<'r>(row: &mut impl BindRow<'r>, AuditRow { number, entry }: &'r AuditRow) {
    row.time(entry.at).number(*number).text(actor(entry)).text(entry.action.name());
    row.unique_text(&entry.target).text(&entry.detail);
    row.number(entry.bulk.as_ref().map_or(0, |part| part.action.id));
}

pub(super) fn audit_entry<'r>(
    row: &mut impl BindRow<'r>,
    AuditRow { number, entry }: &'r AuditRow,
) {
    row.time(entry.at).number(*number).text(actor(entry)).text(entry.action.name());
    row.text(&entry.target).text(&entry.detail);
    for fields in [&entry.before, &entry.after] {
        match fields.as_deref().and_then(schedule_fields::write) {
            Some(json) => row.owned_text(json),
            None => row.nulls(1),
        };
    }
}
