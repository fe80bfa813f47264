//! How the `http` handler evaluates a response: retries, incomplete bodies and redirects.

use std::time::Duration;

use dtask_client::api::markers::{Loss, Marker};
use dtask_core::limits::RESULT_BYTES_MAX;
use dtask_core::worker::{HandlerExit, HandlerSignal};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::requests::{begin, echoed, listen, request, run, server, to};
use super::*;

/// Accepts a request without a body, writes `response`, and returns the request's head.
async fn respond(listener: &TcpListener, response: &[u8]) -> (String, TcpStream) {
    let (mut stream, _) = listener.accept().await.expect("the handler connects");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a request").into());
    }
    // The handler closes the connection without reading all of an oversized body.
    let _ = stream.write_all(response).await;
    (head, stream)
}

/// Runs one attempt against a server that writes `response` and closes the connection.
async fn attempt(number: u16, mut payload: Value, response: &str) -> (HandlerExit, String) {
    let (listener, host) = listen("http").await;
    payload["url"] = host.clone().into();
    let attempt = begin(to(&[&host]), Assignment { attempt: number, ..request(&payload) });
    drop(respond(&listener, format!("HTTP/1.1 {response}").as_bytes()).await);
    drop(listener);
    attempt.end().await
}

fn post() -> Value {
    json!({"method": "POST"})
}

#[tokio::test]
async fn request_is_retried_when_its_url_is_not_allowed() {
    let allowed = "http://127.0.0.1:1/shop".to_owned();
    let task = request(&json!({"url": "http://127.0.0.1:1/ops"}));
    for id in ["report", "report~failure.7"] {
        let assignment = Assignment { task_id: id.into(), ..task.clone() };
        let (ending, _) = begin(to(&[&allowed]), assignment).end().await;
        assert!(ending.error.starts_with("URL_NOT_ALLOWED"), "{ending:?}");
        assert!(ending.retryable, "{id}");
    }
}

#[tokio::test]
async fn retry_after_is_reported_with_a_retryable_failure() {
    let date = "Date: Tue, 14 Nov 2023 22:00:00 GMT\r\nRetry-After: Tue, 14 Nov 2023 22:02:00 GMT";
    for (status, headers, seconds) in
        [(429, "Retry-After: 60", Some(60)), (503, date, Some(120)), (400, "Retry-After: 60", None)]
    {
        let (ending, _) = attempt(1, post(), &format!("{status} X\r\n{headers}\r\n\r\n")).await;
        assert_eq!(ending.retry_after, seconds.map(Duration::from_secs), "{status}");
        assert_eq!((ending.retryable, ending.again_after), (seconds.is_some(), None));
    }
}

#[tokio::test]
async fn at_most_once_request_is_retried_only_if_its_outcome_is_known() {
    let unknown = ["", "502", "503", "504", "520", "522", "524", "598"].map(|it| (Some(it), false));
    let known = ["429", "500", "503 X\r\nRetry-After: 1\r\nX:", "521"].map(|it| (Some(it), true));
    for (status, is_known) in unknown.into_iter().chain(known).chain([(None, true)]) {
        for at_most_once in [false, true] {
            let (listener, host) = listen("http").await;
            let listener = status.map(|status| (listener, status));
            let task = request(&json!({"url": host, "method": "POST"}));
            let attempt = begin(to(&[&host]), Assignment { at_most_once, ..task });
            if let Some((listener, status)) = listener {
                let head = format!("HTTP/1.1 {status} X\r\n\r\n");
                drop(
                    respond(&listener, if status.is_empty() { b"" } else { head.as_bytes() }).await,
                );
            }
            let (ending, _) = attempt.end().await;
            assert_eq!(ending.retryable, is_known || !at_most_once, "{status:?}: {ending:?}");
        }
    }
}

#[tokio::test]
async fn conflict_is_retried_from_the_second_attempt_on() {
    for (number, retryable) in [(1, false), (2, true), (3, true)] {
        let (ending, _) = attempt(number, post(), "409 Conflict\r\n\r\n").await;
        assert_eq!((ending.succeeded, ending.retryable), (false, retryable), "attempt {number}");
    }
}

fn loss(ending: &HandlerExit) -> Option<Loss> {
    Marker::of(&ending.output)?.loss()
}

#[tokio::test]
async fn incomplete_body_is_marked_and_only_a_get_that_broke_off_is_retried() {
    let complete = |body: String| format!("Content-Length: {}\r\n\r\n{body}", body.len());
    for (rest, expected) in [
        ("Content-Length: 100\r\n\r\npartial".to_owned(), Loss::CutOff),
        ("Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\nzz\r\n".to_owned(), Loss::CutOff),
        (complete("x".repeat(RESULT_BYTES_MAX + 1)), Loss::TooLarge),
        // Too large only after it is escaped as a JSON string.
        (complete("\"".repeat(RESULT_BYTES_MAX / 2 + 1)), Loss::TooLarge),
    ] {
        let response = format!("200 OK\r\n{rest}");
        let (ending, _) = attempt(1, post(), &response).await;
        assert_eq!((ending.succeeded, loss(&ending)), (true, Some(expected)));
        assert!(ending.error.starts_with("the result is incomplete"), "{}", ending.error);
        let (ending, _) = attempt(1, json!({}), &response).await;
        assert_eq!((ending.succeeded, ending.retryable), (expected == Loss::TooLarge, true));
    }
    let body = "x".repeat(RESULT_BYTES_MAX - 2);
    let (ending, _) = attempt(1, post(), &format!("200 OK\r\n{}", complete(body))).await;
    assert_eq!((ending.output.len(), &*ending.error), (RESULT_BYTES_MAX, ""));
}

