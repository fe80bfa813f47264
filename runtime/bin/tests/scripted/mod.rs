//! A mock scheduler node that replies from a script and records the requests it receives.

mod cron_compare;
mod unique;

use std::collections::VecDeque;
use std::net::TcpListener;
use std::pin::Pin;
use std::sync::{Arc, Mutex};

use dtask_client::api::ApiError;
use dtask_proto::v1::task_service_server::{TaskService, TaskServiceServer};
use dtask_proto::v1::{self, ExecutionStatus, TaskStatus};
use futures_util::{Stream, stream};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

/// The replies that a [`MockNode`] gives, and the requests that it has received.
#[derive(Default)]
pub(crate) struct MockScript {
    /// Errors for the first submits. Later submits are accepted.
    pub(crate) submit_errors: VecDeque<Status>,
    /// The reply to an accepted submit.
    pub(crate) accepted: v1::SubmitTaskResponse,
    /// The id in that reply, if it is not the submitted one.
    pub(crate) holder: Option<&'static str>,
    pub(crate) submitted: Vec<v1::TaskSpec>,
    pub(crate) was_attached: bool,
    /// The chunks of each successive log stream.
    pub(crate) logs: VecDeque<Vec<Result<v1::LogChunk, Status>>>,
    /// The execution id and offset of each log request.
    pub(crate) log_requests: Vec<(Option<u64>, u64)>,
    /// The task's last attempt, or `None` while the task is unfinished.
    pub(crate) last_attempt: Option<v1::Execution>,
    /// The attempts before the last one.
    pub(crate) earlier_attempts: Vec<v1::Execution>,
    /// The runs that the history database returns.
    pub(crate) runs: Vec<v1::Run>,
    /// The complete task, for tests that need more than its status.
    pub(crate) task: Option<v1::Task>,
    /// The task's wait reason.
    pub(crate) wait: Option<v1::Wait>,
    pub(crate) triggered: Vec<String>,
    pub(crate) cancelled: Vec<v1::CancelTaskRequest>,
    pub(crate) updated: Vec<v1::UpdateTaskRequest>,
    /// Errors for the first deletes. Later deletes fail with "not found".
    pub(crate) delete_errors: VecDeque<Status>,
    /// The reply to each successive bulk request.
    pub(crate) bulk_replies: VecDeque<v1::ActOnTasksResponse>,
    pub(crate) bulk_requests: Vec<v1::ActOnTasksRequest>,
    /// Further tasks that `list_tasks` returns.
    pub(crate) schedules: Vec<v1::Task>,
    /// The ids that `list_tasks` returns.
    pub(crate) listed: Vec<&'static str>,
}

#[derive(Clone)]
pub(crate) struct MockNode(Arc<Mutex<MockScript>>);

impl MockNode {
    /// Serves the script on a free port until the test process exits. Also returns the address.
    pub(crate) fn start(script: MockScript) -> (Self, String) {
        let node = Self(Arc::new(Mutex::new(script)));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("it is bound").to_string();
        let service = TaskServiceServer::new(node.clone());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a socket");
                let incoming = TcpListenerStream::new(listener);
                let server = tonic::transport::Server::builder().add_service(service);
                server.serve_with_incoming(incoming).await.expect("it serves");
            });
        });
        (node, address)
    }

    pub(crate) fn script(&self) -> std::sync::MutexGuard<'_, MockScript> {
        self.0.lock().expect("no test panicked")
    }

    fn output(&self, execution: Option<u64>, offset: u64) -> ReplyStream<v1::LogChunk> {
        let mut script = self.script();
        script.log_requests.push((execution, offset));
        match script.logs.pop_front() {
            Some(pieces) => Box::pin(stream::iter(pieces)),
            // Without output, a following reader waits forever.
            None => Box::pin(stream::pending()),
        }
    }

    fn task(&self, id: &str) -> Result<v1::Task, Status> {
        if id == "nobody" {
            return Err(ApiError::not_found("task", id).into_status());
        }
        let script = self.script();
        if let Some(task) = &script.task {
            return Ok(task.clone());
        }
        let status = match script.last_attempt.as_ref().map(v1::Execution::status) {
            None => TaskStatus::Ready,
            Some(ExecutionStatus::Succeeded) => TaskStatus::Succeeded,
            Some(ExecutionStatus::Cancelled) => TaskStatus::Cancelled,
            Some(_) => TaskStatus::Failed,
        };
        Ok(v1::Task {
            id: id.to_owned(),
            status: status.into(),
            wait: script.wait.clone(),
            ..v1::Task::default()
        })
    }
}

