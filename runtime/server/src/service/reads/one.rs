//! Reads a single task, execution or the cluster's status, and checks readiness.

use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::Request;
use dtask_core::id::{NodeId, Token};
use dtask_core::leader::HistoryPacing;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::{AttemptView, TaskView};
use dtask_history::read::{HistoryRead, RejectedQuery};
use dtask_proto::v1;
use tonic::Code;

use super::labels::TaskLabels;
use super::stored::rejected;
use crate::convert::{history_lag_message, views};
use crate::service::Api;
use crate::service::replies::{Applied, InMemory, LiveTask};

/// How long a read waits for the history database to catch up (P8.7).
pub(in crate::service) const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// How long a stale read waits for the cursor of a database that seems to be behind.
const STALE_CATCH_UP_MAX: Duration = Duration::from_millis(200);
/// How long a stale read waits for changes that a busy leader may be holding back (P9.6).
const STALE_DELAYED_MAX: Duration = Duration::from_secs(1);
/// How long to wait for the leader when it only adds details to a response.
pub(super) const DETAILS_MAX: Duration = Duration::from_secs(1);
/// How far this node may lag behind the leader and still be ready.
const READY_MAX: Duration = Duration::from_secs(5);

impl Api {
    pub(in crate::service) async fn task(
        &self,
        request: v1::GetTaskRequest,
    ) -> Result<v1::Task, ApiError> {
        let view = self.read_task(&request.id, request.stale).await?;
        let mut task = self.with_next_open(view, &mut Default::default()).await?;
        if task.status() == v1::TaskStatus::Ready && task.wait.is_none() && !request.stale {
            task.wait = self.wait_reason(request.id).await;
        }
        Ok(task)
    }

    pub(in crate::service) async fn task_status(
        &self,
        request: v1::GetTaskRequest,
    ) -> Result<v1::GetStatusResponse, ApiError> {
        let mut status = views::task_status(self.read_task(&request.id, request.stale).await?);
        if status.status() == v1::TaskStatus::Ready && status.wait.is_none() && !request.stale {
            status.wait = self.wait_reason(request.id).await;
        }
        Ok(status)
    }

    /// Reads a task from memory, or else from history (P8.7).
    pub(in crate::service) async fn read_task(
        &self,
        id: &str,
        stale: bool,
    ) -> Result<TaskView, ApiError> {
        match self.ask_local::<InMemory>(Request::Task { id: id.into(), stale }).await? {
            Some(view) => Ok(*view),
            None => self.stored(id).await,
        }
    }

    /// Fails if the task has no run with this number. Otherwise a client could wait forever, or
    /// mistake an empty result for a run that did nothing. Runs are numbered from 1 without gaps.
    pub(in crate::service) async fn check_run_exists(
        &self,
        id: &str,
        run: Option<u32>,
        stale: bool,
    ) -> Result<(), ApiError> {
        let Some(run) = run else { return Ok(()) };
        let task = self.read_task(id, stale).await?;
        if (1..=task.runs_count).contains(&run) { Ok(()) } else { Err(no_such_run(&task, run)) }
    }

    /// Logs a failed history query, and returns the error for the client.
    pub(in crate::service) fn history_failed(
        &self,
        away: &dtask_history::read::HistoryUnavailable,
    ) -> ApiError {
        tracing::warn!(node = self.status.id.0, error = %away, "history query failed");
        ApiError::history_unavailable()
    }

    /// Waits until this node has applied everything committed so far, and the database has stored
    /// it. Returns false if the database stays behind. A stale read waits for neither, unless the
    /// history backlog is already older than `CATCH_UP_MAX`, or large enough to have been held back.
    pub(in crate::service) async fn catch_up(
        &self,
        history: &dyn HistoryRead,
        stale: bool,
    ) -> Result<bool, ApiError> {
        if stale {
            let view = self.local_view().await?;
            let age = Duration::from_millis(view.history_age_ms);
            let keeps_up = age < CATCH_UP_MAX;
            let may_be_held = view.history_lag >= HistoryPacing::DEFAULT.busy_changes
                && age < HistoryPacing::DELAY_MAX + CATCH_UP_MAX;
            if keeps_up && !may_be_held {
                return Ok(true);
            }
            let within = if may_be_held { STALE_DELAYED_MAX } else { STALE_CATCH_UP_MAX };
            return Ok(self.await_history(history, view.changes, within).await);
        }
        let changes = self.read_barrier().await?;
        Ok(self.await_history(history, changes, CATCH_UP_MAX).await)
    }

