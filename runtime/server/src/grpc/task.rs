//! The gRPC `TaskService`: submits, reads and changes tasks, and streams their logs and events.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::ApiError;
use dtask_client::net::WINDOW_BYTES;
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::task_service_server::TaskService;
use futures_util::{Stream, StreamExt, stream};
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle};
use tonic::{Request, Response, Status, Streaming};

use super::{GrpcResult, api, unary};
use crate::edge::listener;
use crate::edge::quota::MemoryCharge;
use crate::service::{BatchOrder, Service, batch_bytes, quota_exhausted};

/// The batches of one `SubmitStream` in flight: enough to keep the log busy while responses travel,
/// and too few for one client to fill the inbox.
const STREAM_BATCHES_MAX: usize = 32;

/// The total size of one `SubmitStream`'s batches in flight. With the next message, they take half
/// of the node's limit for requests, so one client gets backpressure before any other is refused.
const STREAM_BYTES_MAX: usize = limits::REQUESTS_BYTES_MAX / 2 - limits::MESSAGE_BYTES_MAX;

#[derive(Clone)]
pub struct TaskGrpc(pub Arc<Service>);

const MESSAGE_PREFIX_BYTES: usize = 5;

/// The task that submits one batch of a stream. It is aborted when the stream is dropped.
struct BatchTask<T>(JoinHandle<T>);

impl<T> BatchTask<T> {
    async fn join(&mut self) -> Result<T, JoinError> {
        (&mut self.0).await
    }
}

impl<T> Drop for BatchTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[tonic::async_trait]
impl TaskService for TaskGrpc {
    async fn submit_task(
        &self,
        request: Request<v1::SubmitTaskRequest>,
    ) -> GrpcResult<v1::SubmitTaskResponse> {
        unary!(self.0, request, submit_task)
    }

    async fn submit_tasks(
        &self,
        request: Request<v1::SubmitTasksRequest>,
    ) -> GrpcResult<v1::SubmitTasksResponse> {
        unary!(self.0, request, submit_tasks)
    }

