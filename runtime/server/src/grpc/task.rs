//! The gRPC `TaskService`, which submits, reads and changes tasks and streams their logs and
//! events.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_client::net::WINDOW_BYTES;
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::task_service_server::TaskService;
use futures_util::{Stream, StreamExt, stream};
use prost::Message as _;
use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinHandle};
use tonic::{Request, Response, Status, Streaming};

use super::{Answer, api, unary};
use crate::edge::listener;
use crate::edge::quota::Weight;
use crate::service::{BatchOrder, Service, batch_bytes, share_is_spent};

/// The batches of one `SubmitStream` in flight: enough to keep the log busy while responses travel,
/// and too few for one client to fill the inbox.
const STREAM_BATCHES_MAX: usize = 32;

/// The total size of one `SubmitStream`'s batches in flight. With the next message, they take half
/// of the node's limit for requests, so one client gets backpressure before any other is refused.
const STREAM_BYTES_MAX: usize = limits::REQUESTS_BYTES_MAX / 2 - limits::MESSAGE_BYTES_MAX;

#[derive(Clone)]
pub struct TaskEdge(pub Arc<Service>);

/// The length prefix of a gRPC message.
const MESSAGE_HEAD_BYTES: usize = 5;

/// The task that submits one batch of a stream. It is aborted when the stream is dropped.
struct Batch<T>(JoinHandle<T>);

impl<T> Batch<T> {
    async fn answer(&mut self) -> Result<T, JoinError> {
        (&mut self.0).await
    }
}

impl<T> Drop for Batch<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[tonic::async_trait]
impl TaskService for TaskEdge {
    async fn submit_task(
        &self,
        request: Request<v1::SubmitTaskRequest>,
    ) -> Answer<v1::SubmitTaskResponse> {
        unary!(self.0, request, submit_task)
    }

    async fn submit_tasks(
        &self,
        request: Request<v1::SubmitTasksRequest>,
    ) -> Answer<v1::SubmitTasksResponse> {
        unary!(self.0, request, submit_tasks)
    }

