//! Binds rows to a prepared statement, skipping values that equal the previous row's. Most columns
//! repeat from row to row, and SQLite copies every text value that is bound.

use dtask_core::time::Timestamp;
use rusqlite::{CachedStatement, Connection, ToSql};

use crate::tables::BindRow;

/// Longer values are always rebound, because comparing them costs as much as copying.
const CACHED_BYTES_MAX: usize = 64;

/// A prepared statement whose parameters are bound in column order.
pub(super) struct RowBinder<'db> {
    statement: CachedStatement<'db>,
    /// The value currently bound to each parameter.
    bound: Vec<BoundValue>,
    /// The number of values given for the current row.
    values: usize,
    failed: Option<rusqlite::Error>,
}

/// A parameter's value, which persists until it is rebound.
enum BoundValue {
    /// Not bound yet, or not cached.
    Unknown,
    Null,
    Number(i64),
    Text(String),
    Bytes(Vec<u8>),
}

impl<'db> RowBinder<'db> {
    pub(super) fn new(db: &'db Connection, sql: &str) -> rusqlite::Result<Self> {
        Ok(Self { statement: db.prepare_cached(sql)?, bound: Vec::new(), values: 0, failed: None })
    }

    /// Advances to the next parameter and returns its cached value.
    fn next(&mut self) -> &mut BoundValue {
        self.values += 1;
        if self.bound.len() < self.values {
            self.bound.push(BoundValue::Unknown);
        }
        &mut self.bound[self.values - 1]
    }

    fn bind(&mut self, value: impl ToSql) -> &mut Self {
        if let Err(error) = self.statement.raw_bind_parameter(self.values, value) {
            self.failed = Some(error);
        }
        self
    }

    /// Executes the statement and resets the position for the next row.
    pub(super) fn store(&mut self) -> rusqlite::Result<()> {
        self.values = 0;
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        self.statement.raw_execute().map(drop)
    }
}

/// Many columns are empty, and `memcmp` is slow for the dangling pointer of an empty value.
fn is_same(held: &[u8], value: &[u8]) -> bool {
    if value.is_empty() { held.is_empty() } else { held == value }
}

impl BindRow<'_> for RowBinder<'_> {
    fn unique_text(&mut self, value: &str) -> &mut Self {
        *self.next() = BoundValue::Unknown;
        self.bind(value)
    }

    fn text(&mut self, value: &str) -> &mut Self {
        match self.next() {
            BoundValue::Text(held) if is_same(held.as_bytes(), value.as_bytes()) => return self,
            BoundValue::Text(held) if value.len() <= CACHED_BYTES_MAX => {
                held.clear();
                held.push_str(value);
            }
            held if value.len() <= CACHED_BYTES_MAX => *held = BoundValue::Text(value.into()),
            held => *held = BoundValue::Unknown,
        }
        self.bind(value)
    }

    fn owned_text(&mut self, value: String) -> &mut Self {
        self.text(&value)
    }

    fn flag(&mut self, value: bool) -> &mut Self {
        self.signed(value.into())
    }

    fn bytes(&mut self, value: &[u8]) -> &mut Self {
        match self.next() {
            BoundValue::Bytes(held) if is_same(held, value) => return self,
            BoundValue::Bytes(held) if value.len() <= CACHED_BYTES_MAX => {
                held.clear();
                held.extend_from_slice(value);
            }
            held if value.len() <= CACHED_BYTES_MAX => *held = BoundValue::Bytes(value.into()),
            held => *held = BoundValue::Unknown,
        }
        self.bind(value)
    }

    fn signed(&mut self, value: i64) -> &mut Self {
        match self.next() {
            BoundValue::Number(held) if *held == value => return self,
            held => *held = BoundValue::Number(value),
        }
        self.bind(value)
    }

    fn time(&mut self, at: Timestamp) -> &mut Self {
        self.signed(at.as_micros())
    }

    fn nulls(&mut self, count: usize) -> &mut Self {
        for _ in 0..count {
            match self.next() {
                BoundValue::Null => {}
                held => {
                    *held = BoundValue::Null;
                    self.bind(None::<i64>);
                }
            }
        }
        self
    }
}
