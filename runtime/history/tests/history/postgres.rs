//! The contract on a real PostgreSQL server, plus server failures: a lost reply, a connection cut
//! at COMMIT, a hang and a restore from an older backup.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use dtask_core::api::TaskFilter;
use dtask_core::id::{ClusterId, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::{HistoryBatch, RunRow, TaskRow};
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_history::postgres::ExplainQuery;
use dtask_history::read::{BadRunQuery, ExecutionQuery, HistoryRead as _, RunQuery, TaskQuery};
use dtask_history::{HistoryWriter as _, PostgresReader, PostgresUrl, PostgresWriter, WriteError};
use dtask_tests::commit_proxy::{CommitProxy, CutPoint};
use dtask_tests::postgres::{PASSWORD, Postgres, ShutdownMode};
use sqlx::postgres::PgConnection;
use sqlx::{AssertSqlSafe, Connection as _, Row as _};

use crate::contract::{Backend, CLUSTER, Database, check_stats_backfill, count, inserts};
use crate::rows::{attempt, one_shot};

crate::cases::contract_tests!(PostgresDatabase);

/// Settings that change how the server reads SQL, writes values or handles errors. DTask must not
/// depend on their defaults, so the databases of these tests have other values.
const UNUSUAL_SETTINGS: [&str; 14] = [
    "array_nulls = off",
    "backslash_quote = off",
    "bytea_output = escape",
    "client_encoding = LATIN1",
    "DateStyle = 'SQL, DMY'",
    "default_transaction_deferrable = on",
    "default_transaction_isolation = serializable",
    "exit_on_error = on",
    "extra_float_digits = -15",
    "gin_fuzzy_search_limit = 1",
    "IntervalStyle = sql_standard",
    "standard_conforming_strings = off",
    "TimeZone = 'Asia/Kathmandu'",
    "transform_null_equals = on",
];

/// A database on the server that all tests of this process share.
pub(crate) struct PostgresDatabase {
    pub(crate) name: String,
}

impl PostgresDatabase {
    fn url(&self, port: u16) -> PostgresUrl {
        server().url_of(&self.name, port).parse().expect("a URL")
    }

    /// A writer whose connections go through a proxy.
    fn writer_through(&self, cutter: &CommitProxy) -> PostgresWriter {
        PostgresWriter::new(self.url(cutter.port()))
    }
}

pub(crate) fn server() -> &'static Postgres {
    Postgres::shared().expect("PostgreSQL starts")
}

impl Backend for PostgresDatabase {
    type Writer = PostgresWriter;
    type Reader = PostgresReader;
    type Connection = PgConnection;

    const REJECT_BAD: [&'static str; 2] = [
        "ALTER TABLE tasks ADD CONSTRAINT bad_task CHECK (name <> 'bad')",
        "ALTER TABLE execution_logs ADD CONSTRAINT bad_execution CHECK (error <> 'bad')",
    ];
    const MIGRATIONS_TABLE: &'static str = "dtask_migrations";
    const NEWER_MIGRATION: &'static str = "INSERT INTO dtask_migrations \
        (version, description, success, checksum, execution_time) \
        SELECT 9999, 'newer', success, checksum, 1 FROM dtask_migrations WHERE version = 1";
    const OWN_TABLES: &'static [&'static str] = &[];

    fn empty() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        let name = format!("test{}", NEXT.fetch_add(1, Ordering::Relaxed));
        server().create_database(&name).expect("a database");
        let settings = UNUSUAL_SETTINGS.map(|it| format!("ALTER DATABASE {name} SET {it};"));
        server().psql("postgres", &settings.concat()).expect("the settings exist");
        Self { name }
    }

    fn writer(&self) -> PostgresWriter {
        PostgresWriter::new(self.url(server().port()))
    }

    fn reader(&self) -> PostgresReader {
        PostgresReader::new(self.url(server().port())).expect("a thread")
    }

    async fn connect(&self) -> PgConnection {
        let url = server().url_of(&self.name, server().port());
        PgConnection::connect(&url).await.expect("connects")
    }

    async fn select(connection: &mut PgConnection, sql: &str) -> Vec<(i64, String)> {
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

/// Starts a dedicated server. Returns it with its URL, an open writer and an unstored first batch.
async fn dedicated_server() -> (Postgres, PostgresUrl, PostgresWriter, HistoryBatch) {
    let server = Postgres::start().expect("PostgreSQL starts");
    let url: PostgresUrl = server.url().parse().expect("a URL");
    let mut writer = PostgresWriter::new(url.clone());
    let epoch = writer.open(CLUSTER).await.expect("opens").epoch;
    let batch = HistoryBatch {
        cluster: CLUSTER,
        epoch,
        after: 0,
        through: 3,
        gap: None,
        tasks: (1..=3).map(one_shot).collect(),
        runs: Vec::new(),
        attempts: (1..=3).map(attempt).collect(),
        audit_entries: Vec::new(),
        waits: Vec::new(),
        journal: Vec::new(),
    };
    (server, url, writer, batch)
}

#[tokio::test]
async fn commit_with_lost_reply_counts_as_stored() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let cutter = CommitProxy::start(server().port()).expect("a proxy");
    let mut writer = db.backend.writer_through(&cutter);
    writer.open(CLUSTER).await.expect("opens");
    cutter.cut_next(CutPoint::BeforeResponse);
    assert_eq!(writer.store(&db.task_batch(1, 3)).await.expect("resolved"), 3);
    assert_eq!(cutter.cuts(), 1, "the answer was lost");
    // The next batch reuses the connection that read the cursor.
    assert_eq!(writer.store(&db.task_batch(4, 5)).await.expect("stored"), 5);
    assert_eq!(count(&db.reader()).await, 5);
    assert_eq!(db.writer.open(CLUSTER).await.expect("opens").through, 5);
}

