//! Creates and migrates the tables.
//!
//! Applied migrations are recorded in `dtask_migrations`, because every program that uses sqlx
//! claims `_sqlx_migrations` for itself. A database that an earlier release created keeps using
//! `_sqlx_migrations`, where nodes of that release look during a rolling upgrade.

use std::time::{Duration, Instant};

use sqlx::migrate::Migration;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Error, Result, Row as _};

use super::columns::sqlstate;
use super::connection::{PgSession, with_timeout};
use crate::migrations::POSTGRES;

const OWN_TABLE: &str = "dtask_migrations";
const SQLX_TABLE: &str = "_sqlx_migrations";
/// The columns of both tables, so that an operator can rename one to the other.
const COLUMNS: &str = "version BIGINT PRIMARY KEY, description TEXT NOT NULL, \
                       installed_on TIMESTAMPTZ NOT NULL DEFAULT now(), success BOOLEAN NOT NULL, \
                       checksum BYTEA NOT NULL, execution_time BIGINT NOT NULL";
/// How long one migration may take. It may have to index a year of history.
const MIGRATION_MAX: Duration = Duration::from_secs(3_600);
const DUPLICATE_TABLE: &str = "42P07";

/// Applies the missing migrations, each in a transaction. Those of a newer release are left alone.
/// `statement_max` limits the check for missing ones.
pub(super) async fn run(connection: &mut PgSession, statement_max: Duration) -> Result<()> {
    let check = async {
        connection.begin().await?;
        let next = next(connection).await?;
        connection.run("ROLLBACK").await?;
        Ok(next.is_some())
    };
    if with_timeout(statement_max, check).await? {
        while with_timeout(MIGRATION_MAX, apply_next(connection)).await? {}
    }
    Ok(())
}

/// Whether migration 14 has kept the earlier indexes, and the operator has not replaced them yet.
pub(super) async fn has_larger_indexes(connection: &mut PgSession) -> Result<bool> {
    let sql = "SELECT 1 FROM pg_index \
               WHERE indexrelid = to_regclass('execution_logs_by_status') AND indpred IS NULL";
    Ok(connection.first(sql).await?.is_some())
}

/// Returns false if no migration is missing.
async fn apply_next(connection: &mut PgSession) -> Result<bool> {
    connection.begin().await?;
    // A deposed leader may be migrating too.
    let database = row(connection, "SELECT current_database()::text").await?;
    let lock = lock_id(database.try_get(0)?);
    connection.run("SET LOCAL statement_timeout = 0").await?;
    connection.run(format!("SELECT pg_advisory_xact_lock({lock})")).await?;
    let Some((table, migration)) = next(connection).await? else {
        return connection.run("ROLLBACK").await.map(|_| false);
    };
    if table.is_none() {
        connection.run(format!("CREATE TABLE {OWN_TABLE} ({COLUMNS})")).await?;
    }
    let start = Instant::now();
    // A released migration has an ellipsis in a comment, which a LATIN1 database rejects.
    let sql = migration.sql.as_str().replace(|c: char| !c.is_ascii(), "?");
    connection.run(sql).await.map_err(|error| failure(migration, &error))?;
    let record = format!(
        "INSERT INTO {} (version, description, success, checksum, execution_time) \
         VALUES ($1, $2, true, $3, $4)",
        table.unwrap_or(OWN_TABLE)
    );
    let record = sqlx::query(AssertSqlSafe(record))
        .bind(migration.version)
        .bind(&*migration.description)
        .bind(&*migration.checksum)
        .bind(i64::try_from(start.elapsed().as_nanos()).unwrap_or(i64::MAX));
    connection.execute(record).await?;
    connection.run("COMMIT").await.map(|_| true)
}

/// The first missing migration, and the table that records DTask's migrations if there is one.
async fn next(
    connection: &mut PgSession,
) -> Result<Option<(Option<&'static str>, &'static Migration)>> {
    let is_same = |(version, checksum): &(i64, Vec<u8>), migration: &Migration| {
        *version == migration.version && *checksum == *migration.checksum
    };
    let (table, applied) = match applied(connection, OWN_TABLE).await? {
        Some(applied) => (Some(OWN_TABLE), applied),
        None => match applied(connection, SQLX_TABLE).await? {
            Some(rows) if rows.iter().any(|row| POSTGRES.iter().any(|it| is_same(row, it))) => {
                (Some(SQLX_TABLE), rows)
            }
            Some(_) | None => (None, Vec::new()),
        },
    };
    for migration in POSTGRES.iter() {
        match applied.iter().find(|(version, _)| *version == migration.version) {
            Some(row) if is_same(row, migration) => {}
            Some(_) => {
                return Err(Error::InvalidArgument(format!(
                    "migration {} in the table {} is not the one that DTask has under that number",
                    migration.version,
                    table.unwrap_or(OWN_TABLE)
                )));
            }
            None => return Ok(Some((table, migration))),
        }
    }
    Ok(None)
}

/// The versions and checksums in a table, or `None` if it does not exist. sqlx's table may also be
/// unreadable if it belongs to another program.
async fn applied(connection: &mut PgSession, table: &str) -> Result<Option<Vec<(i64, Vec<u8>)>>> {
    // The cache of `to_regclass` misses a table that was created during the wait for the lock.
    let check = format!(
        "SELECT bool_or(has_table_privilege(oid, 'SELECT')) FROM pg_class \
         WHERE relname = '{table}' AND pg_table_is_visible(oid)"
    );
    match row(connection, &check).await?.try_get::<Option<bool>, _>(0)? {
        None => return Ok(None),
        Some(false) if table == SQLX_TABLE => return Ok(None),
        Some(_) => {}
    }
    let sql = format!("SELECT version, checksum FROM {table} WHERE success");
    let rows = connection.fetch(sqlx::query(AssertSqlSafe(sql))).await?;
    rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect::<Result<_>>().map(Some)
}

async fn row(connection: &mut PgSession, sql: &str) -> Result<PgRow> {
    connection.rows(sql).await?.pop().ok_or(Error::RowNotFound)
}

/// The advisory lock that sqlx's migrator takes, and therefore the nodes of earlier releases.
fn lock_id(database: &str) -> i64 {
    let checksum = crc::Crc::<u32>::new(&crc::CRC_32_ISO_HDLC).checksum(database.as_bytes());
    0x3d32_ad9e * i64::from(checksum)
}

fn failure(migration: &Migration, error: &Error) -> Error {
    let hint = match sqlstate(error).as_deref() {
        Some(DUPLICATE_TABLE) => {
            "; if another program owns that name, give DTask a schema of its own with search_path"
        }
        Some(_) | None => "",
    };
    Error::InvalidArgument(format!("migration {} failed: {error}{hint}", migration.version))
}
