//! Rewrites the database file after an erasure, because deleted rows stay in its unused space.
//!
//! `PRAGMA secure_delete` is not enough. It misses the copies that SQLite leaves behind when it
//! moves rows between pages, and everything that was freed while it was off.
//!
//! The file's `user_version` records the remaining work, so that a restart continues it.

use std::path::Path;
use std::time::{Duration, Instant};

use rusqlite::Connection;

use crate::erase;

/// The values of `user_version`.
const CLEAN: i64 = 0;
const IN_PAGES: i64 = 1;
const IN_WAL: i64 = 2;

/// No history is written during a rewrite, so the next one waits this many times as long.
const PAUSE_FACTOR: u32 = 1_000;
/// Pauses add up to this before they apply, so that a small file is rewritten at once.
const PAUSE_MIN: Duration = Duration::from_secs(3_600);
/// Well below the 30 days within which erased data must be gone.
const PAUSE_MAX: Duration = Duration::from_secs(14 * 24 * 3_600);
/// The space that a rewrite leaves free, because the Raft log may be on the same disk.
const RESERVE_BYTES: u64 = 256 << 20;

/// Limits the share of time that rewrites take.
#[derive(Debug)]
pub(super) struct Vacuum {
    paused_until: Option<Instant>,
    /// The outcome of the last try, which is repeated during a pause.
    last: Result<(), String>,
}

impl Vacuum {
    pub(super) const fn new() -> Self {
        Self { paused_until: None, last: Ok(()) }
    }

    /// Records that a rewrite is needed, if an erasure is due. Call it before that erasure.
    pub(super) fn request(connection: &Connection) -> rusqlite::Result<()> {
        let due = || connection.query_row(&erase::count().text, [], |row| row.get::<_, i64>("due"));
        if number(connection, "user_version")? != IN_PAGES && due()? > 0 {
            connection.pragma_update(None, "user_version", IN_PAGES)?;
        }
        Ok(())
    }

    /// Does the remaining work on the database at `path`, unless it has to pause.
    pub(super) fn run(&mut self, connection: &Connection, path: &Path) -> Result<(), String> {
        let began = Instant::now();
        let stage = number(connection, "user_version").map_err(|error| error.to_string())?;
        if stage == CLEAN {
            return Ok(());
        }
        if self.paused_until.is_none_or(|until| until <= began + PAUSE_MIN) {
            self.last = rewrite(connection, path, stage).map_err(|error| error.to_string());
            let pause = (began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);
            self.paused_until = Some(self.paused_until.unwrap_or(began).max(began) + pause);
        }
        self.last.clone()
    }
}

fn rewrite(connection: &Connection, path: &Path, stage: i64) -> anyhow::Result<()> {
    if stage != IN_WAL {
        let path = path.canonicalize()?;
        let folder = path.parent().unwrap_or(&path);
        check_space(connection, folder)?;
        // The default directory for the temporary copy may be read-only, small or in memory.
        connection.pragma_update(None, "temp_store_directory", folder.to_string_lossy())?;
        connection.execute_batch("VACUUM")?;
        connection.pragma_update(None, "user_version", IN_WAL)?;
    }
    let is_busy = connection.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
    if is_busy {
        anyhow::bail!("a long transaction keeps its write-ahead log in use; end that transaction");
    }
    Ok(connection.pragma_update(None, "user_version", CLEAN)?)
}

/// A rewrite makes a temporary copy, and another one in the write-ahead log.
fn check_space(connection: &Connection, folder: &Path) -> anyhow::Result<()> {
    let pages = number(connection, "page_count")? - number(connection, "freelist_count")?;
    let needed = 2 * (pages * number(connection, "page_size")?).unsigned_abs() + RESERVE_BYTES;
    let disk = rustix::fs::statvfs(folder)?;
    anyhow::ensure!(
        disk.f_blocks == 0 || disk.f_bavail.saturating_mul(disk.f_frsize) >= needed,
        "rewriting it needs {} MiB in {}; free that much disk space",
        needed >> 20,
        folder.display()
    );
    Ok(())
}

fn number(connection: &Connection, pragma: &str) -> rusqlite::Result<i64> {
    connection.pragma_query_value(None, pragma, |row| row.get(0))
}
