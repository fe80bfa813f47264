//! Runs read-only queries on a SQLite connection, and copies their rows out of it.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};

use dtask_core::time::Timestamp;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OpenFlags};
use sqlx::Error;

use super::BUSY_TIMEOUT;
use crate::columns::Columns;
use crate::reader::RowSet;
use crate::sql::{Sql, SqlValue};

/// Prepared statements kept for each connection. Each combination of filters is a statement.
const STATEMENTS_MAX: usize = 100;

pub(super) fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // One thread uses the connection at a time, so it needs no mutex.
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(STATEMENTS_MAX);
    Ok(connection)
}

/// Returns all rows of a query. It blocks the calling thread.
pub(super) fn run(connection: &Connection, query: &Sql) -> rusqlite::Result<RowSet> {
    let Some(limit) = query.time_limit else { return fetch(connection, query) };
    let (handle, (running, ended)) = (connection.get_interrupt_handle(), mpsc::channel::<()>());
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // An interrupt has no effect before the statement starts, so it is repeated.
            while ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                handle.interrupt();
            }
        });
        let _until_it_ends = running;
        fetch(connection, query)
    })
}

fn fetch(connection: &Connection, query: &Sql) -> rusqlite::Result<RowSet> {
    let mut statement = connection.prepare_cached(&query.text)?;
    for (value, number) in query.values.iter().zip(1..) {
        // To SQLite, `$2` is a name and not a position.
        let name = format!("${number}");
        let Some(index) = statement.parameter_index(&name)? else {
            return Err(rusqlite::Error::InvalidParameterName(name));
        };
        match value {
            SqlValue::Text(text) => statement.raw_bind_parameter(index, &**text),
            SqlValue::Number(number) => statement.raw_bind_parameter(index, number),
            SqlValue::Time(at) => statement.raw_bind_parameter(index, at.as_micros()),
        }?;
    }
    let count = statement.column_count();
    let names = statement.column_names().into_iter().map(Box::from).zip(0..);
    let names: Arc<ColumnIndexes> = Arc::new(names.collect());
    let (mut rows, mut table) = (statement.raw_query(), RowSet::new());
    while let Some(row) = rows.next()? {
        let mut cells = Vec::with_capacity(count);
        for index in 0..count {
            cells.push(row.get_ref(index)?.into());
        }
        table.push(Box::new(Row { names: names.clone(), cells }));
    }
    Ok(table)
}

enum Cell {
    Null,
    Integer(i64),
    /// A TEXT or BLOB value.
    Bytes(Vec<u8>),
    /// DTask never stores floating-point numbers.
    Real,
}

impl From<ValueRef<'_>> for Cell {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Self::Bytes(bytes.to_vec()),
            ValueRef::Real(_) => Self::Real,
        }
    }
}

/// Decoding a task looks up about 50 names, which makes the default hash too slow.
type ColumnIndexes = HashMap<Box<str>, usize, foldhash::fast::FixedState>;

struct Row {
    names: Arc<ColumnIndexes>,
    cells: Vec<Cell>,
}

impl Row {
    fn cell(&self, column: &str) -> sqlx::Result<&Cell> {
        let cell = self.names.get(column).and_then(|index| self.cells.get(*index));
        cell.ok_or_else(|| Error::ColumnNotFound(column.to_owned()))
    }
}

fn mismatch(column: &str, expected: &str) -> Error {
    Error::Decode(format!("column {column} does not contain {expected}").into())
}

impl Columns for Row {
    fn text(&self, column: &str) -> sqlx::Result<Option<&str>> {
        match self.cell(column)? {
            Cell::Null => Ok(None),
            Cell::Bytes(bytes) => {
                str::from_utf8(bytes).map(Some).map_err(|_| mismatch(column, "valid UTF-8"))
            }
            Cell::Integer(_) | Cell::Real => Err(mismatch(column, "text")),
        }
    }

    fn number(&self, column: &str) -> sqlx::Result<Option<i64>> {
        match self.cell(column)? {
            Cell::Null => Ok(None),
            Cell::Integer(number) => Ok(Some(*number)),
            Cell::Bytes(_) | Cell::Real => Err(mismatch(column, "an integer")),
        }
    }

    fn flag(&self, column: &str) -> sqlx::Result<bool> {
        Ok(self.number(column)?.is_some_and(|number| number != 0))
    }

    fn bytes(&self, column: &str) -> sqlx::Result<Vec<u8>> {
        match self.cell(column)? {
            Cell::Null => Ok(Vec::new()),
            Cell::Bytes(bytes) => Ok(bytes.clone()),
            Cell::Integer(_) | Cell::Real => Err(mismatch(column, "a blob")),
        }
    }

    fn time(&self, column: &str) -> sqlx::Result<Option<Timestamp>> {
        Ok(self.number(column)?.map(Timestamp::from_micros))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn time_limit_stops_a_query_and_leaves_the_connection_usable() {
        let connection = Connection::open_in_memory().expect("in memory");
        let text =
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n";
        let endless = Sql { time_limit: Some(Duration::from_millis(1)), ..Sql::new(text) };
        let error = run(&connection, &endless).err().and_then(|error| error.sqlite_error_code());
        assert_eq!(error, Some(rusqlite::ErrorCode::OperationInterrupted));
        assert!(run(&connection, &Sql::new("SELECT 1")).is_ok());
    }
}
