//! Tests of reads that race with a task leaving memory: its stored row is still unfinished when it
//! is read, and the task is gone when memory is asked.

mod bulk;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dtask_core::api::ClusterView;
use dtask_core::api::StoredId;
use dtask_core::id;
use dtask_core::id::{ClusterId, NodeId};
use dtask_core::spec::{AttemptOutcome, Profile, TaskMetadata};
use dtask_core::state::outbox::{AttemptRow, RunRow};
use dtask_core::state::view::{AttemptView, TaskStatus, TaskView};
use dtask_core::time::Timestamp;
use dtask_history::read::{
    BadRunQuery, ExecutionQuery, HistoryUnavailable, QueryFuture, ResentId, RunQuery,
    SearchPosition, StatsQuery, StatsRow, TaskQuery,
};
use dtask_proto::v1;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::*;
use crate::host::inbox::{HostMessage, Inbox, ReplySender, inbox};

pub(super) fn task(status: TaskStatus) -> TaskView {
    let at = Timestamp::from_micros(1_000_000);
    TaskView {
        id: "a".into(),
        serial: 7,
        name: "a".into(),
        profile: Profile {
            kind: "mail".into(),
            queue: "default".into(),
            retry: dtask_core::spec::RetryPolicy {
                max_retries: 0,
                backoff: dtask_core::spec::Backoff::Fixed,
                backoff_base_ms: 1,
                backoff_max_ms: 1,
                no_retry_exit: Vec::new(),
            },
            run_timeout_ms: 1_000,
            key: "".into(),
            debounce: None,
            about: TaskMetadata::default(),
            conditions: None,
        }
        .into(),
        payload: bytes::Bytes::new(),
        priority: 5,
        recurrence: None,
        at: None,
        status,
        wait: None,
        last_run: None,
        runs_count: 1,
        last_success_at: None,
        last_failure_at: None,
        consecutive_failures: 0,
        streak_start: None,
        progress: Default::default(),
        edited_at: None,
        revision: 1,
        created_at: at,
        updated_at: at,
        next_run_at: None,
        finished_at: None,
        paused: None,
        backfill: None,
        trace: dtask_core::spec::TraceContext::default(),
    }
}

fn attempt(outcome: Option<AttemptOutcome>) -> AttemptRow {
    let run = id::RunNumber(1);
    let view = AttemptView {
        token: id::Token(3),
        run,
        attempt: 1,
        worker: "w".into(),
        outcome,
        output: bytes::Bytes::new(),
        error: "".into(),
        tail: bytes::Bytes::new(),
        exit_code: None,
        scheduled_for: Timestamp::from_micros(1),
        ready_at: None,
        opened_at: Timestamp::from_micros(1),
        started_at: None,
        finished_at: None,
        progress: None,
        retry_delay_ms: None,
        backoff: None,
        error_class: Default::default(),
        stop_requested: false,
    };
    AttemptRow {
        number: 1,
        task_id: "a".into(),
        incarnation: 7,
        queue: "default".into(),
        run,
        view,
    }
}

/// A fake history database that stores the task's final state right after the first read.
#[derive(Default)]
struct RacingHistory {
    read: AtomicBool,
    fails_later: bool,
    /// The cluster that owns it, if not [`OURS`].
    other: Option<ClusterId>,
    /// It has the epoch before the current one.
    earlier: bool,
    /// The task's final status. `None` means succeeded.
    end: Option<TaskStatus>,
    /// It reports a history gap after the task's row.
    gap: bool,
    /// The leader holds back this many recent changes, and they never arrive.
    held: u64,
    /// How much longer a new cluster needs to create the database.
    creation: std::sync::Mutex<Duration>,
}

const OURS: ClusterId = ClusterId(9);
const EPOCH: u64 = 7;

impl RacingHistory {
    fn read_once<T: Send + 'static>(&self, before: T, after: T) -> QueryFuture<'_, T> {
        let read = self.read.swap(true, Ordering::Relaxed);
        let answer = match (read, self.fails_later) {
            (false, _) => Ok(before),
            (true, false) => Ok(after),
            (true, true) => Err(HistoryUnavailable("unplugged".into())),
        };
        Box::pin(async { answer })
    }
}

