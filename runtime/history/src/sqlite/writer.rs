//! The leader's SQLite history writer. Each batch is one transaction that advances the cursor with
//! a compare-and-set and then writes the rows (P9.2).

use std::hint::black_box;
use std::path::{Path, PathBuf};

use dtask_client::api::when;
use dtask_core::id::ClusterId;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;
use rusqlite::types::Value as Parameter;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, params, params_from_iter};
use sqlx::{ConnectOptions as _, Connection as _};

use super::file::{OpenFiles, prepare};
use super::vacuum::Vacuum;
use super::{connect, migration_options, spans, statements, stats};
use crate::claim::{check_cluster, cluster_text, fresh_epoch};
use crate::default_sweep::{self, PagedSweep};
use crate::migrations;
use crate::rejected::{self, BisectTransaction, RejectedRow};
use crate::sql::{Sql, SqlValue, signed};
use crate::sweep_backend::SweepBackend;
use crate::writer::{CursorPosition, HistoryWriter, WriteError};
use crate::{Cleanup, DefaultSweep, audit, changes, erase};
use crate::{cleanup, sweep};

/// Writes history into one SQLite file.
///
/// Rows go through rusqlite, which binds them on the calling thread. sqlx, which runs the
/// migrations, copies every value to its own thread; that was measured at 25% of the leader's
/// history time. Calls block, which is acceptable on the dedicated history thread.
#[derive(Debug)]
pub struct SqliteWriter {
    path: PathBuf,
    open: Option<OpenDatabase>,
    /// The retention sweep's position between slices.
    sweep_position: i64,
    rejected_at: Option<Timestamp>,
    vacuum: Vacuum,
}

#[derive(Debug)]
struct OpenDatabase {
    connection: Connection,
    files: OpenFiles,
}

/// The single row of `dtask_cursor`.
struct CursorRow {
    cluster: String,
    cursor: CursorPosition,
}

impl SqliteWriter {
    /// Does not open the file yet. The first leader to open it creates it.
    pub const fn new(path: PathBuf) -> Self {
        Self { path, open: None, sweep_position: 0, rejected_at: None, vacuum: Vacuum::new() }
    }

    /// Runs one statement on a new connection, outside any batch. Returns whether it changed a row.
    pub(crate) fn execute(&self, sql: &str) -> Result<bool, WriteError> {
        Ok(self.connect()?.connection.execute(sql, []).map_err(unavailable)? > 0)
    }

    /// Stores a batch in one transaction and returns the rows that the database rejected. Returns
    /// `None`, and writes nothing, if the cursor was not at `after`.
    async fn try_store(
        connection: &mut Connection,
        batch: &HistoryBatch,
    ) -> rusqlite::Result<Option<Vec<RejectedRow>>> {
        if !Self::begin(connection, batch)? {
            return Ok(None);
        }
        prefetch(batch);
        let rejected = match write_rows(connection, batch) {
            Ok(()) => Vec::new(),
            Err(error) if is_data_error(&error) => {
                if !connection.is_autocommit() {
                    connection.execute_batch("ROLLBACK")?;
                }
                if !Self::begin(connection, batch)? {
                    return Ok(None);
                }
                rejected::store_accepted(connection, batch, when::now()).await?
            }
            Err(error) => return Err(error),
        };
        if let Some(changes) = changes::of(batch) {
            statements::changes(connection, &changes)?;
        }
        connection.execute_batch("COMMIT")?;
        Ok(Some(rejected))
    }

    /// Begins a transaction and moves the cursor. Returns false, with no transaction open, if the
    /// cursor was not at `after`. After an error, dropping the connection rolls back.
    fn begin(connection: &Connection, batch: &HistoryBatch) -> rusqlite::Result<bool> {
        connection.execute_batch("BEGIN IMMEDIATE")?;
        // P9.2: the compare-and-set is the first statement.
        let moved = connection
            .prepare_cached(
                "UPDATE dtask_cursor SET through = ?4 \
                 WHERE one = 1 AND cluster_id = ?1 AND epoch = ?2 AND through = ?3",
            )?
            .execute(params![
                cluster_text(batch.cluster),
                signed(batch.epoch),
                signed(batch.after),
                signed(batch.through)
            ])?;
        if moved != 1 {
            connection.execute_batch("ROLLBACK")?;
            return Ok(false);
        }
        if let Some(gap) = &batch.gap {
            statements::gap(connection, gap)?;
        }
        Ok(true)
    }

