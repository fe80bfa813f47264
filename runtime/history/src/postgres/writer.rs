//! The leader's PostgreSQL history writer. Each batch is one transaction that advances the cursor
//! with a compare-and-set and then writes the rows (P9.2).

use std::time::Duration;

use dtask_client::api::when;
use dtask_core::id::ClusterId;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;
use sqlx::{Error, Result, Row as _};

use super::columns::PgTimestamp;
use super::connection::{PgSession, limits, with_timeout};
use super::connector::{ConnectionPurpose, Connector};
use super::new_rows::NewRows;
use super::settings::CONNECT_TIMEOUT;
use super::statements::WritePlan;
use super::url::PostgresUrl;
use super::{encoding, migrate, transaction};
use crate::claim::{check_cluster, cluster_text, fresh_epoch};
use crate::default_sweep::{self, PagedSweep};
use crate::rejected::{self, RejectedRow};
use crate::sql::signed;
use crate::sweep_backend::SweepBackend;
use crate::writer::{CursorPosition, HistoryWriter, WriteError};
use crate::{Cleanup, DefaultSweep};
use crate::{cleanup, sweep};

/// Server-side timeout for one statement and for one lock wait.
const STATEMENT_MAX: Duration = Duration::from_secs(20);

/// Writes history into one PostgreSQL database.
#[derive(Debug)]
pub struct PostgresWriter {
    connector: Connector,
    statement_max: Duration,
    connection: Option<PgSession>,
    new_rows: NewRows,
    /// The retention sweep's position between slices.
    sweep_position: i64,
    rejected_at: Option<Timestamp>,
    /// The warning about the database's encoding has been logged.
    warned: bool,
    /// The note about the indexes of an earlier release has been logged.
    noted_indexes: bool,
}

/// The single row of `dtask_cursor`.
struct CursorRow {
    cluster: String,
    cursor: CursorPosition,
}

impl PostgresWriter {
    /// Does not connect yet. The first leader to open the database creates the tables.
    pub fn new(url: PostgresUrl) -> Self {
        Self {
            connector: Connector::new(url, ConnectionPurpose::Write),
            statement_max: STATEMENT_MAX,
            connection: None,
            new_rows: NewRows::default(),
            sweep_position: 0,
            rejected_at: None,
            warned: false,
            noted_indexes: false,
        }
    }

    /// Sets the statement timeout for the next `open`. A transaction may take 1.5 times as long.
    #[must_use]
    pub fn with_statement_timeout(mut self, max: Duration) -> Self {
        self.statement_max = max;
        self
    }

    /// Runs one statement on a new connection, outside any batch. Returns whether it changed a row.
    pub(crate) async fn execute(&self, sql: String) -> Result<bool, WriteError> {
        let mut connection = self.connect().await.map_err(|error| self.unavailable(&error))?;
        let done = connection.run(connection.alone(&sql));
        Ok(with_timeout(self.statement_max, done)
            .await
            .map_err(|error| self.unavailable(&error))?
            > 0)
    }

    fn transaction_max(&self) -> Duration {
        self.statement_max * 3 / 2
    }

