//! The server encoding of a PostgreSQL database.
//!
//! DTask stores arbitrary Unicode text, which only UTF8 and SQL_ASCII can hold. A new database in
//! another encoding is refused. One that already holds history keeps working.

use sqlx::migrate::{Migration, Migrator};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Error, Result, SqlSafeStr as _};

use crate::history::migrations;

const REMEDY: &str = "CREATE DATABASE name TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'";

/// Refuses a new database whose encoding cannot hold all text. For a database that is already in
/// use, returns a warning instead.
pub(super) async fn check(connection: &mut PgConnection) -> Result<Option<String>> {
    let sql = "SELECT current_setting('server_encoding'), to_regclass('dtask_cursor') IS NOT NULL";
    let (encoding, has_tables): (String, bool) =
        sqlx::query_as(sql).fetch_one(&mut *connection).await?;
    if matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
        return Ok(None);
    }
    let claimed = "SELECT EXISTS (SELECT 1 FROM dtask_cursor)";
    if has_tables && sqlx::query_scalar(claimed).fetch_one(connection).await? {
        return Ok(Some(format!(
            "the history database has the encoding {encoding}, so it rejects rows with other \
             characters; restore a dump of it into a UTF8 database ({REMEDY})"
        )));
    }
    Err(Error::InvalidArgument(format!(
        "the database has the encoding {encoding}, which cannot hold all text; use a UTF8 database \
         ({REMEDY})"
    )))
}

/// The migrations with ASCII text and their original checksums. A released migration has an
/// ellipsis in a comment, which a LATIN1 database rejects.
pub(super) fn ascii_migrations() -> Migrator {
    let ascii = |migration: &Migration| {
        let sql = migration.sql.as_str().replace(|c: char| !c.is_ascii(), "?");
        Migration { sql: AssertSqlSafe(sql).into_sql_str(), ..migration.clone() }
    };
    Migrator::with_migrations(migrations::POSTGRES.iter().map(ascii).collect())
}
