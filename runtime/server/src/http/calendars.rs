//! HTTP handlers for `/v1/calendars/{name}`. A calendar's `ETag` is its revision.

use axum::body::Body;
use axum::http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderValue};
use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1;
use tonic::Code;

use super::etag::tags;
use super::input::{self, BodyRules, Path};
use super::plain::respond;
use super::response::{HttpResult, json_response};
use crate::service::{Api, op, revision_mismatch};

/// The largest calendar has about 4 MiB if every character of its names is escaped.
const CALENDAR: BodyRules = BodyRules {
    max: 5 << 20,
    too_large: Reason::PayloadTooLarge,
    array_hint: "send one calendar, such as {\"dates\":[{\"date\":\"12-25\"}]}",
};

pub(super) async fn get(api: Api, Path(name): Path<String>) -> HttpResult {
    with_tag(&api, &api.call::<op::GetCalendar>(v1::GetCalendarRequest { name }).await?)
}

pub(super) async fn put(
    api: Api,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let body = input::bytes(body, CALENDAR).await?;
    // A forgotten body must not remove every holiday.
    if body.trim_ascii().is_empty() {
        return Err(ApiError::invalid("body", "is empty", CALENDAR.array_hint).into());
    }
    let mut calendar: v1::Calendar = input::message(body.into(), CALENDAR).await?;
    input::set_from_path("name", &mut calendar.name, name)?;
    let revision = check_conditions(&api, &calendar.name, &headers).await?;
    let request = v1::PutCalendarRequest { calendar: Some(calendar), revision };
    with_tag(&api, &api.call::<op::PutCalendar>(request).await?)
}

pub(super) async fn delete(api: Api, Path(name): Path<String>, headers: HeaderMap) -> HttpResult {
    check_conditions(&api, &name, &headers).await?;
    respond::<op::DeleteCalendar>(&api, v1::DeleteCalendarRequest { name }).await
}

/// Evaluates `If-Match` and `If-None-Match`. If there is one, returns the revision for which they
/// hold, which the leader compares atomically with the change.
async fn check_conditions(
    api: &Api,
    name: &str,
    headers: &HeaderMap,
) -> Result<Option<u32>, ApiError> {
    if !headers.contains_key(IF_MATCH) && !headers.contains_key(IF_NONE_MATCH) {
        return Ok(None);
    }
    let request = v1::GetCalendarRequest { name: name.to_owned() };
    let current = match api.call::<op::GetCalendar>(request).await {
        Err(error) if error.reason() == Some(Reason::NotFound) => 0,
        read => read?.revision,
    };
    let matches = |header| {
        let mut own = tags(headers, &header).into_iter().filter(|tag| tag.incarnation.is_none());
        current > 0 && own.any(|tag| tag.revision.is_none_or(|revision| revision == current))
    };
    if (headers.contains_key(IF_MATCH) && !matches(IF_MATCH)) || matches(IF_NONE_MATCH) {
        return Err(ApiError::new(
            Code::Aborted,
            Reason::RevisionMismatch,
            revision_mismatch(name),
        ));
    }
    Ok(Some(current))
}

fn with_tag(api: &Api, calendar: &v1::Calendar) -> HttpResult {
    let mut response = json_response(api, calendar)?;
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{}\"", calendar.revision)) {
        response.headers_mut().insert(ETAG, tag);
    }
    Ok(response)
}