    type SubmitStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::SubmitTasksResponse, Status>> + Send>>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<v1::SubmitTasksRequest>>,
    ) -> Answer<Self::SubmitStreamStream> {
        let api = api(&self.0, &request)?;
        let quota = api.context().quota.clone();
        let done = listener::request_releaser(&request);
        // An admitted stream needs part of the quota for its batches.
        if quota.as_ref().is_some_and(|tab| tab.share.is_half_spent()) {
            return Err(share_is_spent().into_status());
        }
        let room = Arc::new(Semaphore::new(STREAM_BYTES_MAX));
        let batches = request.into_inner().then(move |batch| {
            let (room, quota) = (room.clone(), quota.clone());
            async move {
                let batch = batch?;
                // Decoded, small tasks take many times their encoded size.
                let read = batch_bytes(&batch);
                let _while_it_waits = Weight::on(quota.as_ref(), read);
                let bytes = batch.encoded_len().max(read).min(STREAM_BYTES_MAX);
                let place = room.acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
                let place = place.await.map_err(|_| Fault::stopping().into_status())?;
                Ok::<_, Status>((batch, place))
            }
        });
        // Under backpressure, the client's data fills the HTTP/2 window.
        let window = Weight::on(api.context().quota.as_ref(), WINDOW_BYTES as usize);
        let mut order = BatchOrder::default();
        let answers = batches.map(move |batch| {
            let _as_long_as_the_stream = &window;
            let (api, done, turn) = (api.clone(), done.clone(), order.next_turn());
            // Spawned, because the stream is not polled while its client does not read, and a
            // stalled batch that holds the pacer would block every other client's.
            let mut batch = Batch(tokio::spawn(async move {
                let (batch, _place) = batch?;
                let bytes = MESSAGE_HEAD_BYTES + batch.encoded_len();
                let answer = api.submit_in_order(batch, turn).await;
                done(bytes);
                let answer = api.localize(answer.map_err(Fault::into_status)?);
                let held = answer.results.len() * size_of::<v1::SubmitResult>();
                let weight = api
                    .context()
                    .quota
                    .as_ref()
                    .map(|tab| Weight::on(Some(tab), held + answer.encoded_len()));
                Ok((answer, weight))
            }));
            async move { batch.answer().await }
        });
        let answers = answers.buffered(STREAM_BATCHES_MAX).map(|answer| {
            answer
                .unwrap_or_else(|_| Err(Fault::stopping().into_status()))
                .map(|(answer, _)| answer)
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn get_task(&self, request: Request<v1::GetTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, task)
    }

    async fn get_graph(&self, request: Request<v1::GetGraphRequest>) -> Answer<v1::Graph> {
        unary!(self.0, request, graph)
    }

    async fn get_status(
        &self,
        request: Request<v1::GetTaskRequest>,
    ) -> Answer<v1::GetStatusResponse> {
        unary!(self.0, request, task_status)
    }

    async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> Answer<v1::ListTasksResponse> {
        unary!(self.0, request, tasks)
    }

    async fn update_task(&self, request: Request<v1::UpdateTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, update_task)
    }

    async fn pause_task(&self, request: Request<v1::PauseTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, pause_task)
    }

    async fn backfill_task(&self, request: Request<v1::BackfillTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, backfill_task)
    }

    async fn resume_task(&self, request: Request<v1::ResumeTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, resume_task)
    }

    async fn cancel_task(&self, request: Request<v1::CancelTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, cancel_task)
    }

    async fn trigger_task(&self, request: Request<v1::TriggerTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, trigger_task)
    }

    async fn retry_task(&self, request: Request<v1::RetryTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, retry_task)
    }

    async fn delete_task(&self, request: Request<v1::DeleteTaskRequest>) -> Answer<v1::Task> {
        unary!(self.0, request, delete_task)
    }

    async fn act_on_tasks(
        &self,
        request: Request<v1::ActOnTasksRequest>,
    ) -> Answer<v1::ActOnTasksResponse> {
        unary!(self.0, request, act_on_tasks)
    }

    async fn wait_task(
        &self,
        request: Request<v1::WaitTaskRequest>,
    ) -> Answer<v1::WaitTaskResponse> {
        unary!(self.0, request, wait_task)
    }

    async fn list_runs(
        &self,
        request: Request<v1::ListRunsRequest>,
    ) -> Answer<v1::ListRunsResponse> {
        unary!(self.0, request, runs)
    }

    async fn list_executions(
        &self,
        request: Request<v1::ListExecutionsRequest>,
    ) -> Answer<v1::ListExecutionsResponse> {
        unary!(self.0, request, executions)
    }

    async fn get_execution(
        &self,
        request: Request<v1::GetExecutionRequest>,
    ) -> Answer<v1::Execution> {
        unary!(self.0, request, execution)
    }

    type StreamLogsStream = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> Answer<Self::StreamLogsStream> {
        let reader = api(&self.0, &request)?.logs(request.into_inner()).await?;
        let chunks = stream::unfold(reader, |mut reader| async move {
            let chunk = reader.next().await?;
            Some((chunk.map_err(Fault::into_status), reader))
        });
        Ok(Response::new(Box::pin(chunks)))
    }

    type WatchEventsStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchEventsResponse, Status>> + Send>>;

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> Answer<Self::WatchEventsStream> {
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
    ) -> Answer<Self::AttachLogsStream> {
        let done = listener::request_releaser(&request);
        let reader = api(&self.0, &request)?.attach(request.into_inner()).await?;
        let chunks = stream::unfold(reader, move |mut reader| {
            let done = done.clone();
            async move {
                let chunk = reader.next().await?;
                // The reader's acknowledgements are consumed at once, so they hold no memory.
                done(usize::MAX);
                Some((chunk.map_err(Fault::into_status), reader))
            }
        });
        Ok(Response::new(Box::pin(chunks)))
    }
}
