//! HTTP handlers for the events and journals of durable tasks.

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use dtask_client::api::{Reason, json};
use dtask_core::limits;
use dtask_proto::v1;
use serde::Deserialize;

use super::input::{self, BodyRules, IdempotencyHeaders, Path, QueryString};
use super::plain::respond;
use super::response::HttpResult;
use crate::service::{Api, ID_MAX, op};

/// A body that is an event's value. Base64 or white space can make it larger than the value.
const VALUE: BodyRules = BodyRules {
    max: 2 * limits::EVENT_BYTES_MAX,
    too_large: Reason::PayloadTooLarge,
    array_hint: "",
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventQuery {
    run: Option<u32>,
    #[serde(default)]
    if_waiting: bool,
}

/// Any JSON value, which is read like a payload.
#[derive(Default, Deserialize)]
#[serde(transparent)]
struct EventValue(#[serde(with = "dtask_proto::json::value")] Bytes);

pub(super) async fn send_event(
    api: Api,
    Path((id, name)): Path<(String, String)>,
    pairs: QueryString,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let EventQuery { run, if_waiting } = input::query(&pairs, &[])?;
    let EventValue(value) = match input::bytes(body, VALUE).await?.trim_ascii() {
        [] => EventValue::default(),
        body => super::body_limits::check_value(body).and_then(|()| json::read(body))?,
    };
    let mut request =
        v1::SendEventRequest { id, name, value, run, if_waiting, ..Default::default() };
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::SendEvent>(&api, request).await
}

pub(super) async fn journal(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    respond::<op::ListJournal>(&api, input::query(&pairs, &[("task_id", id.into())])?).await
}