    /// Waits until this node has applied all committed entries. Returns the latest change number.
    pub(in crate::service) async fn read_barrier(&self) -> Result<u64, ApiError> {
        Ok(self.ask_local::<Applied>(Request::Barrier).await?.changes)
    }

    pub(in crate::service) async fn execution(
        &self,
        request: v1::GetExecutionRequest,
    ) -> Result<v1::Execution, ApiError> {
        let row = self.attempt(Token(request.id), request.stale).await?;
        self.check_attempt_scope(&row).await?;
        let task_id = row.task_id.clone();
        let labels = match self.verified_history().await? {
            Some(history) => history.labels(vec![task_id.clone()]).await,
            None => Ok(Vec::new()),
        };
        let labels =
            TaskLabels::visible(&self.context, labels.map_err(|away| self.history_failed(&away))?);
        let mut execution = labels.execution(row);
        self.add_progress(&task_id, std::slice::from_mut(&mut execution), request.stale).await;
        Ok(execution)
    }

    /// An attempt's row, updated from memory if the attempt is live.
    pub(in crate::service) async fn attempt(
        &self,
        token: Token,
        stale: bool,
    ) -> Result<AttemptRow, ApiError> {
        let missing = || ApiError::not_found("execution", &token.to_string());
        let Some(history) = self.history().await? else {
            return Err(ApiError::no_history());
        };
        let mut level = self.catch_up(history, stale).await?;
        let read =
            async || history.execution(token).await.map_err(|away| self.history_failed(&away));
        let mut row = read().await?;
        if row.is_none() && stale && level {
            // The execution may be in memory, where it cannot be found without its task's id.
            let changes = self.local_view().await?.changes;
            level = self.await_history(history, changes, CATCH_UP_MAX).await;
            row = read().await?;
        }
        if let Some(running) = row.take_if(|row| row.view.outcome.is_none()) {
            if let Some(view) = self.live_attempt(&running.task_id, token).await {
                return Ok(AttemptRow { view, ..running });
            }
            // It left memory after its row was read, so its last row is stored by now.
            self.history().await?;
            row = read().await?;
        }
        if let Some(ended) = row.take_if(|row| row.view.outcome.is_some()) {
            return Ok(ended);
        }
        let losses = history.rejected_rows(RejectedQuery::Executions(vec![token])).await;
        if !losses.map_err(|away| self.history_failed(&away))?.is_empty() {
            return Err(rejected("this execution"));
        }
        row.ok_or_else(|| if level { missing() } else { ApiError::history_unavailable() })
    }

    /// An attempt from memory, including its output.
    async fn live_attempt(&self, task_id: &str, token: Token) -> Option<AttemptView> {
        let request =
            Request::Attempts { id: task_id.into(), with_output: Some(token), stale: true };
        let live = self.ask::<Option<LiveTask>>(request).await.ok()??;
        live.attempts.into_iter().find(|live| live.token == token)
    }

