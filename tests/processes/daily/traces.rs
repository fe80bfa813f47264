//! Trace context reaches commands, and a repeated submit is recognized although its trace and its due
//! time differ.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::*;

const FIRST: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
const SECOND: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
const PRINT: &str = r#"echo "[$TRACEPARENT $TRACESTATE]""#;

fn submit_in_trace(cluster: &Cluster, parent: &str, words: &[&str]) -> Result<String> {
    let mut command = dtask();
    command.args(["--server", &cluster.servers(), "submit"]).args(words);
    let output = command.env("TRACEPARENT", parent).env("TRACESTATE", "a=1%2").output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Posts JSON with trace headers and an idempotency key, and returns the status line.
fn post_in_trace(cluster: &Cluster, parent: &str, key: &str, body: &Value) -> Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.http_port(1)))?;
    let body = body.to_string();
    write!(
        stream,
        "POST /v1/tasks HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
         content-type: application/json\r\nidempotency-key: {key}\r\ntraceparent: {parent}\r\n\
         tracestate: a=1\r\ntracestate: b=2\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.lines().next().unwrap_or_default().to_owned())
}

#[test]
fn trace_context_survives_a_repeat_an_update_a_restart_and_a_retry() -> Result<()> {
    let mut cluster = cluster(1)?;
    let words = ["--id", "a", "--in", "1h", "--", "sh", "-c", PRINT];
    submit_in_trace(&cluster, FIRST, &words)?;
    let due = task(&cluster, "a")?["at"].clone();
    submit_in_trace(&cluster, SECOND, &words)?;
    ensure!(task(&cluster, "a")?["at"] == due, "the repeat moved the due time");
    for other in [["--in", "2h", "--priority", "5"], ["--in", "1h", "--priority", "6"]] {
        let output =
            run_cli(&cluster, &[&["submit", "--id", "a"], &other[..], &words[4..]].concat())?;
        ensure!(output.status.code() == Some(4), "{other:?} is not a conflict");
    }
    let changes = ok(&cluster, &["task", "update", "a", "--priority", "7"])?;
    ensure!(!changes.contains("traceparent"), "{changes}");
    cluster.kill(1)?;
    cluster.start(1)?;
    cluster.leader()?;

    for (run, command) in [(1, "trigger"), (2, "retry")] {
        ok(&cluster, &["task", command, "a"])?;
        ok(&cluster, &["task", "wait", "a"])?;
        ensure!(ok(&cluster, &["task", "logs", "a"])? == format!("[{FIRST} a=1%2]\n"));
        // The retry then has to read the task from the history database.
        cluster.until("history has the run", PATIENCE, |cluster| {
            let view = cluster.http(1, "/v1/cluster")?;
            Ok((view["history_lag"] == 0).then_some(()))
        })?;
        let stored = task(&cluster, "a")?;
        ensure!(stored["traceparent"] == FIRST && stored["runs_count"] == run, "{stored}");
    }
    Ok(())
}

#[test]
fn headers_give_a_trace_context_to_workflows_but_not_to_schedules() -> Result<()> {
    let cluster = cluster(1)?;
    let payload = json!({"argv": ["sh", "-c", PRINT]});
    let workflow = json!({"steps": [{"name": "only", "type": "exec", "payload": payload}]});
    ensure!(post_in_trace(&cluster, FIRST, "flow", &workflow)?.contains("201"));
    ensure!(post_in_trace(&cluster, SECOND, "flow", &workflow)?.contains("200"));
    ok(&cluster, &["task", "wait", "flow"])?;
    let graph = get(&cluster, 1, "/v1/tasks/flow/graph")?.body;
    let step = graph["steps"][0]["task_id"].as_str().context("the step has no task")?;
    ensure!(ok(&cluster, &["task", "logs", step])? == format!("[{FIRST} a=1,b=2]\n"));

    let schedule = json!({"type": "a", "every": "1h"});
    ensure!(post_in_trace(&cluster, FIRST, "hourly", &schedule)?.contains("201"));
    ensure!(task(&cluster, "hourly")?["traceparent"] == "");

    // A malformed header is ignored, and a malformed field is refused.
    ensure!(post_in_trace(&cluster, "junk", "plain", &json!({"type": "a"}))?.contains("201"));
    ensure!(task(&cluster, "plain")?["traceparent"] == "");
    let wrong = json!({"type": "a", "traceparent": "junk"});
    ensure!(post_in_trace(&cluster, FIRST, "wrong", &wrong)?.contains("400"));
    Ok(())
}
