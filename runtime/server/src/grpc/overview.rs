//! `OverviewService`.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::overview_service_server::OverviewService;
use tonic::Request;

use super::{Answer, answer};
use crate::service::{Call, Calls};

/// `OverviewService` over a node's calls.
#[derive(Clone)]
pub struct OverviewEdge(pub Arc<Calls>);

#[tonic::async_trait]
impl OverviewService for OverviewEdge {
    async fn list_troubles(
        &self,
        request: Request<v1::ListTroublesRequest>,
    ) -> Answer<v1::ListTroublesResponse> {
        answer(self.0.troubles(Call::from(request.metadata())).await)
    }

    async fn list_fires(
        &self,
        request: Request<v1::ListFiresRequest>,
    ) -> Answer<v1::ListFiresResponse> {
        answer(self.0.fires(request.into_inner()).await)
    }

    async fn count_fires(
        &self,
        request: Request<v1::CountFiresRequest>,
    ) -> Answer<v1::CountFiresResponse> {
        answer(self.0.count_fires(request.into_inner()).await)
    }

    async fn explain_cron(
        &self,
        request: Request<v1::ExplainCronRequest>,
    ) -> Answer<v1::ExplainCronResponse> {
        answer(self.0.cron(&request.into_inner()).await)
    }

    async fn latest_runs(
        &self,
        request: Request<v1::LatestRunsRequest>,
    ) -> Answer<v1::LatestRunsResponse> {
        answer(self.0.latest_runs(request.into_inner()).await)
    }

    async fn list_bad_runs(
        &self,
        request: Request<v1::ListBadRunsRequest>,
    ) -> Answer<v1::ListBadRunsResponse> {
        answer(self.0.bad_runs(request.into_inner()).await)
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Answer<v1::ListAuditResponse> {
        answer(self.0.acts(request.into_inner()).await)
    }

    async fn list_errors(
        &self,
        request: Request<v1::ListErrorsRequest>,
    ) -> Answer<v1::ListErrorsResponse> {
        answer(self.0.errors(request.into_inner()).await)
    }

    async fn get_stats(
        &self,
        request: Request<v1::GetStatsRequest>,
    ) -> Answer<v1::GetStatsResponse> {
        answer(self.0.stats(request.into_inner()).await)
    }
}
