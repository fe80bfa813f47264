//! The handler for the task type `http`, whose payload is a request (docs/guides/handlers.md). This
//! file follows redirects and decides what the status of a response means.

mod allow;
mod body;
mod durable;
mod headers;
mod resolve;
pub(super) mod retry_after;
mod runner;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dtask_client::api::http::{EXAMPLE, HttpPayload, UrlSource, parse, parse_url};
use dtask_client::cause::cause;
use dtask_client::net::http::{
    HttpResponse, may_have_arrived, send, tls_connector, tls_connector_trusting,
};
use dtask_core::frame::Assignment;
use dtask_core::limits;
use dtask_core::spec::secret::URL_PREFIX;
use dtask_core::worker::HandlerExit;
use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{Method, StatusCode};
use ring::hmac;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use url::Url;

pub use allow::UrlPrefix;
pub use durable::fuzzing::commit_calls;
pub(super) use runner::HttpRunner;

use super::outcome::explained;
use super::secrets::{SecretMask, Secrets};
use crate::runner::AttemptLog;
use durable::HttpFlow;
use resolve::ResolvedRequest;

const REDIRECTS_MAX: usize = 5;
/// How long to wait for the body of a failure response, which only goes to the log.
const ERROR_BODY_WAIT: Duration = Duration::from_secs(2);

/// The settings of the `http` handler: the allowed URLs, the signing keys and the trusted CAs.
pub struct HttpSettings {
    allowed: Vec<UrlPrefix>,
    keys: Vec<hmac::Key>,
    tls: TlsConnector,
}

impl HttpSettings {
    /// Allows unsigned requests to these URL prefixes only.
    pub fn allowing(allowed: Vec<UrlPrefix>) -> Self {
        Self { allowed, keys: Vec::new(), tls: tls_connector() }
    }

    /// Signs requests with each of these base64 secrets, which are given one per line.
    pub fn signed(self, secrets: &str) -> Result<Self, String> {
        Ok(Self { keys: headers::parse_signing_keys(secrets)?, ..self })
    }

    /// Trusts these CA certificates (PEM) in addition to the public ones.
    pub fn trusting(self, authorities: &str) -> Result<Self, String> {
        Ok(Self { tls: tls_connector_trusting(authorities)?, ..self })
    }

    /// Runs an attempt, which for a durable task makes one request after another. Returns promptly
    /// when `stop` is cancelled.
    async fn run(
        &self,
        assignment: &Assignment,
        mut flow: Option<HttpFlow>,
        secrets: &Secrets,
        log: &AttemptLog,
        stop: &CancellationToken,
    ) -> HandlerExit {
        let payload = match parse(&assignment.payload) {
            Ok(payload) => payload,
            Err(wrong) => {
                let error =
                    format!("invalid payload for an http task: {wrong}; expected {EXAMPLE}");
                return HandlerExit::failure(error, false);
            }
        };
        let (first, mask) = match resolve::secrets(payload, secrets) {
            Ok(resolved) => resolved,
            Err(unavailable) => return unavailable.into(),
        };
        let ending = loop {
            let mut call = first.clone();
            if let Some(flow) = &flow {
                if let Some(ending) = flow.unreadable_step() {
                    break ending;
                }
                if let Err(wrong) = flow.wrap(assignment, &mut call.payload) {
                    let error = format!("invalid payload for a durable http task: {wrong}");
                    return HandlerExit::failure(error, false);
                }
            } else if call.payload.upstreams {
                call.payload.body = with_upstreams(&call.payload.body, &assignment.upstreams);
            }
            let sent = self.exchange(assignment, call, flow.as_mut(), &mask, log, stop);
            if let Some(ending) = sent.await {
                break ending;
            }
        };
        log.write(mask.note()).await;
        explained(HandlerExit { error: mask.text(&ending.error).into(), ..ending })
    }