type Reply<T> = Result<Response<T>, Status>;
type ReplyStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl TaskService for MockNode {
    type SubmitStreamStream = ReplyStream<v1::SubmitTasksResponse>;
    type SubmitWithResultsStream = ReplyStream<v1::SubmitWithResultsResponse>;
    type StreamLogsStream = ReplyStream<v1::LogChunk>;
    type AttachLogsStream = ReplyStream<v1::LogChunk>;

    async fn submit_task(
        &self,
        request: Request<v1::SubmitTaskRequest>,
    ) -> Reply<v1::SubmitTaskResponse> {
        let spec = request.into_inner().task.unwrap_or_default();
        let mut script = self.script();
        let id = script.holder.unwrap_or(&spec.id).to_owned();
        script.submitted.push(*spec);
        match script.submit_errors.pop_front() {
            Some(status) => Err(status),
            None => Ok(Response::new(v1::SubmitTaskResponse { id, ..script.accepted.clone() })),
        }
    }

    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> Reply<v1::Task> {
        self.task(&request.into_inner().id).map(Response::new)
    }

    async fn get_graph(&self, _: Request<v1::GetGraphRequest>) -> Reply<v1::Graph> {
        Err(Status::unimplemented("no script has steps"))
    }

    async fn send_event(&self, _: Request<v1::SendEventRequest>) -> Reply<v1::SendEventResponse> {
        Err(unimplemented_status())
    }

    async fn list_journal(
        &self,
        _: Request<v1::ListJournalRequest>,
    ) -> Reply<v1::ListJournalResponse> {
        Err(unimplemented_status())
    }

    async fn explain_task(
        &self,
        _: Request<v1::ExplainTaskRequest>,
    ) -> Reply<v1::ExplainTaskResponse> {
        Err(unimplemented_status())
    }

    async fn get_status(
        &self,
        request: Request<v1::GetTaskRequest>,
    ) -> Reply<v1::GetStatusResponse> {
        let v1::Task { id, status, wait, .. } = self.task(&request.into_inner().id)?;
        Ok(Response::new(v1::GetStatusResponse { id, status, wait, ..Default::default() }))
    }

    async fn get_deleted_task(&self, _: Request<v1::GetTaskRequest>) -> Reply<v1::Task> {
        Err(Status::unimplemented(""))
    }

    async fn wait_task(
        &self,
        request: Request<v1::WaitTaskRequest>,
    ) -> Reply<v1::WaitTaskResponse> {
        let task = self.task(&request.into_inner().id)?;
        let done = self.script().last_attempt.is_some();
        Ok(Response::new(v1::WaitTaskResponse { done, task: Some(task), ..Default::default() }))
    }

    async fn trigger_task(&self, request: Request<v1::TriggerTaskRequest>) -> Reply<v1::Task> {
        let request = request.into_inner();
        let task = self.task(&request.id)?;
        let mut script = self.script();
        script.triggered.push(request.request_id);
        if script.triggered.len() == 1 {
            return Err(ApiError::outcome_unknown().into_status());
        }
        Ok(Response::new(task))
    }

    async fn retry_task(&self, request: Request<v1::RetryTaskRequest>) -> Reply<v1::Task> {
        let request = request.into_inner();
        let task = self.task(&request.id)?;
        self.script().triggered.push(format!("{:?} {}", request.run, request.request_id));
        Ok(Response::new(task))
    }

    async fn list_executions(
        &self,
        request: Request<v1::ListExecutionsRequest>,
    ) -> Reply<v1::ListExecutionsResponse> {
        let script = self.script();
        let mut executions: Vec<_> =
            script.earlier_attempts.iter().chain(&script.last_attempt).cloned().collect();
        if request.get_ref().order_by == "id desc" {
            executions.reverse();
        }
        Ok(Response::new(v1::ListExecutionsResponse { executions, ..Default::default() }))
    }

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> Reply<Self::StreamLogsStream> {
        let request = request.into_inner();
        Ok(Response::new(self.output(request.execution_id, request.offset)))
    }

    type WatchEventsStream = ReplyStream<v1::WatchEventsResponse>;

    async fn watch_events(
        &self,
        _: Request<v1::WatchEventsRequest>,
    ) -> Reply<Self::WatchEventsStream> {
        Err(unimplemented_status())
    }

    async fn attach_logs(
        &self,
        request: Request<Streaming<v1::AttachLogsRequest>>,
    ) -> Reply<Self::AttachLogsStream> {
        self.script().was_attached = true;
        let first = request.into_inner().message().await?.unwrap_or_default();
        Ok(Response::new(self.output(first.execution_id, first.offset)))
    }

    async fn submit_tasks(
        &self,
        _: Request<v1::SubmitTasksRequest>,
    ) -> Reply<v1::SubmitTasksResponse> {
        Err(unimplemented_status())
    }

    async fn submit_stream(
        &self,
        _: Request<Streaming<v1::SubmitTasksRequest>>,
    ) -> Reply<Self::SubmitStreamStream> {
        Err(unimplemented_status())
    }

    async fn submit_with_results(
        &self,
        _: Request<Streaming<v1::SubmitWithResultsRequest>>,
    ) -> Reply<Self::SubmitWithResultsStream> {
        Err(unimplemented_status())
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> Reply<v1::ListTasksResponse> {
        let prefix = request.into_inner().prefix;
        let script = self.script();
        let ids = script.listed.iter().filter(|id| id.starts_with(&prefix));
        let tasks = ids.map(|&id| v1::Task { id: id.into(), ..v1::Task::default() });
        let tasks = tasks.chain(script.schedules.clone()).collect();
        Ok(Response::new(v1::ListTasksResponse { tasks, ..Default::default() }))
    }

    async fn cancel_task(&self, request: Request<v1::CancelTaskRequest>) -> Reply<v1::Task> {
        let mut script = self.script();
        script.cancelled.push(request.into_inner());
        match script.cancelled.len() {
            // The first reply is lost.
            1 => Err(ApiError::outcome_unknown().into_status()),
            _ => Ok(Response::new(v1::Task { id: "a".into(), ..v1::Task::default() })),
        }
    }

    async fn update_task(&self, request: Request<v1::UpdateTaskRequest>) -> Reply<v1::Task> {
        let request = request.into_inner();
        let mut task = self.task(&request.task.clone().unwrap_or_default().id)?;
        task.revision = 2;
        self.script().updated.push(request);
        Ok(Response::new(task))
    }

    async fn pause_task(&self, _: Request<v1::PauseTaskRequest>) -> Reply<v1::Task> {
        Err(unimplemented_status())
    }

    async fn backfill_task(&self, _: Request<v1::BackfillTaskRequest>) -> Reply<v1::Task> {
        Err(unimplemented_status())
    }

    async fn resume_task(&self, _: Request<v1::ResumeTaskRequest>) -> Reply<v1::Task> {
        Err(unimplemented_status())
    }

    async fn delete_task(&self, request: Request<v1::DeleteTaskRequest>) -> Reply<v1::Task> {
        let id = request.into_inner().id;
        let first = self.script().delete_errors.pop_front();
        Err(first.unwrap_or_else(|| ApiError::not_found("task", &id).into_status()))
    }

    async fn act_on_tasks(
        &self,
        request: Request<v1::ActOnTasksRequest>,
    ) -> Reply<v1::ActOnTasksResponse> {
        let mut script = self.script();
        script.bulk_requests.push(request.into_inner());
        Ok(Response::new(script.bulk_replies.pop_front().ok_or_else(unimplemented_status)?))
    }

    async fn list_runs(&self, _: Request<v1::ListRunsRequest>) -> Reply<v1::ListRunsResponse> {
        let runs = self.script().runs.clone();
        Ok(Response::new(v1::ListRunsResponse { runs, ..Default::default() }))
    }

    async fn get_execution(&self, _: Request<v1::GetExecutionRequest>) -> Reply<v1::Execution> {
        Err(unimplemented_status())
    }
}

fn unimplemented_status() -> Status {
    Status::unimplemented("no test asks this")
}
