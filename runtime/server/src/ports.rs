//! What a node's host asks of the outside besides the network: a disk and a history database.
//!
//! They are traits so that the host also runs on a simulated disk and without a database. The
//! answers to effects come back as inputs through the node's inbox, but for the durable number,
//! which has a way of its own that nothing can delay.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::ask::TaskFilter;
use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::log::Persist;
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::{AttemptRow, HistoryBatch, RunRow};
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_core::time::Timestamp;
use futures_util::future::BoxFuture;

use crate::edge::quota::Share;

/// A node's log and snapshot files. Calls return at once. Records are written in their order and
/// snapshot files in theirs, apart from each other: a record that names a file comes only after
/// `Input::SnapshotSaved` (P4.3). A failure ends the process (P4.4).
pub trait Disk: Send + 'static {
    /// Makes a record durable, then raises the durable number to `persist.n` (P3.1).
    fn persist(&mut self, persist: Persist);
    /// Appends to the temporary snapshot file, then answers `Input::SnapshotWritten`.
    fn snapshot_write(&mut self, index: u64, data: Bytes);
    /// Syncs the temporary file and puts it in place, then answers `Input::SnapshotSaved`.
    fn snapshot_finish(&mut self, index: u64);
    /// Throws the temporary file away.
    fn snapshot_abort(&mut self, index: u64);
    /// Reads a snapshot file that is in place; `None` when it is not (any more).
    fn snapshot_read(&self, index: u64) -> Option<Box<dyn SnapshotRead>>;
    /// The data directory, if this disk is a real file system.
    fn directory(&self) -> Option<&std::path::Path> {
        None
    }
}

/// An open snapshot file.
pub trait SnapshotRead: Send + 'static {
    /// The next piece of at most `max` bytes; empty at the end.
    fn next(&mut self, max: usize) -> std::io::Result<Bytes>;
}

/// The writer of the history database. Calls return at once; answers are `Input::HistoryReady`,
/// `HistoryStored` and `HistoryFailed`.
pub trait History: Send + 'static {
    /// Opens the database and claims its cursor row; tries until it succeeds or is closed.
    fn open(&mut self, cluster: ClusterId);
    /// Stores a batch and moves the cursor in one transaction.
    fn store(&mut self, batch: Box<HistoryBatch>);
    /// Lets go of the database.
    fn close(&mut self);
    /// Sets the callback for problems that do not stop the writer.
    fn report_to(&mut self, _report: Report) {}
}

/// Shows a problem to the operator. It is called every few seconds while the problem lasts.
pub type Report = Box<dyn Fn(&str) + Send + Sync>;

impl<H: History + ?Sized> History for Box<H> {
    fn open(&mut self, cluster: ClusterId) {
        (**self).open(cluster);
    }

    fn store(&mut self, batch: Box<HistoryBatch>) {
        (**self).store(batch);
    }

    fn close(&mut self) {
        (**self).close();
    }

    fn report_to(&mut self, report: Report) {
        (**self).report_to(report);
    }
}

/// The history database cannot be read at the moment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the history database: {0}")]
pub struct HistoryAway(pub String);

/// What a read of history answers.
pub type Rows<'a, T> = BoxFuture<'a, Result<T, HistoryAway>>;

/// A page of `tasks`, by creation time and id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskQuery {
    /// Which. Statuses are compared with the row's; deleted tasks are never listed.
    pub filter: TaskFilter,
    /// Newest first, or oldest first.
    pub newest_first: bool,
    /// The last row of the page before: (created at, id).
    pub after: Option<(Timestamp, Box<str>)>,
    /// At most this many.
    pub limit: u32,
}

/// A task found by the beginning of a word: its id or its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found {
    /// The word.
    pub word: Box<str>,
    /// When the task was accepted.
    pub created_at: Timestamp,
    /// Its id.
    pub id: Box<str>,
}

/// A page of `runs`, by incarnation and run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunQuery {
    /// Whose.
    pub task_id: Box<str>,
    /// Newest first, or oldest first.
    pub newest_first: bool,
    /// The last row of the page before.
    pub after: Option<(u64, RunNumber)>,
    /// Only runs that were due at or after this time.
    pub from: Option<Timestamp>,
    /// Only runs that were due before this time.
    pub to: Option<Timestamp>,
    /// At most this many.
    pub limit: u32,
}

/// A page of the runs of all tasks that ended badly, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BadRunQuery {
    /// Any of failed, cancelled and skipped.
    pub statuses: Vec<TaskStatus>,
    /// Due at this moment or later.
    pub from: Option<Timestamp>,
    /// Due before.
    pub to: Option<Timestamp>,
    /// The last row of the page before.
    pub after: Option<Occasion>,
    /// At most this many.
    pub limit: u32,
}

/// A run among those of all tasks: when it was due, and which it is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Occasion {
    /// When it was due.
    pub scheduled_for: Timestamp,
    /// Whose it is.
    pub task_id: Box<str>,
    /// The task's serial.
    pub incarnation: u64,
    /// Its number.
    pub run: RunNumber,
}

