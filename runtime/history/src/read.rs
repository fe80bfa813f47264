//! The trait through which a node reads the history database, with its query and row types.

mod stats;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{StoredId, TaskFilter};
use dtask_core::id::{ClusterId, RunNumber, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::outbox::{self, AttemptRow, JournalRow, RunRow, WaitRow};
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_core::state::{AuditAction, Retention, ScheduleFields};
use dtask_core::time::Timestamp;
use futures_util::future::BoxFuture;

pub use self::stats::{MINUTES_KEPT, StatsQuery, StatsRow, WaitCount, wait_bin};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the history database: {0}")]
pub struct HistoryUnavailable(pub String);

pub type QueryFuture<'a, T> = BoxFuture<'a, Result<T, HistoryUnavailable>>;

/// Selects a page of the table `tasks`, ordered by creation time and id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskQuery {
    /// Statuses are compared with the stored status. Deleted tasks never match.
    pub filter: TaskFilter,
    pub newest_first: bool,
    /// The creation time and id of the previous page's last row.
    pub after: Option<(Timestamp, Box<str>)>,
    pub limit: u32,
}

/// The position of a result in a prefix search over task ids and names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SearchPosition {
    /// The id or name that matched.
    pub text: Box<str>,
    pub created_at: Timestamp,
    pub id: Box<str>,
}

/// Selects a page of one task's runs, ordered by incarnation and run number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunQuery {
    pub task_id: Box<str>,
    pub newest_first: bool,
    /// The incarnation and number of the previous page's last run.
    pub after: Option<(u64, RunNumber)>,
    /// Only runs that were due at or after this time.
    pub from: Option<Timestamp>,
    /// Only runs that were due before this time.
    pub to: Option<Timestamp>,
    pub limit: u32,
}

/// Selects a page of the unsuccessful runs of all tasks, latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BadRunQuery {
    /// Any of failed, cancelled and skipped.
    pub statuses: Vec<TaskStatus>,
    /// Only runs that were due at or after this time.
    pub from: Option<Timestamp>,
    /// Only runs that were due before this time.
    pub to: Option<Timestamp>,
    /// The previous page's last run.
    pub after: Option<RunPosition>,
    pub limit: u32,
}

/// The position of a run in the list of all tasks' runs, which is ordered by due time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunPosition {
    pub scheduled_for: Timestamp,
    pub task_id: Box<str>,
    pub incarnation: u64,
    pub run: RunNumber,
}

/// The largest payload that [`HistoryRead::small_tasks`] returns, so that a page has at most 16 MB.
pub const SMALL_PAYLOAD_BYTES: usize = 16 << 10;

/// Selects a page of the table `execution_logs`, ordered by fencing token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecutionQuery {
    /// `None` selects the executions of all tasks.
    pub task_id: Option<Box<str>>,
    /// The outcomes to include, where `None` means still running. An empty list includes all.
    pub outcomes: Vec<Option<AttemptOutcome>>,
    pub worker: Option<Box<str>>,
    pub queue: Option<Box<str>>,
    /// The current type of the task. No index has it, so limit the query with `after` and `before`.
    pub kind: Option<Box<str>>,
    pub run: Option<RunNumber>,
    pub newest_first: bool,
    pub after: Option<Token>,
    pub before: Option<Token>,
    pub limit: u32,
}

/// The columns of a task that lists of its runs and attempts show.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskSummary {
    pub id: Box<str>,
    pub incarnation: u64,
    /// The display name, which defaults to the id.
    pub name: Box<str>,
    pub kind: Box<str>,
    pub queue: Box<str>,
}

impl From<&TaskView> for TaskSummary {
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

/// Selects a page of the audit log, latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Only entries at or after this time.
    pub from: Option<Timestamp>,
    /// Only entries before this time.
    pub to: Option<Timestamp>,
    pub actor: Option<Box<str>>,
    /// The task, queue or access token that was changed.
    pub target: Option<Box<str>>,
    pub action: Option<Box<str>>,
    /// The time and change number of the previous page's last entry.
    pub after: Option<(Timestamp, u64)>,
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditRow {
    pub at: Timestamp,
    pub change: u64,
    pub actor: Box<str>,
    pub action: Box<str>,
    /// The task, queue or access token that was changed.
    pub target: Box<str>,
    /// A description for people.
    pub detail: Box<str>,
    /// The schedule before an update or a delete.
    pub before: Option<Box<ScheduleFields>>,
    /// The schedule after an update.
    pub after: Option<Box<ScheduleFields>>,
    /// The selection and the number of tasks of the bulk action that this is, or is a part of.
    pub bulk: Option<(Box<str>, u64)>,
}

/// Selects a page of the changes to one run's journal, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalQuery {
    pub task_id: Box<str>,
    pub incarnation: u64,
    pub run: RunNumber,
    /// The change number of the previous page's last row, or 0.
    pub after: u64,
    pub limit: u32,
    /// Read values and errors. The page then ends once they total [`JOURNAL_PAGE_BYTES`].
    pub with_values: bool,
}

