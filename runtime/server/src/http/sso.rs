//! The public HTTP handlers of single sign-on. `edge::sso` verifies logins, and this file carries
//! them in cookies, redirects and JSON.

pub(super) mod fuzzing;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{FromRequestParts, RawQuery, State};
use axum::http::header::{
    ACCEPT, CONTENT_SECURITY_POLICY, HOST, REFERRER_POLICY, REFRESH, SET_COOKIE,
};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{AppendHeaders, Html, IntoResponse as _, Redirect, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dtask_client::api::{ApiError, Reason, when};
use dtask_core::grant::SessionKind;
use dtask_core::spec::qualify::check_namespace;
use dtask_proto::v1;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::HttpState;
use super::input::{self, BodyRules};
use super::origin::host_of;
use super::response::{HttpResult, Problem};
use super::tokens::{end_replaced_session, session_cookie};
use crate::convert::spec::invalid_fields;
use crate::edge::authn::{cookies, presented_hash, unauthenticated};
use crate::edge::connections::Connection;
use crate::edge::secrets::sha256;
use crate::edge::sso::messages::{ExchangeRequest, Exchanged, SessionInfo, StartRequest};
use crate::edge::sso::{Admitted, Callback, Purpose, Sso, refused_by_provider, state_of};
use crate::edge::users::Proof;

/// Each login in progress has a cookie with this prefix and its state, so that tabs do not collide.
const LOGIN_COOKIE: &str = "__Host-dtask-login-";
const LOGIN_SECONDS: u32 = 600;
/// Abandoned logins must not make a browser's requests too large for a proxy.
const LOGINS_MAX: usize = 4;
const NEXT_BYTES_MAX: usize = 1_400;
/// Marks a request that was already redirected to `url`, whose host a proxy may rewrite.
const MOVED: &str = "moved";
const OTHER_ACCOUNT: &str = "other_account";
const BODY: BodyRules =
    BodyRules { max: 64 << 10, too_large: Reason::PayloadTooLarge, array_hint: "" };
const BODY_WAIT: Duration = Duration::from_secs(10);

impl HttpState {
    fn sso(&self) -> Result<&Sso, ApiError> {
        self.service.status().authenticator().sso.get().ok_or_else(|| {
            let hint = "start the nodes with --sso FILE, or use an access token";
            ApiError::invalid("provider", "this node has no single sign-on", hint)
        })
    }

    /// Describes the valid session whose secret has this hash.
    fn session(&self, hash: &[u8; 32]) -> Option<SessionInfo> {
        let holder = self.service.status().authenticator().identify(hash)?;
        let end = holder.grant.expires_at.filter(|end| when::now() < *end)?;
        Some(SessionInfo {
            subject: holder.grant.session.as_ref()?.subject.to_string(),
            name: holder.principal.name.to_string(),
            role: holder.grant.role.name().to_owned(),
            namespace: holder.grant.namespace().unwrap_or_default().to_owned(),
            expires_at: jiff::Timestamp::from_microsecond(end.as_micros()).ok()?.to_string(),
        })
    }

    /// Logs a refusal, and shows it as a page if a browser has navigated here.
    fn refuse(
        &self,
        headers: &HeaderMap,
        error: ApiError,
        login: Option<&PendingLogin<'_>>,
    ) -> Response {
        self.sso().iter().for_each(|sso| sso.report(&error));
        if accepts_html(headers) { page(&error, login) } else { Problem(error).into_response() }
    }

    /// Responds to a callback whose login is not in progress. The Back button leads here after a
    /// login, so a browser that has a session goes to the web UI.
    fn stale_callback(&self, headers: &HeaderMap, has_query: bool) -> Response {
        if accepts_html(headers) {
            if presented_hash(headers).is_some_and(|hash| self.session(&hash).is_some()) {
                return Redirect::to("/").into_response();
            }
            // A browser withholds the session's cookie until a page of this site navigates.
            if has_query && headers.get("sec-fetch-site").is_some_and(|it| it == "cross-site") {
                let again =
                    [(REFRESH, "0; url=/v1/sso/callback"), (REFERRER_POLICY, "no-referrer")];
                let page = "<!doctype html><title>DTask</title><a href=\"/\">Continue</a>";
                return (StatusCode::BAD_REQUEST, again, Html(page)).into_response();
            }
        }
        let hint = "log in again, and finish within 10 minutes";
        let error = ApiError::invalid("state", "does not belong to a login in this browser", hint);
        self.refuse(headers, error, None)
    }
}

fn accepts_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).and_then(|it| it.to_str().ok()).is_some_and(|it| it.contains("text/html"))
}

/// Tells unauthenticated clients apart: by the address that the nearest proxy reports, or else by
/// the connection. It only divides capacity among them, because a client can forge the header.
pub(super) struct Sender(String);

impl<S: Sync> FromRequestParts<S> for Sender {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let forwarded = parts.headers.get_all("x-forwarded-for").iter().next_back();
        let address = forwarded.and_then(|it| it.to_str().ok()?.rsplit(',').next());
        let connection = parts.extensions.get::<Arc<Connection>>().map(Arc::as_ptr);
        Ok(Self(
            address.map_or_else(|| format!("{connection:?}"), |it| format!("{:.64}", it.trim())),
        ))
    }
}

