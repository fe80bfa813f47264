//! Tests that a web page cannot use a browser to send requests to a local `dtask dev`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::process::{dtask, free_port};
use serde_json::Value;

/// `dtask dev` on ports of its own, killed when dropped.
struct DevProcess {
    _folder: tempfile::TempDir,
    child: Child,
    grpc: u16,
    http: u16,
}

impl DevProcess {
    fn start(words: &[&str]) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let (grpc, http) = (free_port()?, free_port()?);
        let child = dtask()
            .args(["dev", "--grpc", &format!("127.0.0.1:{grpc}")])
            .args(["--http", &format!("127.0.0.1:{http}")])
            .args(words)
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()?;
        let dev = Self { _folder: folder, child, grpc, http };
        dev.call(&["run", "--", "true"])?;
        Ok(dev)
    }

    /// Runs a command that must succeed. The CLI itself waits for a leader.
    fn call(&self, words: &[&str]) -> Result<String> {
        let server = format!("127.0.0.1:{}", self.grpc);
        let output = dtask().args(["--server", &server]).args(words).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{words:?} ended with {}: {text}", output.status);
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl Drop for DevProcess {
    fn drop(&mut self) {
        // A process that cannot be killed has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a raw HTTP request, and returns the response's status and JSON body.
fn raw_http(port: u16, request: &str) -> Result<(u16, Value)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(20)))?;
    stream.write_all(request.as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let answer = String::from_utf8_lossy(&answer).into_owned();
    let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP answer")?;
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    Ok((status, serde_json::from_str(body).unwrap_or(Value::Null)))
}

/// Any page that is open on a developer's machine can make the browser send these requests.
#[test]
fn cross_site_requests_are_refused() -> Result<()> {
    let dev = DevProcess::start(&["--http-name", "dtask.example"])?;
    let post = |host: &str, headers: &str, word: &str| {
        let task = format!(r#"{{"type":"exec","payload":{{"argv":["echo","{word}"]}}}}"#);
        format!(
            "POST /v1/tasks HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\
             Content-Length: {}\r\n\r\n{task}",
            task.len()
        )
    };
    let own = format!("127.0.0.1:{}", dev.http);
    let json = "Content-Type: application/json\r\n";
    for (host, headers, status, remedy) in [
        // A form, or `fetch` without a CORS preflight.
        (&*own, "Content-Type: text/plain\r\n".to_owned(), 415, "application/json"),
        (&*own, String::new(), 415, "application/json"),
        (&*own, format!("Origin: https://evil.example\r\n{json}"), 403, "not a browser"),
        (&*own, format!("Sec-Fetch-Site: cross-site\r\n{json}"), 403, "not a browser"),
        // DNS rebinding: the page's own host name now resolves to this machine.
        ("evil.example", format!("Origin: http://evil.example\r\n{json}"), 403, "--http-name"),
    ] {
        let (got, answer) = raw_http(dev.http, &post(host, &headers, "owned"))?;
        ensure!(got == status, "{host} {headers:?}: {got} {answer}");
        let hint = answer["errors"][0]["hint"].as_str().unwrap_or_default();
        ensure!(hint.contains(remedy), "{host} {headers:?}: no remedy in {answer}");
    }
    // A gRPC call sent over HTTP/1.1 must reach nothing. Browsers use HTTP/2 only with TLS.
    let field = |number: u8, text: &str| {
        let length = u8::try_from(text.len()).expect("short texts");
        format!("{}{}{text}", char::from(number << 3 | 2), char::from(length))
    };
    let task = field(3, "exec") + &field(4, r#"{"argv":["echo","owned"]}"#);
    let task = field(1, &task);
    let call = format!(
        "POST /dtask.v1.TaskService/SubmitTask HTTP/1.1\r\nHost: {own}\r\nConnection: close\r\n\
         Content-Type: application/grpc\r\nTE: trailers\r\nContent-Length: {}\r\n\r\n\0\0\0\0{}{task}",
        task.len() + 5,
        char::from(u8::try_from(task.len())?),
    );
    let (got, answer) = raw_http(dev.grpc, &call)?;
    ensure!(got == 421, "the gRPC port takes HTTP/1.1: {got} {answer}");

    let (got, answer) = raw_http(dev.http, &post("dtask.example", json, "asked for"))?;
    ensure!(got == 201, "a program, and a name that was given: {got} {answer}");
    let listed = dev.call(&["task", "list", "--full", "-o", "json"])?;
    ensure!(listed.contains("asked for") && !listed.contains("owned"), "{listed}");
    Ok(())
}