impl HistoryRead for RacingHistory {
    fn covers(&self, change: u64, within: Duration) -> BoxFuture<'_, bool> {
        let mut creation = self.creation.lock().expect("no test panics with it");
        *creation = creation.saturating_sub(within);
        let stored = cluster_view().changes.saturating_sub(self.held);
        Box::pin(async move { self.held == 0 || change <= stored })
    }

    fn claim(&self) -> QueryFuture<'_, Option<(ClusterId, u64)>> {
        let exists = self.creation.lock().expect("no test panics with it").is_zero();
        let claim = (self.other.unwrap_or(OURS), EPOCH - u64::from(self.earlier));
        Box::pin(async move { Ok(exists.then_some(claim)) })
    }

    fn task<'a>(&'a self, _: &'a str) -> QueryFuture<'a, Option<TaskView>> {
        let end = self.end.unwrap_or(TaskStatus::Succeeded);
        self.read_once(Some(task(TaskStatus::Running)), Some(task(end)))
    }

    fn stored_ids(&self, _: Vec<ResentId>) -> QueryFuture<'_, Vec<StoredId>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn is_before_gap<'a>(&'a self, _: &'a str) -> QueryFuture<'a, bool> {
        self.read_once(self.gap, self.gap)
    }

    fn tasks(&self, _: TaskQuery) -> QueryFuture<'_, Vec<TaskView>> {
        self.read_once(vec![task(TaskStatus::Running)], vec![task(TaskStatus::Succeeded)])
    }

    fn search<'a>(
        &'a self,
        _: &'a str,
        _: Option<SearchPosition>,
        _: u32,
    ) -> QueryFuture<'a, Vec<(Box<str>, TaskView)>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn runs(&self, _: RunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn run<'a>(
        &'a self,
        _: &'a str,
        _: u64,
        _: dtask_core::id::RunNumber,
    ) -> QueryFuture<'a, Option<RunRow>> {
        self.read_once(None, None)
    }

    fn latest_runs(&self, _: Vec<Box<str>>, _: u32) -> QueryFuture<'_, Vec<RunRow>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn bad_runs(&self, _: BadRunQuery) -> QueryFuture<'_, Vec<RunRow>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn labels(&self, _: Vec<Box<str>>) -> QueryFuture<'_, Vec<dtask_history::read::TaskSummary>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn stats(&self, _: StatsQuery) -> QueryFuture<'_, Vec<StatsRow>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn executions(&self, _: ExecutionQuery) -> QueryFuture<'_, Vec<AttemptRow>> {
        self.read_once(Vec::new(), Vec::new())
    }

    fn latest_execution<'a>(
        &'a self,
        _: &'a str,
        _: Option<id::RunNumber>,
    ) -> QueryFuture<'a, Option<AttemptRow>> {
        self.read_once(None, None)
    }

    fn opened(&self, _: id::Token) -> QueryFuture<'_, Option<(id::Token, Timestamp)>> {
        self.read_once(None, None)
    }

    fn execution(&self, _: id::Token) -> QueryFuture<'_, Option<AttemptRow>> {
        self.read_once(Some(attempt(None)), Some(attempt(Some(AttemptOutcome::Succeeded))))
    }
}

fn cluster_view() -> ClusterView {
    ClusterView {
        jitter_key: Default::default(),
        now: Timestamp::from_micros(1),
        level: 1,
        paused: None,
        unknown_time_zones: 0,
        slow_sync_ms: None,
        cluster: Some(OURS),
        node: NodeId(1),
        leader: Some(NodeId(1)),
        term: 1,
        commit_index: 9,
        applied_index: 9,
        digest: 0,
        history_epoch: EPOCH,
        lacks_history: false,
        history_lag: 0,
        history_age_ms: 0,
        history_trouble: "".into(),
        history_full: false,
        outbox_bytes_max: 1 << 30,
        changes: 9,
        full_namespaces: Vec::new(),
        live_tasks: 0,
        live_tasks_max: 1,
        dedup_ids_max: 1,
        forgets_ids_early: false,
        active_schedules: 0,
        attempts_opened: 0,
        attempts_running: 0,
        members: Default::default(),
        nodes: Vec::new(),
        at: Timestamp::from_micros(1),
    }
}