/// Selects one child or compensation of a run, from the rows below the change number `before`.
#[derive(Clone, Debug)]
pub struct JournalChildQuery {
    pub task_id: Box<str>,
    pub incarnation: u64,
    pub run: RunNumber,
    /// Only the entry with this name and those below it count. If it is empty, all do.
    pub scope: Box<str>,
    pub before: u64,
    /// Selects the last one that was settled by this time, or else the newest pending one.
    pub settled_by: Option<Timestamp>,
}

pub const JOURNAL_PAGE_BYTES: usize = 1 << 20;

/// The last id of some tasks, and how many of them have expired in each status.
pub type ExpiredTasks = (String, Vec<(String, u64)>);

/// How long the rows of `dtask_waits` are kept, except those about leaders.
pub const WAITS_KEPT: Duration = Duration::from_secs(90 * 86_400);
/// The line of the leader rows in `dtask_waits`. No line of queued runs has this name.
pub const LEADER_LINE: &str = "";

/// The action of the audit entry that a restore writes. No command has it.
pub const RESTORE_ACT: &str = "restore";
/// How many attempts of a task [`HistoryRead::run_attempts`] examines.
pub const RUN_ATTEMPTS_SCAN: u32 = 2_000;

/// The time limit for counting a queue's tasks. It is below PostgreSQL's limit for any query.
pub const COUNT_TIME_MAX: Duration = Duration::from_secs(4);

/// Selects the first `limit` rows from `from` to `to` inclusive, the last row before them and the
/// first row after them. Rows are ordered by time and change number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeWindow {
    pub from: Timestamp,
    pub to: Timestamp,
    pub limit: u32,
}

/// The events of one history transaction, which covers the change numbers `first..=last`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeEvents {
    pub first: u64,
    pub last: u64,
    /// An encoded `WatchEventsResponse`, with an event for each task and run.
    pub events: Bytes,
}

/// Selects rows that the database rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RejectedQuery {
    /// Rows of `tasks`, of any task.
    Tasks,
    /// A task's own row, and the rows of its runs and executions.
    OfTask {
        id: Box<str>,
        /// If set, the rows of all other runs are left out.
        run: Option<RunNumber>,
    },
    Executions(Vec<Token>),
}

/// A row that the database rejected and that no later row has replaced. The database has no
/// version of it, or an outdated one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectedRow {
    pub task_id: Box<str>,
    pub incarnation: u64,
    pub kind: RowKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowKind {
    Task {
        /// The row would have marked the task as deleted.
        deleted: bool,
    },
    Run(RunNumber),
    Execution {
        run: RunNumber,
        token: Token,
    },
}

/// The id of a resent submit, for [`HistoryRead::stored_ids`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResentId {
    pub id: Box<str>,
    /// The size of the resent payload. At most 1 byte more is read of the stored one, so that a
    /// batch of small tasks cannot load gigabytes.
    pub payload_bytes: usize,
}

/// The rows of one task that [`HistoryRead::stored_task`] reads.
#[derive(Debug)]
pub struct HistoryTask {
    /// The cursor before the rows were read, if it is known. They include all changes up to it.
    pub through: Option<u64>,
    pub rejected: Vec<RejectedRow>,
    /// The newest incarnation, unless it was deleted.
    pub task: Option<TaskView>,
    /// The latest execution, if it was requested.
    pub execution: Option<AttemptRow>,
}

/// Waits for the turn of one query, and returns a guard to hold while the query runs.
pub type QueryGate = Arc<dyn Fn() -> BoxFuture<'static, Box<dyn Send>> + Send + Sync>;

