//! HTTP handlers for access tokens and the web UI's login, which sets an `HttpOnly` cookie.

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse as _;
use dtask_client::api::ApiError;
use dtask_proto::v1;

use super::input;
use super::input::Path;
use super::plain::respond;
use super::response::{HttpResult, json_response_with};
use super::tasks::SMALL;
use crate::edge::authn::COOKIE;
use crate::service::{Api, op};

/// The cookie lasts for a working day.
const COOKIE_SECONDS: u32 = 12 * 60 * 60;

/// The cluster stores only a hash of a token's secret, so it cannot repeat the first response.
const NO_REPLAY: &str = "Idempotency-Key has no effect on this call, because a token's secret is not \
                         stored; if the first response was lost, revoke the token and create it again";

pub(super) async fn create(api: Api, headers: HeaderMap, body: Body) -> HttpResult {
    let request: v1::CreateTokenRequest = input::message(body, SMALL).await?;
    let mut created = api.call::<op::CreateToken>(request).await;
    if let Err(ApiError(error)) = &mut created
        && headers.contains_key("idempotency-key")
        && error.errors.iter().any(|wrong| wrong.field == "name")
    {
        error.detail = format!("{}. {NO_REPLAY}", error.detail);
    }
    json_response_with(&api, StatusCode::CREATED, &created?)
}

pub(super) async fn rotate(api: Api, Path(name): Path<String>, body: Body) -> HttpResult {
    let mut request: v1::RotateTokenRequest = input::message(body, SMALL).await?;
    input::set_from_path("name", &mut request.name, name)?;
    respond::<op::RotateToken>(&api, request).await
}

pub(super) async fn revoke(api: Api, Path(name): Path<String>) -> HttpResult {
    let request = v1::RevokeTokenRequest { name };
    respond::<op::RevokeToken>(&api, request).await
}

/// The edge has already validated the token.
pub(super) async fn log_in(headers: HeaderMap) -> HttpResult {
    let header =
        headers.get(AUTHORIZATION).and_then(|header| header.to_str().ok()).unwrap_or_default();
    let token = header.split_once(' ').map_or("", |(_, token)| token.trim());
    Ok(set_cookie(token, COOKIE_SECONDS))
}

pub(super) async fn log_out() -> HttpResult {
    Ok(set_cookie("", 0))
}

fn set_cookie(token: &str, seconds: u32) -> axum::response::Response {
    let cookie =
        format!("{COOKIE}={token}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict");
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}
