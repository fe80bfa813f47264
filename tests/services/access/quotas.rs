//! Tests that an abusive access token is held to its quotas and does not affect other tokens.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::SecuredCluster;

#[test]
fn token_is_held_to_its_quotas() -> Result<()> {
    let secured = SecuredCluster::start()?;
    let team = |name| secured.bearer(name, &["--role", "submit", "--namespace", name]);
    let (shop, bank) = (team("shop")?, team("bank")?);
    client_that_never_reads(&secured, &shop).with_context(|| secured.cluster.logs())?;
    team_that_fills_its_namespace(&secured, &shop).with_context(|| secured.cluster.logs())?;
    for node in secured.cluster.ids() {
        let (status, said) = secured.http(node, &[&bank], r#"POST /v1/tasks {"type":"t"}"#)?;
        ensure!(status == 201, "another team got {said}");
    }
    Ok(())
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, data: &[u8]) -> Vec<u8> {
    [&(data.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), data].concat()
}

/// Sends 1,000 small requests for a 1 MB task each, on one connection with a zero flow-control
/// window.
fn client_that_never_reads(secured: &SecuredCluster, bearer: &str) -> Result<()> {
    let file = secured.cluster.folder().join("large.json");
    std::fs::write(
        &file,
        json!({"id": "a", "type": "t", "payload": "x".repeat(1_000_000)}).to_string(),
    )?;
    let (status, text) =
        secured.http(1, &[bearer], &format!("POST /v1/tasks @{}", file.display()))?;
    ensure!(status == 201, "{text}");
    let headers = [
        (":method", "POST"),
        (":scheme", "https"),
        (":path", "/dtask.v1.TaskService/GetTask"),
        ("content-type", "application/grpc"),
        bearer.split_once(": ").context("a header")?,
    ];
    let literal = |word: &str| [&[word.len() as u8], word.as_bytes()].concat();
    let headers =
        headers.map(|(name, value)| [vec![0], literal(name), literal(value)].concat()).concat();
    let mut text =
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, &[0, 4, 0, 0, 0, 0])].concat();
    for stream in (1..2_000).step_by(2) {
        text.extend(frame(1, 4, stream, &headers));
        text.extend(frame(0, 1, stream, b"\0\0\0\0\x03\x0a\x01a"));
    }
    let mut line = Command::new("openssl");
    line.args(["s_client", "-quiet", "-alpn", "h2", "-connect", &secured.cluster.address(1)]);
    let mut line =
        line.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // The node may close the connection before everything is written.
    let _ = line.stdin.as_mut().context("a pipe")?.write_all(&text);
    let cut =
        secured.cluster.until("the client is disconnected", Duration::from_secs(20), |cluster| {
            Ok(cluster.log_of(1).contains("exceeded its memory quota").then_some(()))
        });
    line.kill()?;
    line.wait()?;
    cut
}

fn team_that_fills_its_namespace(secured: &SecuredCluster, bearer: &str) -> Result<()> {
    let file = secured.cluster.folder().join("many.json");
    let tasks: Vec<_> =
        (0..5_400).map(|n| json!({"type": format!("t{n}"), "queue": "q"})).collect();
    let mut refused = 0;
    // An unoptimized leader would take so long for a single batch that it would be replaced.
    let size = if std::env::var_os("DTASK_LONG").is_some() { tasks.len() } else { 450 };
    for batch in tasks.chunks(size) {
        std::fs::write(&file, json!({ "tasks": batch }).to_string())?;
        let (_, text) =
            secured.http(2, &[bearer], &format!("POST /v1/tasks/batch @{}", file.display()))?;
        refused += text.matches("the namespace has used its memory quota of 512 MiB").count();
    }
    ensure!((100..400).contains(&refused), "{refused} are refused");
    secured.cluster.until("the doctor names it", Duration::from_secs(30), |_| {
        let text = secured.run_cli(&secured.node_options, &["cluster", "doctor"])?.stdout;
        Ok(String::from_utf8_lossy(&text)
            .contains("namespace shop has reached its quota")
            .then_some(()))
    })
}
