//! Spans: a block-range index for SQLite, for filter values that most rows share.
//!
//! A table's sort key (`created_at` of tasks, `id` of executions) is divided into spans of equal
//! length, and `dtask_spans` lists the spans in which each value occurs. A page visits those spans
//! in order and scans their rows. Under load, one entry covers hundreds of rows, which is much
//! cheaper to write than a B-tree entry per row. Each result costs at most one span to read.

use super::sql::{Sql, SqlValue};

/// How a database finds the rows that match a filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilterStrategy {
    /// Every filtered column has an ordinary index.
    Indexes,
    /// Types, queues, tags and workers are looked up in `dtask_spans`.
    Spans,
}

/// One span index: its name in the `list` column of `dtask_spans`, and the length of its spans.
#[derive(Clone, Copy, Debug)]
pub(super) struct SpanIndex {
    pub(super) name: &'static str,
    /// The base-2 logarithm of the span length.
    bits: u32,
}

/// About 1 ms of creation times, which is one or a few log entries.
const TASK_BITS: u32 = 10;
/// A span has 256 executions.
const EXECUTION_BITS: u32 = 8;

pub(super) const TASK_TYPES: SpanIndex = SpanIndex { name: "tasks.type", bits: TASK_BITS };
pub(super) const TASK_QUEUES: SpanIndex = SpanIndex { name: "tasks.queue", bits: TASK_BITS };
pub(super) const TASK_TAGS: SpanIndex = SpanIndex { name: "tasks.tag", bits: TASK_BITS };
pub(super) const WORKERS: SpanIndex =
    SpanIndex { name: "execution_logs.worker_id", bits: EXECUTION_BITS };
pub(super) const EXECUTION_QUEUES: SpanIndex =
    SpanIndex { name: "execution_logs.queue", bits: EXECUTION_BITS };

impl SpanIndex {
    pub(super) const fn span(self, number: i64) -> i64 {
        number >> self.bits
    }
}

/// The indexed value of a tag. Tag names cannot contain `=`.
pub(super) fn tag((name, value): &(Box<str>, Box<str>)) -> String {
    format!("{name}={value}")
}

/// Selects the spans that contain all of some values.
pub(super) struct SpanFilter<'q> {
    /// At least one value. All belong to the same table.
    values: Vec<(SpanIndex, &'q str)>,
}

impl<'q> SpanFilter<'q> {
    /// Returns `None` if no filter is set. The first filter drives the scan.
    pub(super) fn of(
        filters: impl IntoIterator<Item = (SpanIndex, Option<&'q str>)>,
    ) -> Option<Self> {
        let given = filters.into_iter().filter_map(|(list, value)| Some((list, value?)));
        let values: Vec<_> = given.collect();
        (!values.is_empty()).then_some(Self { values })
    }

    /// Appends the FROM clause and the conditions that select the rows of `table` in the matching
    /// spans between `from` and `to`. `CROSS JOIN` makes SQLite read span by span, so `spans.span`
    /// can lead the sort order.
    pub(super) fn of_rows(
        &self,
        sql: &mut Sql,
        table: &str,
        column: &str,
        from: Option<i64>,
        to: Option<i64>,
    ) {
        sql.push("dtask_spans AS spans CROSS JOIN ");
        for also in 1..self.values.len() {
            sql.push(format_args!("dtask_spans AS spans{also} CROSS JOIN "));
        }
        sql.push(format_args!("{table} WHERE TRUE"));
        for (at, (list, value)) in self.values.iter().enumerate() {
            let spans = if at == 0 { "spans".to_owned() } else { format!("spans{at}") };
            sql.push(format_args!(" AND {spans}.list = '{}' AND {spans}.word = ", list.name));
            sql.text(*value);
            if at > 0 {
                sql.push(format_args!(" AND {spans}.span = spans.span"));
                continue;
            }
            if let Some(from) = from {
                sql.push(" AND spans.span >= ").bind(SqlValue::Number(list.span(from)));
            }
            if let Some(to) = to {
                sql.push(" AND spans.span <= ").bind(SqlValue::Number(list.span(to)));
            }
            let length = 1_i64 << list.bits;
            let last = length - 1;
            sql.push(format_args!(
                " AND {column} BETWEEN spans.span * {length} AND spans.span * {length} + {last}"
            ));
        }
    }
}
