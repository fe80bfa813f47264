//! The gRPC `TaskService`: submits, reads and changes tasks, and streams their logs and events.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use dtask_client::api::ApiError;
use dtask_client::net::WINDOW_BYTES;
use dtask_core::limits;
use dtask_proto::v1;
use dtask_proto::v1::task_service_server::TaskService;
use futures_util::stream::FuturesOrdered;
use futures_util::{Stream, StreamExt, stream};
use prost::Message as _;
use tokio::task::{JoinError, JoinHandle};
use tonic::{Request, Response, Status, Streaming};

use super::{GrpcResult, api, unary};
use crate::edge::listener;
use crate::edge::quota::MemoryCharge;
use crate::service::{BatchOrder, Service, batch_bytes};

/// The batches of one `SubmitStream` in flight: enough to keep the log busy while responses travel,
/// and too few for one client to fill the inbox.
const STREAM_BATCHES_MAX: usize = 32;

/// The decoded size of its batches in flight above which a `SubmitStream` stops reading.
const STREAM_BYTES_MAX: usize = limits::MESSAGE_BYTES_MAX;

/// The eighths of its quota above which a token opens no `SubmitStream`. The streams that it has
/// need the rest for their batches.
const NEW_STREAM_EIGHTHS: usize = 4;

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
    unary!(TaskService);

    type SubmitStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::SubmitTasksResponse, Status>> + Send>>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<v1::SubmitTasksRequest>>,
    ) -> GrpcResult<Self::SubmitStreamStream> {
        let api = api(&self.0, &request)?;
        let (account, quota) = (api.context().account.clone(), api.context().quota.clone());
        if let Some(quota) = &quota {
            quota.account.check_held(NEW_STREAM_EIGHTHS).map_err(ApiError::from)?;
        }
        // Under backpressure, the client's data fills the HTTP/2 window.
        let window = MemoryCharge::new(quota.as_ref(), WINDOW_BYTES as usize);
        let (release, mut order) = (listener::request_releaser(&request), BatchOrder::default());
        let mut submit = move |batch: Result<v1::SubmitTasksRequest, Status>| {
            let _as_long_as_the_stream = &window;
            let (api, release, turn) = (api.clone(), release.clone(), order.next_turn());
            // Spawned, because the stream is not polled while its client does not read, and a
            // stalled batch that holds a gate's permit would block every other client's.
            BatchTask(tokio::spawn(async move {
                let batch = batch?;
                let bytes = MESSAGE_PREFIX_BYTES + batch.encoded_len();
                let answer = api.submit_in_order(batch, turn).await;
                release(bytes);
                let answer = api.localize(answer.map_err(ApiError::into_status)?);
                let held = answer.results.len() * size_of::<v1::SubmitResult>();
                let quota = api.context().quota.as_ref();
                let charge = quota.map(|_| MemoryCharge::new(quota, held + answer.encoded_len()));
                Ok((answer, charge))
            }))
        };
        let mut batches = request.into_inner().fuse();
        let (mut in_flight, mut in_flight_bytes) = (FuturesOrdered::new(), 0);
        let responses = stream::poll_fn(move |context| {
            // A stream that stops reading has a batch in flight, whose response wakes it.
            while in_flight.is_empty()
                || (in_flight.len() < STREAM_BATCHES_MAX
                    && in_flight_bytes < STREAM_BYTES_MAX
                    && account.as_ref().is_none_or(|account| account.has_room_for_message()))
            {
                let Poll::Ready(Some(batch)) = batches.poll_next_unpin(context) else { break };
                let bytes = batch.as_ref().map_or(0, batch_bytes);
                let mut task = submit(batch);
                in_flight_bytes += bytes;
                in_flight.push_back(async move { (bytes, task.join().await) });
            }
            if in_flight.is_empty() && !batches.is_done() {
                return Poll::Pending;
            }
            in_flight.poll_next_unpin(context).map(|next| {
                let (bytes, answer) = next?;
                in_flight_bytes -= bytes;
                let answer = answer.unwrap_or_else(|_| Err(ApiError::stopping().into_status()));
                Some(answer.map(|(answer, _charge)| answer))
            })
        });
        Ok(Response::new(Box::pin(responses)))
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
