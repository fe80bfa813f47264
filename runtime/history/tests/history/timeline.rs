//! The PostgreSQL plans of the queries behind `dtask why`, and their migration under a long
//! transaction.

use dtask_core::id::{RunNumber, Token};
use dtask_core::state::AuditAction;
use dtask_history::postgres::ExplainQuery;
use dtask_history::{HistoryWriter as _, migrations};
use sqlx::migrate::Migrator;
use sqlx::{Connection as _, PgConnection};

use crate::contract::{Backend as _, CLUSTER, Database, window};
use crate::postgres::{PostgresDatabase, server};

/// One row each second from `rows::at(1)`. The rows of `early` fill the first half of each table,
/// which makes a walk along the primary key look cheap, although it would read the second half.
const ROWS: &str = "
    CREATE VIEW numbered AS SELECT n, to_timestamp(1767225600 + n) AS at,
    CASE WHEN n <= 20000 THEN 'early' ELSE 'late' END AS name FROM generate_series(1, 40000) n;
    INSERT INTO dtask_waits SELECT at, n, name, 'none', '{}' FROM numbered;
    INSERT INTO dtask_audit SELECT at, n, '-', CASE name WHEN 'early' THEN 'pause' ELSE 'trigger' END,
    't', '' FROM numbered;
    INSERT INTO execution_logs SELECT n, n, 't' || n % 4, 1, n, 1, 'q', 'w', 'succeeded', false,
    '', '', '', 0, at, at, at, at FROM numbered;
    ANALYZE";

#[tokio::test]
async fn timeline_queries_read_few_pages() {
    let db = Database::<PostgresDatabase>::fresh().await;
    server().psql(&db.backend.name, ROWS).expect("inserted");
    let reader = db.reader();
    let (first, last) = (window(10, 20, 200), window(39_000, 39_010, 200));
    for (query, index) in [
        (ExplainQuery::Waits("early".into(), last), "dtask_waits_by_line"),
        (ExplainQuery::Waits("late".into(), first), "dtask_waits_by_line"),
        (ExplainQuery::AuditAround("t".into(), AuditAction::Pause, last), "dtask_audit_by_act"),
        (ExplainQuery::AuditAround("t".into(), AuditAction::Trigger, first), "dtask_audit_by_act"),
        (
            ExplainQuery::RunAttempts("t0".into(), 1, RunNumber(39_000), Token(39_000)),
            "execution_logs",
        ),
    ] {
        let plan = reader.explain(query.clone()).await.expect("explained").join("\n");
        // The first such line has the totals, as in `Buffers: shared hit=9 read=2`.
        let totals = plan.lines().find(|line| line.contains("Buffers:")).expect("a count");
        let pages: u32 = totals.split([' ', '=']).filter_map(|word| word.parse::<u32>().ok()).sum();
        let pages_max = if matches!(query, ExplainQuery::RunAttempts(..)) { 500 } else { 20 };
        assert!(plan.contains(index) && !plan.contains("Seq Scan"), "{query:?}:\n{plan}");
        assert!(pages <= pages_max, "{query:?} reads {pages} pages:\n{plan}");
    }
}

#[tokio::test]
async fn migration_gives_way_to_a_long_transaction_and_rewrites_no_attempts() {
    let db = PostgresDatabase::empty();
    let url = server().url_of(&db.name, server().port());
    let mut report = PgConnection::connect(&url).await.expect("connected");
    let earlier =
        Migrator::with_migrations(migrations::POSTGRES.iter().take(14).cloned().collect());
    earlier.run_direct(None, &mut report, false).await.expect("migrated");
    let file = "SELECT pg_relation_filenode('execution_logs')::bigint";
    let before = db.numbers(file).await;
    let long_read = sqlx::raw_sql("BEGIN; SELECT count(*) FROM execution_logs");
    long_read.execute(&mut report).await.expect("read");
    let mut writer = db.writer();
    let error = writer.open(CLUSTER).await.expect_err("the table is in use").to_string();
    assert!(error.contains("migration 15 failed") && error.contains("lock timeout"), "{error}");
    report.close().await.expect("closed");
    writer.open(CLUSTER).await.expect("migrates");
    assert_eq!(db.numbers(file).await, before);
}