#[tokio::test]
async fn lost_commit_reports_unavailable_and_retry_succeeds() {
    let db = Database::<PostgresDatabase>::fresh().await;
    let cutter = CommitProxy::start(server().port()).expect("a proxy");
    let mut writer = db.backend.writer_through(&cutter);
    writer.open(CLUSTER).await.expect("opens");
    cutter.cut_next(CutPoint::BeforeCommit);
    let error = writer.store(&db.task_batch(1, 3)).await.expect_err("not committed");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    assert_eq!(cutter.cuts(), 1);
    assert_eq!(count(&db.reader()).await, 0);
    assert_eq!(writer.open(CLUSTER).await.expect("opens").through, 0);
    assert_eq!(writer.store(&db.task_batch(1, 3)).await.expect("stored"), 3);
}

#[tokio::test]
async fn server_crash_between_batches_loses_and_duplicates_nothing() {
    let (mut server, url, mut writer, batch) = dedicated_server().await;
    writer.store(&batch).await.expect("stored");
    server.kill().expect("dies");
    let later = HistoryBatch {
        after: 3,
        through: 5,
        tasks: vec![one_shot(4), one_shot(5)],
        attempts: vec![attempt(4), attempt(5)],
        ..batch
    };
    let error = writer.store(&later).await.expect_err("it is dead");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    assert!(writer.open(CLUSTER).await.is_err());
    let reader = PostgresReader::new(url).expect("a thread");
    assert!(reader.task("task-000001").await.is_err(), "away, not missing");
    server.start_again().expect("recovers");
    assert_eq!(writer.open(CLUSTER).await.expect("opens").through, 3);
    assert_eq!(writer.store(&later).await.expect("stored"), 5);
    assert_eq!(count(&reader).await, 5);
}

#[tokio::test]
async fn frozen_server_times_out() {
    let (server, url, writer, batch) = dedicated_server().await;
    let mut writer = writer.with_statement_timeout(Duration::from_millis(500));
    writer.open(CLUSTER).await.expect("opens");
    let reader = PostgresReader::new(url).expect("a thread");
    writer.store(&batch).await.expect("stored");
    assert_eq!(count(&reader).await, 3);
    server.freeze().expect("freezes");
    let again = HistoryBatch { after: 3, through: 4, tasks: vec![one_shot(4)], ..batch };
    let begin = Instant::now();
    let error = writer.store(&again).await.expect_err("no answer");
    assert!(matches!(error, WriteError::Unavailable(_)), "{error}");
    let read = reader.task("task-000001").await;
    assert!(read.is_err(), "{read:?}");
    assert!(begin.elapsed() < Duration::from_secs(20), "{:?}", begin.elapsed());
    server.thaw().expect("the process resumes");
    // The frozen transaction may or may not have committed. The cursor shows which.
    let cursor = writer.open(CLUSTER).await.expect("opens");
    if cursor.through == 3 {
        assert_eq!(writer.store(&again).await.expect("stored"), 4);
    }
    assert_eq!(count(&reader).await, 4);
}