    /// An attempt with its result and log tail. `None` if neither memory nor history has it.
    pub(in crate::service) async fn full_attempt(
        &self,
        task_id: &str,
        token: Token,
    ) -> Result<Option<AttemptView>, ApiError> {
        if let Some(live) = self.live_attempt(task_id, token).await {
            return Ok(Some(live));
        }
        let Some(history) = self.verified_history().await? else { return Ok(None) };
        // The row of an attempt that has ended is final, even in a database that is behind.
        let row = history.execution(token).await.map_err(|away| self.history_failed(&away))?;
        if let Some(ended) = row.filter(|row| row.view.outcome.is_some()) {
            return Ok(Some(ended.view));
        }
        match self.attempt(token, true).await {
            Ok(row) => Ok(Some(row.view)),
            Err(error) if error.is(Reason::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The address, selected by `wanted`, for a client that came to the wrong port of this node.
    pub async fn other_port(&self, wanted: impl Fn(v1::Node) -> String) -> String {
        let id = self.status().id;
        let cluster = self.cluster().await.unwrap_or_default();
        let own = cluster.nodes.into_iter().find(|node| node.id == id.0);
        // The node serves no HTTP, or did not reply.
        let at = own.map(wanted).filter(|address| !address.is_empty());
        at.unwrap_or_else(|| "the node's other port".to_owned())
    }

    /// This node's view of the cluster, without waiting for the leader.
    pub async fn cluster(&self) -> Result<v1::Cluster, ApiError> {
        let view = self.local_view().await?;
        let has_no_backlog = self.history.is_none() && !view.lacks_history;
        let mut cluster = views::cluster(*view);
        cluster.troubles.extend(self.status().troubles().list());
        cluster.closed = self.status().authenticator().tls().is_some();
        cluster.caller_role = self.context.token().map(|it| it.grant.role.name().into());
        for node in &mut cluster.nodes {
            node.version = match node.id == cluster.node_id {
                true => cluster.version.clone(),
                false => self.status().peer_version(NodeId(node.id)).unwrap_or_default(),
            };
        }
        // P9.5: without a database, finished tasks that stay in memory are not a backlog.
        if has_no_backlog {
            cluster.history_age = 0;
        }
        Ok(cluster)
    }

    pub(in crate::service) async fn cluster_status(
        &self,
        _: v1::GetClusterRequest,
    ) -> Result<v1::Cluster, ApiError> {
        self.cluster().await
    }

    /// Succeeds if a leader is known and this node is less than 5 s behind it, and returns any
    /// warning. A history backlog makes the node unready only once it refuses new tasks (P9.5).
    pub async fn ready(&self) -> Result<Option<String>, ApiError> {
        let mut cluster = self.cluster().await?;
        // This check needs no credentials, and the real message names the database.
        if cluster.closed {
            cluster.history_trouble = "run `dtask cluster doctor` for the cause".to_owned();
        }
        if cluster.leader.is_none() {
            return Err(ApiError::no_leader());
        }
        let trouble = history_lag_message(&cluster);
        if cluster.history_full {
            let detail = trouble.unwrap_or_else(|| {
                "the history backlog is full, so new tasks are being rejected".to_owned()
            });
            return Err(ApiError::new(Code::Unavailable, Reason::HistoryUnavailable, detail));
        }
        self.follow_leader().await.map(|()| trouble)
    }

    /// Succeeds if this node is a voter and is less than 5 s behind a leader. The history database
    /// is not checked, because its outage affects every node and does not endanger the quorum.
    pub async fn voting(&self) -> Result<(), ApiError> {
        if self.status().leader().is_none() {
            return Err(ApiError::no_leader());
        }
        self.follow_leader().await?;
        // Read after catching up, so that the role is not one from an old part of the log.
        let cluster = self.cluster().await?;
        let own = cluster.nodes.iter().find(|node| node.id == cluster.node_id);
        if own.is_some_and(|node| node.role() != v1::Role::Learner) {
            return Ok(());
        }
        let detail = "this node does not vote yet; `dtask cluster status` shows the voting seats";
        Err(ApiError::new(Code::Unavailable, Reason::Unavailable, detail))
    }

    /// Waits until this node has applied everything that a quorum has committed.
    async fn follow_leader(&self) -> Result<(), ApiError> {
        match tokio::time::timeout(READY_MAX, self.read_barrier()).await {
            Ok(reply) => reply.map(drop),
            Err(_) => {
                let detail =
                    format!("this node is more than {} s behind the leader", READY_MAX.as_secs());
                Err(ApiError::new(Code::Unavailable, Reason::Lagging, detail))
            }
        }
    }
}

pub(in crate::service) fn no_such_run(task: &TaskView, run: u32) -> ApiError {
    let latest = match task.runs_count {
        0 => "it has not run yet".to_owned(),
        runs => format!("its latest run is {runs}"),
    };
    let detail = format!("task {} has no run {run}: {latest}", task.id);
    ApiError::new(Code::NotFound, Reason::NotFound, detail)
}

/// Turns `NOT_FOUND` into `None`.
pub(in crate::service) fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>, ApiError> {
    match result {
        Err(error) if error.is(Reason::NotFound) => Ok(None),
        other => other.map(Some),
    }
}
