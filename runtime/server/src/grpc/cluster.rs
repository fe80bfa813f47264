//! The gRPC services that administer the cluster, its queues and its workers.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_server::ClusterService;
use dtask_proto::v1::queue_service_server::QueueService;
use dtask_proto::v1::worker_admin_service_server::WorkerAdminService;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status};

use super::{Answer, answer, api, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct ClusterEdge(pub Arc<Service>);

#[tonic::async_trait]
impl ClusterService for ClusterEdge {
    async fn get_cluster(&self, request: Request<v1::GetClusterRequest>) -> Answer<v1::Cluster> {
        let api = api(&self.0, &request)?;
        answer(&api, api.cluster().await)
    }

    async fn pause_cluster(
        &self,
        request: Request<v1::PauseClusterRequest>,
    ) -> Answer<v1::Cluster> {
        unary!(self.0, request, pause_cluster)
    }

    async fn resume_cluster(
        &self,
        request: Request<v1::ResumeClusterRequest>,
    ) -> Answer<v1::Cluster> {
        unary!(self.0, request, resume_cluster)
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupPiece, Status>> + Send>>;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> Answer<Self::BackupStream> {
        let reader = api(&self.0, &request)?.backup().await?;
        let pieces = stream::unfold(reader, |mut reader| async move {
            let piece = reader.next().await?;
            let piece = piece.map(|data| v1::BackupPiece { data }).map_err(Fault::into_status);
            Some((piece, reader))
        });
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Answer<v1::Cluster> {
        unary!(self.0, request, remove_node)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Answer<v1::Cluster> {
        unary!(self.0, request, transfer_leader)
    }

    async fn get_settings(&self, request: Request<v1::GetSettingsRequest>) -> Answer<v1::Settings> {
        let api = api(&self.0, &request)?;
        answer(&api, api.settings().await)
    }

    async fn update_settings(
        &self,
        request: Request<v1::UpdateSettingsRequest>,
    ) -> Answer<v1::Settings> {
        unary!(self.0, request, update_settings)
    }

    async fn set_seats(&self, request: Request<v1::SetSeatsRequest>) -> Answer<v1::Cluster> {
        unary!(self.0, request, set_seats)
    }
}

#[derive(Clone)]
pub struct QueueEdge(pub Arc<Service>);

#[tonic::async_trait]
impl QueueService for QueueEdge {
    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Answer<v1::ListQueuesResponse> {
        unary!(self.0, request, queues)
    }

    async fn pause_queue(&self, request: Request<v1::PauseQueueRequest>) -> Answer<v1::Queue> {
        unary!(self.0, request, pause_queue)
    }

    async fn resume_queue(&self, request: Request<v1::ResumeQueueRequest>) -> Answer<v1::Queue> {
        unary!(self.0, request, resume_queue)
    }

    async fn limit_queue(&self, request: Request<v1::LimitQueueRequest>) -> Answer<v1::Queue> {
        unary!(self.0, request, limit_queue)
    }
}

#[derive(Clone)]
pub struct WorkerAdminEdge(pub Arc<Service>);

#[tonic::async_trait]
impl WorkerAdminService for WorkerAdminEdge {
    async fn list_workers(
        &self,
        request: Request<v1::ListWorkersRequest>,
    ) -> Answer<v1::ListWorkersResponse> {
        let api = api(&self.0, &request)?;
        answer(&api, api.workers().await)
    }

    async fn drain_worker(
        &self,
        request: Request<v1::DrainWorkerRequest>,
    ) -> Answer<v1::ListWorkersResponse> {
        unary!(self.0, request, drain_worker)
    }
}
