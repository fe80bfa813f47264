//! Reads of history by any node, on threads of their own, from either database.

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::state::outbox::{AttemptRow, RunRow};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use super::rows::Columns;
use super::spans::Words;
use super::sql::Sql;
use super::{claim, losses, overviews, queries, rows};
use crate::door;
use crate::ports::{
    ActQuery, ActedRow, BadRunQuery, Changes, ExecutionQuery, Found, HistoryAway, HistoryRead,
    HourQuery, HourRow, Loss, LossQuery, Rows, RunQuery, TaskQuery,
};

/// Between two looks at the cursor.
const COVERS_POLL: Duration = Duration::from_millis(10);
/// The pause grows up to this, so that waiting readers do not load a database that is behind.
const COVERS_POLL_MAX: Duration = Duration::from_millis(100);

/// How long a question waits for others of its token: while the database is away each of them takes seconds.
const TURN_MAX: Duration = Duration::from_secs(3);

/// The rows that a question found.
pub(super) type Answer = sqlx::Result<Vec<Box<dyn Columns + Send>>>;

/// What a database must do for a reader.
pub trait Source: fmt::Debug + Clone + Send + Sync + 'static {
    /// How it finds the rows with a word.
    const WORDS: Words;

    /// Answers a question.
    fn ask(&self, question: Sql) -> impl Future<Output = Answer> + Send;

    /// Where the writer stands.
    fn through(&self) -> impl Future<Output = sqlx::Result<i64>> + Send;

    /// An error as people may see it.
    fn say(&self, error: &sqlx::Error) -> String;
}

/// Reads one database.
#[derive(Debug)]
pub struct Reader<S> {
    source: S,
    /// Sleeps and connections live here, whichever runtime asks. Ended without waiting, since a
    /// runtime may not be dropped inside another.
    runtime: Option<Runtime>,
    /// The table `dtask_rejected` is known to exist.
    has_rejected: AtomicBool,
}

impl<S: Source> Reader<S> {
    /// A reader of what `source` opens on the reader's own runtime.
    ///
    /// # Errors
    /// The operating system refuses a thread.
    pub(super) fn of(source: impl FnOnce() -> S) -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("history-read")
            .enable_all()
            .build()?;
        let source = {
            let _inside = runtime.enter();
            source()
        };
        Ok(Self { source, runtime: Some(runtime), has_rejected: AtomicBool::new(false) })
    }

    /// Runs a read on the reader's own threads.
    fn on_own_threads(&self, read: BoxFuture<'static, ()>) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(read);
        }
    }

    /// Not generic, so that the way to a database is compiled once and not for each question.
    fn ask(&self, question: Sql, is_wanted: Weak<()>, hear: Box<dyn FnOnce(Answer) + Send>) {
        let source = self.source.clone();
        let tab = door::tab();
        self.on_own_threads(Box::pin(async move {
            let turn = OptionFuture::from(tab.as_ref().map(|tab| tab.share.turn_at_history()));
            match tokio::time::timeout(TURN_MAX, turn).await {
                Ok(_turn) if is_wanted.strong_count() > 0 => hear(source.ask(question).await),
                Ok(_) => {}
                Err(_) => hear(Err(sqlx::Error::PoolTimedOut)),
            }
        }));
    }

    /// Asks and decodes the rows.
    pub(super) fn all<T: Send + 'static>(
        &self,
        question: Sql,
        decode: impl Fn(&dyn Columns) -> sqlx::Result<T> + Send + 'static,
    ) -> Rows<'static, Vec<T>> {
        let source = self.source.clone();
        let (tell, told) = oneshot::channel();
        let wanted = Arc::new(());
        self.ask(
            question,
            Arc::downgrade(&wanted),
            Box::new(move |answer| {
                let rows = answer.and_then(|rows| rows.iter().map(|row| decode(&**row)).collect());
                let _gone = tell.send(rows.map_err(|error| HistoryAway(source.say(&error))));
            }),
        );
        Box::pin(async move {
            let _until_its_caller_leaves = wanted;
            told.await.map_err(|_| HistoryAway("the history reader has stopped".into()))?
        })
    }

    /// Whether `dtask_rejected` exists. It does not until a leader has migrated the database.
    async fn has_rejected(&self) -> Result<bool, HistoryAway> {
        if !self.has_rejected.load(Ordering::Relaxed)
            && self.first(losses::has_table(S::WORDS), |_| Ok(())).await?.is_some()
        {
            self.has_rejected.store(true, Ordering::Relaxed);
        }
        Ok(self.has_rejected.load(Ordering::Relaxed))
    }

    fn first<T: Send + 'static>(
        &self,
        question: Sql,
        decode: impl Fn(&dyn Columns) -> sqlx::Result<T> + Send + 'static,
    ) -> Rows<'static, Option<T>> {
        let all = self.all(question, decode);
        Box::pin(async move { Ok(all.await?.into_iter().next()) })
    }
}

