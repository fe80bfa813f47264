//! Erases the data of deleted tasks (P17.17).
//!
//! The transaction that stores the audit entry also adds a row to `dtask_erasures`. The work follows
//! in slices, because a schedule can have millions of attempts. The task's row stays, without its
//! payload, so that a restore still knows that the task is gone.

use std::collections::BTreeMap;

use dtask_core::spec::NotifyEvent;
use dtask_core::state::AuditAction;
use dtask_core::state::outbox::AuditRow;

use super::durable;
use super::sql::{Sql, SqlValue, signed};
use super::sweep_backend::{SLICE, SweepBackend};

/// Replaces `last_run_reason`, which can hold an error, and marks the row as erased.
const MARK: &str = "'[erased]'";
/// The tasks of one slice.
const TASKS_MAX: usize = 500;
/// The rows of one statement, which stay far below both databases' limits on parameters.
const INSERTED_AT_ONCE: usize = 100;

/// True for a row of `tasks`, under this name, that has not been erased.
pub(super) fn has_data(task: &str) -> String {
    format!("(NOT {task}.deleted OR coalesce({task}.last_run_reason, '') <> {MARK})")
}

/// The statements that record the erasures among these entries.
pub(super) fn requests(rows: &[AuditRow]) -> Vec<Sql> {
    let erasures = rows.iter().filter(|row| row.entry.action == AuditAction::Erase);
    // The latest request for a task counts, and a statement must not name a row twice.
    let erasures =
        BTreeMap::from_iter(erasures.filter_map(|row| Some((row.entry.detail.parse().ok()?, row))));
    let erasures = Vec::from_iter(erasures);
    let statements = erasures.chunks(INSERTED_AT_ONCE).map(|chunk| {
        let mut sql =
            Sql::new("INSERT INTO dtask_erasures (incarnation, change, task_id, at) VALUES ");
        for (index, &(incarnation, AuditRow { number, entry })) in chunk.iter().enumerate() {
            let comma = if index == 0 { "" } else { ", " };
            sql.push(format_args!("{comma}({}, {}, ", signed(incarnation), signed(*number)));
            sql.text(entry.target.clone()).push(", ").bind(SqlValue::Time(entry.at)).push(")");
        }
        sql.push(" ON CONFLICT (task_id, incarnation) DO UPDATE SET at = excluded.at, change = excluded.change");
        sql
    });
    statements.collect()
}

/// The erasures that need not wait. A task is deleted after its request, a hook can still be
/// unfinished, and a row that is ahead of the cursor `through` is written again.
fn due(through: &str) -> String {
    format!(
        "FROM dtask_erasures p WHERE p.change <= {through} AND NOT EXISTS (SELECT 1 FROM tasks t \
         WHERE t.id = p.task_id AND t.incarnation = p.incarnation \
         AND (t.finished_at IS NULL OR t.change > {through} OR p.awaits_delete AND NOT t.deleted))"
    )
}

/// Counts all erasures that are not done, and those of them that need not wait.
pub(super) fn count() -> Sql {
    let due = due("(SELECT through FROM dtask_cursor)");
    Sql::new(format!(
        "SELECT count(*) AS pending, (SELECT count(*) {due}) AS due FROM dtask_erasures"
    ))
}

/// True for a row `t` of `tasks` with the id `cluster~…` if a user's task with the id `cluster`
/// created it. Default notifications share that prefix. Those about a task have a name of their
/// own, and those about the cluster have other events.
pub(super) fn descends_from_task_named_cluster(t: &str) -> String {
    let any_of = |suffixes: &[&str]| {
        Vec::from_iter(suffixes.iter().map(|it| format!("{t}.id LIKE 'cluster~{it}.%'")))
            .join(" OR ")
    };
    let roles = any_of(&["child", "undo", "on_finish", "on_failure"]);
    let events = any_of(&NotifyEvent::ALL.map(NotifyEvent::name));
    format!("{t}.id LIKE 'cluster~%~%' OR {roles} OR {t}.name = {t}.id AND ({events})")
}

