//! The SQLite history reader and its connection pool.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rusqlite::Connection;
use sqlx::{Error, Result};
use tokio::sync::Semaphore;

use super::file::FileId;
use super::query;
use crate::queries;
use crate::reader::{HistoryReader, QueryResult, QueryResults, ReadBackend};
use crate::spans::FilterStrategy;
use crate::sql::Sql;

/// The maximum number of connections, and so of concurrent queries. Further queries wait.
const CONNECTIONS_MAX: usize = 4;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

pub type SqliteReader = HistoryReader<SqliteBackend>;

/// The reader's connection pool. The pool of sqlx is not used, because it makes 3 round trips to a
/// connection's thread for each query.
#[derive(Clone, Debug)]
pub struct SqliteBackend {
    path: Arc<Path>,
    permits: Arc<Semaphore>,
    idle: Arc<Mutex<Vec<IdleConnection>>>,
}

/// An unused connection, and the file that was at the path just before it was opened.
#[derive(Debug)]
struct IdleConnection {
    file: Option<FileId>,
    connection: Connection,
}

impl SqliteReader {
    /// Spawns the reader's thread. The file need not exist yet; reads fail until it does.
    pub fn new(path: &Path) -> io::Result<Self> {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        Self::of(|| SqliteBackend { path: path.into(), permits, idle: Arc::default() })
    }
}