impl<S> Drop for Reader<S> {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl<S: Source> HistoryRead for Reader<S> {
    fn covers(&self, number: u64, within: Duration) -> BoxFuture<'_, bool> {
        let source = self.source.clone();
        let (tell, covered) = oneshot::channel();
        self.on_own_threads(Box::pin(async move {
            let wait = tokio::time::timeout(within, async {
                let mut pause = COVERS_POLL;
                loop {
                    // A database that is not there yet may come within the time.
                    let through = source.through().await;
                    if through.is_ok_and(|through| through.unsigned_abs() >= number) {
                        return;
                    }
                    tokio::time::sleep(pause).await;
                    pause = (pause + pause / 10).min(COVERS_POLL_MAX);
                }
            });
            let _gone = tell.send(wait.await.is_ok());
        }));
        Box::pin(async move { covered.await.unwrap_or(false) })
    }

    fn claim(&self) -> Rows<'_, Option<(ClusterId, u64)>> {
        let claim = |row: &dyn Columns| {
            let cluster = row.text("cluster_id")?.and_then(claim::read_cluster);
            Ok(cluster.zip(row.number("epoch")?.map(i64::unsigned_abs)))
        };
        let claim = self.first(queries::claim(), claim);
        Box::pin(async move { Ok(claim.await?.flatten()) })
    }

    fn task<'a>(&'a self, id: &'a str) -> Rows<'a, Option<TaskView>> {
        self.first(queries::task(id), rows::task)
    }

    fn is_before_gap<'a>(&'a self, id: &'a str) -> Rows<'a, bool> {
        Box::pin(async move {
            let gap = queries::gap_behind(id, self.has_rejected().await?);
            Ok(self.first(gap, |row| row.number("first")).await?.is_some())
        })
    }

    fn losses(&self, query: LossQuery) -> Rows<'_, Vec<Loss>> {
        Box::pin(async move {
            if !self.has_rejected().await? {
                return Ok(Vec::new());
            }
            self.all(losses::losses(&query), rows::loss).await
        })
    }

    fn tasks(&self, query: TaskQuery) -> Rows<'_, Vec<TaskView>> {
        self.all(queries::task_page(&query, S::WORDS), rows::task_brief)
    }

    fn found<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<Found>,
        limit: u32,
    ) -> Rows<'a, Vec<(Box<str>, TaskView)>> {
        self.all(queries::found(prefix, after.as_ref(), limit, S::WORDS), rows::found)
    }

    fn runs(&self, query: RunQuery) -> Rows<'_, Vec<RunRow>> {
        self.all(queries::runs(query), rows::run)
    }

    fn run<'a>(
        &'a self,
        task_id: &'a str,
        incarnation: u64,
        run: RunNumber,
    ) -> Rows<'a, Option<RunRow>> {
        self.first(queries::run(task_id, incarnation, run), rows::run_with_payload)
    }

    fn latest_runs(&self, task_ids: Vec<Box<str>>, latest: u32) -> Rows<'_, Vec<RunRow>> {
        self.all(overviews::latest_runs(&task_ids, latest), rows::run)
    }

    fn bad_runs(&self, query: BadRunQuery) -> Rows<'_, Vec<RunRow>> {
        self.all(overviews::bad_runs(&query), rows::run)
    }

    fn kinds(&self, task_ids: Vec<Box<str>>) -> Rows<'_, Vec<(Box<str>, Box<str>)>> {
        self.all(overviews::kinds(&task_ids), rows::kind)
    }

    fn acts(&self, query: ActQuery) -> Rows<'_, Vec<ActedRow>> {
        self.all(overviews::acts(&query), rows::acted)
    }

    fn hours(&self, query: HourQuery) -> Rows<'_, Vec<HourRow>> {
        self.all(overviews::hours(&query), move |row| rows::hour(row, &query))
    }

    fn executions(&self, query: ExecutionQuery) -> Rows<'_, Vec<AttemptRow>> {
        self.all(queries::execution_page(&query, S::WORDS), rows::attempt_brief)
    }

    fn opened(&self, from: Token) -> Rows<'_, Option<(Token, Timestamp)>> {
        self.first(queries::opened(from), rows::opened)
    }

    fn latest_execution<'a>(
        &'a self,
        task_id: &'a str,
        run: Option<RunNumber>,
    ) -> Rows<'a, Option<AttemptRow>> {
        self.first(queries::latest_execution(task_id, run), rows::attempt)
    }

    fn execution(&self, token: Token) -> Rows<'_, Option<AttemptRow>> {
        self.first(queries::execution(token), rows::attempt)
    }

    fn changes(&self, after: u64) -> Rows<'_, Option<Changes>> {
        self.first(queries::changes(after), rows::changes)
    }
}