    async fn connect(&self) -> Result<PgSession> {
        let mut connection = self.connector.connect().await?;
        // P9.4: a stored batch must survive a power failure, whatever the server's default is.
        connection.settings = format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = on; {}",
            limits(self.statement_max)
        );
        Ok(connection)
    }

    async fn claim(&mut self, cluster: ClusterId) -> Result<(PgSession, Option<CursorRow>)> {
        let mut connection = self.connect().await?;
        if let Some(warning) =
            with_timeout(self.statement_max, encoding::check(&mut connection)).await?
            && !std::mem::replace(&mut self.warned, true)
        {
            tracing::warn!("{warning}");
        }
        migrate::run(&mut connection, self.statement_max).await?;
        if with_timeout(self.statement_max, migrate::has_larger_indexes(&mut connection)).await?
            && !std::mem::replace(&mut self.noted_indexes, true)
        {
            tracing::info!(
                "the history database has the larger indexes of an earlier release; to make writes \
                 cheaper, see \"Replacing the indexes\" in docs/operations/upgrades.md"
            );
        }
        let claim = with_timeout(self.statement_max, async {
            // Two leaders of one cluster may race here. The first insert wins.
            let insert = format!(
                "INSERT INTO dtask_cursor (one, cluster_id, epoch, through) \
                 VALUES (1, '{}', {}, 0) ON CONFLICT (one) DO NOTHING",
                cluster_text(cluster),
                signed(fresh_epoch())
            );
            connection.run(connection.alone(&insert)).await?;
            read_claim(&mut connection).await
        });
        let claim = claim.await?;
        let latest = with_timeout(self.statement_max, async {
            connection.begin().await?;
            let rows = connection.fetch(sqlx::query(rejected::LATEST)).await?;
            connection.run("END").await?;
            rows.first().map(|row| row.try_get(0)).transpose()
        });
        self.rejected_at = latest.await?.map(|PgTimestamp(at)| at);
        with_timeout(self.statement_max, self.new_rows.reset(&mut connection)).await?;
        Ok((connection, claim))
    }

    /// Stores a batch and returns the rows that the database rejected. Returns `None`, and writes
    /// nothing, if the cursor was not at `after`.
    async fn try_store(
        &mut self,
        connection: &mut PgSession,
        batch: &HistoryBatch,
    ) -> Result<Option<Vec<RejectedRow>>> {
        // A frozen server does not enforce its own timeouts, so the client has one too.
        let max = self.transaction_max();
        let plan = WritePlan::copying(batch, &mut self.new_rows);
        let stored = with_timeout(max, transaction::store_all(connection, &plan)).await;
        // After any failure, because a trigger or a proxy that only breaks COPY must not stop history.
        if stored.is_err() && plan.copies() {
            self.new_rows.pause();
        }
        match stored {
            // The search uses upserts and first tries the whole batch, which is all that a reused
            // task id needs.
            Err(error)
                if transaction::is_data_error(&error) || transaction::is_unsupported(&error) =>
            {
                with_timeout(max, connection.run("ROLLBACK")).await?;
                transaction::store_accepted(connection, batch, max).await
            }
            stored => Ok(stored?.then(Vec::new)),
        }
    }

    /// Reads the cursor to decide the outcome of a batch that failed or may have failed.
    ///
    /// 1. The server commits but its reply is lost, or it freezes before or during COMMIT.
    /// 2. A new connection reads the cursor. If it is at or past the batch's end, the batch is
    ///    stored.
    /// 3. If it is still at the batch's start, the old transaction may yet commit. The retry waits
    ///    for that transaction's row lock, and then either finds the cursor advanced or stores the
    ///    batch.
    async fn resolve(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await.map_err(|error| self.unavailable(&error))?,
        };
        let claim = with_timeout(self.statement_max, read_claim(&mut connection)).await;
        let Some(CursorRow { cluster, cursor }) =
            claim.map_err(|error| self.unavailable(&error))?
        else {
            return Err(self.unavailable_because("the row in table dtask_cursor is missing"));
        };
        check_cluster(&cluster, cursor.epoch, batch.cluster)?;
        if cursor.epoch != batch.epoch {
            return Err(WriteError::ForeignEpoch { found: cursor.epoch, wanted: batch.epoch });
        }
        if cursor.through < batch.through {
            return Err(WriteError::CursorMoved { found: cursor.through, after: batch.after });
        }
        self.connection = Some(connection);
        Ok(cursor.through)
    }

    fn unavailable(&self, error: &Error) -> WriteError {
        self.unavailable_because(&error.to_string())
    }

    fn unavailable_because(&self, why: &str) -> WriteError {
        let url = self.connector.url();
        WriteError::Unavailable(format!("{url}: {}", url.hide(why)))
    }
}

impl SweepBackend for PgSession {
    const RETAIN: &'static str = "(more::jsonb #>> '{conditions,retain}')::bigint";
    const NO_BYTES: &'static str = "''::bytea";

    fn time_literal(at: Timestamp) -> String {
        format!("'{at}'::timestamptz")
    }

    async fn number(&mut self, sql: String) -> Result<Option<i64>, String> {
        self.one(&sql).await.and_then(|row| row.try_get(0)).map_err(|error| error.to_string())
    }

    async fn delete(&mut self, sql: String) -> Result<i64, String> {
        self.run(self.alone(&sql)).await.map(signed).map_err(|error| error.to_string())
    }
}

impl PagedSweep for PgSession {
    const CREATOR: &'static str = "split_part(tasks.id, '~', 1)";
    const WORKFLOW_ATTEMPT: &'static str =
        "substring(tasks.id FROM '^[^~]*~([0-9]{1,18})~')::bigint";

    fn literal(text: &str) -> String {
        format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
    }

    async fn text(&mut self, sql: String) -> Result<Option<String>, String> {
        self.one(&sql).await.and_then(|row| row.try_get(0)).map_err(|error| error.to_string())
    }
}

