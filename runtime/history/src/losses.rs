//! Queries for rejected rows that no later row has replaced, as SQL that both databases understand.

use super::sql::{Sql, SqlValue, signed};
use crate::read::RejectedQuery;

/// Rows returned by one query, newest first. Equal to the largest page of a list.
const LOSSES_MAX: usize = 1_000;

pub(super) fn losses(query: &RejectedQuery) -> Sql {
    let mut sql = Sql::new(
        "SELECT task_id, incarnation, run, execution_id, deleted FROM dtask_rejected r WHERE ",
    );
    match query {
        RejectedQuery::Tasks => sql.push("table_name = 'tasks'"),
        RejectedQuery::OfTask { id, run } => {
            sql.push("task_id = ").text(id.clone());
            if let Some(run) = run {
                sql.push(" AND (run IS NULL OR run = ")
                    .bind(SqlValue::Number(run.0.into()))
                    .push(")");
            }
            // Rows of an earlier task with this id are not read through the id.
            sql.push(
                " AND NOT EXISTS (SELECT 1 FROM tasks t \
                 WHERE t.id = r.task_id AND t.incarnation > r.incarnation)",
            )
        }
        RejectedQuery::Executions(tokens) => {
            // NULL matches nothing, and keeps an empty list valid.
            sql.push("execution_id IN (NULL");
            for token in tokens {
                sql.push(", ").push(signed(token.0));
            }
            sql.push(")")
        }
    };
    sql.push(
        " AND NOT EXISTS (SELECT 1 FROM tasks t \
         WHERE r.table_name = 'tasks' AND t.id = r.task_id AND t.change >= r.change) \
         AND NOT EXISTS (SELECT 1 FROM runs n \
         WHERE r.table_name = 'runs' AND n.task_id = r.task_id AND n.incarnation = r.incarnation \
         AND n.run = r.run AND n.change >= r.change) \
         AND NOT EXISTS (SELECT 1 FROM execution_logs e \
         WHERE e.id = r.execution_id AND e.change >= r.change)",
    );
    sql.push(" ORDER BY table_name = 'tasks' DESC, change DESC LIMIT ").push(LOSSES_MAX);
    sql
}
