//! Metric names, types and labels, read from a node whose workload gives every metric a sample.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::json;

use super::Surface;
use super::node::Node;

pub(super) fn read(
    surface: &mut Surface,
    node: &Node,
    patience: Duration,
    is_complete: impl Fn(&Surface) -> bool,
) -> Result<()> {
    let payload = json!({"argv": ["true"]});
    node.submit(&json!({"type": "exec", "payload": payload, "cron_expr": "* * * * * *"}))?;
    node.submit(&json!({"type": "no-worker-has-this-type"}))?;
    let conflict = json!({"id": "first", "type": "other"});
    ensure!(node.submit(&conflict).is_err(), "the node accepted a second task with the same id");

    let deadline = Instant::now() + patience;
    loop {
        add_page(surface, &node.get("/metrics")?.context("GET /metrics returned 404")?);
        if is_complete(surface) || Instant::now() >= deadline {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Adds every series name of an OpenMetrics page, with its type and labels.
fn add_page(surface: &mut Surface, page: &str) {
    let mut kind = "";
    for line in page.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            kind = declaration.rsplit(' ').next().unwrap_or_default();
        } else if !line.starts_with('#') {
            let (name, rest) = line.split_once(['{', ' ']).unwrap_or((line, ""));
            let labels = rest.split("\",").filter_map(|pair| Some(pair.split_once("=\"")?.0));
            let labels = labels.map(|label| format!("label {label}"));
            surface.add(format!("metric {name}"), labels.chain([kind.to_owned()]));
        }
    }
}
