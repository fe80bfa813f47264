//! The default history backend: one SQLite file. All nodes of a single-machine cluster share the
//! file, and only the leader writes.

mod file;
mod query;
mod reader;
mod row;
mod spans;
mod statements;
mod stats;
mod vacuum;
mod writer;

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};

pub use reader::SqliteReader;
pub use writer::SqliteWriter;

/// How long a statement waits for another process's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

/// The page size, which fits several full rows.
const PAGE_BYTES: u32 = 8_192;

/// The writer's page cache, large enough for the hot end of every index. It counts towards the
/// leader's memory use.
const CACHE_KIB: i32 = 32_768;

/// The size to which the WAL is truncated after a long read has blocked checkpoints. It is twice
/// the size that triggers a checkpoint (1,000 pages), so that ordinary writes reuse the file.
const WAL_BYTES_KEPT: u32 = 16 << 20;

fn options(path: &Path) -> SqliteConnectOptions {
    SqliteConnectOptions::new()
        .filename(path)
        .busy_timeout(BUSY_TIMEOUT)
        // A task's rows may arrive in two transactions, with the attempt before the task.
        .foreign_keys(false)
}

/// Options for creating and migrating the file. The page size and journal mode persist in it.
fn migration_options(path: &Path) -> SqliteConnectOptions {
    options(path)
        .page_size(PAGE_BYTES)
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Full)
        .pragma("fullfsync", "ON")
        // A migration may recreate and rename a table. This keeps user-defined views unchanged.
        .pragma("legacy_alter_table", "ON")
}

/// Opens the writer's connection to an existing file.
fn connect(path: &Path) -> rusqlite::Result<Connection> {
    // One thread uses the connection, so it needs no mutex.
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    // P9.4: a batch reported as stored must survive a power failure.
    connection.pragma_update(None, "synchronous", "FULL")?;
    // On macOS a plain fsync does not flush the drive's cache. Other systems ignore this setting.
    connection.pragma_update(None, "fullfsync", true)?;
    // Disabled for the reason given in `options`.
    connection.pragma_update(None, "foreign_keys", false)?;
    connection.pragma_update(None, "cache_size", -CACHE_KIB)?;
    connection.pragma_update(None, "journal_size_limit", WAL_BYTES_KEPT)?;
    Ok(connection)
}
