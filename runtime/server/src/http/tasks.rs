//! HTTP handlers for `/v1/tasks`: submitting, reading, changing and waiting for tasks.

use axum::body::Body;
use axum::http::header::{ALLOW, ETAG, LOCATION};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use dtask_client::api::{ApiError, Reason, combinations, json};
use dtask_core::limits;
use dtask_proto::json::names;
use dtask_proto::v1;
use serde::Deserialize;
use serde_json::Value;

use super::input::{BodyRules, IdempotencyHeaders, Path, QueryString, SMALL};
use super::plain::respond;
use super::response::{HttpResult, json_response, json_response_with, method_not_allowed};
use super::{empty_values, etag, input};
use crate::convert::new_payload;
use crate::service::{Api, ID_MAX, REQUEST_ID_OF_BATCH_MAX, REQUEST_ID_OF_BULK_MAX, op};

/// A body with one task. JSON escaping can make its payload up to 6 times larger.
const TASK: BodyRules = BodyRules {
    max: limits::MESSAGE_BYTES_MAX,
    too_large: Reason::PayloadTooLarge,
    array_hint: "this route accepts one task; to submit several, send {\"tasks\":[…]} to POST \
                 /v1/tasks/batch",
};
const BATCH: BodyRules = BodyRules {
    max: limits::BATCH_BYTES_MAX,
    too_large: Reason::BatchTooLarge,
    array_hint: "send {\"tasks\":[…]}",
};
const BULK: BodyRules =
    BodyRules { array_hint: "send {\"ids\":[…]} or {\"filter\":{…}}", ..BATCH };

pub(super) async fn submit(api: Api, headers: HeaderMap, body: Body) -> HttpResult {
    let mut task = {
        let body = input::text(body, TASK).await?;
        let task = json::read_task(&body)?;
        empty_values::check_task(&body)?;
        new_payload::check(&task, None)?;
        task
    };
    super::trace::inherit(&headers, std::slice::from_mut(&mut task));
    let mut request = v1::SubmitTaskRequest { task: Some(Box::new(task)), ..Default::default() };
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);

    let accepted = api.call::<op::SubmitTask>(request).await?;
    let status = if accepted.created { StatusCode::CREATED } else { StatusCode::OK };
    let location = format!("/v1/tasks/{}", api.localize(accepted.clone()).id.replace('/', "%2F"));
    let read = v1::GetTaskRequest { id: accepted.id.clone(), stale: false };
    // The task has been accepted, so if it cannot be read now, respond with the known fields.
    let task = api.call::<op::GetTask>(read).await.unwrap_or_else(|_| v1::Task {
        id: accepted.id,
        status: accepted.status,
        created_at: accepted.created_at,
        next_run_at: accepted.next_run_at,
        ..v1::Task::default()
    });
    let mut response = json_response_with(&api, status, &task)?;
    if let Ok(location) = HeaderValue::from_str(&location) {
        response.headers_mut().insert(LOCATION, location);
    }
    Ok(response)
}

