//! The routes of the cluster-wide settings.

use axum::body::Body;
use dtask_client::api::json;
use dtask_proto::v1;

use super::input;
use super::response::{HttpResult, json_response};
use super::tasks::SMALL;
use crate::service::Api;

pub(super) async fn read(api: Api) -> HttpResult {
    json_response(&api, &api.settings().await?)
}

/// A field that is `null` returns to its default.
pub(super) async fn update(api: Api, body: Body) -> HttpResult {
    let body = input::text(body, SMALL).await?;
    let (mut request, nulls): (v1::UpdateSettingsRequest, _) = json::read_with_nulls(&body)?;
    request.reset.extend(nulls);
    json_response(&api, &api.update_settings(request).await?)
}
