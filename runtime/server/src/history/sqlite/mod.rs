//! History in one SQLite file: the embedded default. All nodes of a one-machine cluster share the
//! file; only the leader writes.

mod file;
mod hours;
mod query;
mod reader;
mod row;
mod spans;
mod statements;
mod writer;

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};

pub use reader::SqliteReader;
pub use writer::SqliteWriter;

/// How long a statement waits for another process's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// Fits several rows with all their columns.
const PAGE_BYTES: u32 = 8_192;

/// The writer's page cache: the growing ends of all indexes, and more. It is part of a leader's
/// memory.
const CACHE_KIB: i32 = 32_768;

/// The write-ahead log grows while a long read blocks checkpoints, and is then truncated to this
/// size. It is twice the size that triggers a checkpoint (1,000 pages), so that ordinary writes
/// reuse the file.
const WAL_BYTES_KEPT: u32 = 16 << 20;

fn options(path: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .busy_timeout(BUSY_TIMEOUT)
        // Rows of one task may come in two transactions, the attempt's first.
        .foreign_keys(false)
}

/// Of an empty file they make a database, whose page size and journal hold for everyone.
fn table_options(path: &Path) -> SqliteConnectOptions {
    options(path)
        .page_size(PAGE_BYTES)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .pragma("fullfsync", "ON")
        // A migration may make a table anew and rename it: views that people made stay as they are.
        .pragma("legacy_alter_table", "ON")
}

/// The writer's connection to a file that is there.
fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // One thread uses it, so that it needs no locks.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    // P9.4: what was reported as stored survives a power cut.
    connection.pragma_update(None, "synchronous", "FULL")?;
    // On macOS a plain fsync does not flush the drive's cache. Other systems ignore this setting.
    connection.pragma_update(None, "fullfsync", true)?;
    // As in `options`.
    connection.pragma_update(None, "foreign_keys", false)?;
    connection.pragma_update(None, "cache_size", -CACHE_KIB)?;
    connection.pragma_update(None, "journal_size_limit", WAL_BYTES_KEPT)?;
    Ok(connection)
}