/// Does one slice of the erasures, and returns whether more may be due.
pub(super) async fn slice<D: SweepBackend>(database: &mut D) -> Result<bool, String> {
    let through =
        "SELECT (SELECT through FROM dtask_cursor WHERE EXISTS (SELECT 1 FROM dtask_erasures))";
    let Some(through) = database.number(through.into()).await? else { return Ok(false) };
    // A task that has run again was not deleted, and an ordinary delete must not erase it later.
    let lapsed = "DELETE FROM dtask_erasures AS p WHERE awaits_delete AND EXISTS (SELECT 1 FROM tasks t \
                  WHERE t.id = p.task_id AND t.incarnation = p.incarnation AND NOT t.deleted \
                  AND t.change > p.change AND (t.finished_at IS NULL OR t.finished_at > p.at))";
    database.delete(lapsed.into()).await?;
    let page = format!(
        "(SELECT p.* {} ORDER BY p.task_id LIMIT {TASKS_MAX}) p",
        due(&through.to_string())
    );
    let has_data = has_data("t");
    // Steps, hooks and notifications have copies. Their ids start with the task's id and `~`, except
    // for default notifications, whose names do.
    let has_its_id =
        format!("(p.task_id <> 'cluster' OR {})", descends_from_task_named_cluster("t"));
    let created = [
        ("id", &*has_its_id),
        ("name", "t.name <> t.id AND NOT t.deleted AND t.id LIKE 'cluster~%'"),
    ];
    let created = created.map(|(column, condition)| {
        format!(
            "INSERT INTO dtask_erasures (task_id, incarnation, at, change, awaits_delete) \
             SELECT t.id, t.incarnation, p.at, p.change, false FROM {page} CROSS JOIN tasks t \
             WHERE t.{column} > p.task_id || '~' AND t.{column} < p.task_id || '~~' AND {condition} \
             AND t.created_at <= p.at AND {has_data} AND NOT EXISTS (SELECT 1 FROM dtask_erasures o \
             WHERE o.task_id = t.id AND o.incarnation = t.incarnation) \
             LIMIT {SLICE} ON CONFLICT DO NOTHING"
        )
    });
    let own = "r.task_id = p.task_id AND r.incarnation <= p.incarnation";
    let mut tables = vec![
        ("execution_logs", "id", "r.id"),
        ("runs", "(task_id, incarnation, run)", "r.task_id, r.incarnation, r.run"),
    ];
    if durable::has_rows(database).await? {
        let key = "(task_id, incarnation, run, change)";
        tables.push(("dtask_journal", key, "r.task_id, r.incarnation, r.run, r.change"));
    }
    let rows = Vec::from_iter(tables.iter().map(|(table, key, columns)| {
        format!(
            "DELETE FROM {table} WHERE {key} IN \
             (SELECT {columns} FROM {page} CROSS JOIN {table} r WHERE {own} LIMIT {SLICE})"
        )
    }));
    for sql in created.into_iter().chain(rows) {
        if database.delete(sql).await? >= SLICE {
            return Ok(true);
        }
    }
    let task = format!("t.id = p.task_id AND t.incarnation <= p.incarnation AND {has_data}");
    let blank = format!(
        "UPDATE tasks SET deleted = true, payload = {}, last_run_reason = {MARK} \
         WHERE id IN (SELECT t.id FROM {page} CROSS JOIN tasks t WHERE {task})",
        D::NO_BYTES
    );
    database.delete(blank).await?;
    // A deposed leader may work on another page at the same time, so check that nothing is left.
    let no_rows = String::from_iter(
        tables
            .iter()
            .map(|(table, ..)| format!(" AND NOT EXISTS (SELECT 1 FROM {table} r WHERE {own})")),
    );
    let done = format!(
        "DELETE FROM dtask_erasures WHERE (task_id, incarnation) IN (SELECT task_id, incarnation \
         FROM {page} WHERE NOT EXISTS (SELECT 1 FROM tasks t WHERE {task}){no_rows})"
    );
    Ok(database.delete(done).await? > 0)
}
