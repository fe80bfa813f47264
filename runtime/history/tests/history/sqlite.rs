//! The contract on a real SQLite file.

use std::path::PathBuf;

use dtask_core::api::TaskFilter;
use dtask_core::state::outbox::HistoryBatch;
use dtask_history::read::{ExecutionQuery, HistoryRead as _, TaskQuery};
use dtask_history::{CursorPosition, HistoryWriter as _, SqliteReader, SqliteWriter, migrations};
use sqlx::migrate::Migrator;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use sqlx::{AssertSqlSafe, Connection as _, Row as _};

use crate::contract::{Backend, CLUSTER, Database, check_stats_backfill, count, inserts};
use crate::rows::{one_shot, recurring};

crate::cases::contract_tests!(SqliteFile);

struct SqliteFile {
    _dir: tempfile::TempDir,
    path: PathBuf,
}

impl Backend for SqliteFile {
    type Writer = SqliteWriter;
    type Reader = SqliteReader;
    type Connection = SqliteConnection;

    const REJECT_BAD: [&'static str; 2] = [
        "CREATE TRIGGER bad_task BEFORE INSERT ON tasks WHEN new.name = 'bad' \
         BEGIN SELECT raise(ABORT, 'bad_task'); END",
        "CREATE TRIGGER bad_execution BEFORE INSERT ON execution_logs WHEN new.error = 'bad' \
         BEGIN SELECT raise(ABORT, 'bad_execution'); END",
    ];
    const MIGRATIONS_TABLE: &'static str = "_sqlx_migrations";
    const NEWER_MIGRATION: &'static str = "INSERT INTO _sqlx_migrations \
        (version, description, success, checksum, execution_time) \
        SELECT 9999, 'newer', success, checksum, 1 FROM _sqlx_migrations WHERE version = 1";
    const OWN_TABLES: &'static [&'static str] = &["dtask_spans"];

    fn empty() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("history.db");
        Self { _dir: dir, path }
    }

    fn writer(&self) -> SqliteWriter {
        SqliteWriter::new(self.path.clone())
    }

    fn reader(&self) -> SqliteReader {
        SqliteReader::new(&self.path).expect("a thread")
    }

    async fn connect(&self) -> SqliteConnection {
        let url = format!("sqlite:{}", self.path.display());
        SqliteConnection::connect(&url).await.expect("a file")
    }

    async fn select(connection: &mut SqliteConnection, sql: &str) -> Vec<(i64, String)> {
        sqlx::query_as(AssertSqlSafe(sql)).fetch_all(connection).await.expect("executed")
    }

    async fn execute(&self, sql: &'static str) {
        sqlx::query(sql).execute(&mut self.connect().await).await.expect("executed");
    }

    async fn numbers(&self, sql: &'static str) -> Vec<i64> {
        let row = sqlx::query(sql).fetch_one(&mut self.connect().await).await.expect("a row");
        (0..row.len()).map(|column| row.get(column)).collect()
    }
}

#[tokio::test]
async fn missing_file_is_an_error() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let reader = SqliteReader::new(&dir.path().join("none.db")).expect("a thread");
    let away = reader.task("x").await.expect_err("no file");
    assert!(away.to_string().starts_with("cannot read the history database"), "{away}");
}

#[tokio::test]
async fn deleted_file_is_detected_and_its_wal_discarded() {
    let mut db = Database::<SqliteFile>::fresh().await;
    let reader = db.reader();
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    db.writer.ping().await.expect("it is there");
    assert_eq!(count(&reader).await, 3);
    // The WAL and shared-memory files remain, and the reader has them open.
    std::fs::remove_file(&db.backend.path).expect("deleted");
    let error = db.writer.ping().await.expect_err("gone");
    assert!(error.to_string().contains("history.db was deleted or replaced"), "{error}");
    let error = db.writer.store(&db.task_batch(4, 5)).await.expect_err("gone");
    assert!(error.to_string().contains("history.db was deleted or replaced"), "{error}");
    let cursor = db.writer.open(CLUSTER).await.expect("a new file");
    assert!(cursor.through == 0 && cursor.epoch != db.cursor.epoch, "{cursor:?}");
    db.cursor = cursor;
    db.writer.store(&db.task_batch(1, 1)).await.expect("stored");
    assert_eq!(count(&reader).await, 1);
    assert_eq!(db.backend.numbers("PRAGMA page_size").await, [8_192]);
}