#[tokio::test]
async fn reset_cuts_off_a_body_without_a_length_and_at_most_once_does_not_repeat_it() {
    let (listener, host) = listen("http").await;
    let task = Assignment { at_most_once: true, ..request(&json!({"url": host})) };
    let mut attempt = begin(to(&[&host]), task);
    let (_, stream) = respond(&listener, b"HTTP/1.1 200 OK\r\n\r\npartial").await;
    attempt.logged("returned 200").await;
    stream.set_zero_linger().expect("the socket is open");
    drop(stream);
    let (ending, _) = attempt.end().await;
    assert_eq!((ending.succeeded, loss(&ending)), (true, Some(Loss::CutOff)));
}

#[tokio::test]
async fn body_that_is_declared_as_text_is_json_only_if_it_is_an_object_or_an_array() {
    for (kind, body, result) in [
        ("Text/plain; charset=utf-8", "1.10\n", r#""1.10""#),
        ("text/html", r#""Ada""#, r#""\"Ada\"""#),
        ("text/plain", " [1]", "[1]"),
        ("text/json", "7", "7"),
        ("application/json", "7", "7"),
    ] {
        let response = format!("200 OK\r\nContent-Type: {kind}\r\n\r\n{body}");
        assert_eq!(attempt(1, post(), &response).await.0.output, result, "{kind}");
    }
}

#[tokio::test]
async fn stop_while_reading_the_body_keeps_the_success() {
    let (listener, host) = listen("http").await;
    let mut attempt = begin(to(&[&host]), request(&json!({"url": host, "method": "POST"})));
    let _open = respond(&listener, b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nslow").await;
    attempt.logged("returned 200").await;
    attempt.signal(HandlerSignal::Term);
    attempt.signal(HandlerSignal::Kill);
    let (ending, _) = attempt.end().await;
    assert!(ending.succeeded && ending.conclusive, "{ending:?}");
    assert_eq!(loss(&ending), Some(Loss::CutOff));
}

#[tokio::test]
async fn unexpected_2xx_is_retried_only_for_a_safe_method() {
    for (method, retryable) in [("POST", false), ("DELETE", false), ("GET", true)] {
        let payload = json!({"method": method, "expect_status": [200]});
        let (ending, _) = attempt(1, payload, "202 Accepted\r\n\r\n").await;
        assert_eq!((ending.succeeded, ending.retryable), (false, retryable), "{method}");
    }
}

#[tokio::test]
async fn status_of_a_failure_counts_even_if_its_body_is_broken() {
    let (ending, log) = attempt(1, post(), "400 Bad\r\nContent-Length: 99\r\n\r\nreason").await;
    assert!(!ending.retryable && ending.error.contains("returned 400"), "{ending:?}");
    assert!(log.ends_with("reason"), "{log}");
}

#[tokio::test]
async fn redirect_that_permits_a_get_fails_an_unsafe_request_unless_expected() {
    let host = server().await;
    for status in [301, 302, 303] {
        let url = format!("{host}/status/{status}?/echo");
        for method in ["POST", "PUT", "PATCH", "DELETE"] {
            let ending = run(to(&[&host]), json!({"url": url, "method": method})).await;
            assert!(!ending.succeeded && !ending.retryable, "{method} {status}: {ending:?}");
            assert!(ending.error.contains(&format!("add {status} to expect_status")));
        }
        let expected = json!({"url": url, "method": "POST", "expect_status": [status]});
        assert_eq!(run(to(&[&host]), expected).await.output, r#""said""#);
        assert_eq!(echoed(&run(to(&[&host]), json!({"url": url})).await)["request"], "GET ");
    }
}

#[tokio::test]
async fn signature_and_credentials_stay_with_the_first_origin() {
    let (host, other) = (server().await, server().await);
    for (target, kept) in [
        (format!("{host}/echo"), true),
        (format!("{other}/echo"), false),
        (format!("{other}/status/308?{host}/echo"), false),
    ] {
        let requests = to(&[&host, &other]).signed(&"A".repeat(32)).expect("24 bytes");
        let url = format!("{host}/status/307?{target}");
        let payload = json!({"url": url, "body": 1, "headers": {"Authorization": "Bearer x"}});
        let got = echoed(&run(requests, payload).await);
        assert_eq!(got["request"], "POST 1");
        for header in ["webhook-signature", "webhook-id", "webhook-timestamp", "authorization"] {
            assert_eq!(got[header].is_string(), kept, "{header} at {target}");
        }
    }
}

#[tokio::test]
async fn location_with_non_ascii_bytes_is_followed() {
    for (location, path) in [("/café".as_bytes(), "/caf%C3%A9"), (b"/caf\xe9", "/caf%E9")] {
        let (listener, host) = listen("http").await;
        let attempt = begin(to(&[&host]), request(&json!({"url": host})));
        respond(&listener, &[b"HTTP/1.1 302 Found\r\nLocation: ", location, b"\r\n\r\n"].concat())
            .await;
        let second = respond(&listener, b"HTTP/1.1 204 No Content\r\n\r\n");
        let (head, _) = tokio::time::timeout(Duration::from_secs(30), second).await.expect(path);
        assert!(head.starts_with(&format!("GET {path} ")), "{head}");
        assert!(attempt.end().await.0.succeeded);
    }
}
