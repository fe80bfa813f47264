//! The SQL that reads the rows of many tasks by their ids, shared by both databases.

use super::rejected::{IS_REJECTED_ROW, IS_RESTORE};
use super::spans::FilterStrategy;
use super::sql::{Sql, SqlValue, signed};
use super::tables::{ATTEMPTS, TASKS};
use crate::read::SMALL_PAYLOAD_BYTES;

/// The summaries of the given tasks.
pub(super) fn labels(task_ids: &[Box<str>]) -> Sql {
    // NULL matches nothing, and keeps an empty list valid.
    let mut sql =
        Sql::new("SELECT id, incarnation, name, type, queue FROM tasks WHERE id IN (NULL");
    for task_id in task_ids {
        sql.push(", ").text(task_id.clone());
    }
    sql.push(")");
    sql
}

pub(super) fn latest_incarnation(task_id: &str) -> Sql {
    let mut sql = Sql::new("SELECT incarnation FROM execution_logs WHERE task_id = ");
    sql.text(task_id).push(" UNION ALL SELECT incarnation FROM runs WHERE task_id = ");
    sql.text(task_id).push(" ORDER BY incarnation DESC LIMIT 1");
    sql
}

/// Selects, for each id, the first row of a table that `lookup` finds for `ids.value`. The query ends
/// in a condition.
///
/// The ids are one parameter, because SQLite searches linearly for each parameter's name. PostgreSQL
/// would scan a whole table of 100,000 rows for an ordinary join, but cannot for a lateral one.
fn first_of_each(
    columns: &str,
    table: &str,
    lookup: &str,
    task_ids: &[Box<str>],
    strategy: FilterStrategy,
) -> Sql {
    let first = format!("FROM {table} WHERE {lookup} LIMIT 1");
    let text = match strategy {
        FilterStrategy::Spans => format!(
            "SELECT {columns} FROM {table} WHERE rowid IN \
             (SELECT (SELECT {table}.rowid {first}) FROM json_each($1) ids)"
        ),
        FilterStrategy::Indexes => format!(
            "SELECT {columns} FROM json_array_elements_text($1::json) ids \
             CROSS JOIN LATERAL (SELECT * {first}) {table} WHERE TRUE"
        ),
    };
    let ids = serde_json::json!(task_ids).to_string();
    Sql { values: vec![SqlValue::Text(ids.into())], ..Sql::new(text) }
}

/// The latest attempt of each task, without its result and log.
pub(super) fn latest_attempts(task_ids: &[Box<str>], strategy: FilterStrategy) -> Sql {
    // With `=`, PostgreSQL could read the primary key backwards until it reaches the task.
    let latest = "task_id BETWEEN ids.value AND ids.value ORDER BY task_id DESC, id DESC";
    let columns = super::queries::with_details(ATTEMPTS.common_brief());
    first_of_each(&columns, ATTEMPTS.name, latest, task_ids, strategy)
}

/// The tasks with small payloads whose rows are certain to include change `through`. It is one
/// statement, so the database cannot be restored between the checks and the read.
pub(super) fn small_tasks(task_ids: &[Box<str>], through: u64, strategy: FilterStrategy) -> Sql {
    let mut sql =
        first_of_each(&TASKS.to_string(), TASKS.name, "id = ids.value", task_ids, strategy);
    sql.push(format_args!(
        " AND NOT deleted AND length(payload) <= {SMALL_PAYLOAD_BYTES} \
         AND NOT EXISTS (SELECT 1 FROM dtask_rejected r WHERE r.task_id = tasks.id) \
         AND NOT EXISTS (SELECT 1 FROM dtask_gaps gaps WHERE gaps.last > tasks.change \
         AND NOT {IS_REJECTED_ROW} AND NOT {IS_RESTORE}) \
         AND (SELECT through FROM dtask_cursor WHERE one = 1) >= "
    ));
    sql.bind(SqlValue::Number(signed(through)));
    sql
}
