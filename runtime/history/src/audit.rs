//! The SQL of the audit log, shared by both databases.
//!
//! A bulk action has one row in `dtask_bulk_actions`. Its one-off tasks are in `dtask_bulk_tasks`,
//! so that they do not bury the other entries. All other entries are in `dtask_audit`.
//!
//! Users' queries expect every changed task in `dtask_audit`, so that table also gets a copy of each
//! row of `dtask_bulk_tasks`. Our own queries leave the copies out. A cleanup adds the copies
//! of rows that were written below feature level 4.

use std::collections::BTreeMap;
use std::sync::Once;

use dtask_core::state::outbox::{AuditRow, HistoryBatch};
use dtask_core::time::Timestamp;

use super::keywords::actor;
use super::sql::{Sql, SqlValue, signed};
use super::sweep;
use super::sweep_backend::{SLICE, SweepBackend};
use super::tables::{AUDIT, BULK_TASKS};
use crate::read::AuditQuery;

/// The table that has the time of the newest entry that has expired.
pub(super) const EXPIRY: &str = "dtask_audit_expiry";

/// The bulk actions that the audit log lists. The deletions of an erase are part of that action.
const LISTED: &str = "(act <> 'delete' OR NOT EXISTS (SELECT 1 FROM dtask_bulk_actions e \
                      WHERE e.id = dtask_bulk_actions.id AND e.act = 'erase'))";

/// The expired entries of `dtask_audit` that stay. A restore needs those that are not about a task,
/// and `dtask why` needs a schedule's pause until the entry that ends it has expired.
fn kept(before: &str) -> String {
    format!(
        "(act NOT IN ('submit', 'update', 'pause', 'resume', 'cancel', 'trigger', 'retry', \
         'backfill', 'delete', 'erase') \
         OR act = 'pause' AND EXISTS (SELECT 1 FROM tasks t WHERE t.id = dtask_audit.target \
         AND NOT t.deleted AND (t.cron_expr IS NOT NULL OR t.every IS NOT NULL)) \
         AND NOT EXISTS (SELECT 1 FROM dtask_audit later WHERE later.target = dtask_audit.target \
         AND later.act = 'resume' \
         AND (later.at, later.change) > (dtask_audit.at, dtask_audit.change) AND later.at < {before}))"
    )
}

/// Divides entries into the rows of `dtask_audit` and those of `dtask_bulk_tasks`.
pub(super) fn by_table(rows: &[AuditRow]) -> (Vec<&AuditRow>, Vec<&AuditRow>) {
    rows.iter().partition(|row| row.entry.bulk.as_ref().is_none_or(|part| part.is_schedule))
}

/// The statements that add entries to the records of their bulk actions. The cursor ensures that
/// each entry is counted once.
pub(super) fn count_bulk_actions(rows: &[AuditRow]) -> Vec<Sql> {
    let mut actions = BTreeMap::new();
    for row in rows {
        if let Some(part) = &row.entry.bulk {
            let key = (part.action.id, row.entry.action.name());
            actions.entry(key).or_insert((row, &part.action.filter, 0)).2 += 1;
        }
    }
    let statements = actions.into_iter().map(|((id, act), (first, filter, count))| {
        let mut sql = Sql::new(format!(
            "INSERT INTO dtask_bulk_actions (id, act, change, count, at, actor, selection) \
             VALUES ({}, '{act}', {}, {count}, ",
            signed(id),
            signed(first.number)
        ));
        // The first change may also be in `dtask_audit`, and a page token needs unique positions.
        sql.bind(SqlValue::Time(first.entry.at.plus_micros(-1)));
        sql.push(", ").text(actor(&first.entry)).push(", ").text(filter.clone());
        sql.push(") ON CONFLICT (id, act) DO UPDATE SET count = dtask_bulk_actions.count + excluded.count");
        sql
    });
    statements.collect()
}

/// Copies the rows of `dtask_bulk_tasks` that meet a condition, which the caller appends.
const COPY: &str = "INSERT INTO dtask_audit (at, change, actor, act, target, detail, bulk_id) \
                    SELECT at, change, actor, act, target, detail, bulk_id \
                    FROM dtask_bulk_tasks WHERE";
const OLDEST: &str = "FROM dtask_audit WHERE bulk_id IS NOT NULL ORDER BY at, change LIMIT 1";

/// Copies the rows that follow the newest copy, if there is one. The copies therefore have no gaps,
/// even if a restore by 0.4.0 had returned the cluster to level 3 for a while.
fn copy_later(limit: i64) -> String {
    const NEWEST: &str =
        "FROM dtask_audit WHERE bulk_id IS NOT NULL ORDER BY at DESC, change DESC LIMIT 1";
    let later = format!("(at, change) > ((SELECT at {NEWEST}), (SELECT change {NEWEST}))");
    format!("{COPY} {later} ORDER BY at, change LIMIT {limit} ON CONFLICT DO NOTHING")
}

/// The statements that copy a batch's rows of `dtask_bulk_tasks`, after they have been written.
pub(super) fn copy_batch(batch: &HistoryBatch) -> Vec<Sql> {
    static EXPLAINED: Once = Once::new();
    let rows = by_table(&batch.audit_entries).1;
    let first = rows.iter().map(|it| (it.entry.at, it.number)).min();
    let Some((at, change)) = first else { return Vec::new() };
    EXPLAINED.call_once(|| {
        tracing::info!(
            "the tasks of a bulk action are in both dtask_audit and dtask_bulk_tasks; a query that \
             combines these tables must select dtask_audit's rows with `bulk_id IS NULL`"
        );
    });
    let mut sql =
        Sql::new(format!("{COPY} (SELECT change {OLDEST}) IS NULL AND (at, change) >= ("));
    sql.bind(SqlValue::Time(at)).push(format_args!(", {}) ON CONFLICT DO NOTHING", signed(change)));
    vec![Sql::new(copy_later(SLICE + rows.len() as i64)), sql]
}

