//! HTTP handlers for queries over all tasks, such as troubles, fire times and statistics.

use dtask_proto::v1;

use super::input;
use super::input::QueryString;
use super::response::{HttpResult, json_response};
use crate::service::Api;

pub(super) async fn troubles(api: Api) -> HttpResult {
    json_response(&api, &api.troubles().await?)
}

pub(super) async fn fires(api: Api, pairs: QueryString) -> HttpResult {
    if has_parameter(&pairs, "step") {
        let request: v1::CountFiresRequest = input::query(&pairs, &[])?;
        return json_response(&api, &api.count_fires(request).await?);
    }
    let request: v1::ListFiresRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.fires(request).await?)
}

/// Whether the query has this parameter. Some routes use one to choose between two RPCs.
fn has_parameter(pairs: &QueryString, field: &str) -> bool {
    let fields = pairs.0.as_deref().unwrap_or_default().split('&');
    fields.into_iter().any(|pair| pair.split('=').next() == Some(field))
}

pub(super) async fn cron(api: Api, pairs: QueryString) -> HttpResult {
    let request: v1::ExplainCronRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.cron(&request).await?)
}

/// The latest runs of the given tasks or, without `task_id`, the unsuccessful runs of all tasks.
pub(super) async fn runs(api: Api, pairs: QueryString) -> HttpResult {
    if has_parameter(&pairs, "task_id") {
        let request: v1::LatestRunsRequest = input::query(&pairs, &[])?;
        return json_response(&api, &api.latest_runs(request).await?);
    }
    let request: v1::ListBadRunsRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.bad_runs(request).await?)
}

pub(super) async fn errors(api: Api, pairs: QueryString) -> HttpResult {
    let request: v1::ListErrorsRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.errors(request).await?)
}

pub(super) async fn audit(api: Api, pairs: QueryString) -> HttpResult {
    let request: v1::ListAuditRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.audit_entries(request).await?)
}

pub(super) async fn stats(api: Api, pairs: QueryString) -> HttpResult {
    let request: v1::GetStatsRequest = input::query(&pairs, &[])?;
    json_response(&api, &api.stats(request).await?)
}
