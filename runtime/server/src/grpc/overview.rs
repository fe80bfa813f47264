//! The gRPC `OverviewService`: troubles, fire times, statistics and other queries over all tasks.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::overview_service_server::OverviewService;
use tonic::Request;

use super::{GrpcResult, api, respond, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct OverviewGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl OverviewService for OverviewGrpc {
    async fn list_troubles(
        &self,
        request: Request<v1::ListTroublesRequest>,
    ) -> GrpcResult<v1::ListTroublesResponse> {
        let api = api(&self.0, &request)?;
        respond(&api, api.troubles().await)
    }

    async fn list_fires(
        &self,
        request: Request<v1::ListFiresRequest>,
    ) -> GrpcResult<v1::ListFiresResponse> {
        unary!(self.0, request, fires)
    }

    async fn count_fires(
        &self,
        request: Request<v1::CountFiresRequest>,
    ) -> GrpcResult<v1::CountFiresResponse> {
        unary!(self.0, request, count_fires)
    }

    async fn explain_cron(
        &self,
        request: Request<v1::ExplainCronRequest>,
    ) -> GrpcResult<v1::ExplainCronResponse> {
        let api = api(&self.0, &request)?;
        respond(&api, api.cron(&request.into_inner()).await)
    }

    async fn latest_runs(
        &self,
        request: Request<v1::LatestRunsRequest>,
    ) -> GrpcResult<v1::LatestRunsResponse> {
        unary!(self.0, request, latest_runs)
    }

    async fn list_bad_runs(
        &self,
        request: Request<v1::ListBadRunsRequest>,
    ) -> GrpcResult<v1::ListBadRunsResponse> {
        unary!(self.0, request, bad_runs)
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> GrpcResult<v1::ListAuditResponse> {
        unary!(self.0, request, audit_entries)
    }

    async fn list_errors(
        &self,
        request: Request<v1::ListErrorsRequest>,
    ) -> GrpcResult<v1::ListErrorsResponse> {
        unary!(self.0, request, errors)
    }

    async fn get_stats(
        &self,
        request: Request<v1::GetStatsRequest>,
    ) -> GrpcResult<v1::GetStatsResponse> {
        unary!(self.0, request, stats)
    }
}
