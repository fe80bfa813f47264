//! Checks that the database has the tables and columns that the queries name. The leader and a
//! restore migrate it when they open it, so only a read before that finds them missing.

use std::sync::atomic::{AtomicBool, Ordering};

use super::ReadBackend;
use crate::audit::EXPIRY;
use crate::spans::FilterStrategy;
use crate::sql::Sql;

/// Remembers that the database has the migrations of release 0.4.0.
#[derive(Debug, Default)]
pub(super) struct SchemaCheck(AtomicBool);

impl SchemaCheck {
    /// Fails unless the last of those migrations is applied. Once it is, this sends no query.
    pub(super) async fn require<S: ReadBackend>(&self, source: &S) -> sqlx::Result<()> {
        if !self.0.load(Ordering::Relaxed) {
            if !has_column(source, EXPIRY, "at").await? {
                return Err(sqlx::Error::InvalidArgument(
                    "the leader has not created or migrated its tables yet; if this persists, see \
                     the leader's log"
                        .to_owned(),
                ));
            }
            self.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}

async fn has_column<S: ReadBackend>(source: &S, table: &str, name: &str) -> sqlx::Result<bool> {
    let query = Sql::new(match S::FILTER_STRATEGY {
        FilterStrategy::Indexes => format!(
            "SELECT 1 FROM pg_attribute WHERE attrelid = to_regclass('{table}') AND attname = '{name}'"
        ),
        FilterStrategy::Spans => {
            format!("SELECT 1 FROM pragma_table_info('{table}') WHERE name = '{name}'")
        }
    });
    Ok(!source.query(query).await?.is_empty())
}