impl SqliteBackend {
    /// Calls `read` with a connection, on a thread that may block.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T> {
        let permit = tokio::time::timeout(ACQUIRE_TIMEOUT, self.permits.clone().acquire_owned());
        let permit =
            permit.await.map_err(|_| Error::PoolTimedOut)?.map_err(|_| Error::PoolClosed)?;
        let pool = self.clone();
        let job = tokio::task::spawn_blocking(move || -> rusqlite::Result<T> {
            let _permit = permit;
            let taken = pool.take()?;
            let found = read(&taken.connection)?;
            pool.idle().push(taken);
            Ok(found)
        });
        let found = job.await.map_err(|_| Error::WorkerCrashed)?;
        found.map_err(|error| Error::Io(io::Error::other(error)))
    }

    /// A connection to the file that is at the path now. SQLite would keep reading a deleted file.
    fn take(&self) -> rusqlite::Result<IdleConnection> {
        let file = FileId::at(&self.path);
        let mut idle = self.idle();
        idle.retain(|it| it.file == file);
        let reused = idle.pop();
        drop(idle);
        match reused {
            Some(reused) => Ok(reused),
            None => Ok(IdleConnection { file, connection: query::connect(&self.path)? }),
        }
    }

    fn idle(&self) -> MutexGuard<'_, Vec<IdleConnection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadBackend for SqliteBackend {
    const GATE_WAIT_MAX: Duration = ACQUIRE_TIMEOUT;
    const FILTER_STRATEGY: FilterStrategy = FilterStrategy::Spans;

    async fn query(&self, query: Sql) -> QueryResult {
        self.read(move |connection| query::run(connection, &query)).await
    }

    async fn query_each(&self, queries: Vec<Sql>) -> QueryResults {
        self.read(move |connection| queries.iter().map(|it| query::run(connection, it)).collect())
            .await
    }

    async fn through(&self) -> Result<i64> {
        self.read(|connection| {
            connection.prepare_cached(queries::THROUGH)?.query_row([], |row| row.get(0))
        })
        .await
    }

    fn describe_error(&self, error: &Error) -> String {
        if let Error::Io(cause) = error { cause.to_string() } else { error.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use dtask_core::api::TaskFilter;
    use dtask_core::id::{RunNumber, Token};
    use dtask_core::spec::AttemptOutcome;
    use dtask_core::state::view::TaskStatus;
    use dtask_core::time::Timestamp;
    use sqlx::sqlite::SqliteConnection;
    use sqlx::{AssertSqlSafe, Row as _};

    use super::*;
    use crate::overviews::{bad_runs, latest_runs};
    use crate::queries::{execution_page, latest_execution, search_by_prefix, task_page};
    use crate::read::{BadRunQuery, ExecutionQuery, RunPosition, SearchPosition, TaskQuery};

    /// Returns SQLite's query plan, one step per line.
    async fn plan(db: &mut SqliteConnection, query: Sql) -> String {
        let explain = format!("EXPLAIN QUERY PLAN {}", query.text);
        let steps = sqlx::query(AssertSqlSafe(explain)).fetch_all(db).await.expect("explains");
        let lines: Vec<String> = steps.iter().map(|step| step.get("detail")).collect();
        lines.join("\n")
    }

    async fn empty() -> SqliteConnection {
        let mut db = <SqliteConnection as sqlx::Connection>::connect("sqlite::memory:")
            .await
            .expect("in memory");
        crate::migrations::SQLITE.run_direct(None, &mut db, false).await.expect("migrates");
        db
    }

    #[tokio::test]
    async fn list_queries_skip_large_columns() {
        let mut db = empty().await;
        for (table, large) in [("tasks", "payload"), ("execution_logs", "output")] {
            let columns = format!("SELECT name FROM pragma_table_info('{table}') ORDER BY cid");
            let columns: Vec<String> =
                sqlx::query_scalar(AssertSqlSafe(columns)).fetch_all(&mut db).await.expect("reads");
            let place = |name| columns.iter().position(|column| column == name);
            assert!(place(large) > place("finished_at"), "{table}: {columns:?}");
        }
        for page in [
            task_page(&TaskQuery::default(), FilterStrategy::Spans),
            execution_page(&ExecutionQuery::default(), FilterStrategy::Spans),
        ] {
            for large in ["payload", "output", "log_tail"] {
                assert!(!page.text.contains(large), "{}", page.text);
            }
        }
    }

    const CREATION: &str =
        "SEARCH tasks USING INDEX tasks_by_creation (created_at>? AND created_at<?)";
    const TOKENS: &str = "SEARCH execution_logs USING INTEGER PRIMARY KEY (rowid>? AND rowid<?)";

    #[tokio::test]
    async fn each_task_filter_uses_an_index() {
        let mut db = empty().await;
        let text = || Some(Box::from("x"));
        let one = vec![TaskStatus::Failed];
        let two = vec![TaskStatus::Failed, TaskStatus::Ready];
        let kind = TaskFilter { kind: text(), ..Default::default() };
        let queue = TaskFilter { queue: text(), ..Default::default() };
        let until = Some(Timestamp::default());
        let filters = [
            (TaskFilter::default(), "tasks_by_creation"),
            (kind.clone(), CREATION),
            (queue.clone(), CREATION),
            (TaskFilter { created_before: until, ..queue }, CREATION),
            (TaskFilter { queue: text(), ..kind.clone() }, CREATION),
            (TaskFilter { name: text(), ..Default::default() }, "tasks_by_name"),
            (TaskFilter { owner: text(), ..Default::default() }, "tasks_by_owner"),
            (TaskFilter { tags: vec![("x".into(), "y".into())], ..Default::default() }, CREATION),
            (TaskFilter { statuses: one.clone(), ..Default::default() }, "tasks_by_status"),
            (TaskFilter { statuses: one, ..kind }, "tasks_by_status"),
            (TaskFilter { statuses: two, ..Default::default() }, "tasks_by_status"),
            (
                TaskFilter { created_after: Some(Timestamp::MAX), ..Default::default() },
                "tasks_by_creation",
            ),
        ];
        for (filter, index) in filters {
            for newest_first in [false, true] {
                let after = Some((Timestamp::default(), "x".into()));
                let query = TaskQuery { filter: filter.clone(), newest_first, after, limit: 51 };
                let plan = plan(&mut db, task_page(&query, FilterStrategy::Spans)).await;
                assert!(plan.contains(index), "{index} is not used:\n{plan}");
                assert!(!plan.contains("SCAN tasks"), "{plan}");
                let spans = "SEARCH spans USING PRIMARY KEY (list=? AND word=? AND span";
                assert_eq!(plan.contains(spans), index == CREATION, "{plan}");
                let sorted = plan.contains("FOR ORDER BY");
                assert!(
                    !sorted || filter.name.is_some() || filter.statuses.len() > 1,
                    "rows come in order:\n{plan}"
                );
            }
        }
    }

    #[tokio::test]
    async fn prefix_search_uses_indexes() {
        let mut db = empty().await;
        let after =
            SearchPosition { text: "x7".into(), created_at: Timestamp::default(), id: "x7".into() };
        for after in [None, Some(&after)] {
            let plan =
                plan(&mut db, search_by_prefix("x", after, 51, SqliteBackend::FILTER_STRATEGY))
                    .await;
            for index in
                ["sqlite_autoindex_tasks_1 (id>? AND id<?)", "tasks_by_name (name>? AND name<?)"]
            {
                assert!(plan.contains(index), "{index} is not used:\n{plan}");
            }
            assert!(!plan.contains("SCAN tasks"), "{plan}");
        }
    }

    #[tokio::test]
    async fn lookups_by_id_use_indexes() {
        use crate::lookups::{latest_attempts, small_tasks};
        let (mut db, strategy) = (empty().await, FilterStrategy::Spans);
        for query in [latest_attempts(&[], strategy), small_tasks(&[], 0, strategy)] {
            let plan = plan(&mut db, query).await;
            let slow = ["SCAN tasks", "SCAN execution_logs", "TEMP B-TREE"];
            assert!(!slow.iter().any(|step| plan.contains(step)), "{plan}");
        }
    }

    #[tokio::test]
    async fn run_lists_need_no_sort() {
        let mut db = empty().await;
        let occasion = RunPosition {
            scheduled_for: Timestamp::default(),
            task_id: "x".into(),
            incarnation: 1,
            run: RunNumber(1),
        };
        for (statuses, after) in [
            (vec![TaskStatus::Failed], None),
            (vec![TaskStatus::Failed], Some(occasion)),
            (vec![TaskStatus::Failed, TaskStatus::Skipped], None),
        ] {
            let one = statuses.len() == 1;
            let (from, to) = (Some(Timestamp::default()), Some(Timestamp::MAX));
            let query = BadRunQuery { statuses, from, to, after, limit: 51 };
            let plan = plan(&mut db, bad_runs(&query)).await;
            let index = "SEARCH runs USING INDEX runs_by_status (status=? AND scheduled_for>?";
            assert!(plan.contains(index), "{plan}");
            assert!(!one || !plan.contains("TEMP B-TREE"), "rows come in order:\n{plan}");
        }
        let plan = plan(&mut db, latest_runs(&["x".into(), "y".into()], 20)).await;
        let key = "SEARCH runs USING PRIMARY KEY (task_id=?)";
        assert_eq!(plan.matches(key).count(), 2, "{plan}");
        assert!(!plan.contains("TEMP B-TREE"), "{plan}");
    }

    #[tokio::test]
    async fn each_execution_filter_uses_an_index() {
        let mut db = empty().await;
        let base = ExecutionQuery { limit: 51, ..Default::default() };
        let text = || Some(Box::from("x"));
        let outcomes = vec![Some(AttemptOutcome::Failed)];
        let worker = ExecutionQuery { worker: text(), ..base.clone() };
        let queries = [
            (ExecutionQuery { task_id: text(), ..base.clone() }, "logs_by_task"),
            (ExecutionQuery { outcomes: outcomes.clone(), ..base.clone() }, "logs_by_status"),
            (ExecutionQuery { outcomes, ..worker.clone() }, "logs_by_status"),
            (worker.clone(), TOKENS),
            (ExecutionQuery { queue: text(), ..base.clone() }, TOKENS),
            (ExecutionQuery { queue: text(), after: Some(Token(5)), ..worker }, TOKENS),
            (
                ExecutionQuery { task_id: text(), run: Some(RunNumber(1)), ..base.clone() },
                "logs_by_task",
            ),
            (ExecutionQuery { after: Some(Token(5)), ..base }, "PRIMARY KEY"),
        ];
        let latest = plan(&mut db, latest_execution("x", None)).await;
        let index = "SEARCH execution_logs USING INDEX execution_logs_by_task (task_id=?)";
        assert!(latest.starts_with(index), "from the index's end: {latest}");
        assert!(!latest.contains("TEMP B-TREE"), "{latest}");
        for (query, index) in queries {
            let plan = plan(&mut db, execution_page(&query, FilterStrategy::Spans)).await;
            assert!(plan.contains(index), "{index} is not used:\n{plan}");
            assert!(!plan.contains("SCAN"), "{plan}");
            assert!(!plan.contains("TEMP B-TREE"), "rows come in order:\n{plan}");
        }
    }
}
