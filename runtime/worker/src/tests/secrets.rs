//! Tests that `exec` and `http` attempts get their secrets and never report them.

use std::fs;
use std::path::Path;

use dtask_client::api::markers::{Loss, Marker};
use dtask_core::worker::HandlerExit;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::processes::TestAttempt;
use super::requests::{listen, request, server, to};
use super::*;
use crate::{Handlers, Secrets};

fn directory(files: &[(&str, &[u8])]) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, value) in files {
        fs::write(directory.path().join(name), value).expect("it is written");
    }
    directory
}

fn secrets(allowed: &str, directory: &Path) -> Secrets {
    let allowed = allowed.split(',').map(|name| name.parse().expect("a pattern")).collect();
    Secrets::new(allowed, Some(directory.into())).expect("valid options")
}

/// Runs a script with the secret `name` in `$S`.
async fn exec(secrets: Secrets, name: &str, script: &str) -> (HandlerExit, String) {
    let handlers = Handlers::new().secrets(secrets).exec().expect("the first handler");
    let payload = json!({"argv": ["sh", "-c", script], "secret_env": {"S": name}});
    TestAttempt::begin(&handlers, assignment(5, "exec", payload.to_string())).end().await
}

fn http(secrets: Secrets, host: &String, payload: &Value) -> TestAttempt {
    let handlers = Handlers::new().secrets(secrets).http(to(&[host])).expect("the first handler");
    TestAttempt::begin(&handlers, request(payload))
}

/// The masked value in the marker of a successful attempt.
fn masked(ending: &HandlerExit) -> Value {
    let marker = Marker::of(&ending.output).filter(|it| it.loss() == Some(Loss::Masked));
    let Some(Marker::Inexact { nearest, .. }) = marker.filter(|_| ending.succeeded) else {
        panic!("{ending:?}")
    };
    serde_json::from_slice(nearest).expect("it is JSON")
}

#[tokio::test]
async fn command_gets_the_value_and_its_output_is_masked() {
    let directory = directory(&[("db", b"hunter2\n")]);
    let script = r#"test "$S" = hunter2 && printf 'a hun' && sleep 0.1 && printf 'ter2 hun' &&
        echo "$S" >&2"#;
    let (ending, log) = exec(secrets("db", directory.path()), "db", script).await;
    assert_eq!(masked(&ending), "a *** hun");
    assert!(log.contains("***\n") && log.contains("replaced by ***"), "{log}");
    assert!(!log.contains("hunter2"), "{log}");
}

#[test]
fn file_reads_the_same_however_it_was_saved() {
    let saved: [&[u8]; 6] = [
        b"p\xc3\xa4 ",
        b"p\xc3\xa4 \n",
        b"p\xc3\xa4 \r\n\r\n",
        b"\xef\xbb\xbfp\xc3\xa4 \r\n",
        b"\xff\xfep\0\xe4\0 \0\r\0\n\0",
        b"\xfe\xff\0p\0\xe4\0 ",
    ];
    for bytes in saved {
        let directory = directory(&[("s", bytes)]);
        assert_eq!(secrets("*", directory.path()).resolve("s").expect("a value"), "pä ");
    }
    let directory = directory(&[("pem", b"a\nb\n")]);
    assert_eq!(secrets("*", directory.path()).resolve("pem").expect("a value"), "a\nb\n");
}

#[tokio::test]
async fn unavailable_secret_fails_the_attempt_with_its_name() {
    let large = vec![b'a'; (64 << 10) + 1];
    let directory =
        directory(&[("other", b"x"), ("a-empty", b"\n"), ("a-nul", b"a\0"), ("a-large", &large)]);
    fs::create_dir(directory.path().join("a-directory")).expect("it is created");
    for (name, code) in [
        ("other", "SECRET_NOT_ALLOWED"),
        ("a-missing", "SECRET_NOT_FOUND"),
        // A wildcard does not match environment variables.
        ("PATH", "SECRET_NOT_FOUND"),
        ("a-empty", "SECRET_INVALID"),
        ("a-nul", "SECRET_INVALID"),
        ("a-large", "SECRET_INVALID"),
        ("a-directory", "SECRET_INVALID"),
    ] {
        let (ending, log) = exec(secrets("a-*,P*", directory.path()), name, "echo ran").await;
        assert!(ending.error.starts_with(&format!("{code}: secret \"{name}\"")), "{ending:?}");
        assert_eq!((ending.succeeded, ending.retryable, &*log), (false, true, ""));
    }
    let path = secrets("PATH", directory.path()).resolve("PATH").expect("it is listed");
    assert_eq!(path, std::env::var("PATH").expect("it is set"));
}

#[tokio::test]
async fn request_carries_secret_headers_and_the_response_is_masked() {
    let host = server().await;
    let url = format!("{host}/echo");
    let directory = directory(&[("token", b"t0ken\n"), ("hook", url.as_bytes())]);
    let headers = json!({"Authorization": "Bearer token", "X-Key": "token"});
    let payload = json!({"url": "secret:hook", "secret_headers": headers});
    let (ending, log) = http(secrets("*", directory.path()), &host, &payload).end().await;
    let got = masked(&ending);
    assert_eq!((&got["authorization"], &got["x-key"]), (&json!("Bearer ***"), &json!("***")));
    assert!(log.starts_with("GET: secret:hook returned 200"), "{log}");

    let elsewhere = "http://127.0.0.1:1".to_owned();
    let (ending, _) = http(secrets("*", directory.path()), &elsewhere, &payload).end().await;
    assert!(ending.error.starts_with("URL_NOT_ALLOWED: the URL at secret:hook"), "{ending:?}");
}

#[tokio::test]
async fn error_page_does_not_reveal_the_path_of_a_secret_url() {
    let (listener, host) = listen("http").await;
    let directory = directory(&[("hook", format!("{host}/services/T0KEN").as_bytes())]);
    let attempt = http(secrets("*", directory.path()), &host, &json!({"url": "secret:hook"}));
    let (mut stream, _) = listener.accept().await.expect("the handler connects");
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a request").into());
    }
    assert!(head.starts_with("GET /services/T0KEN "), "{head}");
    // The body breaks off inside the second occurrence.
    let page = "HTTP/1.1 404 X\r\ncontent-length: 99\r\n\r\nno /services/T0KEN, no /services/T0K";
    stream.write_all(page.as_bytes()).await.expect("it is sent");
    drop(stream);
    let (_, log) = attempt.end().await;
    assert!(log.contains("no ***, no ") && !log.contains("T0K"), "{log}");
}