#[tokio::test]
async fn restored_database_reports_its_older_cursor() {
    let (server, url, mut writer, batch) = dedicated_server().await;
    let folder = tempfile::tempdir().expect("a temporary directory");
    let dump = folder.path().join("dump");
    writer.store(&batch).await.expect("stored");
    server.dump("dtask", &dump).expect("dumps");
    let later = HistoryBatch { after: 3, through: 4, tasks: vec![one_shot(4)], ..batch };
    writer.store(&later).await.expect("stored");
    server.restore("dtask", &dump).expect("restores");
    let error = writer.store(&HistoryBatch { after: 4, through: 5, ..later }).await;
    assert!(error.is_err(), "its connection was thrown out");
    assert_eq!(writer.open(CLUSTER).await.expect("opens").through, 3);
    let reader = PostgresReader::new(url).expect("a thread");
    assert_eq!(reader.task("task-000004").await, Ok(None));
}

#[tokio::test]
async fn reader_reconnects_after_server_restart() {
    let (mut server, url, mut writer, batch) = dedicated_server().await;
    writer.store(&batch).await.expect("stored");
    let reader = PostgresReader::new(url).expect("a thread");
    assert_eq!(count(&reader).await, 3);
    server.stop(ShutdownMode::Fast).expect("stops");
    let begin = Instant::now();
    assert!(reader.task("task-000001").await.is_err());
    assert!(begin.elapsed() < Duration::from_secs(5), "{:?}", begin.elapsed());
    assert!(!reader.covers(1, Duration::from_millis(50)).await);
    server.start_again().expect("starts");
    assert_eq!(count(&reader).await, 3);
}

#[tokio::test]
async fn errors_do_not_contain_the_password() {
    let wrong = server().url().replace("s3cret%2Fword", "s3cret%2Fwrong");
    let url: PostgresUrl = wrong.parse().expect("a URL");
    let error = PostgresWriter::new(url.clone()).open(CLUSTER).await.expect_err("wrong password");
    let read = PostgresReader::new(url).expect("a thread").task("x").await.expect_err("wrong");
    for text in [error.to_string(), format!("{error:?}"), read.to_string()] {
        assert!(!text.contains("s3cret") && !text.contains(PASSWORD), "{text}");
        assert!(text.contains("password authentication failed"), "{text}");
    }
}

#[tokio::test]
async fn two_leaders_may_open_an_empty_database_at_once() {
    let backend = PostgresDatabase::empty();
    let open = |cluster| {
        let mut writer = backend.writer();
        async move { writer.open(cluster).await }
    };
    let (one, two) = tokio::join!(open(CLUSTER), open(CLUSTER));
    assert_eq!(one.expect("opens"), two.expect("opens"));
    let error = open(ClusterId(0xbeef)).await.expect_err("foreign");
    assert!(matches!(error, WriteError::ForeignCluster { .. }), "{error}");
}

#[tokio::test]
async fn nul_bytes_and_extreme_timestamps_are_stored() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let mut batch = db.task_batch(1, 2);
    batch.attempts[0].view.error = "nul \0 in what a handler said".into();
    batch.tasks[1].view.created_at = Timestamp::from_micros(i64::MIN);
    batch.tasks[1].view.finished_at = Some(Timestamp::MAX);
    db.writer.store(&batch).await.expect("stored");
    let stored = db.reader().execution(Token(1)).await.expect("readable").expect("there");
    assert_eq!(&*stored.view.error, "nul \u{fffd} in what a handler said");
    let task = db.reader().task("task-000002").await.expect("readable").expect("there");
    assert_eq!(task.finished_at, Some(Timestamp::MAX));
}

