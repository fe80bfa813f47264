//! The query that checks resent submits (P8.2), as SQL that both databases understand.
//!
//! One statement reads the cursor, the losses and the rows. Separate reads could come from before
//! and after a restore of the database, or from different replicas.

use dtask_core::api::StoredId;
use dtask_core::state::outbox::TaskRow;

use super::columns::Columns;
use super::rejected::IS_REJECTED_ROW;
use super::rows;
use super::sql::{Sql, SqlValue, signed};
use super::tables::TASKS;
use crate::read::ResentId;

/// Ids per statement. Keeps the parameters far below both databases' limits.
pub(super) const IDS_AT_ONCE: usize = 250;

/// Returns one row for each of `ids`, which must not be empty.
pub(super) fn query(ids: &[ResentId]) -> Sql {
    let mut sql = Sql::new("WITH resent (place, resent_id, resent_bytes) AS (VALUES ");
    for (place, resent) in ids.iter().enumerate() {
        sql.push(if place == 0 { "(" } else { ", (" }).push(place).push(", ");
        sql.text(resent.id.clone()).push(", ");
        sql.bind(SqlValue::Number(signed(resent.payload_bytes as u64))).push(")");
    }
    sql.push(format_args!(
        ") SELECT epoch, through, \
         (SELECT max(last) FROM dtask_gaps WHERE NOT {IS_REJECTED_ROW}) AS gap_through, \
         (SELECT max(r.change) FROM dtask_rejected r \
         WHERE r.task_id = resent_id AND r.table_name = 'tasks') AS rejected_through, \
         {}, substr(payload, 1, CAST(resent_bytes + 1 AS integer)) AS payload \
         FROM resent CROSS JOIN dtask_cursor LEFT JOIN tasks ON id = resent_id ORDER BY place",
        TASKS.brief()
    ));
    sql
}

pub(super) fn decode(row: &dyn Columns) -> sqlx::Result<StoredId> {
    let number = |column| row.number(column).map(|it| it.map_or(0, i64::unsigned_abs));
    let task = row.text("id")?.map(|_| -> sqlx::Result<TaskRow> {
        let (number, deleted) = (number("change")?, row.flag("deleted")?);
        Ok(TaskRow { number, deleted, view: rows::task(row)? })
    });
    Ok(StoredId {
        epoch: number("epoch")?,
        through: number("through")?,
        lost_through: number("gap_through")?.max(number("rejected_through")?),
        row: task.transpose()?,
    })
}
