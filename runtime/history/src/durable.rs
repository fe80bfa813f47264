//! Encodes, selects and decodes the rows of `dtask_journal`, which record the changes to the
//! journals of durable runs. No decision reads them (P19.4).

use std::ops::RangeInclusive;

use bytes::Bytes;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::durable::{EntryKind, Fingerprint, Identity};
use dtask_core::state::outbox::JournalRow;
use dtask_core::state::{JournalAction, JournalChange};
use dtask_core::time::Timestamp;
use sqlx::Result;

use super::columns::{self, Columns};
use super::sql::{Sql, SqlValue, signed};
use super::sweep_backend::SweepBackend;
use super::tables::{BindRow, JOURNAL};
use crate::read::{JOURNAL_PAGE_BYTES, JournalChildQuery, JournalQuery};

/// The most rows that are searched for the parent of a child. The largest map has 200,000.
const CREATION_SCAN: u32 = 250_000;
/// The most children with one creation time that are compared. One write starts up to 1,000.
const CREATIONS_MAX: u32 = 10_000;

pub(super) fn bind<'r>(row: &mut impl BindRow<'r>, JournalRow { number, change }: &'r JournalRow) {
    row.text(&change.task_id).number(change.incarnation).number(change.run.0).number(*number);
    row.time(change.at).maybe(change.token.map(|token| signed(token.0))).text(&change.name);
    match change.kind {
        Some(kind) => row.text(kind.name()),
        None => row.nulls(1),
    };
    row.text(change.action.name()).maybe_time(change.due).bytes(&change.value);
    match &*change.error_class {
        "" => row.nulls(1),
        class => row.text(class),
    };
    for number in [change.identity.fingerprint.bits(), change.identity.child_number] {
        row.maybe((number != 0).then(|| signed(number)));
    }
    row.maybe(change.payload_hash.map(signed));
}

pub(super) fn page(query: &JournalQuery) -> Sql {
    let columns = JOURNAL.brief() + if query.with_values { ", value" } else { "" };
    let mut sql = Sql::new(format!("SELECT {columns} FROM dtask_journal WHERE task_id = "));
    sql.text(query.task_id.clone());
    for number in [query.incarnation, query.run.0.into(), query.after] {
        sql.values.push(SqlValue::Number(signed(number)));
    }
    let (of_run, limit) = ("incarnation = $2 AND run = $3 AND change > $4", query.limit);
    sql.push(format_args!(" AND {of_run}"));
    if query.with_values {
        // Both databases know the length of a value without reading it.
        sql.push(format_args!(
            " AND change <= (SELECT max(change) FROM (SELECT change, \
             sum(size) OVER (ORDER BY change) - size AS earlier FROM (SELECT change, \
             length(value) AS size FROM dtask_journal WHERE task_id = $1 AND {of_run} \
             ORDER BY change LIMIT {limit}) sizes) sums WHERE earlier < {JOURNAL_PAGE_BYTES})"
        ));
    }
    sql.push(format_args!(" ORDER BY change LIMIT {limit}"));
    sql
}

/// Selects a gap or a rejected journal row that was recorded after the run began, and that starts
/// before the run's last change.
pub(super) fn gap(query: &JournalQuery, created_at: Timestamp) -> Sql {
    let (incarnation, run) = (signed(query.incarnation), query.run.0);
    let of_run =
        format!("FROM runs WHERE task_id = $1 AND incarnation = {incarnation} AND run = {run}");
    let mut sql = Sql::new(format!(
        "SELECT first FROM (SELECT first, recorded_at FROM dtask_gaps UNION ALL \
         SELECT change, rejected_at FROM dtask_rejected WHERE table_name = 'dtask_journal') losses \
         WHERE recorded_at >= coalesce((SELECT scheduled_for {of_run} AND cause = 'schedule'), $2) \
         AND first <= coalesce((SELECT change {of_run} AND finished_at IS NOT NULL), \
         (SELECT change FROM tasks WHERE id = $1 AND incarnation = {incarnation} \
         AND finished_at IS NOT NULL), first) LIMIT 1"
    ));
    sql.values = vec![SqlValue::Text(query.task_id.clone()), SqlValue::Time(created_at)];
    sql
}

/// Selects a page, without values, of the rows that start or end a wait of the whole run.
pub(super) fn waits(query: &JournalQuery) -> Sql {
    let JournalQuery { task_id, incarnation, run, after, limit, .. } = query;
    let mut sql =
        Sql::new(format!("SELECT {} FROM dtask_journal WHERE task_id = ", JOURNAL.common_brief()));
    sql.text(task_id.clone()).push(format_args!(
        " AND incarnation = {incarnation} AND run = {run} AND change > {after} \
         AND (kind IS NULL OR kind IN ('timer', 'event', 'first', 'compensation') \
         OR action = 'suspended') ORDER BY change LIMIT {limit}"
    ));
    sql
}

