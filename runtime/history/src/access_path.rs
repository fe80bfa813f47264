//! Chooses how a page reaches its rows: through an index, or through the spans of SQLite.

use super::spans::{FilterStrategy, SpanFilter, SpanIndex};
use super::sql::Sql;

/// The access path of a page. PostgreSQL has indexes for types, queues and workers. SQLite has
/// none, and uses spans for those unless another index is more selective.
pub(super) struct AccessPath<'q> {
    table: &'static str,
    /// The first column of the page's sort order.
    column: &'static str,
    spans: Option<SpanFilter<'q>>,
}

impl<'q> AccessPath<'q> {
    pub(super) fn of(
        table: &'static str,
        column: &'static str,
        strategy: FilterStrategy,
        indexed: bool,
        lists: impl IntoIterator<Item = (SpanIndex, Option<&'q str>)>,
    ) -> Self {
        let spans = match strategy {
            FilterStrategy::Spans if !indexed => SpanFilter::of(lists),
            FilterStrategy::Spans | FilterStrategy::Indexes => None,
        };
        Self { table, column, spans }
    }

    /// Appends the query up to its first condition. The bounds select only spans, so the caller
    /// must still compare each row with them.
    pub(super) fn select(&self, sql: &mut Sql, columns: &str, from: Option<i64>, to: Option<i64>) {
        sql.push(format_args!("SELECT {columns} FROM "));
        match &self.spans {
            Some(spans) => spans.of_rows(sql, self.table, self.column, from, to),
            None => {
                sql.push(format_args!("{} WHERE TRUE", self.table));
            }
        }
    }

    /// The column for a condition. With spans, a unary `+` keeps SQLite from using its index.
    pub(super) fn column(&self) -> String {
        let sign = if self.spans.is_some() { "+" } else { "" };
        format!("{sign}{}", self.column)
    }

    pub(super) const fn page_order(&self) -> PageOrder {
        PageOrder { by_span: self.spans.is_some() }
    }
}

pub(super) struct PageOrder {
    by_span: bool,
}

impl PageOrder {
    /// Appends the ORDER BY clause. Sorting by span first lets SQLite avoid a full sort.
    pub(super) fn append(&self, sql: &mut Sql, direction: &str, order: &str) {
        sql.push(" ORDER BY ");
        if self.by_span {
            sql.push(format_args!("spans.span {direction}, "));
        }
        sql.push(order);
    }
}