#[tokio::test]
async fn replaced_file_is_read_without_the_old_wal() {
    let mut db = Database::<SqliteFile>::fresh().await;
    db.writer.store(&db.task_batch(1, 3)).await.expect("stored");
    let copy = db.backend.path.with_extension("copy");
    let mut stranger = db.backend.connect().await;
    let backup = format!("VACUUM INTO '{}'", copy.display());
    sqlx::query(AssertSqlSafe(backup)).execute(&mut stranger).await.expect("a backup");
    stranger.close().await.expect("closes");
    let reader = db.reader();
    db.writer.store(&db.task_batch(4, 500)).await.expect("stored");
    assert_eq!(count(&reader).await, 500);
    std::fs::rename(copy, &db.backend.path).expect("restored");
    db.writer.ping().await.expect_err("another file");
    let cursor = db.writer.open(CLUSTER).await.expect("opens");
    assert_eq!(cursor, CursorPosition { through: 3, ..db.cursor });
    db.writer.store(&db.task_batch(4, 5)).await.expect("stored");
    assert_eq!(count(&reader).await, 5);
    let whole = "SELECT integrity_check = 'ok' FROM pragma_integrity_check";
    assert_eq!(db.backend.numbers(whole).await, [1]);
}

#[tokio::test]
async fn user_views_survive_table_rebuilds() {
    let db = SqliteFile::empty();
    let options = SqliteConnectOptions::new().filename(&db.path).create_if_missing(true);
    let mut old = SqliteConnection::connect_with(&options).await.expect("a file");
    let older = migrations::SQLITE.iter().take(7).cloned().collect();
    let migrations = Migrator::with_migrations(older);
    migrations.run_direct(None, &mut old, false).await.expect("migrates");
    let view = "CREATE VIEW failed AS SELECT id FROM tasks WHERE status = 'failed'";
    sqlx::raw_sql(view).execute(&mut old).await.expect("a view");
    old.close().await.expect("closes");
    db.writer().open(CLUSTER).await.expect("migrates");
    assert_eq!(db.numbers("SELECT count(*) FROM failed").await, [0]);
}

