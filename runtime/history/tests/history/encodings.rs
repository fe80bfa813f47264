//! PostgreSQL databases whose encoding is not UTF8.

use dtask_core::api::TaskFilter;
use dtask_core::state::outbox::HistoryBatch;
use dtask_history::read::{HistoryRead as _, RejectedQuery, TaskQuery};
use dtask_history::{HistoryWriter as _, PostgresReader, PostgresUrl, PostgresWriter, migrations};
use dtask_tests::postgres::Postgres;
use sqlx::migrate::Migrator;
use sqlx::{Connection as _, PgConnection};

use crate::contract::CLUSTER;
use crate::rows::one_shot;

fn server() -> &'static Postgres {
    Postgres::shared().expect("PostgreSQL starts")
}

fn create(name: &str, encoding: &str) -> String {
    let sql = format!("CREATE DATABASE {name} TEMPLATE template0 ENCODING '{encoding}' LOCALE 'C'");
    server().psql("postgres", &sql).expect("a database");
    server().url_of(name, server().port())
}

#[tokio::test]
async fn new_database_is_refused_unless_its_encoding_holds_all_text() {
    for (encoding, is_refused) in [("WIN1252", true), ("LATIN1", true), ("SQL_ASCII", false)] {
        let name = format!("new_{}", encoding.to_lowercase());
        let url = create(&name, encoding).parse().expect("a URL");
        let opened = PostgresWriter::new(url).open(CLUSTER).await;
        assert_eq!(opened.is_err(), is_refused, "{opened:?}");
        if let Err(error) = opened {
            let message = error.to_string();
            assert!(message.contains(encoding) && message.contains("UTF8"), "{message}");
            let tables = server().psql(&name, "SELECT to_regclass('tasks') IS NULL");
            assert_eq!(tables.expect("a row").trim(), "t", "no table was created");
        }
    }
}

#[tokio::test]
async fn latin1_database_of_an_earlier_release_is_migrated_written_and_searched() {
    let url = create("old_latin1", "LATIN1");
    let mut connection = PgConnection::connect(&url).await.expect("connects");
    let first = Migrator::with_migrations(migrations::POSTGRES.iter().take(1).cloned().collect());
    first.run_direct(None, &mut connection, false).await.expect("the first tables");
    let claim = "INSERT INTO dtask_cursor VALUES (1, '000000000000feed', 7, 0)";
    sqlx::query(claim).execute(&mut connection).await.expect("claimed");

    let url: PostgresUrl = url.parse().expect("a URL");
    let mut writer = PostgresWriter::new(url.clone());
    assert_eq!(writer.open(CLUSTER).await.expect("opens").epoch, 7);
    migrations::POSTGRES.run_direct(None, &mut connection, false).await.expect("same checksums");

    let mut tasks: Vec<_> = (1..=5).map(one_shot).collect();
    for (row, name) in tasks.iter_mut().zip(["Zürich", "Łódź", "Zÿ", "5%_!", "5xx!"]) {
        row.view.name = name.into();
    }
    let (runs, attempts, audit_entries) = (Vec::new(), Vec::new(), Vec::new());
    let (cluster, gap) = (CLUSTER, None);
    let batch = HistoryBatch {
        cluster,
        epoch: 7,
        after: 0,
        through: 5,
        gap,
        tasks,
        runs,
        attempts,
        audit_entries,
        waits: Vec::new(),
        journal: Vec::new(),
    };
    assert_eq!(writer.store(&batch).await.expect("stored"), 5);

    let reader = PostgresReader::new(url).expect("a thread");
    let losses = reader.rejected_rows(RejectedQuery::Tasks).await.expect("readable");
    assert_eq!(losses.iter().map(|loss| &*loss.task_id).collect::<Vec<_>>(), ["task-000002"]);
    for (prefix, names) in [("Z", &["Zürich", "Zÿ"][..]), ("5%_!", &["5%_!"]), ("Ł", &[])] {
        let found = reader.search(prefix, None, 10).await.expect("readable");
        assert_eq!(found.iter().map(|(word, _)| &**word).collect::<Vec<_>>(), names);
    }
    let filter = TaskFilter { name: Some("Łódź".into()), ..TaskFilter::default() };
    let named = reader.tasks(TaskQuery { filter, limit: 10, ..TaskQuery::default() }).await;
    assert_eq!(named.expect("readable").len(), 0);
}