pub(super) async fn describe(State(state): State<HttpState>, headers: HeaderMap) -> HttpResult {
    let providers = state.sso().into_iter().flat_map(Sso::providers);
    let providers = providers.map(|(name, label)| json!({"name": name, "label": label}));
    let session = presented_hash(&headers).and_then(|hash| state.session(&hash));
    Ok(Json(json!({"providers": Vec::from_iter(providers), "session": session})).into_response())
}

pub(super) async fn log_in(
    State(state): State<HttpState>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let started = async {
        let (sso, query) = (state.sso()?, parameters(uri.query()));
        let next = local_path(query.get("next").map_or("/", String::as_str))?;
        let host = uri
            .authority()
            .map(|it| it.as_str())
            .or(headers.get(HOST).and_then(|it| it.to_str().ok()));
        // The provider returns to `url`, which would not receive another host's cookie.
        if let Some(url) = sso.url.as_ref().filter(|_| !query.contains_key(MOVED))
            && host.is_some_and(|it| !host_of(it).eq_ignore_ascii_case(host_of(url.authority())))
        {
            let mut there = url.clone();
            there.set_path(uri.path());
            there.query_pairs_mut().extend_pairs(&query).append_pair(MOVED, "1");
            return Ok(Redirect::to(there.as_str()).into_response());
        }
        let other_account = query.get(OTHER_ACCOUNT).is_some_and(|it| it == "true");
        let request = StartRequest { provider: query.get("provider").cloned(), other_account };
        let login = sso.start(&request, Purpose::WebUi).await?;
        let value =
            format!("{}.{}.{}", login.provider, login.verifier, URL_SAFE_NO_PAD.encode(next));
        // Browsers list older cookies first.
        let open =
            Vec::from_iter(cookies(&headers).filter_map(|it| it.0.strip_prefix(LOGIN_COOKIE)));
        let oldest = open.iter().rev().skip(LOGINS_MAX - 1).take(LOGINS_MAX);
        let mut set = Vec::from_iter(oldest.map(|state| (SET_COOKIE, login_cookie(state, ""))));
        set.push((SET_COOKIE, login_cookie(&login.state, &value)));
        Ok((AppendHeaders(set), Redirect::to(&login.url)).into_response())
    };
    started.await.unwrap_or_else(|error| state.refuse(&headers, error, None))
}

pub(super) async fn callback(
    State(state): State<HttpState>,
    RawQuery(query): RawQuery,
    Sender(sender): Sender,
    headers: HeaderMap,
) -> Response {
    let query = parameters(query.as_deref());
    let get = |name: &str| query.get(name).map(String::as_str);
    let Some(login) = get("state").and_then(|state| PendingLogin::find(&headers, state)) else {
        return state.stale_callback(&headers, !query.is_empty());
    };
    let finished = async {
        let (next, verifier) = (local_path(&login.next)?, login.verifier);
        let code = get("code").ok_or_else(|| {
            refused_by_provider(get("error").unwrap_or("no code"), get("error_description"))
        })?;
        let callback = Callback {
            provider: Some(login.provider),
            code,
            verifier,
            iss: get("iss"),
            sender: &sender,
        };
        let Admitted { grant, user } = state.sso()?.finish(callback, Purpose::WebUi).await?;
        let created = state.service.log_in(grant, SessionKind::Browser, Proof::User(user)).await?;
        end_replaced_session(&state, &headers);
        Ok(([(SET_COOKIE, session_cookie(&created))], Redirect::to(next)).into_response())
    };
    let response =
        finished.await.unwrap_or_else(|error| state.refuse(&headers, error, Some(&login)));
    let used = (SET_COOKIE, login_cookie(&state_of(login.verifier), ""));
    (AppendHeaders([used]), response).into_response()
}

pub(super) async fn start(State(state): State<HttpState>, body: Body) -> Response {
    let started = async {
        let request: StartRequest = message(body).await?;
        let login = state.sso()?.start(&request, Purpose::Any).await?;
        Ok(Json(login).into_response())
    };
    started.await.unwrap_or_else(|error| state.refuse(&HeaderMap::new(), error, None))
}

pub(super) async fn exchange(
    State(state): State<HttpState>,
    Sender(sender): Sender,
    body: Body,
) -> Response {
    let exchanged = async {
        let request: ExchangeRequest = message(body).await?;
        let (sso, provider) = (state.sso()?, request.provider.as_deref());
        let purpose = match request.namespace.as_deref() {
            None | Some("") => Purpose::Any,
            Some(name) => {
                check_namespace("namespace", name).map_err(|wrong| invalid_fields(&[wrong]))?;
                Purpose::Namespace(name)
            }
        };
        let (Admitted { grant, user }, kind) =
            match (&request.jwt, &request.code, &request.verifier) {
                (Some(jwt), None, None) => {
                    (sso.exchange(provider, jwt.trim(), purpose).await?, SessionKind::Workload)
                }
                (None, Some(code), Some(verifier)) => {
                    let iss = request.iss.as_deref();
                    let callback = Callback { provider, code, verifier, iss, sender: &sender };
                    (sso.finish(callback, purpose).await?, SessionKind::Cli)
                }
                _ => {
                    return Err(ApiError::invalid(
                        "jwt",
                        "send either it, or code and verifier",
                        "",
                    ));
                }
            };
        let v1::CreateTokenResponse { secret, authority, servers, .. } =
            state.service.log_in(grant, kind, Proof::User(user)).await?;
        let session = state.session(&sha256(&secret)).ok_or_else(unauthenticated)?;
        Ok(Json(Exchanged { secret, session, authority, servers }).into_response())
    };
    exchanged.await.unwrap_or_else(|error| state.refuse(&HeaderMap::new(), error, None))
}

