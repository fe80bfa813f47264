//! The gRPC services that administer the cluster, its queues and its workers.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_server::ClusterService;
use dtask_proto::v1::queue_service_server::QueueService;
use dtask_proto::v1::worker_admin_service_server::WorkerAdminService;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status};

use super::{GrpcResult, api, respond, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct ClusterGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl ClusterService for ClusterGrpc {
    async fn get_cluster(
        &self,
        request: Request<v1::GetClusterRequest>,
    ) -> GrpcResult<v1::Cluster> {
        let api = api(&self.0, &request)?;
        respond(&api, api.cluster().await)
    }

    async fn pause_cluster(
        &self,
        request: Request<v1::PauseClusterRequest>,
    ) -> GrpcResult<v1::Cluster> {
        unary!(self.0, request, pause_cluster)
    }

    async fn resume_cluster(
        &self,
        request: Request<v1::ResumeClusterRequest>,
    ) -> GrpcResult<v1::Cluster> {
        unary!(self.0, request, resume_cluster)
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupPiece, Status>> + Send>>;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> GrpcResult<Self::BackupStream> {
        let reader = api(&self.0, &request)?.backup().await?;
        let pieces = stream::unfold(reader, |mut reader| async move {
            let piece = reader.next().await?;
            let piece = piece.map(|data| v1::BackupPiece { data }).map_err(ApiError::into_status);
            Some((piece, reader))
        });
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> GrpcResult<v1::Cluster> {
        unary!(self.0, request, remove_node)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> GrpcResult<v1::Cluster> {
        unary!(self.0, request, transfer_leader)
    }

    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> GrpcResult<v1::Settings> {
        let api = api(&self.0, &request)?;
        respond(&api, api.settings().await)
    }

    async fn update_settings(
        &self,
        request: Request<v1::UpdateSettingsRequest>,
    ) -> GrpcResult<v1::Settings> {
        unary!(self.0, request, update_settings)
    }

    async fn set_seats(&self, request: Request<v1::SetSeatsRequest>) -> GrpcResult<v1::Cluster> {
        unary!(self.0, request, set_seats)
    }
}

#[derive(Clone)]
pub struct QueueGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl QueueService for QueueGrpc {
    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> GrpcResult<v1::ListQueuesResponse> {
        unary!(self.0, request, queues)
    }

    async fn pause_queue(&self, request: Request<v1::PauseQueueRequest>) -> GrpcResult<v1::Queue> {
        unary!(self.0, request, pause_queue)
    }

    async fn resume_queue(
        &self,
        request: Request<v1::ResumeQueueRequest>,
    ) -> GrpcResult<v1::Queue> {
        unary!(self.0, request, resume_queue)
    }

    async fn limit_queue(&self, request: Request<v1::LimitQueueRequest>) -> GrpcResult<v1::Queue> {
        unary!(self.0, request, limit_queue)
    }
}

#[derive(Clone)]
pub struct WorkerAdminGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl WorkerAdminService for WorkerAdminGrpc {
    async fn list_workers(
        &self,
        request: Request<v1::ListWorkersRequest>,
    ) -> GrpcResult<v1::ListWorkersResponse> {
        let api = api(&self.0, &request)?;
        respond(&api, api.workers().await)
    }

    async fn drain_worker(
        &self,
        request: Request<v1::DrainWorkerRequest>,
    ) -> GrpcResult<v1::ListWorkersResponse> {
        unary!(self.0, request, drain_worker)
    }
}
