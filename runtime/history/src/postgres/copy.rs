//! Inserts rows with binary COPY, which costs the server less than an upsert.

use std::borrow::Cow;

use dtask_core::time::Timestamp;
use sqlx::Result;

use super::columns::{PgTimestamp, storable};
use super::connection::PgSession;
use crate::tables::{BindRow, TableSchema};

/// The format's signature, no flags and no header extension.
const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const TRAILER: [u8; 2] = (-1_i16).to_be_bytes();
const NULL: [u8; 4] = (-1_i32).to_be_bytes();
/// Rows are sent in messages of about this size, so that the server works while more are encoded.
const MESSAGE_BYTES: usize = 64 << 10;

/// Inserts `rows`. It fails if the key of any of them exists.
pub(super) async fn insert<'r, R>(
    db: &mut PgSession,
    table: &'static TableSchema,
    rows: &[&'r R],
    bind: fn(&mut BinaryRows, &'r R),
) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let statement = format!("COPY {} ({table}) FROM STDIN (FORMAT binary)", table.name);
    let mut copy = db.copy_in(&statement).await?;
    let mut out = BinaryRows { table, next: 0, data: HEADER.to_vec() };
    for &row in rows {
        out.data.extend((table.columns.len() as i16).to_be_bytes());
        bind(&mut out, row);
        assert_eq!(std::mem::take(&mut out.next), table.columns.len(), "a row has every column");
        if out.data.len() >= MESSAGE_BYTES {
            copy.send(out.data.as_slice()).await?;
            out.data.clear();
        }
    }
    out.data.extend(TRAILER);
    copy.send(out.data).await?;
    copy.finish().await.map(drop)
}

/// Rows in the binary format of COPY.
pub(super) struct BinaryRows {
    table: &'static TableSchema,
    /// The column that is bound next.
    next: usize,
    data: Vec<u8>,
}

impl BinaryRows {
    fn field(&mut self, value: &[u8]) -> &mut Self {
        self.next += 1;
        self.data.extend((value.len() as u32).to_be_bytes());
        self.data.extend_from_slice(value);
        self
    }
}

impl<'r> BindRow<'r> for BinaryRows {
    fn text(&mut self, value: &'r str) -> &mut Self {
        self.field(storable(Cow::Borrowed(value)).as_bytes())
    }

    fn owned_text(&mut self, value: String) -> &mut Self {
        self.field(storable(Cow::Owned(value)).as_bytes())
    }

    /// COPY does not cast, and 2 columns are narrower than `bigint`. The server refuses a value that
    /// does not fit them, because it has the wrong length.
    fn signed(&mut self, value: i64) -> &mut Self {
        match (self.table.columns[self.next].name, i16::try_from(value), i32::try_from(value)) {
            ("priority", Ok(smallint), _) => self.field(&smallint.to_be_bytes()),
            ("exit_code", _, Ok(integer)) => self.field(&integer.to_be_bytes()),
            _ => self.field(&value.to_be_bytes()),
        }
    }

    fn flag(&mut self, value: bool) -> &mut Self {
        self.field(&[value.into()])
    }

    fn bytes(&mut self, value: &'r [u8]) -> &mut Self {
        self.field(value)
    }

    fn time(&mut self, at: Timestamp) -> &mut Self {
        self.field(&PgTimestamp(at).to_binary())
    }

    fn nulls(&mut self, count: usize) -> &mut Self {
        self.next += count;
        for _ in 0..count {
            self.data.extend(NULL);
        }
        self
    }
}