/// A fake node that has no tasks in memory, and remembers the `deleted` ids.
async fn empty_node(mut inbox: Inbox, deleted: &[&str], view: ClusterView) {
    while let Some(arrival) = inbox.arrivals.recv().await {
        let HostMessage::Request { request, reply_to: ReplySender::Once(answer), .. } = arrival
        else {
            continue;
        };
        let reply = match request {
            Request::Barrier => Reply::Applied { index: 9, changes: 9 },
            Request::Cluster => Reply::Cluster(Box::new(view.clone())),
            Request::Tasks { .. } => {
                let deleted = deleted.iter().map(|id| Box::from(*id)).collect();
                Reply::Tasks { tasks: Vec::new(), deleted, next: None }
            }
            _ => Reply::NotLive { stored: 9, ended: 9 },
        };
        // The caller may have gone.
        let _gone = answer.send(reply);
    }
}

fn api(history: RacingHistory) -> Api {
    api_with_deleted(history, &[])
}

fn api_with_deleted(history: RacingHistory, deleted: &'static [&'static str]) -> Api {
    let (node, inbox) = inbox();
    let exists = history.creation.lock().expect("no test panics with it").is_zero();
    let history_epoch = if exists { EPOCH } else { 0 };
    let view = ClusterView { history_lag: history.held, history_epoch, ..cluster_view() };
    tokio::spawn(empty_node(inbox, deleted, view));
    let status = Arc::new(NodeStatus::new(NodeId(1)));
    Arc::new(Service::new(node, status, Some(Arc::new(history)))).anonymous()
}

#[tokio::test]
async fn read_waits_for_a_busy_machine_to_create_the_database() {
    let history = RacingHistory { creation: Duration::from_secs(5).into(), ..Default::default() };
    assert!(api(history).history().await.is_ok_and(|it| it.is_some()));
}

#[tokio::test]
async fn list_shows_the_final_status_of_a_task_that_left_memory() {
    let page = api(RacingHistory::default()).tasks(v1::ListTasksRequest::default()).await;
    let page = page.expect("a page");
    let shown: Vec<_> = page.tasks.iter().map(v1::Task::status).collect();
    assert_eq!((shown, page.partial), (vec![v1::TaskStatus::Succeeded], false));
}

#[tokio::test]
async fn list_omits_a_deleted_task_that_history_still_has() {
    let ended = || RacingHistory { read: true.into(), ..RacingHistory::default() };
    let page = api(ended()).tasks(v1::ListTasksRequest::default()).await.expect("a page");
    assert_eq!(page.tasks.len(), 1);
    let calls = api_with_deleted(ended(), &["a"]);
    let page = calls.tasks(v1::ListTasksRequest::default()).await.expect("a page");
    assert_eq!(page.tasks, []);
}

#[tokio::test]
async fn list_of_running_tasks_omits_one_that_just_finished() {
    let request =
        v1::ListTasksRequest { status: vec![v1::TaskStatus::Running.into()], ..Default::default() };
    let page = api(RacingHistory::default()).tasks(request).await.expect("a page");
    assert_eq!(page.tasks, []);
}

#[tokio::test]
async fn list_is_partial_if_the_database_fails_midway() {
    let history = RacingHistory { fails_later: true, ..RacingHistory::default() };
    let page =
        api(history).tasks(v1::ListTasksRequest::default()).await.expect("live tasks are listed");
    assert_eq!((page.tasks, page.partial), (vec![], true));
}

/// The backlog's age is only a lower bound, so a young backlog does not prove that a list is current.
#[tokio::test]
async fn stale_list_is_partial_if_held_changes_do_not_arrive() {
    let busy = dtask_core::leader::HistoryPacing::DEFAULT.busy_changes;
    for (held, partial) in [(0, false), (busy - 1, false), (busy, true)] {
        let request = v1::ListTasksRequest { stale: true, ..Default::default() };
        let page = api(RacingHistory { held, ..RacingHistory::default() }).tasks(request).await;
        assert_eq!(page.expect("a page").partial, partial, "{held} changes are held");
    }
}

#[tokio::test]
async fn execution_that_left_memory_shows_its_outcome() {
    let request = v1::GetExecutionRequest { id: 3, ..Default::default() };
    let shown = api(RacingHistory::default()).execution(request).await.expect("it is known");
    assert_eq!(shown.status(), v1::ExecutionStatus::Succeeded);
}

