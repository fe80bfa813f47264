//! The gRPC `TaskService`: submits, reads and changes tasks, and streams their logs and events.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_proto::v1::task_service_server::TaskService;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status, Streaming};

use super::{GrpcResult, api, submit_stream, unary};
use crate::edge::listener;
use crate::service::Service;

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