    /// Reads the cursor to decide the outcome of a batch that failed or may have failed.
    fn resolve(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let open = match self.open.take() {
            Some(open) => open,
            None => self.connect()?,
        };
        let claim = read_claim(&open.connection).map_err(unavailable)?;
        let Some(CursorRow { cluster, cursor }) = claim else {
            return Err(WriteError::Unavailable("the row in table dtask_cursor is missing".into()));
        };
        check_cluster(&cluster, cursor.epoch, batch.cluster)?;
        if cursor.epoch != batch.epoch {
            return Err(WriteError::ForeignEpoch { found: cursor.epoch, wanted: batch.epoch });
        }
        if cursor.through < batch.through {
            return Err(WriteError::CursorMoved { found: cursor.through, after: batch.after });
        }
        self.open = Some(open);
        Ok(cursor.through)
    }

    /// Opens a connection, and fails if the database file was replaced meanwhile.
    fn connect(&self) -> Result<OpenDatabase, WriteError> {
        let files = OpenFiles::at(&self.path);
        let connection = connect(&self.path).map_err(unavailable)?;
        // The first read also opens the WAL.
        read_claim(&connection).map_err(unavailable)?;
        if !files.are_at(&self.path) {
            return Err(file_replaced(&self.path));
        }
        Ok(OpenDatabase { connection, files: OpenFiles::at(&self.path) })
    }

    /// Fails if the open file was deleted or replaced, because writes to it are lost.
    fn check_file(&self) -> Result<(), WriteError> {
        match &self.open {
            Some(open) if !open.files.are_at(&self.path) => Err(file_replaced(&self.path)),
            Some(_) | None => Ok(()),
        }
    }
}

fn write_rows(connection: &Connection, batch: &HistoryBatch) -> rusqlite::Result<()> {
    statements::tasks(connection, &batch.tasks)?;
    statements::runs(connection, &batch.runs)?;
    statements::attempts(connection, &batch.attempts)?;
    statements::audit_entries(connection, &batch.audit_entries)?;
    for sql in audit::count_bulk_actions(&batch.audit_entries)
        .into_iter()
        .chain(audit::copy_batch(batch))
        .chain(erase::requests(&batch.audit_entries))
    {
        execute(connection, sql)?;
    }
    statements::waits(connection, &batch.waits)?;
    statements::journal(connection, &batch.journal)?;
    stats::add_batch(connection, batch)?;
    spans::index_batch(connection, batch)
}

/// Whether a row's data caused the error, so that the row fails on every retry.
fn is_data_error(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::ConstraintViolation | ErrorCode::TooBig))
}

impl BisectTransaction for Connection {
    type Error = rusqlite::Error;

    async fn try_rows(&mut self, part: &HistoryBatch) -> rusqlite::Result<Option<String>> {
        self.execute_batch("SAVEPOINT part")?;
        match write_rows(self, part) {
            Ok(()) => self.execute_batch("RELEASE part").map(|()| None),
            // `RAISE(ROLLBACK)` in a trigger ends the whole transaction.
            Err(error) if is_data_error(&error) && !self.is_autocommit() => {
                self.execute_batch("ROLLBACK TO part; RELEASE part")?;
                Ok(Some(error.to_string()))
            }
            Err(error) => Err(error),
        }
    }

    async fn run(&mut self, statement: Sql) -> rusqlite::Result<()> {
        execute(self, statement)
    }
}