/// The content of a login's cookie.
struct PendingLogin<'a> {
    provider: &'a str,
    verifier: &'a str,
    next: String,
}

impl<'a> PendingLogin<'a> {
    fn find(headers: &'a HeaderMap, state: &str) -> Option<Self> {
        let (_, value) =
            cookies(headers).find(|it| it.0.strip_prefix(LOGIN_COOKIE) == Some(state))?;
        let (provider, rest) = value.split_once('.')?;
        let (verifier, next) = rest.split_once('.')?;
        let next = String::from_utf8(URL_SAFE_NO_PAD.decode(next).ok()?).ok()?;
        (state_of(verifier) == state).then_some(Self { provider, verifier, next })
    }
}

/// An empty value removes the cookie. It is `Lax`, because the provider's site leads back here.
fn login_cookie(state: &str, value: &str) -> String {
    let seconds = if value.is_empty() { 0 } else { LOGIN_SECONDS };
    format!(
        "{LOGIN_COOKIE}{state}={value}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Lax"
    )
}

/// Providers add parameters of their own, so unknown ones are no error.
fn parameters(query: Option<&str>) -> BTreeMap<String, String> {
    form_urlencoded::parse(query.unwrap_or_default().as_bytes()).into_owned().collect()
}

/// Browsers read `//host` and `/\host` as another site, and skip tabs and line breaks in between.
fn local_path(next: &str) -> Result<&str, ApiError> {
    let is_plain = next.bytes().all(|byte| byte.is_ascii_graphic()) && next.len() <= NEXT_BYTES_MAX;
    if is_plain && next.strip_prefix('/').is_some_and(|rest| !rest.starts_with(['/', '\\'])) {
        return Ok(next);
    }
    let hint =
        format!("use a percent-encoded path of up to {NEXT_BYTES_MAX} bytes, such as /tasks");
    Err(ApiError::invalid("next", "must be a path on this site", hint))
}

/// Reads the body of a public route, to which the limits of authenticated requests do not apply.
async fn message<T: DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    let read = tokio::time::timeout(BODY_WAIT, input::message(body, BODY)).await;
    read.map_err(|_| {
        ApiError::invalid("body", "did not arrive within 10 seconds", "send it again")
    })?
}

fn page(error: &ApiError, login: Option<&PendingLogin<'_>>) -> Response {
    // A plain login would return the same account, which is still logged in at the provider.
    let other = login.filter(|_| error.is(Reason::Forbidden)).map(|login| {
        let query = [("provider", login.provider), ("next", &login.next), (OTHER_ACCOUNT, "true")];
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        let query = query.replace('&', "&amp;");
        format!("<p><a href=\"/v1/sso/login?{query}\">Log in with another account</a></p>")
    });
    let text = error.0.errors.iter().fold(error.0.detail.clone(), |all, it| all + "; " + &it.hint);
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    let page = format!(
        "<!doctype html><html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>Login failed</title><link rel=\"stylesheet\" href=\"/ui/{}/app.css\">\
         <main class=\"login\"><h1>Login failed</h1><p class=\"notice\" role=\"alert\">{text}</p>\
         <p><a href=\"/\">Back to the login page</a></p>{}</main></html>",
        super::web_ui::hash(),
        other.unwrap_or_default()
    );
    let status = StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::BAD_REQUEST);
    let policy = "default-src 'none'; style-src 'self'; frame-ancestors 'none'";
    (status, [(CONTENT_SECURITY_POLICY, policy), (REFERRER_POLICY, "no-referrer")], Html(page))
        .into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_cannot_lead_to_another_site() {
        for next in ["/", "/tasks/a%2Fb?status=failed#top", "/tasks?from=https://a.example/"] {
            assert_eq!(local_path(next), Ok(next));
        }
        let long = format!("/{}", "a".repeat(NEXT_BYTES_MAX));
        for next in ["", "https://a.example", "//a.example", "/\\a.example", "/\t/a.example", &long]
        {
            assert!(local_path(next).is_err(), "{next}");
        }
    }

    #[tokio::test]
    async fn error_page_shows_a_providers_markup_as_text() {
        let page = page(&refused_by_provider("<script>", Some("a&b")), None).into_body();
        let page = axum::body::to_bytes(page, 4_096).await.expect("it is short");
        assert!(String::from_utf8_lossy(&page).contains("&lt;script> (a&amp;b)"));
    }
}
