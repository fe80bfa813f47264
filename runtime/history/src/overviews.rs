//! The SQL of queries across all tasks, shared by both databases.

use dtask_core::state::view::TaskStatus;

use super::keywords::{STATUSES, word};
use super::queries::{of_queue, run_columns, union};
use super::sql::{Sql, SqlValue, signed};
use super::stats::{HOURS, MINUTES, WAIT_COUNTS};
use crate::read::{BadRunQuery, RunPosition, StatsQuery};

/// The predicate of the partial index on unsuccessful runs. SQLite uses that index only if a query
/// repeats this exact text.
const UNSUCCESSFUL: &str = "status IN ('failed', 'cancelled', 'skipped')";

const LATEST: &str = "scheduled_for DESC, task_id DESC, incarnation DESC, run DESC";

/// The latest runs of each task, read from the end of its primary key range. Runs of an earlier
/// incarnation are filtered after the limit. Before it, PostgreSQL would expect so few rows that it
/// would read them all.
pub(super) fn latest_runs(task_ids: &[Box<str>], latest: u32) -> Sql {
    let mut sql = Sql::new(String::new());
    for (number, task_id) in task_ids.iter().enumerate() {
        let and = if number == 0 { "" } else { " UNION ALL " };
        sql.push(format_args!(
            "{and}SELECT * FROM (SELECT {} FROM runs WHERE task_id = ",
            run_columns()
        ));
        sql.text(task_id.clone()).push(" ORDER BY incarnation DESC, run DESC LIMIT ").push(latest);
        sql.push(format_args!(") AS task{number} WHERE incarnation = coalesce(("));
        sql.push("SELECT newest.incarnation FROM tasks newest WHERE newest.id = ");
        sql.text(task_id.clone()).push("), incarnation)");
    }
    sql
}

/// A page of failed, cancelled or skipped runs, newest first, except those that a calendar closed.
pub(super) fn bad_runs(query: &BadRunQuery) -> Sql {
    union(LATEST, query.limit, &query.statuses, |sql, status| {
        sql.push(format_args!(
            "SELECT {} FROM runs WHERE {UNSUCCESSFUL} AND status = ",
            run_columns()
        ));
        sql.text(word(&STATUSES, status));
        if *status == TaskStatus::Skipped {
            sql.push(" AND reason NOT LIKE 'closed by calendar %'");
        }
        if let Some(from) = query.from {
            sql.push(" AND scheduled_for >= ").bind(SqlValue::Time(from));
        }
        if let Some(to) = query.to {
            sql.push(" AND scheduled_for < ").bind(SqlValue::Time(to));
        }
        if let Some(RunPosition { scheduled_for, task_id, incarnation, run }) = &query.after {
            // The second comparison implies the first, which lets SQLite seek in the index.
            sql.push(" AND scheduled_for <= ").bind(SqlValue::Time(*scheduled_for));
            sql.push(" AND (scheduled_for, task_id, incarnation, run) < (");
            sql.bind(SqlValue::Time(*scheduled_for)).push(", ").text(task_id.clone());
            sql.push(", ").bind(SqlValue::Number(signed(*incarnation)));
            sql.push(", ").bind(SqlValue::Number(run.0.into())).push(")");
        }
        sql.push(format_args!(" ORDER BY {LATEST}"));
    })
}

/// Statistics by hour or by minute. Sums are cast, since PostgreSQL's are wider than their columns.
pub(super) fn hours(query: &StatsQuery) -> Sql {
    let by = grouping(query);
    let mut sql = Sql::new(format!("SELECT {by}"));
    for column in ["count", "wait", "run", "first_attempts", "first_wait"] {
        sql.push(format_args!(", CAST(sum({column}) AS bigint) AS {column}"));
    }
    let table = if query.by_minute { MINUTES.name } else { HOURS.name };
    sql.push(format_args!(", max(run_max) AS run_max FROM {table} WHERE "));
    in_range(&mut sql, query, &by);
    sql
}

/// The bins of the histogram of waits, grouped as in [`hours`].
pub(super) fn wait_counts(query: &StatsQuery) -> Sql {
    let (by, table) = (grouping(query) + ", bin", if query.by_minute { MINUTES } else { HOURS });
    let mut sql = Sql::new(format!(
        "SELECT {by}, CAST(sum(count) AS bigint) AS count FROM {WAIT_COUNTS} WHERE minutes = {} AND ",
        table.minutes()
    ));
    in_range(&mut sql, query, &by);
    sql
}

fn grouping(query: &StatsQuery) -> String {
    let columns = [("at", true), ("status", query.by_status), ("queue", query.by_queue)];
    Vec::from_iter(columns.into_iter().filter(|it| it.1).map(|it| it.0)).join(", ")
}

/// Appends a query's conditions, grouping and limit.
fn in_range(sql: &mut Sql, query: &StatsQuery, by: &str) {
    sql.push("at >= ")
        .bind(SqlValue::Time(query.from))
        .push(" AND at < ")
        .bind(SqlValue::Time(query.to));
    if let Some(queue) = &query.queue {
        of_queue(sql, queue);
    }
    sql.push(format_args!(" GROUP BY {by} ORDER BY {by} LIMIT {}", query.limit));
}