fn execute(connection: &Connection, statement: Sql) -> rusqlite::Result<()> {
    let parameters = statement.values.into_iter().map(|value| match value {
        SqlValue::Text(text) => Parameter::Text(text.into()),
        SqlValue::Number(number) => Parameter::Integer(number),
        SqlValue::Time(at) => Parameter::Integer(at.as_micros()),
    });
    connection.execute(&statement.text, params_from_iter(parameters)).map(drop)
}

impl SweepBackend for Connection {
    const RETAIN: &'static str = "json_extract(more, '$.conditions.retain')";
    const NO_BYTES: &'static str = "x''";

    fn time_literal(at: Timestamp) -> String {
        at.as_micros().to_string()
    }

    async fn number(&mut self, sql: String) -> Result<Option<i64>, String> {
        self.query_row(&sql, [], |row| row.get(0)).map_err(|error| error.to_string())
    }

    async fn delete(&mut self, sql: String) -> Result<i64, String> {
        self.execute(&sql, []).map(|rows| rows as i64).map_err(|error| error.to_string())
    }
}

impl PagedSweep for Connection {
    const CREATOR: &'static str = "substr(tasks.id, 1, instr(tasks.id, '~') - 1)";
    const WORKFLOW_ATTEMPT: &'static str =
        "CAST(substr(tasks.id, instr(tasks.id, '~') + 1) AS integer)";

    fn literal(text: &str) -> String {
        format!("'{}'", text.replace('\'', "''"))
    }

    async fn text(&mut self, sql: String) -> Result<Option<String>, String> {
        self.query_row(&sql, [], |row| row.get(0)).map_err(|error| error.to_string())
    }
}

impl HistoryWriter for SqliteWriter {
    async fn open(&mut self, cluster: ClusterId) -> Result<CursorPosition, WriteError> {
        let before = self.open.take().map(|open| open.files);
        prepare(&self.path, before)
            .map_err(|error| unavailable(format!("{}: {error}", self.path.display())))?;
        if !is_migrated(&self.path) {
            migrate(&self.path).await?;
        }
        let open = self.connect()?;
        // Two leaders of one cluster may race here. The first insert wins.
        open.connection
            .execute(
                "INSERT INTO dtask_cursor (one, cluster_id, epoch, through) VALUES (1, ?, ?, 0) \
                 ON CONFLICT (one) DO NOTHING",
                params![cluster_text(cluster), signed(fresh_epoch())],
            )
            .map_err(unavailable)?;
        let Some(claim) = read_claim(&open.connection).map_err(unavailable)? else {
            return Err(WriteError::Unavailable("the row in table dtask_cursor is missing".into()));
        };
        check_cluster(&claim.cluster, claim.cursor.epoch, cluster)?;
        let latest = open.connection.query_row(rejected::LATEST, [], |row| row.get(0));
        self.rejected_at = latest.optional().map_err(unavailable)?.map(Timestamp::from_micros);
        self.open = Some(open);
        Ok(claim.cursor)
    }

    async fn store(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let Some(mut open) = self.open.take() else {
            return Err(WriteError::Unavailable("no connection is open".into()));
        };
        match Self::try_store(&mut open.connection, batch).await {
            Ok(Some(rejected)) => {
                if !rejected.is_empty() {
                    rejected::log(&rejected);
                    self.rejected_at = Some(when::now());
                }
                self.open = Some(open);
                self.check_file()?;
                Ok(batch.through)
            }
            Ok(None) => {
                self.open = Some(open);
                self.check_file()?;
                self.resolve(batch)
            }
            // The commit may have succeeded anyway, so read the cursor on a new connection.
            Err(error) => {
                drop(open);
                // P9.3: a batch that rewrites rows does not advance the cursor, so the cursor
                // cannot show whether it committed. Retrying it is safe.
                if batch.after == batch.through {
                    return Err(unavailable(error));
                }
                match self.resolve(batch) {
                    Ok(through) => Ok(through),
                    Err(WriteError::CursorMoved { found, after }) if found == after => {
                        Err(unavailable(error))
                    }
                    Err(other) => Err(other),
                }
            }
        }
    }