#[tokio::test]
async fn rows_of_another_cluster_are_not_shown_as_ours() {
    let calls = api(RacingHistory { other: Some(ClusterId(0xbeef)), ..RacingHistory::default() });
    let request = || v1::GetTaskRequest { id: "a".into(), ..Default::default() };
    let error = calls.task(request()).await.expect_err("it is not our task");
    assert_eq!(error.0.reason, "HISTORY_UNAVAILABLE");
    assert!(error.0.detail.contains("different cluster (000000000000beef)"), "{}", error.0.detail);
    let request = v1::GetExecutionRequest { id: 3, ..Default::default() };
    let error = calls.execution(request).await.expect_err("nor our execution");
    assert_eq!(error.0.reason, "HISTORY_UNAVAILABLE");
    let page = calls.tasks(v1::ListTasksRequest::default()).await.expect("live tasks are listed");
    assert_eq!((page.tasks, page.partial), (vec![], true));
}

#[tokio::test]
async fn database_of_an_earlier_epoch_does_not_report_not_found() {
    let calls = api(RacingHistory { earlier: true, ..RacingHistory::default() });
    let request = v1::GetTaskRequest { id: "a".into(), ..Default::default() };
    let error = calls.task(request).await.expect_err("the outcome is unknown");
    assert_eq!(error.0.reason, "HISTORY_UNAVAILABLE");
    assert!(error.0.detail.contains("--history"), "{}", error.0.detail);
}

#[test]
fn attempt_without_a_start_report_shows_its_open_time() {
    let started = |outcome| crate::convert::views::execution("a", attempt(outcome).view).started_at;
    assert_eq!((started(None), started(Some(AttemptOutcome::Lost))), (Some(1), Some(1)));
    assert_eq!(started(Some(AttemptOutcome::Failed)), None);
}

/// The task's final change was dropped during a history outage, so its row stays `running`.
#[tokio::test]
async fn wait_fails_if_the_outcome_is_lost_in_a_history_gap() {
    let lost = || RacingHistory {
        read: true.into(),
        end: Some(TaskStatus::Running),
        gap: true,
        ..RacingHistory::default()
    };
    let wait = v1::WaitTaskRequest { id: "a".into(), ..Default::default() };
    let error = api(lost()).wait_task(wait).await.expect_err("the outcome is unknown");
    assert_eq!(error.0.reason, "HISTORY_GAP");
    let (row, before_gap) = api(lost()).finished_row("a", 9).await.expect("the leader checks it");
    assert_eq!((row.status, before_gap), (TaskStatus::Running, true));
}

async fn cancel(end: TaskStatus) -> Result<v1::Task, ApiError> {
    let history = RacingHistory { read: true.into(), end: Some(end), ..RacingHistory::default() };
    let request = v1::CancelTaskRequest { id: "a".to_owned(), ..Default::default() };
    api(history).call::<op::CancelTask>(request).await
}

#[tokio::test]
async fn repeated_cancel_succeeds_after_the_task_left_memory() {
    let task = cancel(TaskStatus::Cancelled).await.expect("it was cancelled");
    assert_eq!((task.id.as_str(), task.status()), ("a", v1::TaskStatus::Cancelled));
}

#[tokio::test]
async fn cancel_of_a_finished_task_reports_its_status() {
    let error = cancel(TaskStatus::Succeeded).await.expect_err("it has ended");
    assert_eq!(error.0.reason, "TERMINAL");
    assert!(error.0.detail.contains("succeeded"), "{}", error.0.detail);
}

/// This happens if the cluster was restored or recreated since the reader's last event.
#[tokio::test]
async fn event_cursor_from_the_future_gets_a_missed_event() {
    let calls = api(RacingHistory::default());
    for (seen, told) in [(9, None), (10, Some((9, true)))] {
        let request = v1::WatchEventsRequest { after: Some(seen), ..Default::default() };
        let mut reader = calls.watch_events(request).await.expect("there is a place");
        let first = reader.next().now_or_never().map(|news| news.events[0].clone());
        assert_eq!(first.map(|event| (event.cursor, event.missed)), told, "behind {seen}");
    }
}
