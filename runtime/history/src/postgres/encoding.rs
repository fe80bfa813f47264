//! The server encoding of a PostgreSQL database.
//!
//! DTask stores arbitrary Unicode text, which only UTF8 and SQL_ASCII can hold. A new database in
//! another encoding is refused. One that already holds history keeps working.

use sqlx::{Error, Result, Row as _};

use super::connection::PgSession;

const REMEDY: &str = "CREATE DATABASE name TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'";

/// Refuses a new database whose encoding cannot hold all text. For a database that is already in
/// use, returns a warning instead.
pub(super) async fn check(connection: &mut PgSession) -> Result<Option<String>> {
    let sql = "SELECT current_setting('server_encoding'), to_regclass('dtask_cursor') IS NOT NULL";
    let row = connection.one(sql).await?;
    let (encoding, has_tables): (String, bool) = (row.try_get(0)?, row.try_get(1)?);
    if matches!(encoding.as_str(), "UTF8" | "SQL_ASCII") {
        return Ok(None);
    }
    let claimed = "SELECT EXISTS (SELECT 1 FROM dtask_cursor)";
    if has_tables && connection.one(claimed).await?.try_get(0)? {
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
