//! The routes of the cluster-wide settings.

use axum::body::Body;
use axum::extract::State;
use dtask_client::api::json;
use dtask_proto::v1;

use super::edge::{Answer, Problem, answer};
use super::tasks::ACT;
use super::{Surface, input};
use crate::service::Call;

pub(super) async fn read(State(surface): State<Surface>) -> Answer {
    answer(&surface.calls.settings().await.map_err(Problem)?)
}

/// A field that is `null` returns to its default.
pub(super) async fn update(State(surface): State<Surface>, body: Body) -> Answer {
    let body = input::text(body, ACT).await?;
    let (mut request, nulls): (v1::UpdateSettingsRequest, _) = json::read_partly(&body)?;
    request.reset.extend(nulls);
    answer(&surface.calls.update_settings(Call::default(), request).await.map_err(Problem)?)
}