    async fn ping(&mut self) -> Result<(), WriteError> {
        self.check_file()
    }

    async fn sweep(&mut self, now: Timestamp) -> Result<bool, WriteError> {
        let Some(open) = &mut self.open else { return Ok(false) };
        sweep::slice(&mut open.connection, now, &mut self.sweep_position)
            .await
            .map_err(WriteError::Unavailable)
    }

    async fn sweep_default(
        &mut self,
        now: Timestamp,
        pass: &mut DefaultSweep,
    ) -> Result<bool, WriteError> {
        let Some(open) = &mut self.open else { return Ok(false) };
        default_sweep::slice(&mut open.connection, now, pass).await.map_err(WriteError::Unavailable)
    }

    async fn clean(&mut self, work: Cleanup) -> Result<bool, WriteError> {
        let Some(open) = &mut self.open else { return Ok(false) };
        match work {
            Cleanup::Erasures => Vacuum::request(&open.connection).map_err(unavailable)?,
            Cleanup::UnusedSpace => {
                self.vacuum.run(&open.connection, &self.path).map_err(unavailable)?;
            }
            Cleanup::Audit { .. } | Cleanup::AuditCopies => {}
        }
        cleanup::clean(&mut open.connection, work).await.map_err(WriteError::Unavailable)
    }

    fn rejected_at(&self) -> Option<Timestamp> {
        self.rejected_at
    }

    async fn close(&mut self) {
        if let Some(open) = self.open.take()
            && let Err((_, error)) = open.connection.close()
        {
            tracing::debug!(%error, "the history database was not closed cleanly");
        }
    }
}

/// Loads the rows' strings into this CPU's cache, since another core wrote them. Touching them
/// together overlaps the cache misses, which SQLite would take one at a time.
fn prefetch(batch: &HistoryBatch) {
    let ends = |text: &[u8]| black_box((text.first().copied(), text.last().copied()));
    for row in &batch.tasks {
        ends(row.view.id.as_bytes());
        ends(row.view.name.as_bytes());
        ends(&row.view.payload);
    }
    for row in &batch.attempts {
        ends(row.task_id.as_bytes());
        ends(row.queue.as_bytes());
        ends(row.view.worker.as_bytes());
    }
}

/// Whether the schema is that of this release or a newer one. Migrations only add to it.
fn is_migrated(path: &Path) -> bool {
    let done = connect(path).and_then(|connection| {
        let sql = "SELECT count(*) FROM _sqlx_migrations WHERE success";
        connection.query_row(sql, [], |row| row.get::<_, i64>(0))
    });
    // On a read error the migration runs, and reports it.
    done.is_ok_and(|done| done >= migrations::SQLITE.iter().count() as i64)
}

async fn migrate(path: &Path) -> Result<(), WriteError> {
    let mut connection = migration_options(path).connect().await.map_err(unavailable)?;
    migrations::SQLITE
        // `run` has a bound that a `Send` future cannot satisfy (rust-lang/rust#100013).
        .run_direct(None, &mut connection, false)
        .await
        .map_err(|error| {
            WriteError::Unavailable(format!("cannot create or migrate the tables: {error}"))
        })?;
    connection.close().await.map_err(unavailable)
}

fn read_claim(connection: &Connection) -> rusqlite::Result<Option<CursorRow>> {
    connection
        .query_row("SELECT cluster_id, epoch, through FROM dtask_cursor WHERE one = 1", [], |row| {
            let (epoch, through): (i64, i64) = (row.get(1)?, row.get(2)?);
            let cursor =
                CursorPosition { epoch: epoch.unsigned_abs(), through: through.unsigned_abs() };
            Ok(CursorRow { cluster: row.get(0)?, cursor })
        })
        .optional()
}

fn file_replaced(path: &Path) -> WriteError {
    let path = path.display();
    WriteError::Unavailable(format!("{path} was deleted or replaced; reopening it"))
}

fn unavailable(error: impl std::fmt::Display) -> WriteError {
    WriteError::Unavailable(error.to_string())
}
