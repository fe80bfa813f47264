//! HTTP requests to a node of a test cluster. Error statuses are returned, not raised.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;

/// An HTTP response with any status.
#[derive(Clone, Debug)]
pub struct TestResponse {
    pub status: u16,
    /// The JSON body, or null if the body is not JSON.
    pub body: Value,
    /// The response has a `Retry-After` header.
    pub has_retry_after: bool,
    /// Its `ETag`; empty when it has none.
    pub etag: String,
}

/// `GET path` at node `id`.
pub fn get(cluster: &Cluster, id: usize, path: &str) -> Result<TestResponse> {
    read(agent().get(url(cluster, id, path)).call()?)
}

/// The body of `GET path` at node `id`, which must succeed.
pub fn text(cluster: &Cluster, id: usize, path: &str) -> Result<String> {
    let mut answer = agent().get(url(cluster, id, path)).call()?;
    let text = answer.body_mut().read_to_string()?;
    ensure!(answer.status().as_u16() == 200, "{path} is {}: {text}", answer.status());
    Ok(text)
}

/// `POST path` at node `id`.
pub fn post(cluster: &Cluster, id: usize, path: &str, body: &Value) -> Result<TestResponse> {
    read(agent().post(url(cluster, id, path)).send_json(body)?)
}

/// `PATCH path` at node `id`, with `tag` in `If-Match`.
pub fn patch(
    cluster: &Cluster,
    id: usize,
    path: &str,
    tag: &str,
    body: &Value,
) -> Result<TestResponse> {
    read(agent().patch(url(cluster, id, path)).header("if-match", tag).send_json(body)?)
}

/// `PUT path` at node `id`.
pub fn put(cluster: &Cluster, id: usize, path: &str, body: &Value) -> Result<TestResponse> {
    read(agent().put(url(cluster, id, path)).send_json(body)?)
}

fn url(cluster: &Cluster, id: usize, path: &str) -> String {
    format!("http://127.0.0.1:{}{path}", cluster.http_port(id))
}

fn agent() -> ureq::Agent {
    ureq::Agent::config_builder()
        .timeout_global(Some(Duration::from_secs(20)))
        .http_status_as_error(false)
        .build()
        .into()
}

fn read(mut answer: ureq::http::Response<ureq::Body>) -> Result<TestResponse> {
    let has_retry_after = answer.headers().contains_key("retry-after");
    let etag = answer.headers().get("etag").and_then(|etag| etag.to_str().ok()).unwrap_or_default();
    let (etag, status) = (etag.to_owned(), answer.status().as_u16());
    Ok(TestResponse {
        status,
        body: answer.body_mut().read_json().unwrap_or_default(),
        has_retry_after,
        etag,
    })
}
