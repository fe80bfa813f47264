//! Reads one typed value from a column of a row, in either database.

use bytes::Bytes;
use dtask_core::time::Timestamp;
use serde::de::DeserializeOwned;
use sqlx::{Error, Result};

use super::keywords::value;

/// Typed access to a row's columns, which each database implements. Any column can be NULL here,
/// and `required` rejects that.
pub trait Columns {
    fn text(&self, column: &str) -> Result<Option<&str>>;
    /// Reads an integer column of any width.
    fn number(&self, column: &str) -> Result<Option<i64>>;
    fn flag(&self, column: &str) -> Result<bool>;
    fn bytes(&self, column: &str) -> Result<Vec<u8>>;
    fn time(&self, column: &str) -> Result<Option<Timestamp>>;
}

/// Treats a column as NULL if the query left it out.
pub(super) fn if_selected<T>(value: Result<Option<T>>) -> Result<Option<T>> {
    match value {
        Err(Error::ColumnNotFound(_)) => Ok(None),
        value => value,
    }
}

pub(super) fn required<T>(value: Option<T>, column: &str) -> Result<T> {
    value.ok_or_else(|| unrecognized(column, "NULL"))
}

/// Reads a required number, and checks that it fits `T`.
pub(super) fn number<T: TryFrom<i64>>(row: &dyn Columns, column: &str) -> Result<T> {
    let number = required(row.number(column)?, column)?;
    T::try_from(number).map_err(|_| unrecognized(column, &number.to_string()))
}

pub(super) fn text(row: &dyn Columns, column: &str) -> Result<Box<str>> {
    required(row.text(column)?, column).map(Box::from)
}

pub(super) fn time(row: &dyn Columns, column: &str) -> Result<Timestamp> {
    required(row.time(column)?, column)
}

pub(super) fn bytes(row: &dyn Columns, column: &str) -> Result<Bytes> {
    row.bytes(column).map(Bytes::from)
}

pub(super) fn choice<T: Copy>(
    row: &dyn Columns,
    column: &str,
    words: &[(&'static str, T)],
) -> Result<T> {
    keyword(required(row.text(column)?, column)?, column, words)
}

/// The value of a `word` that was read from `column`.
pub(super) fn keyword<T: Copy>(word: &str, column: &str, words: &[(&'static str, T)]) -> Result<T> {
    value(words, word).ok_or_else(|| unrecognized(column, word))
}

pub(super) fn json<T: DeserializeOwned>(row: &dyn Columns, column: &str) -> Result<Option<T>> {
    let parsed = row.text(column)?.map(serde_json::from_str).transpose();
    parsed.map_err(|error| Error::ColumnDecode { index: column.into(), source: error.into() })
}

/// The error for a value that a newer release or an operator wrote.
pub(super) fn unrecognized(column: &str, found: &str) -> Error {
    Error::Decode(
        format!(
            "column {column} contains {found:?}, which this version of DTask does not recognize"
        )
        .into(),
    )
}
