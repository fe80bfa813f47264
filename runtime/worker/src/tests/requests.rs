//! The `http` handler against local test servers.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, RawQuery};
use axum::routing::any;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry};
use dtask_core::worker::{HandlerExit, HandlerSignal};
use hyper::{HeaderMap, Method, StatusCode};
use ring::hmac;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ServerConfig, version};

use super::processes::TestAttempt;
use super::*;
use crate::{Handlers, HttpSettings};

#[tokio::test]
async fn request_has_a_json_body_attempt_headers_and_a_signature() {
    let host = server().await;
    let payload = json!({"url": format!("{host}/echo"), "method": "POST", "body": {"a": 1}});
    let parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let trace = dtask_core::spec::TraceContext::parse(parent, "a=1%2").expect("valid");
    let task =
        Assignment { task_id: "a~b".into(), task_name: "é".into(), trace, ..request(&payload) };
    let requests = to(&[&host]).signed(&BASE64_STANDARD.encode([7; 32])).expect("a secret");
    let got = echoed(&begin(requests, task).end().await.0);
    let header = |name: &str| got[name].as_str().expect(name);
    assert_eq!(header("request"), r#"POST {"a":1}"#);
    assert_eq!(header("content-type"), "application/json");
    assert_eq!(header("idempotency-key"), "a~b:3@1700000000000000");
    assert_eq!((header("dtask-task-fencing-token"), header("dtask-task-name")), ("5", "%C3%A9"));
    assert_eq!(header("dtask-task-timezone"), "Asia/Tokyo");
    assert_eq!((header("traceparent"), header("tracestate")), (parent, "a=1%2"));
    let signed = format!(r#"{}.{}.{{"a":1}}"#, header("webhook-id"), header("webhook-timestamp"));
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[7; 32]), signed.as_bytes());
    assert_eq!(header("webhook-signature"), format!("v1,{}", BASE64_STANDARD.encode(tag)));
}

#[tokio::test]
async fn body_follows_the_payload_and_can_include_upstreams() {
    let host = server().await;
    for (mut payload, sent) in [
        (json!({}), "GET "),
        (json!({"body": "a=1"}), r#"POST "a=1""#),
        (json!({"body": "a=1", "headers": {"Content-Type": "text/plain"}}), "POST a=1"),
        (json!({"upstreams": true}), r#"POST {"upstreams":{"x":{}}}"#),
        (json!({"upstreams": true, "body": {"a": {}}}), r#"POST {"a":{},"upstreams":{"x":{}}}"#),
    ] {
        payload["url"] = format!("{host}/echo").into();
        let task = Assignment {
            step: "load".into(),
            upstreams: r#"{"x":{}}"#.into(),
            ..request(&payload)
        };
        let got = echoed(&begin(to(&[&host]), task).end().await.0);
        assert_eq!(got["request"], sent);
        assert_eq!(got["idempotency-key"], "report-7:3:load@1700000000000000");
    }
}

#[tokio::test]
async fn signature_of_a_durable_request_covers_its_journal() {
    let host = server().await;
    let entry = JournalEntry::new("a", EntryKind::Step, EntryState::Succeeded, "7".into());
    let payload = json!({"url": format!("{host}/function"), "upstreams": true});
    let task = Assignment { journal: Some(vec![entry]), ..request(&payload) };
    let requests = to(&[&host]).signed(&BASE64_STANDARD.encode([7; 32])).expect("a secret");
    let got = echoed(&begin(requests, task).end().await.0);
    let header = |name: &str| got[name].as_str().expect(name);
    let body = json!({
        "run": "report-7:3@1700000000000000",
        "body": null,
        "journal": {"a": {"state": "succeeded", "value": 7}},
        "upstreams": {},
    });
    assert_eq!(header("request"), format!("POST {body}"));
    let signed = format!("{}.{}.{body}", header("webhook-id"), header("webhook-timestamp"));
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &[7; 32]), signed.as_bytes());
    assert_eq!(header("webhook-signature"), format!("v1,{}", BASE64_STANDARD.encode(tag)));
}

#[tokio::test]
async fn only_transient_client_errors_are_retried() {
    let host = server().await;
    for (status, retryable) in
        [(400, false), (404, false), (408, true), (425, true), (429, true), (503, true)]
    {
        let url = format!("{host}/status/{status}");
        let (ending, log) = begin(to(&[&host]), request(&json!({"url": url}))).end().await;
        assert_eq!((ending.succeeded, ending.retryable), (false, retryable), "{status}");
        assert!(ending.error.contains(&format!("returned {status}")) && log.ends_with("said"));
        let expected = run(to(&[&host]), json!({"url": url, "expect_status": [status]})).await;
        assert_eq!(expected.output, r#""said""#);
    }
    let other = json!({"url": format!("{host}/echo"), "expect_status": [201]});
    assert!(!run(to(&[&host]), other).await.succeeded);
}

#[tokio::test]
async fn redirect_is_checked_again_and_drops_headers_for_another_host() {
    let (host, other) = (server().await, server().await);
    let sent = |status: u16, target: &str| {
        let url = format!("{host}/status/{status}?{target}/echo");
        json!({"url": url, "body": 1, "headers": {"X-Key": "secret"}})
    };
    let below = format!("{host}/status");
    for (allowed, target) in [(&host, &*other), (&below, "")] {
        let ending = run(to(&[allowed]), sent(307, target)).await;
        assert!(!ending.retryable && ending.error.starts_with("URL_NOT_ALLOWED"), "{ending:?}");
    }
    for (status, target, request, key) in
        [(308, "", "POST 1", Some("secret")), (307, &*other, "POST 1", None)]
    {
        let got = echoed(&run(to(&[&host, &other]), sent(status, target)).await);
        assert_eq!((got["request"].as_str(), got["x-key"].as_str()), (Some(request), key));
    }
    let circle = run(to(&[&host]), json!({"url": format!("{host}/status/302")})).await;
    assert!(circle.error.starts_with("more than 5 redirects"), "{circle:?}");
}

#[tokio::test]
async fn a_stopped_request_closes_its_connection() {
    let (listener, host) = listen("http").await;
    let mut attempt = begin(to(&[&host]), request(&json!({"url": host})));
    let (mut stream, _) = listener.accept().await.expect("it connects");
    stream.read_u8().await.expect("it asks");
    attempt.signal(HandlerSignal::Term);
    assert!(!attempt.end().await.0.succeeded);
    stream.read_to_end(&mut Vec::new()).await.expect("it hangs up");
}

#[tokio::test]
async fn endless_response_is_read_only_up_to_the_limit() {
    let (listener, host) = listen("http").await;
    let attempt = begin(to(&[&host]), request(&json!({"url": host})));
    let (mut stream, _) = listener.accept().await.expect("it connects");
    stream.read_u8().await.expect("it asks");
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.expect("it listens");
    while stream.write_all(&[b'x'; 8_192]).await.is_ok() {}
    let (ending, _) = attempt.end().await;
    assert!(ending.succeeded && ending.error.contains("OUTPUT_TOO_LARGE"), "{ending:?}");
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_for_the_host() {
    // `openssl req -x509` marks a certificate as a CA.
    let (plain, ca) = (rcgen::IsCa::NoCa, rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
    for (name, version, is_ca, last_year, fits) in [
        ("127.0.0.1", &version::TLS13, plain, 4000, true),
        ("127.0.0.1", &version::TLS12, plain, 4000, true),
        ("other.example", &version::TLS13, plain, 4000, false),
        ("127.0.0.1", &version::TLS13, ca, 4000, true),
        ("127.0.0.1", &version::TLS13, ca, 2020, false),
        ("other.example", &version::TLS13, ca, 4000, false),
    ] {
        let mut params = rcgen::CertificateParams::new([name.to_owned()]).expect("a name");
        (params.is_ca, params.not_after) = (is_ca, rcgen::date_time_ymd(last_year, 1, 1));
        let signing_key = rcgen::KeyPair::generate().expect("a key");
        let cert = params.self_signed(&signing_key).expect("a certificate");
        let made = rcgen::CertifiedKey { cert, signing_key };
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let config = ServerConfig::builder_with_protocol_versions(&[version]).with_no_client_auth();
        let config = config.with_single_cert(vec![made.cert.der().clone()], key);
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.expect("its own key")));
        let (listener, host) = listen("https").await;
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let Ok(mut stream) = acceptor.accept(stream).await else { continue };
                stream.read_u8().await.expect("it asks");
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.expect("it listens");
            }
        });
        let stranger = run(to(&[&host]), json!({"url": host})).await;
        assert!(stranger.retryable && stranger.error.contains("certificate"), "{stranger:?}");
        let requests = to(&[&host]).trusting(&made.cert.pem()).expect("a certificate");
        let ending = run(requests, json!({"url": host})).await;
        assert_eq!(ending.succeeded, fits, "{ending:?}");
    }
}

