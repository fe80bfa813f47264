//! The SQL that reads the rows of many tasks by their ids, shared by both databases.

use super::rejected::{IS_REJECTED_ROW, IS_RESTORE};
use super::sql::{Sql, SqlValue, signed};
use super::tables::{ATTEMPTS, TASKS};
use crate::read::SMALL_PAYLOAD_BYTES;

/// Appends the ids as an SQL list. NULL matches nothing, and keeps an empty list valid.
fn list(sql: &mut Sql, task_ids: &[Box<str>]) {
    sql.push("(NULL");
    for task_id in task_ids {
        sql.push(", ").text(task_id.clone());
    }
    sql.push(")");
}

/// The summaries of the given tasks.
pub(super) fn labels(task_ids: &[Box<str>]) -> Sql {
    let mut sql = Sql::new("SELECT id, incarnation, name, type, queue FROM tasks WHERE id IN ");
    list(&mut sql, task_ids);
    sql
}

/// The latest attempt of each task, without its result and log.
pub(super) fn latest_attempts(task_ids: &[Box<str>]) -> Sql {
    let mut sql = Sql::new(format!(
        "SELECT {} FROM execution_logs WHERE id IN (SELECT (SELECT max(e.id) FROM execution_logs e \
         WHERE e.task_id = t.id) FROM tasks t WHERE t.id IN ",
        ATTEMPTS.readable(false)
    ));
    list(&mut sql, task_ids);
    sql.push(")");
    sql
}

/// The tasks with small payloads whose rows are certain to include change `through`. It is one
/// statement, so the database cannot be restored between the checks and the read.
pub(super) fn small_tasks(task_ids: &[Box<str>], through: u64) -> Sql {
    let mut sql = Sql::new(format!("SELECT {TASKS} FROM tasks WHERE NOT deleted AND id IN "));
    list(&mut sql, task_ids);
    sql.push(format_args!(
        " AND length(payload) <= {SMALL_PAYLOAD_BYTES} \
         AND NOT EXISTS (SELECT 1 FROM dtask_rejected r WHERE r.task_id = tasks.id) \
         AND NOT EXISTS (SELECT 1 FROM dtask_gaps gaps WHERE gaps.last > tasks.change \
         AND NOT {IS_REJECTED_ROW} AND NOT {IS_RESTORE}) \
         AND (SELECT through FROM dtask_cursor WHERE one = 1) >= "
    ));
    sql.bind(SqlValue::Number(signed(through)));
    sql
}
