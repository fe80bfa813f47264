//! The routes of the cluster-wide settings.

use axum::body::Body;
use dtask_client::api::{ApiError, json};
use dtask_proto::v1;
use serde_json::Value;

use super::input;
use super::input::SMALL;
use super::plain::respond;
use super::response::HttpResult;
use crate::service::{Api, op};

pub(super) async fn update(api: Api, body: Body) -> HttpResult {
    respond::<op::UpdateSettings>(&api, read_update(body).await?).await
}

pub(super) async fn preview(api: Api, body: Body) -> HttpResult {
    respond::<op::PreviewRetention>(&api, read_update(body).await?).await
}

/// A setting or a namespace's quota that is `null` returns to its default.
async fn read_update(body: Body) -> Result<v1::UpdateSettingsRequest, ApiError> {
    let body = input::text(body, SMALL).await?;
    let (rest, resets) = split_resets(&body).unzip();
    let (mut request, nulls): (v1::UpdateSettingsRequest, _) =
        json::read_with_nulls(rest.as_ref().map_or(&body, |rest| rest.as_bytes()))?;
    request.reset.extend(nulls.into_iter().chain(resets.unwrap_or_default()));
    Ok(request)
}

/// Finds the resets that the message cannot express: null entries of `namespace_quotas`, and an empty
/// `strict_dedup`. Returns the body without those entries and the names for `reset`, if there are any.
fn split_resets(body: &[u8]) -> Option<(String, Vec<String>)> {
    let mut body: Value = serde_json::from_slice(body).ok()?;
    let is_emptied = body["strict_dedup"].as_array().is_some_and(Vec::is_empty);
    let mut reset = Vec::from_iter(is_emptied.then(|| "strict_dedup".to_owned()));
    if let Some(quotas) = body.get_mut("namespace_quotas").and_then(Value::as_object_mut) {
        quotas.retain(|name, quota| {
            reset.extend(quota.is_null().then(|| format!("namespace_quotas.{name}")));
            !quota.is_null()
        });
    }
    (!reset.is_empty()).then(|| (body.to_string(), reset))
}