/// How long statistics by minute are kept.
pub const MINUTES_KEPT: Duration = Duration::from_secs(48 * 3_600);

/// Selects the statistics of a time range, by hour or by minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HourQuery {
    /// Return a row for each minute instead of each hour.
    pub by_minute: bool,
    /// Only this queue, or the queues of this namespace.
    pub queue: Option<Box<str>>,
    /// The beginning of the first hour or minute.
    pub from: Timestamp,
    /// Before this moment.
    pub to: Timestamp,
    /// Apart by status.
    pub by_status: bool,
    /// Apart by queue.
    pub by_queue: bool,
    /// At most this many.
    pub limit: u32,
}

/// The statistics of one hour or minute.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HourRow {
    /// The beginning of the hour or minute.
    pub at: Timestamp,
    /// Unless all statuses are taken together: that of an execution, or `skipped`.
    pub status: Option<Box<str>>,
    /// Unless all queues are taken together.
    pub queue: Option<Box<str>>,
    /// How many.
    pub count: u64,
    /// How long their first attempts waited, in milliseconds, all together.
    pub wait_ms: u64,
    /// How long they ran, all together.
    pub run_ms: u64,
    /// How long the longest ran.
    pub run_max_ms: u64,
    /// First attempts whose wait is in `first_wait_ms`. Earlier releases do not count them.
    pub first_attempts: u64,
    /// The total wait of those attempts.
    pub first_wait_ms: u64,
}

/// A page of `execution_logs`, by token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecutionQuery {
    /// Whose; `None` means of all tasks.
    pub task_id: Option<Box<str>>,
    /// Any of these outcomes, `None` among them means running; empty means all.
    pub outcomes: Vec<Option<AttemptOutcome>>,
    /// The worker's name.
    pub worker: Option<Box<str>>,
    /// The task's queue.
    pub queue: Option<Box<str>>,
    /// The current type of the task. No index has it, so limit the query with `after` and `before`.
    pub kind: Option<Box<str>>,
    /// Only of this run.
    pub run: Option<RunNumber>,
    /// Newest first, or oldest first.
    pub newest_first: bool,
    /// Only later ones than this.
    pub after: Option<Token>,
    /// Only earlier ones than this.
    pub before: Option<Token>,
    /// At most this many.
    pub limit: u32,
}

/// The columns of a task that lists of its runs and attempts show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskLabel {
    /// The task's id.
    pub id: Box<str>,
    /// The task's incarnation.
    pub incarnation: u64,
    /// The display name, which defaults to the id.
    pub name: Box<str>,
    /// The type.
    pub kind: Box<str>,
    /// The queue.
    pub queue: Box<str>,
}

impl From<&TaskView> for TaskLabel {
    fn from(task: &TaskView) -> Self {
        Self {
            id: task.id.clone(),
            incarnation: task.serial,
            name: task.name.clone(),
            kind: task.profile.kind.clone(),
            queue: task.profile.queue.clone(),
        }
    }
}

/// A page of what callers did, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActQuery {
    /// At this moment or later.
    pub from: Option<Timestamp>,
    /// Before.
    pub to: Option<Timestamp>,
    /// By whom.
    pub actor: Option<Box<str>>,
    /// To which task, queue or token.
    pub target: Option<Box<str>>,
    /// Only this action.
    pub act: Option<Box<str>>,
    /// The last row of the page before: when, and its change number.
    pub after: Option<(Timestamp, u64)>,
    /// At most this many.
    pub limit: u32,
}

/// A row of what callers did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActedRow {
    /// When.
    pub at: Timestamp,
    /// Its change number.
    pub change: u64,
    /// Who.
    pub actor: Box<str>,
    /// What, in a word.
    pub act: Box<str>,
    /// To which task, queue or token.
    pub target: Box<str>,
    /// More of it, for people.
    pub detail: Box<str>,
}

/// What changed in one transaction of the writer: changes `first..=last`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The first change's number.
    pub first: u64,
    /// The last one's.
    pub last: u64,
    /// An encoded `WatchEventsResponse`: an event for each task and run.
    pub events: Bytes,
}

/// Selects rejected rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossQuery {
    /// Rows of `tasks`, of any task.
    Tasks,
    /// A task's own row, and the rows of its runs and executions.
    OfTask {
        /// The task's id.
        id: Box<str>,
        /// Leaves out the rows of all other runs.
        run: Option<RunNumber>,
    },
    /// The rows of these executions.
    Executions(Vec<Token>),
}

/// A row that the database rejected and that no later row has replaced. The database has no
/// version of it, or an outdated one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The task that the row belongs to.
    pub task_id: Box<str>,
    /// The task's incarnation.
    pub incarnation: u64,
    /// What the row describes.
    pub lost: Lost,
}

/// What a rejected row describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The task itself.
    Task {
        /// The row would have marked the task as deleted.
        deleted: bool,
    },
    /// One run.
    Run(RunNumber),
    /// One execution.
    Execution {
        /// The run that it belongs to.
        run: RunNumber,
        /// The execution's id.
        token: Token,
    },
}