/// Reads the history database, on any node. Both the API's runtime and the event loop's runtime
/// call it, so it works on its own threads.
pub trait HistoryRead: Send + Sync + 'static {
    /// A reader of the same database whose queries each pass `gate` first. `None` if this reader has
    /// no connections to ration.
    fn with_gate(&self, _gate: QueryGate) -> Option<Arc<dyn HistoryRead>> {
        None
    }
    /// Waits until the cursor covers change `number`. Returns false after `within` (P8.7).
    fn covers(&self, number: u64, within: Duration) -> BoxFuture<'_, bool>;
    /// Returns the cluster that owns the database, and the epoch that distinguishes its databases.
    fn claim(&self) -> QueryFuture<'_, Option<(ClusterId, u64)>>;
    /// The newest incarnation of a task, unless it was deleted.
    fn task<'a>(&'a self, id: &'a str) -> QueryFuture<'a, Option<TaskView>>;
    /// The newest incarnation of a task, if it was deleted and the database still has its data.
    fn deleted_task<'a>(&'a self, _id: &'a str) -> QueryFuture<'a, Option<TaskView>> {
        Box::pin(async { Ok(None) })
    }
    /// Whether the database records a gap after the task's row (P9.5). Call it after reading the
    /// row, so that a gap that was recorded in between counts.
    fn is_before_gap<'a>(&'a self, id: &'a str) -> QueryFuture<'a, bool>;
    /// Up to 1,000 rejected rows: those of `tasks` first, then the newest first.
    fn rejected_rows(&self, _query: RejectedQuery) -> QueryFuture<'_, Vec<RejectedRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Reads a task's rejected rows, the task and optionally its latest execution, in this order. A
    /// row that replaces a rejected one in between is then seen by the later read.
    fn stored_task<'a>(
        &'a self,
        id: &'a str,
        with_execution: bool,
    ) -> QueryFuture<'a, HistoryTask> {
        Box::pin(async move {
            let rejected =
                self.rejected_rows(RejectedQuery::OfTask { id: id.into(), run: None }).await?;
            let task = self.task(id).await?;
            let execution =
                if with_execution { self.latest_execution(id, None).await? } else { None };
            Ok(HistoryTask { through: None, rejected, task, execution })
        })
    }
    /// One result for each id, in order. Each result comes from one snapshot of the database.
    fn stored_ids(&self, ids: Vec<ResentId>) -> QueryFuture<'_, Vec<StoredId>>;
    /// The number of a queue's tasks in each status, from one snapshot of the database. The query is
    /// stopped if it takes much longer than [`COUNT_TIME_MAX`].
    fn status_counts(&self, _queue: &str) -> QueryFuture<'_, Vec<(TaskStatus, u64)>> {
        Box::pin(async { Err(HistoryUnavailable("it cannot count tasks".into())) })
    }
    /// Like [`Self::status_counts`], for the tasks that match a filter with at least one status.
    fn count_tasks(&self, _filter: TaskFilter) -> QueryFuture<'_, Vec<(TaskStatus, u64)>> {
        Box::pin(async { Err(HistoryUnavailable("it cannot count tasks".into())) })
    }
    /// Some of the tasks with these ids, in any order: those with a small payload whose rows are
    /// certain to include change `through`. Read the others singly.
    fn small_tasks(&self, _ids: Vec<Box<str>>, _through: u64) -> QueryFuture<'_, Vec<TaskView>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// The latest stored attempts of some of these tasks, without results and logs, in any order.
    fn latest_attempts(&self, _task_ids: Vec<Box<str>>) -> QueryFuture<'_, Vec<AttemptRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// A page of tasks, without payloads.
    fn tasks(&self, query: TaskQuery) -> QueryFuture<'_, Vec<TaskView>>;
    /// Searches for tasks whose id or name starts with `prefix`. Results have no payloads and are
    /// ordered by the matching text. A task appears twice if both match.
    fn search<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<SearchPosition>,
        limit: u32,
    ) -> QueryFuture<'a, Vec<(Box<str>, TaskView)>>;
    fn runs(&self, query: RunQuery) -> QueryFuture<'_, Vec<RunRow>>;
    /// One run, with its own payload.
    fn run<'a>(
        &'a self,
        task_id: &'a str,
        incarnation: u64,
        run: RunNumber,
    ) -> QueryFuture<'a, Option<RunRow>>;
    /// Up to `latest` of the newest runs of each task, in any order.
    fn latest_runs(&self, task_ids: Vec<Box<str>>, latest: u32) -> QueryFuture<'_, Vec<RunRow>>;
    fn bad_runs(&self, query: BadRunQuery) -> QueryFuture<'_, Vec<RunRow>>;
    /// The summaries of the newest tasks with these ids, including deleted ones.
    fn labels(&self, task_ids: Vec<Box<str>>) -> QueryFuture<'_, Vec<TaskSummary>>;
    /// The highest incarnation among the runs and attempts of all tasks that had this id.
    fn latest_incarnation(&self, _task_id: &str) -> QueryFuture<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }
    /// A page of the audit log. It is empty if the database keeps none.
    fn audit(&self, _query: AuditQuery) -> QueryFuture<'_, Vec<AuditRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// How many tasks the bulk action `id` has changed with the audited action `act`.
    fn bulk_count(&self, _id: u64, _act: &str) -> QueryFuture<'_, Option<u64>> {
        Box::pin(async { Ok(None) })
    }
    /// Counts what a cleanup would delete of the next tasks after the id `after`. Returns the last
    /// of their ids, and the tasks by status. The empty status stands for runs of unfinished tasks.
    fn count_expired(
        &self,
        _now: Timestamp,
        _retention: Retention,
        _after: String,
    ) -> QueryFuture<'_, Option<ExpiredTasks>> {
        Box::pin(async { Ok(None) })
    }
    /// Counts the audit entries that a retention would delete, if it covers the times before this.
    fn count_expired_audit(&self, _before: Timestamp) -> QueryFuture<'_, u64> {
        Box::pin(async { Ok(0) })
    }
    /// How many tasks are still to be erased, and how many of those need not wait until they finish.
    fn erasures(&self) -> QueryFuture<'_, (u64, u64)> {
        Box::pin(async { Ok((0, 0)) })
    }
    /// The audit entries of `target` with one of the `actions`, oldest first. Each action has its own
    /// entry before the window and after it.
    fn audit_around(
        &self,
        _target: &str,
        _actions: &[AuditAction],
        _window: TimeWindow,
    ) -> QueryFuture<'_, Vec<outbox::AuditRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// The time from which no audit entry has been deleted, if any entry has.
    fn audited_since(&self) -> QueryFuture<'_, Option<Timestamp>> {
        Box::pin(async { Ok(None) })
    }
    /// The wait rows of a line, or the leader rows for [`LEADER_LINE`], oldest first.
    fn waits(&self, _line: &str, _window: TimeWindow) -> QueryFuture<'_, Vec<WaitRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// A page of a run's journal. It is empty if the database has no such table yet.
    fn journal(&self, _query: JournalQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Like [`Self::journal`], but may leave out the entries of steps, loops, children and maps.
    fn journal_waits(&self, query: JournalQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        self.journal(query)
    }
    /// The row that settled the selected child, if any, and then the row that started it.
    fn journal_child(&self, _query: JournalChildQuery) -> QueryFuture<'_, Vec<JournalRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// The row that started the child or compensation `id` at `at`, if a limited search finds it.
    fn journal_creation(&self, _id: String, _at: Timestamp) -> QueryFuture<'_, Vec<JournalRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Whether the database has lost changes during the run of `query`, whose task was created at
    /// `created_at`. Call it after reading the rows.
    fn journal_has_gap(
        &self,
        _query: JournalQuery,
        _created_at: Timestamp,
    ) -> QueryFuture<'_, bool> {
        Box::pin(async { Ok(false) })
    }
    /// The last `limit` attempts of a run, oldest first and without their output. Only this read
    /// sets `ready_at`. It examines the task's last [`RUN_ATTEMPTS_SCAN`] attempts up to `latest`,
    /// the run's latest attempt, so earlier attempts of a run can be missing.
    fn run_attempts(
        &self,
        _task_id: &str,
        _incarnation: u64,
        _run: RunNumber,
        _latest: Option<Token>,
        _limit: u32,
    ) -> QueryFuture<'_, Vec<AttemptRow>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Up to `limit` ranges of change numbers that the database lacks, newest first. The rejected
    /// rows of single tasks are left out, because [`Self::rejected_rows`] reports those.
    fn gaps(&self, _limit: u32) -> QueryFuture<'_, Vec<RangeInclusive<u64>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    fn stats(&self, query: StatsQuery) -> QueryFuture<'_, Vec<StatsRow>>;
    /// The histogram of the waits that [`Self::stats`] sums up. Empty bins are left out.
    fn wait_counts(&self, _query: StatsQuery) -> QueryFuture<'_, Vec<WaitCount>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// A page of executions, without their results and output.
    fn executions(&self, query: ExecutionQuery) -> QueryFuture<'_, Vec<AttemptRow>>;
    /// The last execution of a page, or `None` if the page has fewer than `query.limit` rows.
    fn page_end(&self, query: ExecutionQuery) -> QueryFuture<'_, Option<Token>> {
        let last = (query.limit as usize).saturating_sub(1);
        let page = self.executions(query);
        Box::pin(async move { Ok(page.await?.get(last).map(|row| row.view.token)) })
    }
    /// The latest execution of a task, or of one of its runs.
    fn latest_execution<'a>(
        &'a self,
        task_id: &'a str,
        run: Option<RunNumber>,
    ) -> QueryFuture<'a, Option<AttemptRow>>;
    /// The first execution with at least this fencing token, and its dispatch time. Tokens increase
    /// with time, so a binary search finds a time without an index.
    fn opened(&self, from: Token) -> QueryFuture<'_, Option<(Token, Timestamp)>>;
    fn execution(&self, token: Token) -> QueryFuture<'_, Option<AttemptRow>>;
    /// The oldest retained transaction with changes after `after`, if the database keeps any.
    fn changes(&self, _after: u64) -> QueryFuture<'_, Option<ChangeEvents>> {
        Box::pin(async { Ok(None) })
    }
}
