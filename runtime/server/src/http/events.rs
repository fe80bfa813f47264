//! `GET /v1/events`: task and run changes as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::response::IntoResponse as _;
use axum::response::sse::{Event, KeepAlive, Sse};
use dtask_proto::v1;
use futures_util::{StreamExt as _, stream};

use super::input;
use super::input::QueryString;
use super::response::HttpResult;
use crate::service::Api;

/// The interval between keep-alive comments, without which proxies close an idle stream.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Each event's id is its cursor, so a browser that reconnects resumes through `Last-Event-ID`.
pub(super) async fn watch(api: Api, headers: HeaderMap, pairs: QueryString) -> HttpResult {
    let mut request: v1::WatchEventsRequest = input::query(&pairs, &[])?;
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    request.after = last.or(request.after);
    let has_cursor = request.after.is_some();
    let reader = api.watch_events(request).await?;
    // An id without data dispatches no event, but lets a client resume before the first event.
    let start = (!has_cursor).then(|| Event::default().id(reader.cursor().to_string()));
    let batches = stream::unfold(reader, |mut reader| async move {
        let events = reader.next().await.events;
        Some((stream::iter(events), reader))
    });
    let events = stream::iter(start).chain(batches.flatten().map(|event| sse_event(&event)));
    let events = events.map(Ok::<_, Infallible>);
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)).into_response())
}

fn sse_event(event: &v1::Event) -> Event {
    let kind = match event {
        v1::Event { missed: true, .. } => "missed",
        v1::Event { run: Some(_), .. } => "run",
        v1::Event { .. } => "task",
    };
    let sse = Event::default().event(kind).id(event.cursor.to_string());
    sse.json_data(event).unwrap_or_default()
}
