//! The type `http`: a request that the caller sends as payload (docs/handlers.md).
//!
//! `allow` says where it may go, `headers` what the worker adds, `send` carries it. This file
//! follows redirects and judges the answer.

mod allow;
mod headers;
mod send;

use bytes::Bytes;
use dtask_core::limits;
use dtask_runtime::api::http::{EXAMPLE, Payload, address, parse};
use dtask_runtime::cause::cause;
use dtask_runtime::door;
use hyper::header::{CONTENT_TYPE, LOCATION};
use hyper::{Method, StatusCode};
use ring::hmac;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::RootCertStore;

pub use allow::UrlPrefix;

use super::function::{TaskError, TaskHandle};
use super::process::result_of;

/// Redirects that one attempt follows.
const REDIRECTS_MAX: usize = 5;

/// How a worker makes requests.
pub struct Requests {
    allowed: Vec<UrlPrefix>,
    keys: Vec<hmac::Key>,
    tls: TlsConnector,
}

impl Requests {
    /// Requests go to these and nowhere else, unsigned.
    pub fn to(allowed: Vec<UrlPrefix>) -> Self {
        Self { allowed, keys: Vec::new(), tls: send::believing(RootCertStore::empty()) }
    }

    /// Signs them with each of these secrets, one a line.
    ///
    /// # Errors
    /// In words: a line is no secret.
    pub fn signed(self, secrets: &str) -> Result<Self, String> {
        Ok(Self { keys: headers::secrets(secrets)?, ..self })
    }

    /// Believes these authorities (PEM) beside the public ones.
    ///
    /// # Errors
    /// In words: they are no certificates.
    pub fn believing(self, authorities: &str) -> Result<Self, String> {
        Ok(Self { tls: send::believing(door::keys::trusted(authorities)?), ..self })
    }

    pub(super) async fn run(&self, task: TaskHandle) -> Result<Bytes, TaskError> {
        let mut watched = task.clone();
        tokio::select! {
            biased;
            () = watched.stopped() => Err(TaskError::retry("the request was broken off")),
            ended = self.call(&task) => ended,
        }
    }

    async fn call(&self, task: &TaskHandle) -> Result<Bytes, TaskError> {
        let mut call = parse(&task.assignment.payload).map_err(|wrong| {
            TaskError::fatal(format!("the payload of an http task: {wrong}; expected {EXAMPLE}"))
        })?;
        if call.upstreams {
            call.body = with_upstreams(&call.body, &task.assignment.upstreams);
        }
        for _ in 0..=REDIRECTS_MAX {
            // Errors reach logs and notifications, and the path of a webhook is often its secret.
            let host = call.url.origin().ascii_serialization();
            if !self.allowed.iter().any(|prefix| prefix.covers(&call.url)) {
                return Err(TaskError::fatal(format!(
                    "URL_NOT_ALLOWED: no --allow-http of this worker covers the URL at {host}"
                )));
            }
            let headers = headers::own(&task.assignment, &call.body, &self.keys);
            let answer = send::send(&self.tls, &call, headers).await.map_err(|error| {
                TaskError::retry(format!("no answer from {host}: {}", cause(&*error)))
            })?;
            let (head, mut body) = answer.into_parts();
            let (said, status) = (format!("{host} answered {}", head.status), head.status.as_u16());
            task.log(format!("{}: {said}\n", call.method)).await;
            let expected = &call.expect_status;
            if expected.contains(&status) || expected.is_empty() && head.status.is_success() {
                return Ok(result_of(body));
            }
            let location = head.headers.get(LOCATION).and_then(|value| value.to_str().ok());
            if let (301..=303 | 307 | 308, Some(location)) = (status, location) {
                follow(&mut call, head.status, location)?;
                continue;
            }
            body.truncate(limits::ERROR_BYTES_MAX);
            task.log(body).await;
            let for_good = head.status.is_client_error() && !matches!(status, 408 | 425 | 429);
            return Err(if for_good { TaskError::fatal(said) } else { TaskError::retry(said) });
        }
        Err(TaskError::fatal(format!("more than {REDIRECTS_MAX} redirects; name the last URL")))
    }
}

/// Turns a request into the one that a redirect asks for. Browsers make a GET of a POST at 301 and
/// 302 too: a webhook would then succeed without having been delivered.
fn follow(call: &mut Payload, status: StatusCode, location: &str) -> Result<(), TaskError> {
    let url = address(Some(&call.url), location)
        .map_err(|wrong| TaskError::fatal(format!("the location of a redirect {wrong}")))?;
    let kind = call.headers.remove(CONTENT_TYPE);
    if url.origin() != call.url.origin() {
        // Any of them may be a password.
        call.headers.clear();
    }
    if status == StatusCode::SEE_OTHER && call.method != Method::HEAD {
        (call.method, call.body) = (Method::GET, Bytes::new());
    } else if let Some(kind) = kind {
        call.headers.insert(CONTENT_TYPE, kind);
    }
    call.url = url;
    Ok(())
}

/// Adds a last field to a JSON object, and leaves the others as they were written.
fn with_upstreams(object: &[u8], upstreams: &[u8]) -> Bytes {
    let open = object.strip_suffix(b"}").unwrap_or(object).trim_ascii();
    let comma: &[u8] = if open == b"{" { b"" } else { b"," };
    let upstreams = if upstreams.is_empty() { b"{}" } else { upstreams };
    [open, comma, b"\"upstreams\":", upstreams, b"}"].concat().into()
}