    /// Sends the request, and follows redirects. Returns `None` if a durable task repeats it.
    async fn exchange(
        &self,
        assignment: &Assignment,
        ResolvedRequest { payload: mut call, mut url }: ResolvedRequest,
        mut flow: Option<&mut HttpFlow>,
        mask: &SecretMask,
        log: &AttemptLog,
        stop: &CancellationToken,
    ) -> Option<HandlerExit> {
        let (first_origin, mut keys) = (url.origin(), &self.keys[..]);
        for redirects in 0..=REDIRECTS_MAX {
            // Errors reach logs and notifications, and the path of a webhook is often its secret.
            let host = match &call.target {
                UrlSource::Url(_) => url.origin().ascii_serialization(),
                UrlSource::Secret(name) => format!("{URL_PREFIX}{name}"),
            };
            if !self.allowed.iter().any(|prefix| prefix.covers(&url)) {
                let error = format!(
                    "URL_NOT_ALLOWED: the URL at {host} does not match any --allow-http prefix of \
                     this worker; check the path too"
                );
                // The leader chooses by the first URL, unless it is older or a secret has changed.
                // Nothing has been sent then, and another worker may allow that URL.
                return Some(HandlerExit::failure(error, redirects == 0));
            }
            if url.origin() != first_origin {
                // This also holds after a redirect back, because the other origin chose that URL.
                keys = &[];
            }
            let mut headers = headers::worker_headers(assignment, &call.body, keys);
            headers.extend(call.headers.clone());
            let request = send(&self.tls, &url, call.method.clone(), headers, call.body.clone());
            let sent = stop.run_until_cancelled(request).await;
            let response = match sent {
                Some(Ok(response)) => response,
                Some(Err(error)) => {
                    let text = format!("no response from {host}: {}", cause(&*error));
                    return Some(match assignment.at_most_once && may_have_arrived(&error) {
                        true => outcome_unknown(&text),
                        false => HandlerExit::failure(text, true),
                    });
                }
                None => return Some(aborted()),
            };
            let status = response.head.status;
            let summary = format!("{host} returned {status}");
            log.write(format!("{}: {summary}\n", call.method).into()).await;
            if let Some(flow) = flow.as_mut().filter(|_| status == StatusCode::ACCEPTED) {
                let committed = stop.run_until_cancelled(flow.commit(response, mask, log)).await;
                return committed.unwrap_or_else(|| Some(aborted()));
            }
            let expected = &call.expect_status;
            if expected.contains(&status.as_u16()) || expected.is_empty() && status.is_success() {
                if flow.is_some() {
                    return Some(durable::refuse_plain_success(status));
                }
                let may_repeat = call.method.is_safe() && !assignment.at_most_once;
                return Some(body::success(response, &summary, may_repeat, mask, stop).await);
            }
            let followed = match status.as_u16() {
                301..=303 => call.method.is_safe(),
                code => matches!(code, 307 | 308),
            };
            let Some(location) = response.head.headers.get(LOCATION).filter(|_| followed) else {
                let ending = match assignment.at_most_once && may_hide_outcome(&response) {
                    true => outcome_unknown(&summary),
                    false => failure(&response, &call.method, assignment.attempt > 1, summary),
                };
                log_error_body(response, mask, log, stop).await;
                return Some(ending);
            };
            if let Err(wrong) = apply_redirect(&mut call, &mut url, status, location) {
                let error = format!("cannot follow a redirect: its Location {wrong}");
                return Some(HandlerExit::failure(error, false));
            }
        }
        let error = format!("more than {REDIRECTS_MAX} redirects; use the final URL in the task");
        Some(HandlerExit::failure(error, false))
    }
}

/// Whether a proxy may have sent this response after it had passed the request to the server.
/// Proxies define their own 5xx statuses, so only those with another known meaning are excluded.
fn may_hide_outcome(response: &HttpResponse) -> bool {
    match response.head.status.as_u16() {
        // Some proxies use it for a timeout or a reset. A deliberate refusal says when to return.
        503 => !response.head.headers.contains_key("retry-after"),
        // The standard statuses for the server's own errors.
        500 | 501 | 505..=511 => false,
        // Cloudflare could not connect to the server, or complete the TLS handshake.
        521 | 523 | 525 | 526 => false,
        status => status >= 500,
    }
}