/// What the history database has of one task.
#[derive(Debug)]
pub struct StoredTask {
    /// The task's rejected rows.
    pub losses: Vec<Loss>,
    /// The newest incarnation, unless it was deleted.
    pub task: Option<TaskView>,
    /// The latest execution, if it was requested.
    pub execution: Option<AttemptRow>,
}

/// The reader of the history database; any node reads. Called from the second runtime and from
/// the node's own, so it does its work on threads of its own.
pub trait HistoryRead: Send + Sync + 'static {
    /// A reader of the same database whose concurrent queries count against an access token's
    /// quota. `None` if this reader has no connections to ration.
    fn with_quota(&self, _quota: &Arc<Share>) -> Option<Arc<dyn HistoryRead>> {
        None
    }
    /// Waits until the cursor covers change `number`; false when `within` passes first (P8.7).
    fn covers(&self, number: u64, within: Duration) -> BoxFuture<'_, bool>;
    /// Whose database it is, and its epoch: which of theirs.
    fn claim(&self) -> Rows<'_, Option<(ClusterId, u64)>>;
    /// The newest incarnation of a task that was not deleted.
    fn task<'a>(&'a self, id: &'a str) -> Rows<'a, Option<TaskView>>;
    /// Tells whether the database names a gap behind the row of that task (P9.5). Asked after the
    /// row was read: a gap that was named meanwhile counts.
    fn is_before_gap<'a>(&'a self, id: &'a str) -> Rows<'a, bool>;
    /// Up to 1,000 rejected rows: those of `tasks` first, then the newest first.
    fn losses(&self, _query: LossQuery) -> Rows<'_, Vec<Loss>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Reads a task's rejected rows, the task and optionally its latest execution, in this order. A
    /// row that replaces a rejected one in between is then seen by the later read.
    fn stored_task<'a>(&'a self, id: &'a str, with_execution: bool) -> Rows<'a, StoredTask> {
        Box::pin(async move {
            let losses = self.losses(LossQuery::OfTask { id: id.into(), run: None }).await?;
            let task = self.task(id).await?;
            let execution =
                if with_execution { self.latest_execution(id, None).await? } else { None };
            Ok(StoredTask { losses, task, execution })
        })
    }
    /// A page of tasks, without payloads.
    fn tasks(&self, query: TaskQuery) -> Rows<'_, Vec<TaskView>>;
    /// A page of tasks whose id or name begins with `prefix`, by that word, without payloads. One
    /// whose id and name both do comes twice.
    fn found<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<Found>,
        limit: u32,
    ) -> Rows<'a, Vec<(Box<str>, TaskView)>>;
    /// A page of runs.
    fn runs(&self, query: RunQuery) -> Rows<'_, Vec<RunRow>>;
    /// One run, with its own payload.
    fn run<'a>(
        &'a self,
        task_id: &'a str,
        incarnation: u64,
        run: RunNumber,
    ) -> Rows<'a, Option<RunRow>>;
    /// The latest runs of each of these tasks, up to `latest` of each, in no order.
    fn latest_runs(&self, task_ids: Vec<Box<str>>, latest: u32) -> Rows<'_, Vec<RunRow>>;
    /// A page of runs that ended badly.
    fn bad_runs(&self, query: BadRunQuery) -> Rows<'_, Vec<RunRow>>;
    /// The labels of the newest tasks with these ids, including deleted ones.
    fn labels(&self, task_ids: Vec<Box<str>>) -> Rows<'_, Vec<TaskLabel>>;
    /// A page of what callers did. A database that keeps none has none.
    fn acts(&self, _query: ActQuery) -> Rows<'_, Vec<ActedRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Statistics by hour or by minute.
    fn hours(&self, query: HourQuery) -> Rows<'_, Vec<HourRow>>;
    /// A page of executions, without what they gave and printed.
    fn executions(&self, query: ExecutionQuery) -> Rows<'_, Vec<AttemptRow>>;
    /// The last execution of a page, or `None` if the page has fewer than `query.limit` rows.
    fn page_end(&self, query: ExecutionQuery) -> Rows<'_, Option<Token>> {
        let last = (query.limit as usize).saturating_sub(1);
        let page = self.executions(query);
        Box::pin(async move { Ok(page.await?.get(last).map(|row| row.view.token)) })
    }
    /// The latest execution of a task, or of one of its runs.
    fn latest_execution<'a>(
        &'a self,
        task_id: &'a str,
        run: Option<RunNumber>,
    ) -> Rows<'a, Option<AttemptRow>>;
    /// The first execution from this token on, and when it was opened: tokens rise with time, so a
    /// moment is found by halving, without an index of its own.
    fn opened(&self, from: Token) -> Rows<'_, Option<(Token, Timestamp)>>;
    /// One execution.
    fn execution(&self, token: Token) -> Rows<'_, Option<AttemptRow>>;
    /// The oldest transaction that is known and has changes behind `after`. A database that keeps none
    /// has none.
    fn changes(&self, _after: u64) -> Rows<'_, Option<Changes>> {
        Box::pin(async { Ok(None) })
    }
}