impl HistoryWriter for PostgresWriter {
    async fn open(&mut self, cluster: ClusterId) -> Result<CursorPosition, WriteError> {
        self.connection = None;
        let (connection, claim) =
            self.claim(cluster).await.map_err(|error| self.unavailable(&error))?;
        let Some(claim) = claim else {
            return Err(self.unavailable_because("the row in table dtask_cursor is missing"));
        };
        check_cluster(&claim.cluster, claim.cursor.epoch, cluster)?;
        self.connection = Some(connection);
        Ok(claim.cursor)
    }

    async fn store(&mut self, batch: &HistoryBatch) -> Result<u64, WriteError> {
        let Some(mut connection) = self.connection.take() else {
            return Err(self.unavailable_because("no connection is open"));
        };
        match self.try_store(&mut connection, batch).await {
            Ok(Some(rejected)) => {
                if !rejected.is_empty() {
                    rejected::log(&rejected);
                    self.rejected_at = Some(when::now());
                }
                self.connection = Some(connection);
                Ok(batch.through)
            }
            Ok(None) => {
                self.connection = Some(connection);
                self.resolve(batch).await
            }
            Err(error) => {
                drop(connection);
                // P9.3: a batch that rewrites rows does not advance the cursor, so the cursor
                // cannot show whether it committed. Retrying it is safe.
                if batch.after == batch.through {
                    return Err(self.unavailable(&error));
                }
                match self.resolve(batch).await {
                    Ok(through) => Ok(through),
                    Err(WriteError::CursorMoved { found, after }) if found == after => {
                        Err(self.unavailable(&error))
                    }
                    Err(other) => Err(other),
                }
            }
        }
    }

    async fn ping(&mut self) -> Result<(), WriteError> {
        let Some(mut connection) = self.connection.take() else {
            return Err(self.unavailable_because("no connection is open"));
        };
        match with_timeout(self.statement_max, read_claim(&mut connection)).await {
            Ok(Some(_)) => {
                self.connection = Some(connection);
                Ok(())
            }
            Ok(None) => Err(self.unavailable_because("the row in table dtask_cursor is missing")),
            Err(error) => Err(self.unavailable(&error)),
        }
    }

    async fn sweep(&mut self, now: Timestamp) -> Result<bool, WriteError> {
        let Some(mut connection) = self.connection.take() else { return Ok(false) };
        let timeout = self.transaction_max();
        let slice =
            async { Ok(sweep::slice(&mut connection, now, &mut self.sweep_position).await) };
        let swept = with_timeout(timeout, slice).await.map_err(|error| self.unavailable(&error))?;
        self.connection = Some(connection);
        swept.map_err(WriteError::Unavailable)
    }

    async fn sweep_default(
        &mut self,
        now: Timestamp,
        pass: &mut DefaultSweep,
    ) -> Result<bool, WriteError> {
        let Some(mut connection) = self.connection.take() else { return Ok(false) };
        let timeout = self.transaction_max();
        let slice = async { Ok(default_sweep::slice(&mut connection, now, pass).await) };
        let swept = with_timeout(timeout, slice).await.map_err(|error| self.unavailable(&error))?;
        self.connection = Some(connection);
        swept.map_err(WriteError::Unavailable)
    }

    async fn clean(&mut self, work: Cleanup) -> Result<bool, WriteError> {
        let Some(mut connection) = self.connection.take() else { return Ok(false) };
        let slice = async { Ok(cleanup::clean(&mut connection, work).await) };
        let swept = with_timeout(self.transaction_max(), slice).await;
        let swept = swept.map_err(|error| self.unavailable(&error))?;
        self.connection = Some(connection);
        swept.map_err(WriteError::Unavailable)
    }

    fn rejected_at(&self) -> Option<Timestamp> {
        self.rejected_at
    }

    async fn close(&mut self) {
        if let Some(connection) = self.connection.take()
            && let Err(error) = with_timeout(CONNECT_TIMEOUT, connection.close()).await
        {
            tracing::debug!(
                error = %self.unavailable(&error),
                "the history database was not closed cleanly"
            );
        }
    }
}

async fn read_claim(connection: &mut PgSession) -> Result<Option<CursorRow>> {
    let sql = "SELECT cluster_id, epoch, through FROM dtask_cursor WHERE one = 1";
    let Some(row) = connection.first(sql).await? else { return Ok(None) };
    let number = |column| row.try_get(column).map(i64::unsigned_abs);
    let cursor = CursorPosition { epoch: number(1)?, through: number(2)? };
    Ok(Some(CursorRow { cluster: row.try_get(0)?, cursor }))
}