    type SubmitStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::SubmitTasksResponse, Status>> + Send>>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<v1::SubmitTasksRequest>>,
    ) -> GrpcResult<Self::SubmitStreamStream> {
        let api = api(&self.0, &request)?;
        let quota = api.context().quota.clone();
        let release = listener::request_releaser(&request);
        // An admitted stream needs part of the quota for its batches.
        if quota.as_ref().is_some_and(|tab| tab.token.is_half_spent()) {
            return Err(quota_exhausted().into_status());
        }
        let budget = Arc::new(Semaphore::new(STREAM_BYTES_MAX));
        let batches = request.into_inner().then(move |batch| {
            let (budget, quota) = (budget.clone(), quota.clone());
            async move {
                let batch = batch?;
                // Decoded, small tasks take many times their encoded size.
                let read = batch_bytes(&batch);
                let _while_it_waits = MemoryCharge::new(quota.as_ref(), read);
                let bytes = batch.encoded_len().max(read).min(STREAM_BYTES_MAX);
                let permit = budget.acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
                let permit = permit.await.map_err(|_| ApiError::stopping().into_status())?;
                Ok::<_, Status>((batch, permit))
            }
        });
        // Under backpressure, the client's data fills the HTTP/2 window.
        let window = MemoryCharge::new(api.context().quota.as_ref(), WINDOW_BYTES as usize);
        let mut order = BatchOrder::default();
        let responses = batches.map(move |batch| {
            let _as_long_as_the_stream = &window;
            let (api, release, turn) = (api.clone(), release.clone(), order.next_turn());
            // Spawned, because the stream is not polled while its client does not read, and a
            // stalled batch that holds the pacer would block every other client's.
            let mut batch = BatchTask(tokio::spawn(async move {
                let (batch, _place) = batch?;
                let bytes = MESSAGE_PREFIX_BYTES + batch.encoded_len();
                let answer = api.submit_in_order(batch, turn).await;
                release(bytes);
                let answer = api.localize(answer.map_err(ApiError::into_status)?);
                let held = answer.results.len() * size_of::<v1::SubmitResult>();
                let charge = api
                    .context()
                    .quota
                    .as_ref()
                    .map(|tab| MemoryCharge::new(Some(tab), held + answer.encoded_len()));
                Ok((answer, charge))
            }));
            async move { batch.join().await }
        });
        let responses = responses.buffered(STREAM_BATCHES_MAX).map(|answer| {
            answer
                .unwrap_or_else(|_| Err(ApiError::stopping().into_status()))
                .map(|(answer, _)| answer)
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, task)
    }

    async fn get_graph(&self, request: Request<v1::GetGraphRequest>) -> GrpcResult<v1::Graph> {
        unary!(self.0, request, graph)
    }

    async fn get_status(
        &self,
        request: Request<v1::GetTaskRequest>,
    ) -> GrpcResult<v1::GetStatusResponse> {
        unary!(self.0, request, task_status)
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> GrpcResult<v1::ListTasksResponse> {
        unary!(self.0, request, tasks)
    }

    async fn update_task(&self, request: Request<v1::UpdateTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, update_task)
    }

    async fn pause_task(&self, request: Request<v1::PauseTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, pause_task)
    }

    async fn backfill_task(
        &self,
        request: Request<v1::BackfillTaskRequest>,
    ) -> GrpcResult<v1::Task> {
        unary!(self.0, request, backfill_task)
    }

    async fn resume_task(&self, request: Request<v1::ResumeTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, resume_task)
    }

    async fn cancel_task(&self, request: Request<v1::CancelTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, cancel_task)
    }

    async fn trigger_task(&self, request: Request<v1::TriggerTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, trigger_task)
    }

    async fn retry_task(&self, request: Request<v1::RetryTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, retry_task)
    }

    async fn delete_task(&self, request: Request<v1::DeleteTaskRequest>) -> GrpcResult<v1::Task> {
        unary!(self.0, request, delete_task)
    }

    async fn act_on_tasks(
        &self,
        request: Request<v1::ActOnTasksRequest>,
    ) -> GrpcResult<v1::ActOnTasksResponse> {
        unary!(self.0, request, act_on_tasks)
    }

    async fn wait_task(
        &self,
        request: Request<v1::WaitTaskRequest>,
    ) -> GrpcResult<v1::WaitTaskResponse> {
        unary!(self.0, request, wait_task)
    }

    async fn list_runs(
        &self,
        request: Request<v1::ListRunsRequest>,
    ) -> GrpcResult<v1::ListRunsResponse> {
        unary!(self.0, request, runs)
    }

    async fn list_executions(
        &self,
        request: Request<v1::ListExecutionsRequest>,
    ) -> GrpcResult<v1::ListExecutionsResponse> {
        unary!(self.0, request, executions)
    }

    async fn get_execution(
        &self,
        request: Request<v1::GetExecutionRequest>,
    ) -> GrpcResult<v1::Execution> {
        unary!(self.0, request, execution)
    }

    type StreamLogsStream = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> GrpcResult<Self::StreamLogsStream> {
        let reader = api(&self.0, &request)?.logs(request.into_inner()).await?;
        let chunks = stream::unfold(reader, |mut reader| async move {
            let chunk = reader.next().await?;
            Some((chunk.map_err(ApiError::into_status), reader))
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    type WatchEventsStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchEventsResponse, Status>> + Send>>;

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> GrpcResult<Self::WatchEventsStream> {
        let reader = api(&self.0, &request)?.watch_events(request.into_inner()).await?;
        let events =
            stream::unfold(
                reader,
                |mut reader| async move { Some((Ok(reader.next().await), reader)) },
            );
        Ok(Response::new(Box::pin(events)))
    }

    type AttachLogsStream = Self::StreamLogsStream;

    async fn attach_logs(
        &self,
        request: Request<Streaming<v1::AttachLogsRequest>>,
    ) -> GrpcResult<Self::AttachLogsStream> {
        let release = listener::request_releaser(&request);
        let reader = api(&self.0, &request)?.attach(request.into_inner()).await?;
        let chunks = stream::unfold(reader, move |mut reader| {
            let release = release.clone();
            async move {
                let chunk = reader.next().await?;
                // The reader's acknowledgements are consumed at once, so they hold no memory.
                release(usize::MAX);
                Some((chunk.map_err(ApiError::into_status), reader))
            }
        });
        Ok(Response::new(Box::pin(chunks)))
    }
}
