//! PostgreSQL receives new rows by COPY, and all rows by upsert where COPY fails.

use dtask_core::state::outbox::HistoryBatch;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_history::read::HistoryRead as _;
use dtask_history::{HistoryWriter as _, PostgresWriter};
use dtask_tests::postgres::PgBouncer;

use crate::contract::{CLUSTER, Database, count};
use crate::postgres::{PostgresDatabase, server};
use crate::rows::{attempt, one_shot, recurring};

/// Records the verb of each statement that inserts or updates a task or attempt.
const RECORD_WRITES: &str = "
    CREATE TABLE writes (n serial, line text);
    CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO writes (line) VALUES (split_part(current_query(), ' ', 1) || ' ' || NEW.id);
        RETURN NULL;
    END $$;
    CREATE TRIGGER record AFTER INSERT OR UPDATE ON tasks FOR EACH ROW EXECUTE FUNCTION record();
    CREATE TRIGGER record AFTER INSERT OR UPDATE ON execution_logs
        FOR EACH ROW EXECUTE FUNCTION record()";
const TAKE_WRITES: &str = "WITH taken AS (DELETE FROM writes RETURNING *) \
                           SELECT string_agg(line, ', ' ORDER BY n) FROM taken";

fn psql(db: &Database<PostgresDatabase>, sql: &str) -> String {
    server().psql(&db.backend.name, sql).expect(sql)
}

/// A batch of the tasks and attempts with these numbers, as of the change after `after`.
fn batch_of(db: &Database<PostgresDatabase>, after: u64, numbers: &[u64]) -> HistoryBatch {
    let mut batch = db.batch(after, after + 1);
    batch.tasks = numbers.iter().copied().map(one_shot).collect();
    batch.attempts = numbers.iter().copied().map(attempt).collect();
    batch
}

#[tokio::test]
async fn only_rows_that_were_never_written_are_copied() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    psql(&db, RECORD_WRITES);
    db.writer.store(&batch_of(&db, 0, &[2])).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES), "COPY task-000002, COPY 2");
    db.writer.store(&batch_of(&db, 1, &[2, 1])).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES), "COPY task-000001, INSERT task-000002, COPY 1, INSERT 2");
    db.writer.open(CLUSTER).await.expect("opens");
    db.writer.store(&batch_of(&db, 2, &[2, 3])).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES), "COPY task-000003, INSERT task-000002, COPY 3, INSERT 2");
}

#[tokio::test]
async fn copy_and_upsert_store_the_same_values() {
    const ROWS: &str = "SELECT t::text FROM tasks t UNION ALL \
                        SELECT e::text FROM execution_logs e ORDER BY 1";
    let mut db = Database::<PostgresDatabase>::fresh().await;
    psql(&db, RECORD_WRITES);
    let mut batch = batch_of(&db, 0, &[1, 2]);
    batch.tasks[0] = recurring(1);
    batch.tasks[1].view.created_at = Timestamp::from_micros(i64::MIN);
    batch.attempts[0].view.error = "nul \0, tab \t, \\. and \u{1f600}".into();
    batch.attempts[0].view.exit_code = Some(i32::MIN);
    batch.attempts[1].view.exit_code = None;
    db.writer.store(&batch).await.expect("stored");
    let copied = psql(&db, ROWS);
    assert_eq!(psql(&db, TAKE_WRITES).matches("COPY").count(), 4);
    db.writer.store(&HistoryBatch { after: 1, through: 2, ..batch }).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES).matches("INSERT").count(), 4);
    assert_eq!(psql(&db, ROWS), copied);
}

#[tokio::test]
async fn reused_id_falls_back_to_upserts_behind_a_pooler_and_is_counted_once() {
    let db = Database::<PostgresDatabase>::fresh().await;
    psql(&db, RECORD_WRITES);
    let pooler = PgBouncer::start(server(), "pool_mode = transaction").expect("PgBouncer starts");
    let url = server().url_of(&db.backend.name, pooler.port());
    let mut writer = PostgresWriter::new(url.parse().expect("a URL"));
    writer.open(CLUSTER).await.expect("opens");
    writer.store(&batch_of(&db, 0, &[1])).await.expect("stored");
    // The server fails the COPY while the writer is still sending.
    let mut reused = batch_of(&db, 1, &Vec::from_iter(2..1_500));
    reused.tasks[0].view.id = "task-000001".into();
    reused.tasks[0].view.status = TaskStatus::Failed;
    writer.store(&reused).await.expect("stored");
    let task = db.reader().task("task-000001").await.expect("readable").expect("it exists");
    assert_eq!((task.serial, task.status), (2, TaskStatus::Failed));
    psql(&db, TAKE_WRITES);
    writer.store(&batch_of(&db, 2, &[1_500])).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES), "INSERT task-001500, INSERT 1500");
    let totals = "SELECT (SELECT count(*) FROM execution_logs), (SELECT sum(count) FROM \
                  dtask_hours), (SELECT count(*) FROM dtask_rejected)";
    assert_eq!(psql(&db, totals), "1500|1500|0");
}

#[tokio::test]
async fn table_with_row_level_security_is_written_by_upserts() {
    let mut db = Database::<PostgresDatabase>::fresh().await;
    // The policy does not apply to a superuser.
    psql(
        &db,
        "CREATE ROLE limited; GRANT ALL ON ALL TABLES IN SCHEMA public TO limited;
         ALTER TABLE tasks ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON tasks USING (true)",
    );
    let url = server().url_of(&db.backend.name, server().port());
    db.writer =
        PostgresWriter::new(format!("{url}?options=-crole%3Dlimited").parse().expect("a URL"));
    psql(&db, RECORD_WRITES);
    psql(&db, "GRANT ALL ON writes, writes_n_seq TO limited");
    db.writer.open(CLUSTER).await.expect("opens");
    db.writer.store(&batch_of(&db, 0, &[1])).await.expect("stored");
    assert_eq!(psql(&db, TAKE_WRITES), "INSERT task-000001, INSERT 1");
    assert_eq!(count(&db.reader()).await, 1);
}
