//! HTTP handlers for queues, workers, cluster administration, health checks and metrics.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::response::IntoResponse;
use dtask_client::api::json;
use dtask_proto::v1;
use futures_util::stream;

use super::input::{Path, QueryString, SMALL};
use super::plain::respond;
use super::response::HttpResult;
use super::{HttpState, input};
use crate::service::{Api, op};

pub(super) async fn drain_worker(api: Api, Path(name): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::DrainWorkerRequest = input::message(body, SMALL).await?;
    input::set_from_path("name", &mut request.name, name)?;
    respond::<op::DrainWorker>(&api, request).await
}

pub(super) async fn queue(api: Api, Path(name): Path<String>, pairs: QueryString) -> HttpResult {
    respond::<op::GetQueue>(&api, input::query(&pairs, &[("name", name.into())])?).await
}

pub(super) async fn pause_queue(api: Api, Path(name): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::PauseQueueRequest = input::message(body, SMALL).await?;
    input::set_from_path("name", &mut request.name, name)?;
    respond::<op::PauseQueue>(&api, request).await
}

pub(super) async fn resume_queue(api: Api, Path(name): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::ResumeQueueRequest = input::message(body, SMALL).await?;
    input::set_from_path("name", &mut request.name, name)?;
    respond::<op::ResumeQueue>(&api, request).await
}

pub(super) async fn limit_queue(api: Api, Path(name): Path<String>, body: Body) -> HttpResult {
    let body = input::text(body, SMALL).await?;
    let (mut request, lifted): (v1::LimitQueueRequest, _) = json::read_with_nulls(&body)?;
    request.reset.extend(lifted);
    input::set_from_path("name", &mut request.name, name)?;
    respond::<op::LimitQueue>(&api, request).await
}

/// Streams a backup file, without a time limit.
pub(super) async fn backup(api: Api) -> HttpResult {
    let reader = api.backup().await?;
    let pieces = stream::unfold(reader, |mut reader| async move {
        let piece = reader.next().await?;
        // An error aborts the response, so that a truncated file does not look complete.
        Some((piece.map_err(|error| std::io::Error::other(error.0.detail)), reader))
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    // The compression layer polls the stream again after its end.
    Ok((kind, Body::from_stream(futures_util::StreamExt::fuse(pieces))).into_response())
}

pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// The readiness probe: a leader is known, and this node is not far behind it. A second line
/// carries any warning.
pub(super) async fn readyz(State(surface): State<HttpState>) -> HttpResult {
    Ok(match surface.service.anonymous().ready().await? {
        Some(trouble) => format!("ready\n{trouble}\n").into_response(),
        None => "ready\n".into_response(),
    })
}

/// The probe for an orchestrator: this node counts towards the quorum and serves requests.
pub(super) async fn voterz(State(surface): State<HttpState>) -> HttpResult {
    surface.service.anonymous().voting().await?;
    Ok("voting\n".into_response())
}

pub(super) async fn metrics(api: Api, headers: HeaderMap) -> HttpResult {
    let accept = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accept: Vec<&str> = accept.collect();
    let (content_type, page) = api.metrics_page(&accept).await?;
    Ok(([(CONTENT_TYPE, content_type), (VARY, "accept")], page).into_response())
}
