//! A builder for SQL statements with bound parameters.

use std::fmt::Write as _;
use std::time::Duration;

use dtask_core::time::Timestamp;

#[derive(Clone, Debug)]
pub(super) enum SqlValue {
    Text(Box<str>),
    Number(i64),
    /// A timestamp, which each database encodes differently.
    Time(Timestamp),
}

/// A statement's text, with `$1`, `$2`, … as placeholders, and its values.
#[derive(Clone, Debug)]
pub struct Sql {
    pub(super) text: String,
    pub(super) values: Vec<SqlValue>,
    /// SQLite interrupts the statement after this time. PostgreSQL limits every statement.
    pub(super) time_limit: Option<Duration>,
}

impl Sql {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), values: Vec::new(), time_limit: None }
    }

    pub(super) fn push(&mut self, text: impl std::fmt::Display) -> &mut Self {
        // Writing into a string cannot fail.
        let _ = write!(self.text, "{text}");
        self
    }

    pub(super) fn bind(&mut self, value: SqlValue) -> &mut Self {
        self.values.push(value);
        let position = self.values.len();
        self.push(format_args!("${position}"))
    }

    pub(super) fn text(&mut self, value: impl Into<Box<str>>) -> &mut Self {
        self.bind(SqlValue::Text(value.into()))
    }
}

/// Converts to SQL's signed integer. Values stay below 2^63 (P7.1), and a larger one saturates.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
