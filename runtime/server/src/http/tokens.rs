//! HTTP handlers for access tokens, and the web UI's login, which stores the token in an `HttpOnly`
//! cookie.

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse as _;
use dtask_client::api::Fault;
use dtask_proto::v1;

use super::input;
use super::input::Path;
use super::response::{Answer, answer, answer_with};
use super::tasks::ACT;
use crate::edge::authn::COOKIE;
use crate::service::Api;

/// The cookie lasts for a working day.
const KEPT_SECONDS: u32 = 12 * 60 * 60;

/// The cluster stores only a hash of a token's secret, so it cannot repeat the first response.
const NO_REPLAY: &str = "Idempotency-Key has no effect on this call, because a token's secret is not \
                         stored; if the first response was lost, revoke the token and create it again";

pub(super) async fn list(api: Api) -> Answer {
    answer(&api, &api.tokens().await?)
}

pub(super) async fn create(api: Api, headers: HeaderMap, body: Body) -> Answer {
    let request: v1::CreateTokenRequest = input::message(body, ACT).await?;
    let mut made = api.create_token(request).await;
    if let Err(Fault(error)) = &mut made
        && headers.contains_key("idempotency-key")
        && error.errors.iter().any(|wrong| wrong.field == "name")
    {
        error.detail = format!("{}. {NO_REPLAY}", error.detail);
    }
    answer_with(&api, StatusCode::CREATED, &made?)
}

pub(super) async fn revoke(api: Api, Path(name): Path<String>) -> Answer {
    let request = v1::RevokeTokenRequest { name };
    answer(&api, &api.revoke_token(request).await?)
}

/// The edge has already validated the token.
pub(super) async fn log_in(headers: HeaderMap) -> Answer {
    let said = headers.get(AUTHORIZATION).and_then(|said| said.to_str().ok()).unwrap_or_default();
    let token = said.split_once(' ').map_or("", |(_, token)| token.trim());
    Ok(kept(token, KEPT_SECONDS))
}

pub(super) async fn log_out() -> Answer {
    Ok(kept("", 0))
}

fn kept(token: &str, seconds: u32) -> axum::response::Response {
    let cookie =
        format!("{COOKIE}={token}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict");
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}