/// Selects the rows of one child or compensation, newest first. Both searches go backward from
/// `before`, but only that for a pending one has to read all of the earlier rows.
pub(super) fn child(query: &JournalChildQuery) -> Sql {
    let JournalChildQuery { task_id, incarnation, run, scope, before, settled_by } = query;
    let children = |sql: &mut Sql| {
        sql.push(" FROM dtask_journal WHERE task_id = ").text(task_id.clone()).push(format_args!(
            " AND incarnation = {incarnation} AND run = {run} AND change < {} \
             AND kind IN ('child', 'compensation') AND action <> 'suspended'",
            signed(*before)
        ));
    };
    let mut sql = Sql::new(format!("SELECT {}", JOURNAL.common()));
    children(&mut sql);
    children(sql.push(" AND name = (SELECT name"));
    if !scope.is_empty() {
        sql.push(" AND (name = ").text(scope.clone()).push(" OR name > ");
        sql.text(format!("{scope}/")).push(" AND name < ").text(format!("{scope}0")).push(")");
    }
    match settled_by {
        Some(at) => {
            sql.push(" AND action <> 'waiting' AND at <= ").bind(SqlValue::Time(*at));
            sql.push(" ORDER BY change DESC LIMIT 1) ORDER BY change DESC LIMIT 2")
        }
        None => sql.push(
            " GROUP BY name HAVING max(change) = max(CASE WHEN action = 'waiting' THEN change END) \
             ORDER BY max(change) DESC LIMIT 1) ORDER BY change DESC LIMIT 1",
        ),
    };
    sql
}

/// Selects the rows that started tasks at `at`, among the newest rows of the tasks in `parents`.
pub(super) fn creations(parents: RangeInclusive<&str>, at: Timestamp) -> Sql {
    let mut sql = Sql::new(format!(
        "SELECT * FROM (SELECT {}, CASE WHEN action = 'waiting' THEN value END AS value \
         FROM dtask_journal WHERE task_id BETWEEN ",
        JOURNAL.common_brief()
    ));
    sql.text(*parents.start()).push(" AND ").text(*parents.end()).push(format_args!(
        " ORDER BY task_id DESC, incarnation DESC, run DESC, change DESC LIMIT {CREATION_SCAN}) \
         newest WHERE action = 'waiting' AND at = "
    ));
    sql.bind(SqlValue::Time(at)).push(format_args!(" LIMIT {CREATIONS_MAX}"));
    sql
}

pub(super) fn decode(row: &dyn Columns, with_value: bool) -> Result<JournalRow> {
    let kinds = EntryKind::ALL.map(|kind| (kind.name(), kind));
    let actions = JournalAction::ALL.map(|action| (action.name(), action));
    let rare = |name| columns::if_selected(row.number(name)).map(|it| it.map(i64::unsigned_abs));
    let change = JournalChange {
        identity: Identity {
            fingerprint: Fingerprint::from_bits(rare("fingerprint")?.unwrap_or(0)),
            child_number: rare("child_number")?.unwrap_or(0),
        },
        payload_hash: rare("payload_hash")?,
        at: columns::time(row, "at")?,
        task_id: columns::text(row, "task_id")?,
        incarnation: columns::number(row, "incarnation")?,
        run: RunNumber(columns::number(row, "run")?),
        token: row.number("execution_id")?.map(|id| Token(id.unsigned_abs())),
        name: columns::text(row, "name")?,
        kind: row.text("kind")?.map(|kind| columns::keyword(kind, "kind", &kinds)).transpose()?,
        action: columns::keyword(&columns::text(row, "action")?, "action", &actions)?,
        due: row.time("due_at")?,
        error_class: columns::if_selected(row.text("error_class"))?.unwrap_or_default().into(),
        value: if with_value { row.bytes("value")?.into() } else { Bytes::new() },
    };
    Ok(JournalRow { number: columns::number(row, "change")?, change })
}

/// Whether the table has a row. If it has none, a cleanup skips its statements for the table.
pub(super) async fn has_rows(database: &mut impl SweepBackend) -> Result<bool, String> {
    let first = "SELECT (SELECT change FROM dtask_journal ORDER BY task_id LIMIT 1)";
    Ok(database.number(first.into()).await?.is_some())
}
