//! The migration to the smaller PostgreSQL indexes, and the script that replaces them by hand.

use dtask_history::{HistoryWriter as _, migrations};
use sqlx::migrate::Migrator;
use sqlx::{Connection as _, PgConnection};

use crate::contract::{Backend as _, CLUSTER, Database, count};
use crate::postgres::{PostgresDatabase, server};

const MANUAL: &str = include_str!("../../../../docs/operations/upgrades.md");

fn psql(db: &PostgresDatabase, sql: &str) -> String {
    server().psql(&db.name, sql).expect(sql)
}

fn indexes(db: &PostgresDatabase) -> String {
    psql(db, "SELECT indexdef FROM pg_indexes WHERE tablename ~ '^(tasks|execution)' ORDER BY 1")
}

/// A database with the earlier indexes, and a connection to it.
async fn before_the_migration() -> (PostgresDatabase, PgConnection) {
    let db = PostgresDatabase::empty();
    let url = server().url_of(&db.name, server().port());
    let mut connection = PgConnection::connect(&url).await.expect("connected");
    let earlier = migrations::POSTGRES.iter().take(13).cloned().collect();
    let migrator = Migrator::with_migrations(earlier);
    migrator.run_direct(None, &mut connection, false).await.expect("migrated");
    (db, connection)
}

async fn open(backend: PostgresDatabase) -> Database<PostgresDatabase> {
    let mut writer = backend.writer();
    let cursor = writer.open(CLUSTER).await.expect("opens");
    Database { backend, writer, cursor }
}

#[tokio::test]
async fn large_database_keeps_its_indexes_until_the_documented_script_replaces_them() {
    let (backend, _) = before_the_migration().await;
    // Each row gets a page of its own.
    psql(
        &backend,
        "ALTER TABLE execution_logs SET (fillfactor = 10);
         INSERT INTO execution_logs SELECT -n, 0, 't', 0, 1, 1, 'q', 'w', 'failed', false, '', '',
         repeat('x', 900), 1, now(), now(), now(), now() FROM generate_series(1, 4200) n",
    );
    let earlier = indexes(&backend);
    let mut db = open(backend).await;
    assert_eq!(indexes(&db.backend), earlier);
    let script = MANUAL.split("```sql\n").find(|block| block.contains("CONCURRENTLY"));
    let script = script.and_then(|block| block.split_once(";\n```")).expect("a script").0;
    let mut stored = 0;
    for statement in script.split(';') {
        psql(&db.backend, statement);
        stored += 1;
        db.writer.store(&db.task_batch(stored, stored)).await.expect("stored");
    }
    assert_eq!(count(&db.reader()).await as u64, stored);
    let current = indexes(&Database::<PostgresDatabase>::fresh().await.backend);
    assert_ne!(current, earlier);
    assert_eq!(indexes(&db.backend), current);
}

#[tokio::test]
async fn long_transaction_does_not_stop_history_during_the_migration() {
    let (backend, mut report) = before_the_migration().await;
    let earlier = indexes(&backend);
    sqlx::raw_sql("BEGIN; SELECT count(*) FROM tasks").execute(&mut report).await.expect("read");
    let mut db = open(backend).await;
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    assert_eq!(indexes(&db.backend), earlier);
}
