//! PostgreSQL as it is deployed: with a standby, behind PgBouncer, or shared with another program.

use std::time::Duration;

use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Timestamp;
use dtask_history::read::HistoryRead as _;
use dtask_history::{HistoryWriter as _, PostgresReader, PostgresUrl, PostgresWriter, migrations};
use dtask_tests::postgres::{PgBouncer, Postgres, ShutdownMode};
use sqlx::migrate::{Migration, MigrationType, Migrator};
use sqlx::{Connection as _, PgConnection, Row as _, SqlSafeStr as _};

use crate::contract::{CLUSTER, count};
use crate::rows::{attempt, one_shot};

fn server() -> &'static Postgres {
    Postgres::shared().expect("PostgreSQL starts")
}

fn ends(url: &str) -> (PostgresWriter, PostgresReader) {
    let url: PostgresUrl = url.parse().expect("a URL");
    (PostgresWriter::new(url.clone()), PostgresReader::new(url).expect("a thread"))
}

/// Opens the database and stores one more task. Returns the number of tasks.
async fn store_next(writer: &mut PostgresWriter) -> u64 {
    let cursor = writer.open(CLUSTER).await.expect("the database opens");
    let through = cursor.through + 1;
    let batch = HistoryBatch {
        cluster: CLUSTER,
        epoch: cursor.epoch,
        after: cursor.through,
        through,
        gap: None,
        tasks: vec![one_shot(through)],
        runs: Vec::new(),
        attempts: vec![attempt(through)],
        audit_entries: Vec::new(),
        waits: Vec::new(),
        journal: Vec::new(),
    };
    writer.store(&batch).await.expect("stored")
}

async fn migrate(url: &str, migrations: Vec<Migration>) {
    let mut connection = PgConnection::connect(url).await.expect("connected");
    let migrator = Migrator::with_migrations(migrations);
    migrator.run_direct(None, &mut connection, false).await.expect("sqlx migrates");
}

/// The migrations of another program, which has more of them than DTask.
fn other_program() -> Vec<Migration> {
    let migration = |version| {
        Migration::new(
            version,
            "other".into(),
            MigrationType::Simple,
            "SELECT 1".into_sql_str(),
            false,
        )
    };
    (1..=40).map(migration).collect()
}

#[tokio::test]
async fn writer_and_reader_follow_a_failover() {
    let mut primary = Postgres::start().expect("PostgreSQL starts");
    let standby = primary.start_standby().expect("the standby starts");
    let both = primary.url().replace("@127", &format!("@127.0.0.1:{},127", standby.port()));
    let (mut writer, reader) = ends(&format!("{both}?target_session_attrs=read-write"));
    assert_eq!(store_next(&mut writer).await, 1);
    assert_eq!(count(&reader).await, 1);
    // A clean shutdown waits until the standby has received everything.
    primary.stop(ShutdownMode::Fast).expect("it stops");
    let error = writer.open(CLUSTER).await.expect_err("there is no primary").to_string();
    assert!(error.contains("standby") && error.contains("refused"), "{error}");
    reader.task("x").await.expect_err("read-write excludes the standby");
    let (mut default_writer, default_reader) = ends(&both);
    assert!(default_reader.covers(1, Duration::from_secs(30)).await, "it reads the standby");

    assert_eq!(standby.psql("postgres", "SELECT pg_promote()").expect("promoted"), "t");
    assert_eq!(store_next(&mut writer).await, 2);
    assert_eq!(store_next(&mut default_writer).await, 3);
    assert_eq!(count(&reader).await, 3);
}

#[tokio::test]
async fn silent_host_is_skipped_after_the_connect_timeout() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let first = format!("@{},127", silent.local_addr().expect("an address"));
    let url = server().create_database("silent").expect("a database").replace("@127", &first);
    let (mut writer, reader) = ends(&format!("{url}?connect_timeout=3"));
    // The first read gives up before its connection is ready, and leaves it to a later one.
    let (stored, read) = tokio::join!(store_next(&mut writer), reader.task("x"));
    assert!(stored == 1 && read.is_err(), "{read:?}");
    assert!(reader.covers(1, Duration::from_secs(30)).await);
}

#[tokio::test]
async fn read_only_database_is_read_and_not_written() {
    let (mut writer, reader) = ends(&server().create_database("frozen").expect("a database"));
    store_next(&mut writer).await;
    let alter = |change| server().psql("postgres", &format!("ALTER DATABASE frozen {change}"));
    alter("SET default_transaction_read_only = on").expect("altered");
    let error = writer.open(CLUSTER).await.expect_err("it is read-only").to_string();
    assert!(error.contains("default_transaction_read_only"), "{error}");
    assert_eq!(count(&reader).await, 1);
    alter("RESET ALL").expect("altered");
    assert_eq!(store_next(&mut writer).await, 2);
}

