//! HTTP handlers for queries over all tasks: troubles, fire times, errors, the audit log and
//! statistics.

use dtask_proto::v1;

use super::input;
use super::input::Pairs;
use super::response::{Answer, answer};
use crate::service::Api;

pub(super) async fn troubles(api: Api) -> Answer {
    answer(&api, &api.troubles().await?)
}

pub(super) async fn fires(api: Api, pairs: Pairs) -> Answer {
    if names(&pairs, "step") {
        let request: v1::CountFiresRequest = input::query(&pairs, &[])?;
        return answer(&api, &api.count_fires(request).await?);
    }
    let request: v1::ListFiresRequest = input::query(&pairs, &[])?;
    answer(&api, &api.fires(request).await?)
}

/// Whether the query has this parameter. Some routes use one to choose between two RPCs.
fn names(pairs: &Pairs, field: &str) -> bool {
    let fields = pairs.0.as_deref().unwrap_or_default().split('&');
    fields.into_iter().any(|said| said.split('=').next() == Some(field))
}

pub(super) async fn cron(api: Api, pairs: Pairs) -> Answer {
    let request: v1::ExplainCronRequest = input::query(&pairs, &[])?;
    answer(&api, &api.cron(&request).await?)
}

/// The latest runs of the given tasks or, without `task_id`, the unsuccessful runs of all tasks.
pub(super) async fn runs(api: Api, pairs: Pairs) -> Answer {
    if names(&pairs, "task_id") {
        let request: v1::LatestRunsRequest = input::query(&pairs, &[])?;
        return answer(&api, &api.latest_runs(request).await?);
    }
    let request: v1::ListBadRunsRequest = input::query(&pairs, &[])?;
    answer(&api, &api.bad_runs(request).await?)
}

pub(super) async fn errors(api: Api, pairs: Pairs) -> Answer {
    let request: v1::ListErrorsRequest = input::query(&pairs, &[])?;
    answer(&api, &api.errors(request).await?)
}

pub(super) async fn acts(api: Api, pairs: Pairs) -> Answer {
    let request: v1::ListAuditRequest = input::query(&pairs, &[])?;
    answer(&api, &api.acts(request).await?)
}

pub(super) async fn stats(api: Api, pairs: Pairs) -> Answer {
    let request: v1::GetStatsRequest = input::query(&pairs, &[])?;
    answer(&api, &api.stats(request).await?)
}
