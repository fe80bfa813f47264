//! The gRPC `TaskService`: submits, reads and changes tasks, and streams their logs and events.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_proto::v1::task_service_server::TaskService;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, stream};
use tonic::{Request, Response, Status, Streaming};

use super::{GrpcResult, api, submit_stream, unary};
use crate::edge::listener;
use crate::service::Service;

/// How long the headers of a log wait for an error such as `NOT_FOUND`, so that it fails the call
/// instead of the stream.
const HEADERS_DELAY_MAX: Duration = Duration::from_millis(250);

type LogChunks = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

#[derive(Clone)]
pub struct TaskGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl TaskService for TaskGrpc {
    unary!(TaskService);

    type SubmitStreamStream =
        Pin<Box<dyn Stream<Item = Result<v1::SubmitTasksResponse, Status>> + Send>>;

    async fn submit_stream(
        &self,
        request: Request<Streaming<v1::SubmitTasksRequest>>,
    ) -> GrpcResult<Self::SubmitStreamStream> {
        let responses = submit_stream::without_results(api(&self.0, &request)?, request)?;
        Ok(Response::new(Box::pin(responses)))
    }

    type SubmitWithResultsStream =
        Pin<Box<dyn Stream<Item = Result<v1::SubmitWithResultsResponse, Status>> + Send>>;

    async fn submit_with_results(
        &self,
        request: Request<Streaming<v1::SubmitWithResultsRequest>>,
    ) -> GrpcResult<Self::SubmitWithResultsStream> {
        let responses = submit_stream::with_results(api(&self.0, &request)?, request);
        Ok(Response::new(Box::pin(responses)))
    }

    type StreamLogsStream = LogChunks;

    async fn stream_logs(
        &self,
        request: Request<v1::StreamLogsRequest>,
    ) -> GrpcResult<Self::StreamLogsStream> {
        let (api, request) = (api(&self.0, &request)?, request.into_inner());
        let follow = request.follow;
        let open = async move {
            let reader = api.logs(request).await?;
            let chunks = stream::unfold(reader, |mut reader| async move {
                let chunk = reader.next().await?;
                Some((chunk.map_err(ApiError::into_status), reader))
            });
            Ok(chunks.boxed())
        };
        if follow { with_early_headers(open.boxed()).await } else { open.await.map(Response::new) }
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
        let api = api(&self.0, &request)?;
        let open = async move {
            let reader = api.attach(request.into_inner()).await?;
            let chunks = stream::unfold(reader, move |mut reader| {
                let release = release.clone();
                async move {
                    let chunk = reader.next().await?;
                    // The reader's acknowledgements are consumed at once, so they hold no memory.
                    release(usize::MAX);
                    Some((chunk.map_err(ApiError::into_status), reader))
                }
            });
            Ok(chunks.boxed())
        };
        with_early_headers(open.boxed()).await
    }
}

/// Responds without waiting for `open`, which lasts until the task has output. A proxy that gets no
/// headers reports the node as down, whereas clients resume a quiet stream that a proxy has ended.
async fn with_early_headers(
    mut open: BoxFuture<'static, Result<LogChunks, Status>>,
) -> GrpcResult<LogChunks> {
    match tokio::time::timeout(HEADERS_DELAY_MAX, &mut open).await {
        Ok(chunks) => chunks.map(Response::new),
        Err(_) => Ok(Response::new(open.try_flatten_stream().boxed())),
    }
}
