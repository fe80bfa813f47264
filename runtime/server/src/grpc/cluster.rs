//! `ClusterService`, `QueueService` and `WorkerAdminService`.

use std::pin::Pin;
use std::sync::Arc;

use dtask_client::api::Fault;
use dtask_proto::v1;
use dtask_proto::v1::cluster_service_server::ClusterService;
use dtask_proto::v1::queue_service_server::QueueService;
use dtask_proto::v1::worker_admin_service_server::WorkerAdminService;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status};

use super::{Answer, answer};
use crate::service::{Call, Calls};

/// `ClusterService` over a node's calls.
#[derive(Clone)]
pub struct ClusterEdge(pub Arc<Calls>);

#[tonic::async_trait]
impl ClusterService for ClusterEdge {
    async fn get_cluster(&self, _: Request<v1::GetClusterRequest>) -> Answer<v1::Cluster> {
        answer(self.0.cluster().await)
    }

    async fn pause_cluster(
        &self,
        request: Request<v1::PauseClusterRequest>,
    ) -> Answer<v1::Cluster> {
        let call = Call::from(request.metadata());
        answer(self.0.pause_cluster(call, request.into_inner()).await)
    }

    async fn resume_cluster(
        &self,
        request: Request<v1::ResumeClusterRequest>,
    ) -> Answer<v1::Cluster> {
        let call = Call::from(request.metadata());
        answer(self.0.resume_cluster(call, request.into_inner()).await)
    }

    type BackupStream = Pin<Box<dyn Stream<Item = Result<v1::BackupPiece, Status>> + Send>>;

    async fn backup(&self, _: Request<v1::BackupRequest>) -> Answer<Self::BackupStream> {
        let reader = self.0.backup().await.map_err(Fault::into_status)?;
        let pieces = stream::unfold(reader, |mut reader| async move {
            let piece = reader.next().await?;
            let piece = piece.map(|data| v1::BackupPiece { data }).map_err(Fault::into_status);
            Some((piece, reader))
        });
        Ok(Response::new(Box::pin(pieces)))
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> Answer<v1::Cluster> {
        let call = Call::from(request.metadata());
        answer(self.0.remove_node(call, request.into_inner()).await)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Answer<v1::Cluster> {
        let call = Call::from(request.metadata());
        answer(self.0.transfer_leader(call, request.into_inner()).await)
    }

    async fn get_settings(&self, _: Request<v1::GetSettingsRequest>) -> Answer<v1::Settings> {
        answer(self.0.settings().await)
    }

    async fn update_settings(
        &self,
        request: Request<v1::UpdateSettingsRequest>,
    ) -> Answer<v1::Settings> {
        let call = Call::from(request.metadata());
        answer(self.0.update_settings(call, request.into_inner()).await)
    }

    async fn set_seats(&self, request: Request<v1::SetSeatsRequest>) -> Answer<v1::Cluster> {
        let call = Call::from(request.metadata());
        answer(self.0.set_seats(call, request.into_inner()).await)
    }
}

/// `QueueService` over a node's calls.
#[derive(Clone)]
pub struct QueueEdge(pub Arc<Calls>);

#[tonic::async_trait]
impl QueueService for QueueEdge {
    async fn list_queues(
        &self,
        request: Request<v1::ListQueuesRequest>,
    ) -> Answer<v1::ListQueuesResponse> {
        answer(self.0.queues(request.into_inner()).await)
    }

    async fn pause_queue(&self, request: Request<v1::PauseQueueRequest>) -> Answer<v1::Queue> {
        let call = Call::from(request.metadata());
        answer(self.0.pause_queue(call, request.into_inner()).await)
    }

    async fn resume_queue(&self, request: Request<v1::ResumeQueueRequest>) -> Answer<v1::Queue> {
        let call = Call::from(request.metadata());
        answer(self.0.resume_queue(call, request.into_inner()).await)
    }

    async fn limit_queue(&self, request: Request<v1::LimitQueueRequest>) -> Answer<v1::Queue> {
        let call = Call::from(request.metadata());
        answer(self.0.limit_queue(call, request.into_inner()).await)
    }
}

/// `WorkerAdminService` over a node's calls.
#[derive(Clone)]
pub struct WorkerAdminEdge(pub Arc<Calls>);

#[tonic::async_trait]
impl WorkerAdminService for WorkerAdminEdge {
    async fn list_workers(
        &self,
        request: Request<v1::ListWorkersRequest>,
    ) -> Answer<v1::ListWorkersResponse> {
        answer(self.0.workers(Call::from(request.metadata())).await)
    }

    async fn drain_worker(
        &self,
        request: Request<v1::DrainWorkerRequest>,
    ) -> Answer<v1::ListWorkersResponse> {
        let call = Call::from(request.metadata());
        answer(self.0.drain_worker(call, request.into_inner()).await)
    }
}
