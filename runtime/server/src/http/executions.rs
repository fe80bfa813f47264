//! HTTP handlers for runs, executions and their logs.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use dtask_client::api::ApiError;
use dtask_core::tail;
use dtask_proto::v1;
use futures_util::{Stream, StreamExt as _, stream};
use serde_json::Value;

use super::input;
use super::input::{Path, QueryString};
use super::plain::respond;
use super::response::{HttpResult, json_response};
use super::tasks::run_number;
use crate::service::{Api, LogReader, op};

/// The interval between keep-alive comments, without which proxies close an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// An attempt whose last chunk does not arrive within this time counts as running.
const FIRST_CHUNK_WAIT: Duration = Duration::from_millis(100);
/// A client that accepts server-sent events gets its response after this time even if the attempt
/// has printed nothing. A proxy would otherwise give up waiting for the headers.
const SILENCE_MAX: Duration = Duration::from_secs(5);

type ChunkResult = Result<v1::LogChunk, ApiError>;

pub(super) async fn runs(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    respond::<op::ListRuns>(&api, input::query(&pairs, &[("task_id", id.into())])?).await
}

pub(super) async fn run(
    api: Api,
    Path((id, run)): Path<(String, String)>,
    pairs: QueryString,
) -> HttpResult {
    let number = run_number(&run)?;
    let request: v1::ListRunsRequest = input::query(&pairs, &[("task_id", id.into())])?;
    let run = api.run(&request.task_id, number, request.stale).await;
    json_response(&api, &run?)
}

pub(super) async fn of_task(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    respond::<op::ListExecutions>(&api, input::query(&pairs, &[("task_id", id.into())])?).await
}

pub(super) async fn get(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    let id = execution_id(&id)?;
    respond::<op::GetExecution>(&api, input::query(&pairs, &[("id", id.into())])?).await
}

pub(super) async fn logs(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    pairs: QueryString,
) -> HttpResult {
    let id = execution_id(&id)?;
    read_logs(api, &headers, &pairs, &[("execution_id", id.into())]).await
}

pub(super) async fn task_logs(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    pairs: QueryString,
) -> HttpResult {
    read_logs(api, &headers, &pairs, &[("task_id", id.into())]).await
}

/// Responds with plain text if the attempt has finished or `follow=false`, and with server-sent
/// events while it runs. `Last-Event-ID` resumes at an offset.
async fn read_logs(
    api: Api,
    headers: &HeaderMap,
    pairs: &QueryString,
    path: &[(&str, Value)],
) -> HttpResult {
    let mut path = path.to_vec();
    if !pairs.0.as_deref().unwrap_or("").contains("follow") {
        path.push(("follow", true.into()));
    }
    let mut request: v1::StreamLogsRequest = input::query(pairs, &path)?;
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    if let Some(offset) = last.and_then(|id| id.parse().ok()) {
        request.offset = offset;
    }
    let may_start_early = request.follow && accepts_events(headers);
    let mut open = Box::pin(async move { api.logs(request).await });
    let mut reader = tokio::select! {
        biased;
        reader = &mut open => reader?,
        () = tokio::time::sleep(SILENCE_MAX), if may_start_early => {
            return Ok(event_stream(stream::once(open).flat_map(|reader| match reader {
                Ok(reader) => events(None, reader).left_stream(),
                Err(error) => stream::iter([Ok(error_event(&error))]).right_stream(),
            })));
        }
    };
    let mut text = Vec::new();
    if reader.is_live() {
        // A finished attempt's whole log arrives in the first chunk.
        let first = tokio::time::timeout(FIRST_CHUNK_WAIT, reader.next()).await.ok().flatten();
        match first {
            Some(Ok(chunk)) if chunk.end => append(&mut text, &chunk),
            first => return Ok(event_stream(events(first, reader))),
        }
    }
    while let Some(chunk) = reader.next().await {
        append(&mut text, &chunk?);
    }
    Ok(plain(text))
}

fn accepts_events(headers: &HeaderMap) -> bool {
    let mut accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    accepted.any(|types| types.contains("text/event-stream"))
}

fn event_stream(
    events: impl Stream<Item = Result<Event, Infallible>> + Send + 'static,
) -> Response {
    Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)).into_response()
}

fn error_event(error: &ApiError) -> Event {
    Event::default().event("error").json_data(&error.0).unwrap_or_default()
}

/// Appends a chunk, after a notice if output is missing before it.
fn append(text: &mut Vec<u8>, chunk: &v1::LogChunk) {
    if chunk.missing > 0 {
        text.extend_from_slice(tail::notice(chunk.missing).as_bytes());
    }
    text.extend_from_slice(&chunk.data);
}

fn plain(text: Vec<u8>) -> Response {
    ([(CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response()
}

/// One event per chunk, whose id is the offset after it. The last event is `end` or `error`.
fn events(
    first: Option<ChunkResult>,
    reader: LogReader,
) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold((first, Some(reader)), |(first, reader)| async move {
        let mut reader = reader?;
        let piece = match first {
            Some(piece) => piece,
            None => reader.next().await?,
        };
        let (event, more) = match piece {
            Ok(chunk) => {
                let next = chunk.offset + chunk.data.len() as u64;
                let event = Event::default().id(next.to_string());
                let event = if chunk.end { event.event("end") } else { event.event("output") };
                (event.json_data(&chunk).unwrap_or_default(), !chunk.end)
            }
            Err(error) => (error_event(&error), false),
        };
        Some((Ok(event), (None, more.then_some(reader))))
    })
}

fn execution_id(text: &str) -> Result<u64, ApiError> {
    text.parse().map_err(|_| ApiError::not_found("execution", text))
}
