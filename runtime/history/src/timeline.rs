//! The SQL of the queries behind `dtask why`, shared by both databases. Each seeks in an index and
//! reads a limited number of rows, so its cost does not grow with the history.

use dtask_core::id::{RunNumber, Token};
use dtask_core::state::AuditAction;
use dtask_core::time::Timestamp;

use super::spans::FilterStrategy;
use super::sql::{Sql, SqlValue, signed};
use super::tables::{AUDIT, BULK_TASKS, WAITS};
use crate::read::{RUN_ATTEMPTS_SCAN, TimeWindow};

/// The rows of a line in and next to a window, in any order.
pub(super) fn waits(line: &str, window: TimeWindow) -> Sql {
    around("line", &[line], window, |sql| {
        sql.push(format_args!("SELECT {WAITS} FROM dtask_waits WHERE "));
    })
}

/// For each action, the entries of a target in and next to a window, in any order. The list of
/// actions must not be empty.
pub(super) fn audit(
    target: &str,
    actions: &[AuditAction],
    window: TimeWindow,
    strategy: FilterStrategy,
) -> Sql {
    let names: Vec<_> = actions.iter().map(|action| action.name()).collect();
    let columns = AUDIT.brief();
    // Without statistics, SQLite would read all of the target's entries in the window.
    let is_hinted = matches!(strategy, FilterStrategy::Spans);
    let hint = if is_hinted { " INDEXED BY dtask_audit_by_act" } else { "" };
    around("act", &names, window, |sql| {
        sql.push(format_args!("SELECT {columns} FROM dtask_audit{hint} WHERE target = "));
        sql.text(target).push(" AND ").push(super::audit::WITHOUT_COPIES);
    })
}

/// Like [`audit`], for the changes that bulk actions made to a one-off task.
pub(super) fn bulk_audit(
    target: &str,
    actions: &[AuditAction],
    window: TimeWindow,
    strategy: FilterStrategy,
) -> Sql {
    let names: Vec<_> = actions.iter().map(|action| action.name()).collect();
    let is_hinted = matches!(strategy, FilterStrategy::Spans);
    let hint = if is_hinted { " INDEXED BY dtask_bulk_tasks_by_act" } else { "" };
    around("act", &names, window, |sql| {
        sql.push(format_args!("SELECT {BULK_TASKS} FROM dtask_bulk_tasks{hint} WHERE target = "));
        sql.text(target).push(" AND ");
    })
}

/// For each of the `values` of `column`, selects the last row before the window, its first rows
/// and the first row after it. `select` appends a query that still needs its last condition.
fn around(column: &str, values: &[&str], window: TimeWindow, select: impl Fn(&mut Sql)) -> Sql {
    let TimeWindow { from, to, limit } = window;
    let mut sql = Sql::new("");
    for (number, &value) in values.iter().enumerate() {
        // With `column = value`, PostgreSQL may walk the primary key from the window's edge, through
        // all rows of other values. Only the right index has the order that these ranges ask for.
        for (name, within, beyond, edge, order) in
            [("earlier", ">=", "<", from, "DESC"), ("later", "<=", ">", to, "ASC")]
        {
            select(sql.push("SELECT * FROM ("));
            sql.push(format_args!("{column} {within} ")).text(value);
            sql.push(format_args!(" AND ({column}, at) {beyond} (")).text(value);
            sql.push(", ").bind(SqlValue::Time(edge)).push(format_args!(
                ") ORDER BY {column} {order}, at {order}, change {order} LIMIT 1) \
                 AS {name}{number} UNION ALL "
            ));
        }
        select(sql.push("SELECT * FROM ("));
        sql.push(format_args!("{column} = ")).text(value);
        sql.push(" AND at >= ").bind(SqlValue::Time(from));
        sql.push(" AND at <= ").bind(SqlValue::Time(to));
        sql.push(format_args!(" ORDER BY at, change LIMIT {limit}) AS inside{number}"));
        sql.push(if number + 1 < values.len() { " UNION ALL " } else { "" });
    }
    sql
}

/// Sorts the rows of [`around`] by their time and change number, and applies the window's limit to
/// all values together.
pub(super) fn in_order<R>(
    mut rows: Vec<R>,
    window: TimeWindow,
    position: fn(&R) -> (Timestamp, u64),
) -> Vec<R> {
    rows.sort_by_key(position);
    let mut inside = 0;
    rows.retain(|row| {
        let is_inside = (window.from..=window.to).contains(&position(row).0);
        inside += u32::from(is_inside);
        !is_inside || inside <= window.limit
    });
    rows
}

