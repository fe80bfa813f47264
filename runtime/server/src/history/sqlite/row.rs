//! Binds rows to a prepared statement, skipping values that equal the previous row's. Most columns
//! repeat from row to row, and SQLite copies every text value that is bound.

use dtask_core::time::Timestamp;
use rusqlite::{CachedStatement, Connection, ToSql};

use crate::history::tables::Values;

/// Longer values are always rebound, because comparing them costs as much as copying.
const REMEMBERED_MAX: usize = 64;

/// A prepared statement whose parameters are bound in column order.
pub(super) struct Row<'db> {
    statement: CachedStatement<'db>,
    /// The value currently bound to each parameter.
    held: Vec<Held>,
    /// The number of values given for the current row.
    values: usize,
    failed: Option<rusqlite::Error>,
}

/// A parameter's value, which persists until it is rebound.
enum Held {
    /// Not bound yet, or not cached.
    Unknown,
    Null,
    Number(i64),
    Text(String),
    Bytes(Vec<u8>),
}

impl<'db> Row<'db> {
    pub(super) fn new(db: &'db Connection, sql: &str) -> rusqlite::Result<Self> {
        Ok(Self { statement: db.prepare_cached(sql)?, held: Vec::new(), values: 0, failed: None })
    }

    /// Advances to the next parameter and returns its cached value.
    fn next(&mut self) -> &mut Held {
        self.values += 1;
        if self.held.len() < self.values {
            self.held.push(Held::Unknown);
        }
        &mut self.held[self.values - 1]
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

impl Values<'_> for Row<'_> {
    fn own_text(&mut self, value: &str) -> &mut Self {
        *self.next() = Held::Unknown;
        self.bind(value)
    }

    fn text(&mut self, value: &str) -> &mut Self {
        match self.next() {
            Held::Text(held) if held == value => return self,
            Held::Text(held) if value.len() <= REMEMBERED_MAX => {
                held.clear();
                held.push_str(value);
            }
            held if value.len() <= REMEMBERED_MAX => *held = Held::Text(value.into()),
            held => *held = Held::Unknown,
        }
        self.bind(value)
    }

    fn made_text(&mut self, value: String) -> &mut Self {
        self.text(&value)
    }

    fn flag(&mut self, value: bool) -> &mut Self {
        self.signed(value.into())
    }

    fn bytes(&mut self, value: &[u8]) -> &mut Self {
        match self.next() {
            Held::Bytes(held) if held == value => return self,
            Held::Bytes(held) if value.len() <= REMEMBERED_MAX => {
                held.clear();
                held.extend_from_slice(value);
            }
            held if value.len() <= REMEMBERED_MAX => *held = Held::Bytes(value.into()),
            held => *held = Held::Unknown,
        }
        self.bind(value)
    }

    fn signed(&mut self, value: i64) -> &mut Self {
        match self.next() {
            Held::Number(held) if *held == value => return self,
            held => *held = Held::Number(value),
        }
        self.bind(value)
    }

    fn time(&mut self, at: Timestamp) -> &mut Self {
        self.signed(at.as_micros())
    }

    fn nulls(&mut self, count: usize) -> &mut Self {
        for _ in 0..count {
            match self.next() {
                Held::Null => {}
                held => {
                    *held = Held::Null;
                    self.bind(None::<i64>);
                }
            }
        }
        self
    }
}
