//! The gRPC `OverviewService`: troubles, fire times, statistics and other queries over all tasks.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::overview_service_server::OverviewService;
use tonic::Request;

use super::{Answer, answer, api, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct OverviewEdge(pub Arc<Service>);

#[tonic::async_trait]
impl OverviewService for OverviewEdge {
    async fn list_troubles(
        &self,
        request: Request<v1::ListTroublesRequest>,
    ) -> Answer<v1::ListTroublesResponse> {
        let api = api(&self.0, &request)?;
        answer(&api, api.troubles().await)
    }

    async fn list_fires(
        &self,
        request: Request<v1::ListFiresRequest>,
    ) -> Answer<v1::ListFiresResponse> {
        unary!(self.0, request, fires)
    }

    async fn count_fires(
        &self,
        request: Request<v1::CountFiresRequest>,
    ) -> Answer<v1::CountFiresResponse> {
        unary!(self.0, request, count_fires)
    }

    async fn explain_cron(
        &self,
        request: Request<v1::ExplainCronRequest>,
    ) -> Answer<v1::ExplainCronResponse> {
        let api = api(&self.0, &request)?;
        answer(&api, api.cron(&request.into_inner()).await)
    }

    async fn latest_runs(
        &self,
        request: Request<v1::LatestRunsRequest>,
    ) -> Answer<v1::LatestRunsResponse> {
        unary!(self.0, request, latest_runs)
    }

    async fn list_bad_runs(
        &self,
        request: Request<v1::ListBadRunsRequest>,
    ) -> Answer<v1::ListBadRunsResponse> {
        unary!(self.0, request, bad_runs)
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Answer<v1::ListAuditResponse> {
        unary!(self.0, request, acts)
    }

    async fn list_errors(
        &self,
        request: Request<v1::ListErrorsRequest>,
    ) -> Answer<v1::ListErrorsResponse> {
        unary!(self.0, request, errors)
    }

    async fn get_stats(
        &self,
        request: Request<v1::GetStatsRequest>,
    ) -> Answer<v1::GetStatsResponse> {
        unary!(self.0, request, stats)
    }
}
