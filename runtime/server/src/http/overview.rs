//! HTTP handlers for queries over all tasks, such as troubles, fire times and statistics.

use super::input;
use super::input::QueryString;
use super::plain::respond;
use super::response::HttpResult;
use crate::service::{Api, op};

pub(super) async fn fires(api: Api, pairs: QueryString) -> HttpResult {
    if has_parameter(&pairs, "step") {
        return respond::<op::CountFires>(&api, input::query(&pairs, &[])?).await;
    }
    respond::<op::ListFires>(&api, input::query(&pairs, &[])?).await
}

/// Whether the query has this parameter. Some routes use one to choose between two RPCs.
fn has_parameter(pairs: &QueryString, field: &str) -> bool {
    let fields = pairs.0.as_deref().unwrap_or_default().split('&');
    fields.into_iter().any(|pair| pair.split('=').next() == Some(field))
}

/// The latest runs of the given tasks or, without `task_id`, the unsuccessful runs of all tasks.
pub(super) async fn runs(api: Api, pairs: QueryString) -> HttpResult {
    if has_parameter(&pairs, "task_id") {
        return respond::<op::LatestRuns>(&api, input::query(&pairs, &[])?).await;
    }
    respond::<op::ListBadRuns>(&api, input::query(&pairs, &[])?).await
}
