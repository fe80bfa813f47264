//! A node with a manual clock, and an HTTP client for any node.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::ops::Deref;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use dtask_tests::process::{dtask, free_port, run_cli};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::request::Request;

/// `dtask dev --clock` with one worker, which is killed when dropped.
pub(crate) struct Dev {
    http: Http,
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    server: String,
    folder: Arc<TempDir>,
}

impl Dev {
    /// Starts a node whose clock stands at `time`.
    pub(crate) fn start(time: &str) -> Result<Self> {
        Self::start_in(Arc::new(tempfile::tempdir()?), time)
    }

    /// Kills the node, and starts it again on its data.
    pub(crate) fn restart(self, time: &str) -> Result<Self> {
        let folder = self.folder.clone();
        drop(self);
        Self::start_in(folder, time)
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Applies a file with this text, and returns the command's output and notes.
    pub(crate) fn apply(&self, text: &str, options: &[&str]) -> Result<String> {
        let file = self.folder.path().join("file.yaml").display().to_string();
        std::fs::write(&file, text)?;
        self.cli(&[&["apply", "-f", &file], options].concat())
    }

    /// Runs a command that must succeed, and returns its output and notes.
    pub(crate) fn cli(&self, words: &[&str]) -> Result<String> {
        let (status, text) = run_cli(&self.server, words)?;
        ensure!(status == 0, "{words:?}: {text}");
        Ok(text)
    }

    fn start_in(folder: Arc<TempDir>, time: &str) -> Result<Self> {
        let port = free_port()?;
        let [server, http] = [free_port()?, port].map(|port| format!("127.0.0.1:{port}"));
        let mut child = dtask()
            .args(["dev", "--clock", time, "--workers", "1", "--grpc", &server, "--http", &http])
            .arg("--dir")
            .arg(folder.path().join("data"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(child.stdout.take().context("it is piped")?).lines();
        let http = Http::new(port, None);
        let mut dev = Self { http, child, output, server, folder };
        dev.advance(time)?;
        Ok(dev)
    }

    /// Moves the clock to `time`, and returns once everything that is due by then has run.
    pub(crate) fn advance(&mut self, time: &str) -> Result<()> {
        writeln!(self.child.stdin.as_mut().context("it is piped")?, "{time}")?;
        for line in &mut self.output {
            if let Some(reply) = line?.strip_prefix("clock ") {
                ensure!(!reply.starts_with("error"), "{reply}");
                return Ok(());
            }
        }
        bail!("`dtask dev` has exited")
    }
}

impl Deref for Dev {
    type Target = Http;

    fn deref(&self) -> &Http {
        &self.http
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _has_exited = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Sends requests to one node, each with the same headers.
#[derive(Clone)]
pub(crate) struct Http {
    port: u16,
    /// The certificate of the CA, if the node is secured.
    ca: Option<PathBuf>,
    headers: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) etag: String,
    /// The body as JSON, or else as a string.
    pub(crate) body: Value,
}

impl Http {
    pub(crate) const fn new(port: u16, ca: Option<PathBuf>) -> Self {
        Self { port, ca, headers: Vec::new() }
    }

    pub(crate) fn with(&self, header: &str) -> Self {
        Self { headers: [&self.headers[..], &[header.into()]].concat(), ..self.clone() }
    }

    /// Sends a request such as `GET /v1/calendars`.
    pub(crate) fn send(&self, line: &str, body: Option<&str>) -> Result<Response> {
        let (method, path) = line.split_once(' ').context("a method and a path")?;
        let (port, ca, headers) = (self.port, self.ca.as_deref(), &self.headers);
        let (head, body) =
            Request { port, ca, method, path, headers, json: body }.send()?.into_parts();
        let etag = head.headers.get("etag").map_or(Ok(""), |etag| etag.to_str())?;
        let body = serde_json::from_str(&body).unwrap_or_else(|_| body.into());
        Ok(Response { status: head.status.as_u16(), etag: etag.into(), body })
    }

    /// Sends a request that must succeed, with a body unless it is null.
    pub(crate) fn ok(&self, line: &str, body: &Value) -> Result<Value> {
        let response = self.send(line, (!body.is_null()).then(|| body.to_string()).as_deref())?;
        ensure!(response.status / 100 == 2, "{line}: {response:?}");
        Ok(response.body)
    }

    /// Sends a request that must fail with this reason and a message that contains `text`.
    pub(crate) fn refused(&self, line: &str, body: &Value, reason: &str, text: &str) -> Result<()> {
        let response = self.send(line, (!body.is_null()).then(|| body.to_string()).as_deref())?;
        let has_text = response.body["detail"].as_str().is_some_and(|it| it.contains(text));
        ensure!(response.body["reason"] == reason && has_text, "{line}: {response:?}");
        Ok(())
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.ok(&format!("GET {path}"), &Value::Null)
    }

    pub(crate) fn put_calendar(&self, name: &str, calendar: &Value) -> Result<Value> {
        self.ok(&format!("PUT /v1/calendars/{name}"), calendar)
    }

    /// Submits [`schedule`] with these fields.
    pub(crate) fn submit(&self, id: &str, cron: &str, fields: &Value) -> Result<Value> {
        self.ok("POST /v1/tasks", &schedule(id, cron, fields))
    }

    /// Each run's fire time without its year and seconds, its status, and its reason if it has one.
    pub(crate) fn runs(&self, id: &str) -> Result<Vec<String>> {
        let runs = self.get(&format!("/v1/tasks/{id}/runs"))?;
        let text = |run: &Value, field: &str| run[field].as_str().unwrap_or_default().to_owned();
        let runs = runs["runs"].as_array().context("a list")?.iter().map(|run| {
            let time = text(run, "scheduled_for");
            format!("{} {} {}", &time[5..16], text(run, "status"), text(run, "reason"))
        });
        Ok(runs.map(|run| run.trim_end().to_owned()).collect())
    }
}

/// A schedule that runs `true` by the calendar `bank`, unless `fields` say otherwise.
pub(crate) fn schedule(id: &str, cron: &str, fields: &Value) -> Value {
    let mut task = json!({
        "id": id, "type": "exec", "payload": {"argv": ["true"]}, "cron_expr": cron,
        "calendars": ["bank"],
    });
    for (name, value) in fields.as_object().into_iter().flatten() {
        task[name] = value.clone();
    }
    task
}

/// One field of each element of a list.
pub(crate) fn column(list: &Value, field: &str) -> Value {
    list.as_array().into_iter().flatten().map(|row| row[field].clone()).collect()
}
