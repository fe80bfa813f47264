//! HTTP handlers for access tokens and the web UI's login, which sets an `HttpOnly` cookie.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header::SET_COOKIE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use dtask_client::api::{ApiError, Reason, when};
use dtask_core::grant::SessionKind;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use tokio::time::timeout;
use tonic::Code;

use super::HttpState;
use super::input;
use super::input::{Path, SMALL};
use super::plain::respond;
use super::response::{HttpResult, Problem, json_response_with};
use crate::convert::grant::view;
use crate::edge::authn::{COOKIE, cookies, local, presented_hash};
use crate::edge::context::TokenIdentity;
use crate::edge::secrets::{generate_token, sha256};
use crate::edge::users::Proof;
use crate::service::{Api, op};

/// A login with an access token lasts for a working day.
const COOKIE_LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);
/// How long such a login waits for a quorum. It is longer than an election.
const COMMIT_WAIT: Duration = Duration::from_secs(5);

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

/// Turns an access token, which the edge has already validated, into a session.
pub(super) async fn log_in(
    State(state): State<HttpState>,
    api: Api,
    headers: HeaderMap,
) -> HttpResult {
    let cookie = match api.context().token() {
        Some(holder) if holder.grant.session.is_some() => {
            let detail = "a session cannot start another session; log in with an access token";
            return Err(ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail).into());
        }
        Some(holder) => {
            let replicated = timeout(COMMIT_WAIT, replicated_cookie(&state, holder));
            let no_quorum = [Reason::NoLeader, Reason::OutcomeUnknown, Reason::Unavailable];
            let cookie = match replicated.await {
                Ok(Ok(cookie)) => cookie,
                Ok(Err(error)) if !no_quorum.into_iter().any(|reason| error.is(reason)) => {
                    return Err(error.into());
                }
                // An operator needs the cluster page most when there is no quorum.
                Ok(Err(_)) | Err(_) => local_cookie(&state, holder)?,
            };
            end_replaced_session(&state, &headers);
            cookie
        }
        None => cookie("", COOKIE_LIFETIME),
    };
    Ok((StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response())
}

/// A cookie that every node accepts.
async fn replicated_cookie(state: &HttpState, holder: &TokenIdentity) -> Result<String, ApiError> {
    let v1::AccessToken { name, role, types, queues, .. } =
        view(&holder.principal.name, &holder.grant);
    let end = when::now() + COOKIE_LIFETIME;
    let expires_at = Some(holder.grant.expires_at.unwrap_or(end).min(end).as_micros());
    let grant = v1::CreateTokenRequest { name, role, types, queues, expires_at, children: false };
    let created =
        state.service.log_in(grant, SessionKind::Browser, Proof::Token(holder.principal.hash));
    Ok(session_cookie(&created.await?))
}

/// A cookie that only this node accepts.
fn local_cookie(state: &HttpState, holder: &TokenIdentity) -> Result<String, ApiError> {
    let secret =
        generate_token().ok_or_else(|| ApiError::internal("cannot generate a random number"))?;
    state.service.status().authenticator().start_local_session(sha256(&secret), holder.grant.hash);
    tracing::info!(token = holder.actor(), "no quorum, so a login is valid only on this node");
    Ok(cookie(&secret, local::LIFETIME))
}

/// Revokes the session in the cookie that a login replaces. The login does not depend on that.
pub(super) fn end_replaced_session(state: &HttpState, headers: &HeaderMap) {
    if let Some((_, secret)) = cookies(headers).find(|(name, _)| *name == COOKIE) {
        let (service, hash) = (state.service.clone(), sha256(secret));
        tokio::spawn(async move { service.log_out(hash).await });
    }
}

/// Revokes the caller's session. The cookie is cleared even if that fails.
pub(super) async fn log_out(State(state): State<HttpState>, headers: HeaderMap) -> Response {
    let is_secured = state.service.status().authenticator().tls().is_some();
    let ended = match is_secured.then(|| presented_hash(&headers)).flatten() {
        Some(hash) => state.service.log_out(hash).await.map_err(Problem),
        None => Ok(()),
    };
    ([(SET_COOKIE, cookie("", Duration::ZERO))], ended.map(|()| StatusCode::NO_CONTENT))
        .into_response()
}

/// The `Set-Cookie` value for a new session.
pub(super) fn session_cookie(created: &v1::CreateTokenResponse) -> String {
    let end = created.token.as_ref().and_then(|it| it.expires_at).unwrap_or_default();
    cookie(&created.secret, Timestamp::from_micros(end).since(when::now()))
}

fn cookie(secret: &str, lifetime: Duration) -> String {
    let seconds = lifetime.as_millis().div_ceil(1_000);
    format!("{COOKIE}={secret}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict")
}
