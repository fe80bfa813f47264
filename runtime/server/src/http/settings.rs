//! The routes of the cluster-wide settings.

use axum::body::Body;
use dtask_client::api::json;
use dtask_proto::v1;

use super::input;
use super::response::{Answer, answer};
use super::tasks::ACT;
use crate::service::Api;

pub(super) async fn read(api: Api) -> Answer {
    answer(&api, &api.settings().await?)
}

/// A field that is `null` returns to its default.
pub(super) async fn update(api: Api, body: Body) -> Answer {
    let body = input::text(body, ACT).await?;
    let (mut request, nulls): (v1::UpdateSettingsRequest, _) = json::read_partly(&body)?;
    request.reset.extend(nulls);
    answer(&api, &api.update_settings(request).await?)
}