#[tokio::test]
async fn pgbouncer_works_in_session_mode() {
    server().create_database("session").expect("a database");
    let pooler = PgBouncer::start(server(), "").expect("PgBouncer starts");
    let (mut writer, reader) = ends(&server().url_of("session", pooler.port()));
    store_next(&mut writer).await;
    assert_eq!(count(&reader).await, 1);
}

#[tokio::test]
async fn pgbouncer_works_in_transaction_mode_and_other_clients_see_no_state() {
    // A migration loads PL/pgSQL, which adds its default settings to the list.
    const STATE: &str = "SELECT (SELECT string_agg(name || '=' || setting, ' ' ORDER BY name) \
                         FROM pg_settings WHERE name !~ '^(application_name|plpgsql)'), \
                         (SELECT count(*) FROM pg_prepared_statements), \
                         (SELECT count(*) FROM pg_locks \
                          WHERE locktype = 'advisory' AND pid = pg_backend_pid())";
    // With 1 server connection, every client gets the same session. With several in rotation, each
    // transaction gets another one.
    for (database, size) in [("one_session", 1), ("three_sessions", 3)] {
        server().create_database(database).expect("a database");
        let settings = format!(
            "pool_mode = transaction\ndefault_pool_size = {size}\nserver_round_robin = 1\n\
             ignore_startup_parameters = extra_float_digits"
        );
        let pooler = PgBouncer::start(server(), &settings).expect("PgBouncer starts");
        let url = server().url_of(database, pooler.port());
        let mut others = Vec::new();
        for _ in 0..size {
            let mut other = PgConnection::connect(&url).await.expect("connected");
            sqlx::raw_sql("BEGIN").execute(&mut other).await.expect("it holds a session");
            others.push(other);
        }
        for other in &mut others {
            sqlx::raw_sql("END").execute(other).await.expect("it releases the session");
        }
        let mut state = async || -> (String, i64, i64) {
            let row = sqlx::raw_sql(STATE).fetch_one(&mut others[0]).await.expect("a row");
            (row.get(0), row.get(1), row.get(2))
        };
        let before = state().await;
        let (mut writer, reader) = ends(&url);
        for tasks in 1..=4 {
            store_next(&mut writer).await;
            writer.sweep(Timestamp::from_seconds(1_800_000_000)).await.expect("swept");
            assert_eq!(count(&reader).await, tasks);
            assert_eq!(state().await, before);
        }
    }
}

#[tokio::test]
async fn database_is_shared_with_another_sqlx_program_in_either_order() {
    let url = server().create_database("other_first").expect("a database");
    migrate(&url, other_program()).await;
    store_next(&mut ends(&url).0).await;
    migrate(&url, other_program()).await;

    let url = server().create_database("dtask_first").expect("a database");
    store_next(&mut ends(&url).0).await;
    migrate(&url, other_program()).await;
    assert_eq!(store_next(&mut ends(&url).0).await, 2);
}

#[tokio::test]
async fn table_name_of_another_program_is_avoided_with_a_schema() {
    let url = server().create_database("taken").expect("a database");
    migrate(&url, other_program()).await;
    server().psql("taken", "CREATE TABLE tasks (title text); CREATE SCHEMA dt").expect("created");
    let error = ends(&url).0.open(CLUSTER).await.expect_err("the name is taken").to_string();
    assert!(error.contains("\"tasks\"") && error.contains("search_path"), "{error}");
    let (mut writer, reader) = ends(&format!("{url}?options=-csearch_path%3Ddt,public"));
    store_next(&mut writer).await;
    assert_eq!(count(&reader).await, 1);
}

#[tokio::test]
async fn database_of_an_earlier_release_keeps_its_migration_table_until_it_is_renamed() {
    let url = server().create_database("earlier").expect("a database");
    migrate(&url, migrations::POSTGRES.iter().take(10).cloned().collect()).await;
    store_next(&mut ends(&url).0).await;
    let query = |sql| server().psql("earlier", sql).expect(sql);
    let recorded = "SELECT count(*), to_regclass('dtask_migrations') FROM _sqlx_migrations";
    assert_eq!(query(recorded), format!("{}|", migrations::POSTGRES.iter().count()));
    query("ALTER TABLE _sqlx_migrations RENAME TO dtask_migrations");
    migrate(&url, other_program()).await;
    assert_eq!(store_next(&mut ends(&url).0).await, 2);
}