#[tokio::test]
async fn a_batch_of_large_payloads_is_stored_whole() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let mut batch = db.task_batch(1, 40);
    for (task, attempt) in batch.tasks.iter_mut().zip(&mut batch.attempts) {
        task.view.payload = Bytes::from(vec![1; 1 << 20]);
        attempt.view.output = Bytes::from(vec![2; 1 << 20]);
    }
    db.writer.store(&batch).await.expect("stored");
    let sum = "SELECT sum(length(payload))::bigint, count(*) FROM tasks";
    assert_eq!(db.backend.numbers(sum).await, [40 << 20, 40]);
}

#[tokio::test]
async fn batch_with_two_incarnations_keeps_the_later() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let mut batch = db.batch(0, 4);
    for (number, serial, deleted) in [(2, 1, true), (4, 9, false), (3, 1, true)] {
        let mut row = one_shot(1);
        (row.number, row.view.serial, row.deleted) = (number, serial, deleted);
        batch.tasks.push(row);
    }
    db.writer.store(&batch).await.expect("stored");
    let task = db.reader().task("task-000001").await.expect("readable");
    assert_eq!(task.map(|task| task.serial), Some(9));
}

/// A run row for the task's last run, as a recurring task would have.
fn run_of(task: &TaskRow) -> RunRow {
    let view = task.view.last_run.clone().expect("it ran");
    let (number, incarnation) = (task.number, task.view.serial);
    let (task_id, queue) = (task.view.id.clone(), "".into());
    RunRow {
        number,
        task_id,
        incarnation,
        queue,
        kind: Box::default(),
        view,
        payload: dtask_core::state::OwnPayload::Unrecorded,
    }
}

/// Every paged query of the API, with the index that it must use.
fn pages() -> Vec<(ExplainQuery, &'static str)> {
    let text = || Some(Box::from("x"));
    let tasks = |filter| {
        let after = Some((Timestamp::from_seconds(1_800_000_000), "x".into()));
        ExplainQuery::Tasks(TaskQuery { filter, newest_first: true, after, limit: 51 })
    };
    let all = TaskFilter::default();
    let base = ExecutionQuery { limit: 51, ..Default::default() };
    let failed = vec![Some(AttemptOutcome::Failed)];
    let some = vec![Some(AttemptOutcome::Failed), Some(AttemptOutcome::Lost)];
    let one = vec![TaskStatus::Failed];
    let two = vec![TaskStatus::Failed, TaskStatus::Cancelled];
    let (succeeded, exec) = (vec![TaskStatus::Succeeded], Some("exec".into()));
    let outcomes = vec![Some(AttemptOutcome::Succeeded)];
    vec![
        (tasks(all.clone()), "tasks_by_creation"),
        (tasks(TaskFilter { statuses: succeeded, ..all.clone() }), "tasks_by_creation"),
        (tasks(TaskFilter { kind: exec, queue: text(), ..all.clone() }), "tasks_by_queue"),
        (
            ExplainQuery::Executions(ExecutionQuery { outcomes, ..base.clone() }),
            "execution_logs_pkey",
        ),
        (tasks(TaskFilter { statuses: one, ..all.clone() }), "tasks_by_status"),
        (tasks(TaskFilter { statuses: two, ..all.clone() }), "tasks_by_status"),
        (tasks(TaskFilter { kind: text(), ..all.clone() }), "tasks_by_type"),
        (tasks(TaskFilter { queue: text(), ..all.clone() }), "tasks_by_queue"),
        (tasks(TaskFilter { name: text(), ..all.clone() }), "tasks_by_name"),
        (tasks(TaskFilter { owner: text(), ..all.clone() }), "tasks_by_owner"),
        (tasks(TaskFilter { created_after: Some(Timestamp::MAX), ..all }), "tasks_by_creation"),
        (ExplainQuery::Task("x".into()), "tasks_pkey"),
        (ExplainQuery::Found("task-00012".into()), "tasks_by_name"),
        (
            ExplainQuery::Runs(RunQuery { task_id: "x".into(), limit: 51, ..RunQuery::default() }),
            "runs_pkey",
        ),
        (ExplainQuery::LatestRuns(vec!["x".into(), "y".into()], 20), "runs_pkey"),
        (
            ExplainQuery::BadRuns(BadRunQuery {
                statuses: vec![TaskStatus::Failed],
                from: Some(Timestamp::default()),
                limit: 51,
                ..BadRunQuery::default()
            }),
            "runs_by_status",
        ),
        (ExplainQuery::Executions(base.clone()), "execution_logs_pkey"),
        (
            ExplainQuery::Executions(ExecutionQuery { task_id: text(), ..base.clone() }),
            "execution_logs_by_task",
        ),
        (
            ExplainQuery::Executions(ExecutionQuery { outcomes: failed, ..base.clone() }),
            "execution_logs_by_status",
        ),
        (
            ExplainQuery::Executions(ExecutionQuery { outcomes: some, ..base.clone() }),
            "execution_logs_by_status",
        ),
        (
            ExplainQuery::Executions(ExecutionQuery { worker: text(), ..base.clone() }),
            "execution_logs_by_worker",
        ),
        (
            ExplainQuery::Executions(ExecutionQuery { queue: text(), ..base }),
            "execution_logs_by_queue",
        ),
        (ExplainQuery::Execution(Token(7)), "execution_logs_pkey"),
    ]
}