/// Identifies a run. The incarnation excludes earlier tasks with the same id.
#[derive(Clone, Copy)]
pub(super) struct RunKey<'a> {
    pub(super) task_id: &'a str,
    pub(super) incarnation: u64,
    pub(super) run: RunNumber,
}

/// The latest attempts of a run, newest first. No index has the run number, so the query examines
/// only the task's last [`RUN_ATTEMPTS_SCAN`] attempts up to `latest`.
pub(super) fn run_attempts(
    RunKey { task_id, incarnation, run }: RunKey<'_>,
    latest: Option<Token>,
    limit: u32,
    columns: &str,
) -> Sql {
    let latest = latest.map_or(i64::MAX, |token| signed(token.0));
    let of_task = |sql: &mut Sql| {
        sql.push(" FROM execution_logs WHERE task_id = ").text(task_id);
        sql.push(" AND id <= ").bind(SqlValue::Number(latest));
    };
    let mut sql = Sql::new(format!("SELECT {columns}"));
    of_task(&mut sql);
    of_task(sql.push(" AND id > coalesce((SELECT id"));
    sql.push(format_args!(" ORDER BY id DESC LIMIT 1 OFFSET {RUN_ATTEMPTS_SCAN}), -1)"));
    sql.push(" AND incarnation = ").bind(SqlValue::Number(signed(incarnation)));
    sql.push(" AND run = ").bind(SqlValue::Number(run.0.into()));
    sql.push(format_args!(" ORDER BY id DESC LIMIT {limit}"));
    sql
}

/// The latest gaps, without those that stand for a rejected row of one task.
pub(super) fn gaps(limit: u32) -> Sql {
    Sql::new(format!(
        "SELECT first, last FROM dtask_gaps WHERE NOT EXISTS (SELECT 1 FROM dtask_rejected \
         WHERE change = first AND change = last AND task_id IS NOT NULL) \
         ORDER BY first DESC LIMIT {limit}"
    ))
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use super::*;
    use crate::migrations;

    /// The steps of SQLite's plan that read a table or sort.
    fn sqlite_plan(sql: &Sql) -> Vec<String> {
        let db = Connection::open_in_memory().expect("a database");
        for migration in migrations::SQLITE.iter() {
            db.execute_batch(migration.sql.as_str()).expect("migrated");
        }
        let mut plan = db.prepare(&format!("EXPLAIN QUERY PLAN {}", sql.text)).expect("valid");
        let steps = plan.raw_query().mapped(|row| row.get::<_, String>("detail"));
        let is_costly = |step: &String| {
            ["dtask_", "execution_logs", "B-TREE"].iter().any(|word| step.contains(word))
        };
        let steps = steps.map(|step| step.expect("a step").replace("COVERING ", ""));
        steps.filter(is_costly).collect()
    }

    #[test]
    fn sqlite_seeks_to_the_window_and_does_not_sort() {
        let window = TimeWindow { from: Timestamp::default(), to: Timestamp::MAX, limit: 9 };
        let search = "SEARCH dtask_waits USING INDEX dtask_waits_by_line";
        let ranges = [
            "line>? AND (line,at)<(?,?)",
            "(line,at)>(?,?) AND line<?",
            "line=? AND at>? AND at<?",
        ];
        assert_eq!(sqlite_plan(&waits("a", window)), ranges.map(|it| format!("{search} ({it})")));

        let search = "SEARCH dtask_audit USING INDEX dtask_audit_by_act";
        assert_eq!(
            sqlite_plan(&audit("t", &[AuditAction::Pause], window, FilterStrategy::Spans)),
            ranges.map(|it| format!("{search} (target=? AND {})", it.replace("line", "act")))
        );

        let search = "SEARCH execution_logs USING INDEX execution_logs_by_task";
        assert_eq!(
            sqlite_plan(&run_attempts(
                RunKey { task_id: "t", incarnation: 1, run: RunNumber(1) },
                None,
                9,
                "*"
            )),
            ["rowid>? AND rowid<?", "rowid<?"].map(|it| format!("{search} (task_id=? AND {it})"))
        );
    }
}