/// Copies a slice of the rows from feature level 3, and returns whether more are due. The newest go
/// first, so the oldest copy shows how far this has come.
pub(super) async fn copy_earlier(database: &mut impl SweepBackend) -> Result<bool, String> {
    if database.delete(copy_later(SLICE)).await? >= SLICE {
        return Ok(true);
    }
    let missing = match database.number(format!("SELECT (SELECT change {OLDEST})")).await? {
        Some(_) => format!("(at, change) < ((SELECT at {OLDEST}), (SELECT change {OLDEST}))"),
        None => "true".into(),
    };
    let sql = format!(
        "{COPY} {missing} ORDER BY at DESC, change DESC LIMIT {SLICE} ON CONFLICT DO NOTHING"
    );
    Ok(database.delete(sql).await? >= SLICE)
}

/// The start of a condition on `dtask_audit` that leaves out the copies.
pub(super) const WITHOUT_COPIES: &str = "bulk_id IS NULL AND ";

/// A page of `dtask_audit`.
pub(super) fn page(query: &AuditQuery) -> Sql {
    page_of(&format!("{} FROM dtask_audit WHERE {WITHOUT_COPIES}", AUDIT.brief()), query)
}

pub(super) fn bulk_count(id: u64, act: &str) -> Sql {
    let mut sql =
        Sql::new(format!("SELECT count FROM dtask_bulk_actions WHERE id = {}", signed(id)));
    sql.push(" AND act = ").text(act);
    sql
}

/// A page of the bulk actions or, for a target, of its parts in them.
pub(super) fn bulk_page(query: &AuditQuery) -> Sql {
    let entries = match query.target {
        None => &format!(
            "at, change, actor, act, '' AS target, '' AS detail, selection, count \
             FROM dtask_bulk_actions WHERE {LISTED}"
        ),
        Some(_) => {
            "t.at, t.change, t.actor, t.act, t.target, t.detail, b.selection, b.count \
                    FROM dtask_bulk_tasks t \
                    LEFT JOIN dtask_bulk_actions b ON b.id = t.bulk_id AND b.act = t.act"
        }
    };
    page_of(&format!("* FROM (SELECT {entries}) AS entries WHERE "), query)
}

/// `selection` ends where a condition can follow.
fn page_of(selection: &str, query: &AuditQuery) -> Sql {
    let mut sql = Sql::new(format!("SELECT {selection}"));
    sql.push("at >= ").bind(SqlValue::Time(query.from.unwrap_or_default()));
    if let Some(to) = query.to {
        sql.push(" AND at < ").bind(SqlValue::Time(to));
    }
    for (column, value) in
        [("actor", &query.actor), ("target", &query.target), ("act", &query.action)]
    {
        if let Some(value) = value {
            sql.push(format_args!(" AND {column} = ")).text(value.clone());
        }
    }
    if let Some((at, change)) = query.after {
        sql.push(" AND (at, change) < (").bind(SqlValue::Time(at));
        sql.push(", ").bind(SqlValue::Number(signed(change))).push(")");
    }
    sql.push(format_args!(" ORDER BY at DESC, change DESC LIMIT {}", query.limit));
    sql
}

/// Each table's name, and the condition on its rows that have expired at the time `before`.
fn expired(before: &str) -> [(&'static str, String); 3] {
    let old = format!("at < {before}");
    [
        (AUDIT.name, format!("{old} AND NOT {}", kept(before))),
        ("dtask_bulk_actions", old.clone()),
        (BULK_TASKS.name, old),
    ]
}

/// Counts the expired entries that the audit log lists.
pub(super) fn count_expired<D: SweepBackend>(before: Timestamp) -> Sql {
    let [own, bulk, _] = expired(&D::time_literal(before))
        .map(|(table, old)| format!("SELECT count(*) FROM {table} WHERE {old}"));
    let is_copy = "EXISTS (SELECT 1 FROM dtask_bulk_tasks t \
                   WHERE t.at = dtask_audit.at AND t.change = dtask_audit.change)";
    Sql::new(format!("SELECT ({own} AND NOT {is_copy}) + ({bulk} AND {LISTED}) AS count"))
}

/// Selects the time of the newest entry that [`sweep()`] has deleted, or is about to delete.
pub(super) fn newest_deleted() -> Sql {
    Sql::new(format!("SELECT at FROM {EXPIRY}"))
}

/// Deletes a slice of the audit and wait entries from before a time. Returns whether more are due.
pub(super) async fn sweep<D: SweepBackend>(
    database: &mut D,
    before: Timestamp,
) -> Result<bool, String> {
    if sweep::waits(database, before).await? {
        return Ok(true);
    }
    for (table, old) in expired(&D::time_literal(before)) {
        // The time is recorded first, so that no entry is missing without a trace.
        let record = format!(
            "INSERT INTO {EXPIRY} (one, at) SELECT 1, at FROM {table} WHERE {old} \
             ORDER BY at DESC LIMIT 1 \
             ON CONFLICT (one) DO UPDATE SET at = excluded.at WHERE excluded.at > {EXPIRY}.at"
        );
        database.delete(record).await?;
        // The oldest go first, so that no pause outlives the entry that ends it.
        let sql = format!(
            "DELETE FROM {table} WHERE (at, change) IN \
             (SELECT at, change FROM {table} WHERE {old} ORDER BY at, change LIMIT {SLICE})"
        );
        if database.delete(sql).await? >= SLICE {
            return Ok(true);
        }
    }
    Ok(false)
}
