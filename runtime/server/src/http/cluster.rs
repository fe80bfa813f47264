//! HTTP handlers for queues, workers, cluster administration, health checks and metrics.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::response::IntoResponse;
use dtask_client::api::json;
use dtask_proto::v1;
use futures_util::stream;

use super::input::{Pairs, Path};
use super::response::{Answer, answer};
use super::tasks::ACT;
use super::{Surface, input};
use crate::service::Api;

pub(super) async fn drain_worker(api: Api, Path(name): Path<String>, body: Body) -> Answer {
    let mut request: v1::DrainWorkerRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&api, &api.drain_worker(request).await?)
}

pub(super) async fn queues(api: Api, pairs: Pairs) -> Answer {
    let request: v1::ListQueuesRequest = input::query(&pairs, &[])?;
    answer(&api, &api.queues(request).await?)
}

pub(super) async fn pause_queue(api: Api, Path(name): Path<String>, body: Body) -> Answer {
    let mut request: v1::PauseQueueRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&api, &api.pause_queue(request).await?)
}

pub(super) async fn resume_queue(api: Api, Path(name): Path<String>, body: Body) -> Answer {
    let mut request: v1::ResumeQueueRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&api, &api.resume_queue(request).await?)
}

pub(super) async fn limit_queue(api: Api, Path(name): Path<String>, body: Body) -> Answer {
    let body = input::text(body, ACT).await?;
    let (mut request, lifted): (v1::LimitQueueRequest, _) = json::read_partly(&body)?;
    request.reset.extend(lifted);
    input::of_path("name", &mut request.name, name)?;
    answer(&api, &api.limit_queue(request).await?)
}

pub(super) async fn workers(api: Api) -> Answer {
    answer(&api, &api.workers().await?)
}

pub(super) async fn cluster(api: Api) -> Answer {
    answer(&api, &api.cluster().await?)
}

pub(super) async fn pause(api: Api, body: Body) -> Answer {
    let request: v1::PauseClusterRequest = input::message(body, ACT).await?;
    answer(&api, &api.pause_cluster(request).await?)
}

pub(super) async fn resume(api: Api, body: Body) -> Answer {
    let request: v1::ResumeClusterRequest = input::message(body, ACT).await?;
    answer(&api, &api.resume_cluster(request).await?)
}

/// Streams a backup file, without a time limit.
pub(super) async fn backup(api: Api) -> Answer {
    let reader = api.backup().await?;
    let pieces = stream::unfold(reader, |mut reader| async move {
        let piece = reader.next().await?;
        // An error aborts the response, so that a truncated file does not look complete.
        Some((piece.map_err(|fault| std::io::Error::other(fault.0.detail)), reader))
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    // The compression layer polls the stream again after its end.
    Ok((kind, Body::from_stream(futures_util::StreamExt::fuse(pieces))).into_response())
}

pub(super) async fn remove(api: Api, body: Body) -> Answer {
    let request: v1::RemoveNodeRequest = input::message(body, ACT).await?;
    answer(&api, &api.remove_node(request).await?)
}

pub(super) async fn transfer(api: Api, body: Body) -> Answer {
    let request: v1::TransferLeaderRequest = input::message(body, ACT).await?;
    answer(&api, &api.transfer_leader(request).await?)
}

pub(super) async fn seats(api: Api, body: Body) -> Answer {
    let request: v1::SetSeatsRequest = input::message(body, ACT).await?;
    answer(&api, &api.set_seats(request).await?)
}

/// The liveness probe.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// The readiness probe: a leader is known, and this node is not far behind it. A second line
/// carries any warning.
pub(super) async fn readyz(State(surface): State<Surface>) -> Answer {
    Ok(match surface.service.anonymous().ready().await? {
        Some(trouble) => format!("ready\n{trouble}\n").into_response(),
        None => "ready\n".into_response(),
    })
}

pub(super) async fn metrics(api: Api, headers: HeaderMap) -> Answer {
    let accept = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accept: Vec<&str> = accept.collect();
    let (content_type, page) = api.metrics_page(&accept).await?;
    Ok(([(CONTENT_TYPE, content_type), (VARY, "accept")], page).into_response())
}
