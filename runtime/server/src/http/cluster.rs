//! Queues, workers, the cluster, health and metrics.

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE, VARY};
use axum::response::IntoResponse;
use dtask_client::api::json;
use dtask_proto::v1;
use futures_util::stream;

use super::edge::{Answer, Problem, answer};
use super::input::{Pairs, Path};
use super::tasks::ACT;
use super::{Surface, input};
use crate::service::Call;

/// Lets the workers of a name end.
pub(super) async fn drain_worker(
    State(surface): State<Surface>,
    Path(name): Path<String>,
    body: Body,
) -> Answer {
    let mut request: v1::DrainWorkerRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&surface.calls.drain_worker(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn queues(State(surface): State<Surface>, pairs: Pairs) -> Answer {
    let request: v1::ListQueuesRequest = input::query(&pairs, &[])?;
    answer(&surface.calls.queues(request).await.map_err(Problem)?)
}

pub(super) async fn pause_queue(
    State(surface): State<Surface>,
    Path(name): Path<String>,
    body: Body,
) -> Answer {
    let mut request: v1::PauseQueueRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&surface.calls.pause_queue(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn resume_queue(
    State(surface): State<Surface>,
    Path(name): Path<String>,
    body: Body,
) -> Answer {
    let mut request: v1::ResumeQueueRequest = input::message(body, ACT).await?;
    input::of_path("name", &mut request.name, name)?;
    answer(&surface.calls.resume_queue(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn limit_queue(
    State(surface): State<Surface>,
    Path(name): Path<String>,
    body: Body,
) -> Answer {
    let body = input::text(body, ACT).await?;
    let (mut request, lifted): (v1::LimitQueueRequest, _) = json::read_partly(&body)?;
    request.reset.extend(lifted);
    input::of_path("name", &mut request.name, name)?;
    answer(&surface.calls.limit_queue(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn workers(State(surface): State<Surface>) -> Answer {
    answer(&surface.calls.workers(Call::default()).await.map_err(Problem)?)
}

pub(super) async fn cluster(State(surface): State<Surface>) -> Answer {
    answer(&surface.calls.cluster().await.map_err(Problem)?)
}

pub(super) async fn pause(State(surface): State<Surface>, body: Body) -> Answer {
    let request: v1::PauseClusterRequest = input::message(body, ACT).await?;
    answer(&surface.calls.pause_cluster(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn resume(State(surface): State<Surface>, body: Body) -> Answer {
    let request: v1::ResumeClusterRequest = input::message(body, ACT).await?;
    answer(&surface.calls.resume_cluster(Call::default(), request).await.map_err(Problem)?)
}

/// A file, as long as it takes.
pub(super) async fn backup(State(surface): State<Surface>) -> Answer {
    let reader = surface.calls.backup().await.map_err(Problem)?;
    let pieces = stream::unfold(reader, |mut reader| async move {
        let piece = reader.next().await?;
        // An error cuts the answer off: a file that is not whole must not look like one.
        Some((piece.map_err(|fault| std::io::Error::other(fault.0.detail)), reader))
    });
    let kind = [(CONTENT_TYPE, "application/octet-stream")];
    // What compresses it asks once more behind its end.
    Ok((kind, Body::from_stream(futures_util::StreamExt::fuse(pieces))).into_response())
}

pub(super) async fn remove(State(surface): State<Surface>, body: Body) -> Answer {
    let request: v1::RemoveNodeRequest = input::message(body, ACT).await?;
    answer(&surface.calls.remove_node(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn transfer(State(surface): State<Surface>, body: Body) -> Answer {
    let request: v1::TransferLeaderRequest = input::message(body, ACT).await?;
    answer(&surface.calls.transfer_leader(Call::default(), request).await.map_err(Problem)?)
}

pub(super) async fn seats(State(surface): State<Surface>, body: Body) -> Answer {
    let request: v1::SetSeatsRequest = input::message(body, ACT).await?;
    answer(&surface.calls.set_seats(Call::default(), request).await.map_err(Problem)?)
}

/// The process lives.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// A leader is known, and this node is near it. A second line tells what does not stop it.
pub(super) async fn readyz(State(surface): State<Surface>) -> Answer {
    Ok(match surface.calls.ready().await.map_err(Problem)? {
        Some(trouble) => format!("ready\n{trouble}\n").into_response(),
        None => "ready\n".into_response(),
    })
}

pub(super) async fn metrics(State(surface): State<Surface>, headers: HeaderMap) -> Answer {
    let accept = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accept: Vec<&str> = accept.collect();
    let (content_type, page) = surface.calls.metrics_page(&accept).await.map_err(Problem)?;
    Ok(([(CONTENT_TYPE, content_type), (VARY, "accept")], page).into_response())
}
