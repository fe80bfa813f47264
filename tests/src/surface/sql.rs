//! The tables, views and columns that a node creates in a history database.

use std::path::Path;

use crate::postgres::Postgres;
use anyhow::{Result, bail};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, SqliteConnection};

use super::Surface;

pub(super) async fn read_sqlite(surface: &mut Surface, path: &Path) -> Result<()> {
    let options = SqliteConnectOptions::new().filename(path).read_only(true);
    let mut connection = SqliteConnection::connect_with(&options).await?;
    let query = "SELECT t.name, c.name, c.type, c.\"notnull\" \
                 FROM sqlite_schema t, pragma_table_info(t.name) c \
                 WHERE t.type IN ('table', 'view') AND t.name NOT LIKE 'sqlite%'";
    let rows: Vec<(String, String, String, bool)> =
        sqlx::query_as(query).fetch_all(&mut connection).await?;
    for (table, column, kind, not_null) in rows {
        add_column(surface, "sqlite", [&table, &column, &kind], not_null);
    }
    Ok(connection.close().await?)
}

pub(super) fn read_postgres(surface: &mut Surface, postgres: &Postgres) -> Result<()> {
    let query = "SELECT table_name, column_name, udt_name, is_nullable \
                 FROM information_schema.columns WHERE table_schema = 'public'";
    for row in postgres.psql("dtask", query)?.lines() {
        let [table, column, kind, nullable] = row.split('|').collect::<Vec<_>>()[..] else {
            bail!("psql printed an unexpected row: {row}")
        };
        add_column(surface, "postgres", [table, column, kind], nullable == "NO");
    }
    Ok(())
}

fn add_column(surface: &mut Surface, database: &str, names: [&str; 3], not_null: bool) {
    let [table, column, kind] = names;
    // These tables only record which migrations have been applied.
    if matches!(table, "_sqlx_migrations" | "dtask_migrations") {
        return;
    }
    let kind = (!kind.is_empty()).then(|| kind.to_lowercase());
    let not_null = not_null.then(|| "not null".to_owned());
    surface.add(format!("sql {database} {table}.{column}"), kind.into_iter().chain(not_null));
}