/// Ends an at-most-once run whose request the server may have processed.
fn outcome_unknown(problem: &str) -> HandlerExit {
    HandlerExit::failure(format!("outcome_unknown: {problem}"), false)
}

fn aborted() -> HandlerExit {
    HandlerExit::failure("the request was aborted because the attempt was stopped", true)
}

/// Decides whether an unexpected status is retried. `repeat` is true from the second attempt on.
fn failure(response: &HttpResponse, method: &Method, repeat: bool, summary: String) -> HandlerExit {
    let status = response.head.status.as_u16();
    let never_resend = |reason: String| HandlerExit {
        conclusive: true,
        ..HandlerExit::failure(
            format!("{summary}; {reason}. If this is a success, add {status} to expect_status"),
            false,
        )
    };
    let retryable = match status {
        200..=299 if !method.is_safe() => {
            return never_resend(format!("the {method} was accepted and is not sent again"));
        }
        // These redirects permit a GET of the new URL, which may be a login page that returns 200.
        301..=303 if !method.is_safe() => {
            return never_resend(format!(
                "a {method} follows only 307 and 308 redirects, so check the URL and credentials"
            ));
        }
        // The server may still be processing an earlier request with the same idempotency key.
        409 => repeat,
        408 | 425 | 429 => true,
        400..=499 => false,
        _ => true,
    };
    let retry_after = retry_after::delay(&response.head.headers, SystemTime::now());
    HandlerExit {
        retry_after: retry_after.filter(|_| retryable),
        ..HandlerExit::failure(summary, retryable)
    }
}

/// Logs the start of the body of a failure response.
async fn log_error_body(
    mut response: HttpResponse,
    mask: &SecretMask,
    log: &AttemptLog,
    stop: &CancellationToken,
) {
    let mut body = Vec::new();
    let read = response.read(&mut body, limits::ERROR_BYTES_MAX);
    // The status has decided the outcome, so a broken or slow body only shortens the log.
    let read = stop.run_until_cancelled(tokio::time::timeout(ERROR_BODY_WAIT, read)).await;
    let is_whole = matches!(read, Some(Ok(Ok(())))) && body.len() <= limits::ERROR_BYTES_MAX;
    // A truncated body can end inside a secret, so the possible start of one is dropped.
    let mut body = match is_whole {
        true => mask.all(body.into()),
        false => mask.chunk(&mut Bytes::new(), body.into()),
    };
    body.truncate(limits::ERROR_BYTES_MAX);
    log.write(body).await;
}

/// Changes a request into the one that a redirect asks for.
fn apply_redirect(
    call: &mut HttpPayload,
    current: &mut Url,
    status: StatusCode,
    location: &HeaderValue,
) -> Result<(), String> {
    let url = parse_url(Some(current), &location_text(location.as_bytes()))?;
    let kind = call.headers.remove(CONTENT_TYPE);
    if url.origin() != current.origin() {
        // Any header may contain a credential.
        call.headers.clear();
    }
    if status == StatusCode::SEE_OTHER && call.method != Method::HEAD {
        (call.method, call.body) = (Method::GET, Bytes::new());
    } else if let Some(kind) = kind {
        call.headers.insert(CONTENT_TYPE, kind);
    }
    *current = url;
    Ok(())
}

/// Decodes a `Location` as UTF-8, and percent-encodes the bytes that are not valid UTF-8.
fn location_text(location: &[u8]) -> String {
    let mut text = String::new();
    for chunk in location.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(percent_encoding::percent_encode(chunk.invalid(), percent_encoding::CONTROLS));
    }
    text
}

/// Appends the field `upstreams` to a JSON object, without reformatting the other fields.
fn with_upstreams(object: &[u8], upstreams: &[u8]) -> Bytes {
    let open = object.strip_suffix(b"}").unwrap_or(object).trim_ascii();
    let comma: &[u8] = if open == b"{" { b"" } else { b"," };
    let upstreams = &*super::markers::upstreams(upstreams);
    let upstreams = if upstreams.is_empty() { b"{}" } else { upstreams };
    [open, comma, b"\"upstreams\":", upstreams, b"}"].concat().into()
}
