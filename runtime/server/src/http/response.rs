//! Builds HTTP responses: JSON bodies, the headers that every response has, and errors as
//! `application/problem+json` (RFC 9457).

use axum::extract::{FromRequestParts, Request, State};
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, IF_MATCH, RETRY_AFTER,
    WWW_AUTHENTICATE,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use dtask_client::api::{ApiError, Reason, json};
use serde::Serialize;
use tonic::Code;

use super::HttpState;
use crate::edge::authn::unauthenticated;
use crate::edge::context::RequestContext;
use crate::service::{Api, Localize, fresh_id};

const REQUEST_ID_MAX: usize = 128;
/// The content types of responses that are sent while they are produced.
const STREAMED: [&str; 2] = ["text/event-stream", "application/octet-stream"];
const COMPRESSED: [&str; 6] = ["gzip", "x-gzip", "deflate", "br", "zstd", "compress"];

/// An error response. [`finish_response`] renders its body, because that needs the request id.
#[derive(Clone, Debug)]
pub struct Problem(pub(super) ApiError);

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = self.0.http_status();
        let mut response = StatusCode::from_u16(status)
            .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            .into_response();
        response.extensions_mut().insert(self);
        response
    }
}

/// Extracts the API in the context that the edge has attached to the request. Public routes have no
/// context, so a handler that needs one fails there instead of running unrestricted.
impl FromRequestParts<HttpState> for Api {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, surface: &HttpState) -> Result<Self, Problem> {
        let context = parts.extensions.remove::<RequestContext>().ok_or_else(unauthenticated)?;
        Ok(surface.service.api(context))
    }
}

pub(super) type HttpResult = Result<Response, Problem>;

/// A 200 response with `message` as JSON, with names local to the request's namespace.
pub(super) fn json_response(
    api: &Api,
    message: &(impl Serialize + Clone + Localize),
) -> HttpResult {
    json_response_with(api, StatusCode::OK, message)
}

pub(super) fn json_response_with(
    api: &Api,
    status: StatusCode,
    message: &(impl Serialize + Clone + Localize),
) -> HttpResult {
    let local = api.context().namespace.as_ref().map(|_| api.localize(message.clone()));
    let body = serde_json::to_vec(local.as_ref().unwrap_or(message))
        .map_err(|error| ApiError::internal(format!("cannot serialize the response: {error}")))?;
    Ok((status, [(CONTENT_TYPE, "application/json")], body).into_response())
}

pub(super) async fn not_found(uri: Uri) -> Problem {
    let detail = format!("no route matches {}", uri.path());
    Problem(ApiError::new(Code::NotFound, Reason::NotFound, detail))
}

pub(super) async fn method_not_allowed(method: Method, uri: Uri) -> Response {
    let detail = format!("{} does not support the {method} method", uri.path());
    let problem = Problem(ApiError::new(Code::Unimplemented, Reason::MethodNotAllowed, detail));
    let mut response = problem.into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses `If-Match` on methods that would ignore it, because the client relies on the condition.
fn check_condition(request: &Request) -> Result<(), ApiError> {
    let supported = [Method::GET, Method::HEAD, Method::PUT, Method::PATCH];
    if request.headers().contains_key(IF_MATCH) && !supported.contains(request.method()) {
        let hint = "remove the header; the only writes that support it are PATCH and PUT";
        return Err(ApiError::invalid(
            "If-Match",
            "this route does not support conditional requests",
            hint,
        ));
    }
    Ok(())
}

/// Middleware that adds the common headers to every response, and renders each [`Problem`].
pub(super) async fn finish_response(
    State(surface): State<HttpState>,
    request: Request,
    next: Next,
) -> Response {
    // A gRPC client that was given this port gets the right address in a form that it can read.
    #[cfg(not(madsim))]
    if let Some(kind) = request.headers().get(CONTENT_TYPE)
        && kind.as_bytes().starts_with(b"application/grpc")
    {
        let at = surface.service.anonymous().other_port(|node| node.grpc).await;
        let detail = format!("this is the node's HTTP port; its gRPC address is {at}");
        return ApiError::new(Code::FailedPrecondition, Reason::WrongPort, detail)
            .into_status()
            .into_http();
    }
    let request_id = request_id(request.headers());
    let compression = compression(request.headers());
    let mut response = match check_condition(&request) {
        Ok(()) => next.run(request).await,
        Err(error) => Problem(error).into_response(),
    };
    if let Some(Problem(mut error)) = response.extensions_mut().remove::<Problem>() {
        // Plain JSON that is wrongly labelled as compressed is still accepted.
        if let Some(name) = compression.filter(|_| error.0.reason == Reason::JsonInvalid.word()) {
            let detail = format!(
                "Content-Encoding: {name} is not supported in requests; send uncompressed JSON"
            );
            error = ApiError::new(Code::InvalidArgument, Reason::MediaTypeUnsupported, detail);
            *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            response.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        }
        render(&mut response, &error, &request_id);
    }
    let status = surface.service.status();
    let leader = status.leader().map_or_else(String::new, |id| id.to_string());
    let headers = response.headers_mut();
    for (name, value) in [
        ("dtask-node", status.id.to_string()),
        ("dtask-leader", leader),
        ("dtask-applied-index", status.applied().to_string()),
        ("x-request-id", request_id),
        // These stop a page of another site from loading a response as a script or image.
        ("x-content-type-options", "nosniff".to_owned()),
        ("cross-origin-resource-policy", "same-origin".to_owned()),
    ] {
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
    // Otherwise a browser caches preloaded data on disk, and shows it after the user goes back.
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    // By default, nginx holds a response back until a buffer is full.
    if headers.get(CONTENT_TYPE).is_some_and(|kind| STREAMED.iter().any(|name| kind == name)) {
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    response
}

/// The compression that a request declares for its body.
fn compression(headers: &HeaderMap) -> Option<&'static str> {
    let mut declared = headers.get(CONTENT_ENCODING)?.to_str().ok()?.split(',');
    declared.find_map(|name| {
        COMPRESSED.into_iter().find(|known| name.trim().eq_ignore_ascii_case(known))
    })
}

fn render(response: &mut Response, error: &ApiError, request_id: &str) {
    let mut problem = json::problem(error, request_id);
    problem["status"] = response.status().as_u16().into();
    *response.body_mut() = problem.to_string().into();
    if response.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Bearer realm=\"dtask\"");
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    headers.remove(axum::http::header::CONTENT_LENGTH);
    if let Some(millis) = error.0.retry_after {
        // The header takes whole seconds. Never send 0.
        let seconds = u64::try_from(millis).unwrap_or(0).div_ceil(1_000).max(1);
        headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
}

/// The client's `X-Request-Id`, or a new id.
fn request_id(headers: &HeaderMap) -> String {
    let given = headers.get("x-request-id").and_then(|value| value.to_str().ok());
    match given {
        Some(id) if !id.is_empty() && id.len() <= REQUEST_ID_MAX => id.to_owned(),
        _ => fresh_id(),
    }
}