#[tokio::test]
async fn migration_backfills_the_span_index() {
    let db = SqliteFile::empty();
    let options = SqliteConnectOptions::new().filename(&db.path).create_if_missing(true);
    let mut old = SqliteConnection::connect_with(&options).await.expect("a file");
    let older = migrations::SQLITE.iter().take(5).cloned().collect();
    let migrations = Migrator::with_migrations(older);
    migrations.run_direct(None, &mut old, false).await.expect("migrates");
    sqlx::raw_sql("BEGIN").execute(&mut old).await.expect("begins");
    for number in 1..=700 {
        let kind = if number % 7 == 0 { "resize" } else { "exec" };
        let worker = if number % 100 == 0 { "w2" } else { "w1" };
        let rows = format!(
            "INSERT INTO tasks (id, incarnation, change, deleted, name, type, queue, status, \
             priority, payload, max_retries, backoff, backoff_base, backoff_max, no_retry_exit, \
             timeout, consecutive_failures, runs_count, revision, created_at, updated_at) \
             VALUES ('t{number}', {number}, 1, 0, 't{number}', '{kind}', 'default', 'succeeded', 5, \
             x'', 0, 'fixed', 1, 1, '[]', 1, 0, 0, 1, {number} * 300, 0); \
             INSERT INTO execution_logs (id, change, task_id, incarnation, run, attempt, worker_id, \
             status, stop_requested, output, log_tail, error, scheduled_for, opened_at, queue) \
             VALUES ({number}, 1, 't{number}', {number}, 1, 1, '{worker}', 'succeeded', 0, x'', \
             x'', '', 1, 1, 'default')"
        );
        sqlx::raw_sql(AssertSqlSafe(rows)).execute(&mut old).await.expect("inserted");
    }
    sqlx::raw_sql("COMMIT").execute(&mut old).await.expect("commits");
    old.close().await.expect("closes");
    db.writer().open(CLUSTER).await.expect("migrates");
    let reader = db.reader();
    let tasks = |kind: Option<&str>, queue: Option<&str>| {
        let (kind, queue) = (kind.map(Box::from), queue.map(Box::from));
        let filter = TaskFilter { kind, queue, ..TaskFilter::default() };
        let page = reader.tasks(TaskQuery { filter, limit: 1_000, ..TaskQuery::default() });
        async move { page.await.expect("readable").len() }
    };
    assert_eq!(tasks(Some("resize"), None).await, 100);
    assert_eq!(tasks(None, Some("default")).await, 700);
    assert_eq!(tasks(Some("resize"), Some("default")).await, 100);
    let executions = |worker: Option<&str>, queue: Option<&str>| {
        let (worker, queue) = (worker.map(Box::from), queue.map(Box::from));
        let page = reader.executions(ExecutionQuery {
            worker,
            queue,
            limit: 1_000,
            ..ExecutionQuery::default()
        });
        async move { page.await.expect("readable").len() }
    };
    assert_eq!(executions(Some("w2"), None).await, 7);
    assert_eq!(executions(None, Some("default")).await, 700);
}

#[tokio::test]
async fn migration_backfills_tag_spans() {
    let mut db = Database::<SqliteFile>::fresh().await;
    let batch = HistoryBatch { tasks: vec![one_shot(1), recurring(2)], ..db.batch(0, 2) };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let found = async || {
        let tags = vec![("team".into(), "mail".into())];
        let filter = TaskFilter { tags, ..TaskFilter::default() };
        let page = reader.tasks(TaskQuery { filter, limit: 9, ..TaskQuery::default() });
        page.await.expect("readable").len()
    };
    assert_eq!(found().await, 1);
    db.backend.execute("DELETE FROM dtask_spans WHERE list = 'tasks.tag'").await;
    assert_eq!(found().await, 0);
    let migration = include_str!("../../../../migrations/sqlite/0013_tags.sql");
    db.backend.execute(migration.split_once("\n\n").expect("two statements").0).await;
    assert_eq!(found().await, 1);
}

#[tokio::test]
async fn migration_backfills_statistics() {
    let migration = include_str!("../../../../migrations/sqlite/0012_hours.sql");
    let minutes = include_str!("../../../../migrations/sqlite/0018_minutes.sql");
    check_stats_backfill::<SqliteFile>(inserts(migration), minutes).await;
}

#[tokio::test]
async fn write_ahead_log_shrinks_after_a_long_read() {
    let mut db = Database::<SqliteFile>::fresh().await;
    let wal = db.backend.path.with_file_name("history.db-wal");
    let wal_mib = || std::fs::metadata(&wal).expect("the log exists").len() >> 20;
    let mut reader = db.backend.connect().await;
    let long_read = sqlx::raw_sql("BEGIN; SELECT count(*) FROM tasks");
    long_read.execute(&mut reader).await.expect("the read starts");
    let mut batch = db.task_batch(1, 24);
    for task in &mut batch.tasks {
        task.view.payload = vec![1; 1 << 20].into();
    }
    db.writer.store(&batch).await.expect("stored");
    assert!(wal_mib() >= 24, "{} MiB", wal_mib());
    reader.close().await.expect("the read ends");
    // The first write completes a checkpoint, and the second one restarts the log.
    for number in [25, 26] {
        db.writer.store(&db.task_batch(number, number)).await.expect("stored");
    }
    assert!(wal_mib() <= 16, "{} MiB", wal_mib());
}