#[tokio::test]
async fn each_page_uses_an_ordered_index() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    for batch in 0..10 {
        let mut lives = db.task_batch(batch * 1_000 + 1, (batch + 1) * 1_000);
        lives.runs = lives.tasks.iter().map(run_of).collect();
        db.writer.store(&lives).await.expect("stored");
    }
    db.backend.execute("ANALYZE").await;
    let reader = db.reader();
    for (page, index) in pages() {
        let plan = reader.explain(page.clone()).await.expect("explained").join("\n");
        assert!(plan.contains(index), "{page:?} does not use {index}:\n{plan}");
        assert!(!plan.contains("Seq Scan on"), "{page:?}:\n{plan}");
        assert!(!plan.contains("Bitmap"), "{page:?} is not read in its order:\n{plan}");
    }
}

#[tokio::test]
async fn page_of_a_type_reads_only_its_own_part_of_the_index() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let mut batch = db.task_batch(1, 10_000);
    batch.attempts.clear();
    for row in batch.tasks.iter_mut().filter(|row| row.number % 500 < 5) {
        std::sync::Arc::make_mut(&mut row.view.profile).kind = "rare".into();
    }
    db.writer.store(&batch).await.expect("stored");
    db.backend.execute("ANALYZE").await;
    let filter = TaskFilter { kind: Some("rare".into()), ..Default::default() };
    let query = TaskQuery { filter, newest_first: true, after: None, limit: 11 };
    let plan = db.reader().explain(ExplainQuery::Tasks(query)).await.expect("explained");
    let scan = plan.iter().find(|line| line.contains("tasks_by_type"));
    let rows = scan.and_then(|line| line.rsplit_once("rows=")?.1.split([' ', '.']).next());
    let rows: Option<u32> = rows.and_then(|rows| rows.parse().ok());
    assert!(rows.is_some_and(|rows| rows < 50), "the type has 100 tasks:\n{}", plan.join("\n"));
}

#[tokio::test]
async fn rare_tag_uses_the_tag_index() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    let mut batch = db.task_batch(1, 10_000);
    for row in &mut batch.tasks {
        let tag = ("order".into(), row.number.to_string().into());
        std::sync::Arc::make_mut(&mut row.view.profile).about.tags.push(tag);
    }
    db.writer.store(&batch).await.expect("stored");
    db.backend.execute("ANALYZE").await;
    let filter = TaskFilter { tags: vec![("order".into(), "4711".into())], ..Default::default() };
    let query = TaskQuery { filter, newest_first: true, after: None, limit: 51 };
    let reader = db.reader();
    assert_eq!(reader.tasks(query.clone()).await.expect("readable").len(), 1);
    let plan = reader.explain(ExplainQuery::Tasks(query)).await.expect("explained").join("\n");
    assert!(plan.contains("tasks_by_tag"), "{plan}");
    // With an estimate of 1% of the rows, the planner would switch to a scan as the table grows.
    assert!(plan.contains("rows=1 width=0"), "its selectivity is unknown:\n{plan}");
}

#[tokio::test]
async fn migration_backfills_statistics() {
    let migration = include_str!("../../../../migrations/postgres/0007_hours.sql");
    let minutes = include_str!("../../../../migrations/postgres/0013_minutes.sql");
    check_stats_backfill::<PostgresDatabase>(inserts(migration), minutes).await;
}