/// Serves batch submits and bulk actions, whose name takes the place of a task id. It shadows no
/// task, because `/v1/tasks/{id}` has no other POST.
pub(super) async fn bulk(
    api: Api,
    Path(word): Path<String>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Response {
    match word.as_str() {
        "batch" => submit_batch(&api, &headers, body).await.into_response(),
        word => match names::number::<v1::Act>(word) {
            Ok(act) => bulk_action(&api, act, &headers, body).await.into_response(),
            Err(_) => {
                let allowed = [(ALLOW, "GET,HEAD,PATCH,PUT,DELETE")];
                (allowed, method_not_allowed(method, uri).await).into_response()
            }
        },
    }
}

/// The filter `recurring` as the client wrote it. A message cannot tell `false` from no value.
#[derive(Deserialize)]
struct Recurring {
    recurring: Option<bool>,
}

#[derive(Deserialize)]
struct BulkBody {
    filter: Option<Recurring>,
    search: Option<Recurring>,
}

impl Recurring {
    /// `failing` takes precedence, for clients that send every field with its default value.
    fn apply(self, filter: &mut v1::ListTasksRequest) {
        filter.one_off |= self.recurring == Some(false) && !filter.failing;
    }
}

async fn bulk_action(api: &Api, act: i32, headers: &HeaderMap, body: Body) -> HttpResult {
    let body = input::text(body, BULK).await?;
    let mut request: v1::ActOnTasksRequest = json::read(&body)?;
    empty_values::check_selection(headers, &body)?;
    let BulkBody { filter, search } = json::read(&body)?;
    for (filter, given) in [(&mut request.filter, filter), (&mut request.search, search)] {
        if let (Some(filter), Some(given)) = (filter, given) {
            given.apply(filter);
        }
    }
    if request.act != 0 && request.act != act {
        return Err(ApiError::invalid(
            "act",
            "does not match the action in the URL path",
            "omit this field",
        )
        .into());
    }
    request.act = act;
    let idempotency = IdempotencyHeaders::read(headers, REQUEST_ID_OF_BULK_MAX)?;
    idempotency.apply(&mut request.request_id, &mut request.retry);
    respond::<op::ActOnTasks>(api, request).await
}

async fn submit_batch(api: &Api, headers: &HeaderMap, body: Body) -> HttpResult {
    let mut request = {
        let body = input::text(body, BATCH).await?;
        let request: v1::SubmitTasksRequest = json::read(&body)?;
        empty_values::check_batch(&body)?;
        request
    };
    for (index, task) in request.tasks.iter().enumerate() {
        combinations::check(task, format_args!("tasks[{index}]."))?;
        new_payload::check(task, None)?;
    }
    super::trace::inherit(headers, &mut request.tasks);
    let idempotency = IdempotencyHeaders::read(headers, REQUEST_ID_OF_BATCH_MAX)?;
    idempotency.apply(&mut request.request_id, &mut request.retry);
    respond::<op::SubmitTasks>(api, request).await
}

pub(super) async fn list(api: Api, pairs: QueryString) -> HttpResult {
    let mut request: v1::ListTasksRequest = input::query(&pairs, &[])?;
    input::query::<Recurring>(&pairs, &[])?.apply(&mut request);
    respond::<op::ListTasks>(&api, request).await
}

pub(super) async fn get(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    let request: v1::GetTaskRequest = input::query(&pairs, &[("id", id.into())])?;
    with_etag(&api, api.call::<op::GetTask>(request).await)
}

pub(super) async fn replace(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let task = json::read_task(&input::text(body, TASK).await?)?;
    edit(&api, id, &headers, task, EditMode::Whole).await
}

pub(super) async fn patch(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let (task, reset) = json::read_changes(&input::text(body, TASK).await?)?;
    edit(&api, id, &headers, task, EditMode::Fields { reset }).await
}

enum EditMode {
    Whole,
    Fields { reset: Vec<String> },
}

async fn edit(
    api: &Api,
    id: String,
    headers: &HeaderMap,
    mut task: v1::TaskSpec,
    how: EditMode,
) -> HttpResult {
    input::set_from_path("id", &mut task.id, id)?;
    let etag::ETag { incarnation, revision } = etag::if_match(api, &task.id, headers).await?;
    etag::if_none_match(api, &task.id, headers).await?;
    let (replace, reset) = match how {
        EditMode::Whole => (true, Vec::new()),
        EditMode::Fields { reset } => (false, reset),
    };
    let request = v1::UpdateTaskRequest { task: Some(task), reset, replace, revision, incarnation };
    let mut edited = api.call::<op::UpdateTask>(request).await;
    if let Err(ApiError(error)) = &mut edited
        && error.reason == Reason::NotFound.word()
    {
        error.detail = format!("{}; to create a task, use POST /v1/tasks", error.detail);
    }
    with_etag(api, edited)
}

pub(super) async fn pause(api: Api, Path(id): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::PauseTaskRequest = input::message(body, SMALL).await?;
    input::set_from_path("id", &mut request.id, id)?;
    with_etag(&api, api.call::<op::PauseTask>(request).await)
}

pub(super) async fn resume(api: Api, Path(id): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::ResumeTaskRequest = input::message(body, SMALL).await?;
    input::set_from_path("id", &mut request.id, id)?;
    with_etag(&api, api.call::<op::ResumeTask>(request).await)
}

pub(super) async fn backfill(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let mut request: v1::BackfillTaskRequest = input::message(body, SMALL).await?;
    input::set_from_path("id", &mut request.id, id)?;
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::BackfillTask>(&api, request).await
}

/// Responds with a task and its `ETag`, which consists of its incarnation and revision.
fn with_etag(api: &Api, task: Result<v1::Task, ApiError>) -> HttpResult {
    let task = task?;
    let mut response = json_response(api, &task)?;
    if let Ok(tag) = HeaderValue::from_str(&format!("\"{}.{}\"", task.incarnation, task.revision)) {
        response.headers_mut().insert(ETAG, tag);
    }
    Ok(response)
}

pub(super) async fn delete(
    api: Api,
    Path(id): Path<String>,
    pairs: QueryString,
    headers: HeaderMap,
) -> HttpResult {
    let request: v1::DeleteTaskRequest = input::query(&pairs, &[("id", id.into())])?;
    etag::if_none_match(&api, &request.id, &headers).await?;
    respond::<op::DeleteTask>(&api, request).await
}

pub(super) async fn cancel(
    api: Api,
    Path(id): Path<String>,
    pairs: QueryString,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    expect_only(body, &[]).await?;
    let mut request: v1::CancelTaskRequest = input::query(&pairs, &[("id", id.into())])?;
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::CancelTask>(&api, request).await
}

pub(super) async fn cancel_run(
    api: Api,
    Path((id, run)): Path<(String, String)>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    expect_only(body, &[]).await?;
    let run = Some(run_number(&run)?);
    let mut request = v1::CancelTaskRequest { id, run, ..Default::default() };
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::CancelTask>(&api, request).await
}

pub(super) async fn trigger(
    api: Api,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let mut request: v1::TriggerTaskRequest = input::message(body, TASK).await?;
    input::set_from_path("id", &mut request.id, id)?;
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::TriggerTask>(&api, request).await
}

pub(super) async fn retry(
    api: Api,
    Path(id): Path<String>,
    pairs: QueryString,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let in_query: v1::RetryTaskRequest = input::query(&pairs, &[])?;
    let mut request: v1::RetryTaskRequest = input::message(body, TASK).await?;
    input::set_from_path("id", &mut request.id, id)?;
    request.run = request.run.or(in_query.run);
    request.all_steps |= in_query.all_steps;
    if request.from_step.is_empty() {
        request.from_step = in_query.from_step;
    }
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::RetryTask>(&api, request).await
}

pub(super) async fn retry_run(
    api: Api,
    Path((id, run)): Path<(String, String)>,
    headers: HeaderMap,
    body: Body,
) -> HttpResult {
    let mut request: v1::RetryTaskRequest = input::message(body, TASK).await?;
    input::set_from_path("id", &mut request.id, id)?;
    request.run = Some(run_number(&run)?);
    IdempotencyHeaders::read(&headers, ID_MAX)?.apply(&mut request.request_id, &mut request.retry);
    respond::<op::RetryTask>(&api, request).await
}

pub(super) async fn wait(api: Api, Path(id): Path<String>, pairs: QueryString) -> HttpResult {
    respond::<op::WaitTask>(&api, input::query(&pairs, &[("id", id.into())])?).await
}

pub(super) fn run_number(text: &str) -> Result<u32, ApiError> {
    text.parse().map_err(|_| ApiError::not_found("run", text))
}

/// Checks that the body is empty, or an object with only `known` keys.
async fn expect_only(body: Body, known: &[&str]) -> Result<(), ApiError> {
    let value: Value = input::message(body, SMALL).await?;
    let unknown =
        value.as_object().and_then(|map| map.keys().find(|k| !known.contains(&k.as_str())));
    match unknown {
        Some(key) => {
            Err(ApiError::invalid(key, "unknown field", "this route needs no request body"))
        }
        None if value.is_object() || value.is_null() => Ok(()),
        None => Err(ApiError::invalid(
            "body",
            "expected a JSON object",
            "this route needs no request body",
        )),
    }
}
