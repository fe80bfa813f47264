//! The transaction that stores one batch in PostgreSQL and moves the cursor (P9.2).

use std::time::Duration;

use dtask_client::api::when;
use dtask_core::state::outbox::HistoryBatch;
use sqlx::{AssertSqlSafe, Error, Result};

use super::columns::{arguments, sqlstate};
use super::connection::{PgSession, with_timeout};
use super::statements::{self, WritePlan};
use super::stats;
use crate::claim::cluster_text;
use crate::rejected::{self, BisectTransaction, RejectedRow};
use crate::sql::{Sql, signed};
use crate::{audit, changes, erase};

/// The SQLSTATE classes of data exceptions, constraint violations and exceeded program limits.
const DATA_ERRORS: [&str; 3] = ["22", "23", "54"];

/// Whether a row's data can have caused the error, so that the row fails on every retry.
pub(super) fn is_data_error(error: &Error) -> bool {
    sqlstate(error).is_some_and(|code| DATA_ERRORS.iter().any(|class| code.starts_with(class)))
}

/// Whether the server does not support a statement, such as COPY under row-level security.
pub(super) fn is_unsupported(error: &Error) -> bool {
    sqlstate(error).is_some_and(|code| code == "0A000")
}

/// Stores all rows or none. Returns false if the cursor was not at `after`.
/// After an error, the transaction may still be open.
pub(super) async fn store_all(db: &mut PgSession, plan: &WritePlan<'_>) -> Result<bool> {
    let batch = plan.batch;
    db.begin().await?;
    if !move_cursor(db, batch).await? {
        db.run("ROLLBACK").await?;
        return Ok(false);
    }
    write_rows(db, plan).await?;
    write_events(db, batch).await?;
    db.run("COMMIT").await?;
    Ok(true)
}

/// Stores the rows that the database accepts and returns the others, or `None` if the cursor was
/// not at `after`. `max` limits each step: the search for thousands of rejected rows takes
/// thousands of round trips, and a limit on the total would fail it on every retry.
pub(super) async fn store_accepted(
    db: &mut PgSession,
    batch: &HistoryBatch,
    max: Duration,
) -> Result<Option<Vec<RejectedRow>>> {
    with_timeout(max, db.begin()).await?;
    if !with_timeout(max, move_cursor(db, batch)).await? {
        with_timeout(max, db.run("ROLLBACK")).await?;
        return Ok(None);
    }
    // A deferred constraint would fail the commit instead of its row.
    with_timeout(max, db.run("SET CONSTRAINTS ALL IMMEDIATE")).await?;
    let mut search = Bisection { connection: &mut *db, max };
    let rejected = rejected::store_accepted(&mut search, batch, when::now()).await?;
    with_timeout(max, write_events(db, batch)).await?;
    with_timeout(max, db.run("COMMIT")).await?;
    Ok(Some(rejected))
}

/// Moves the cursor and records the batch's gap. Returns false if the cursor was not at `after`.
async fn move_cursor(db: &mut PgSession, batch: &HistoryBatch) -> Result<bool> {
    // P9.2: the compare-and-set is the first statement. A second writer waits here for the
    // first one's row lock, and then finds the cursor moved.
    let update = sqlx::query(
        "UPDATE dtask_cursor SET through = $4 \
         WHERE one = 1 AND cluster_id = $1 AND epoch = $2 AND through = $3",
    )
    .bind(cluster_text(batch.cluster))
    .bind(signed(batch.epoch))
    .bind(signed(batch.after))
    .bind(signed(batch.through));
    if db.execute(update).await? != 1 {
        return Ok(false);
    }
    if let Some(gap) = &batch.gap {
        statements::gap(db, gap).await?;
    }
    Ok(true)
}

async fn write_rows(db: &mut PgSession, plan: &WritePlan<'_>) -> Result<()> {
    plan.write(db).await?;
    let entries = &plan.batch.audit_entries;
    for sql in audit::count_bulk_actions(entries)
        .into_iter()
        .chain(audit::copy_batch(plan.batch))
        .chain(erase::requests(entries))
    {
        execute(db, sql).await?;
    }
    stats::add_batch(db, plan.batch).await
}

async fn execute(db: &mut PgSession, statement: Sql) -> Result<()> {
    let query = sqlx::query_with(AssertSqlSafe(statement.text), arguments(statement.values)?);
    db.execute_once(query).await.map(drop)
}

async fn write_events(db: &mut PgSession, batch: &HistoryBatch) -> Result<()> {
    match changes::of(batch) {
        Some(changes) => statements::changes(db, &changes).await,
        None => Ok(()),
    }
}

/// A transaction that searches for rejected rows, with a time limit for each step.
struct Bisection<'c> {
    connection: &'c mut PgSession,
    max: Duration,
}

impl BisectTransaction for Bisection<'_> {
    type Error = Error;

    async fn try_rows(&mut self, part: &HistoryBatch) -> Result<Option<String>> {
        let db = &mut *self.connection;
        let step = async {
            db.run("SAVEPOINT part").await?;
            match write_rows(db, &WritePlan::upserting(part)).await {
                Ok(()) => db.run("RELEASE part").await.map(|_| None),
                Err(error) if is_data_error(&error) => {
                    db.run("ROLLBACK TO part; RELEASE part").await?;
                    let message = error.as_database_error().map(|error| error.message());
                    Ok(Some(message.unwrap_or_default().to_owned()))
                }
                Err(error) => Err(error),
            }
        };
        with_timeout(self.max, step).await
    }

    async fn run(&mut self, statement: Sql) -> Result<()> {
        with_timeout(self.max, execute(self.connection, statement)).await
    }
}