/// Starts a server. `/echo` returns the request as JSON, `/function` does so after the durable step
/// `a`, and `/status/N?LOCATION` returns that status.
pub(super) async fn server() -> String {
    let echo = async |method: Method, headers: HeaderMap, body: String| {
        let mut got = json!({"request": format!("{method} {body}")});
        for (name, value) in &headers {
            got[name.as_str()] = value.to_str().expect("ASCII").into();
        }
        got.to_string()
    };
    let function = move |method: Method, headers: HeaderMap, body: String| async move {
        let got = echo(method, headers, body).await;
        (StatusCode::ACCEPTED, format!(r#"{{"calls":[{{"step":"a","input":1}}],"result":{got}}}"#))
    };
    let status = async |Path(status): Path<u16>, RawQuery(location): RawQuery| {
        let status = StatusCode::from_u16(status).expect("a status");
        (status, [("location", location.unwrap_or_default())], "said")
    };
    let routes = Router::new().route("/echo", any(echo)).route("/status/{status}", any(status));
    let (listener, host) = listen("http").await;
    tokio::spawn(axum::serve(listener, routes.route("/function", any(function))).into_future());
    host
}

pub(super) async fn listen(scheme: &str) -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let host = format!("{scheme}://{}", listener.local_addr().expect("it is bound"));
    (listener, host)
}

pub(super) fn to(allowed: &[&String]) -> HttpSettings {
    HttpSettings::allowing(allowed.iter().map(|prefix| prefix.parse().expect("a prefix")).collect())
}

pub(super) fn request(payload: &Value) -> Assignment {
    assignment(5, "http", payload.to_string())
}

pub(super) fn begin(requests: HttpSettings, assignment: Assignment) -> TestAttempt {
    TestAttempt::begin(&Handlers::new().http(requests).expect("the first handler"), assignment)
}

pub(super) async fn run(requests: HttpSettings, payload: Value) -> HandlerExit {
    begin(requests, request(&payload)).end().await.0
}

pub(super) fn echoed(ending: &HandlerExit) -> Value {
    serde_json::from_slice(&ending.output).expect(&ending.error)
}
