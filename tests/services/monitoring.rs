//! Metrics, alert rules and the dashboard in `deploy/monitoring`, checked against real nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::{http, root};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(30);

/// The labels of each series, by metric name.
type Series = BTreeMap<String, Vec<Vec<(String, String)>>>;

#[test]
fn alert_rules_pass_their_unit_tests() -> Result<()> {
    promtool(&["check", "config", "--syntax-only", "prometheus.yml"], Stdio::null())?;
    promtool(&["check", "rules", "alerts.yml"], Stdio::null())?;
    promtool(&["test", "rules", "alerts.test.yml"], Stdio::null())?;
    let tests = deployed("alerts.test.yml")?;
    let manual = fs::read_to_string(root().join("docs/operations/monitoring.md"))?;
    for (name, _) in alerts()? {
        ensure!(tests.contains(&format!("alertname=\"{name}\"")), "no test fires {name}");
        ensure!(manual.contains(&format!("| `{name}` |")), "the manual does not list {name}");
    }
    Ok(())
}

#[test]
fn rules_and_dashboard_name_only_metrics_and_labels_that_a_node_exports() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    cluster.start_alone(1)?;
    cluster.leader()?;
    run(&cluster, 1, &["submit", "--every", "24h", "nightly"])?;
    cluster.start_worker("w", 1)?;
    run(&cluster, 1, &["submit", "--queue", "notify", "--wait", "--", "true"])?;
    run(&cluster, 1, &["submit", "--queue", "paused", "waits"])?;
    run(&cluster, 1, &["queue", "pause", "paused"])?;
    // Each combination of queue and type counts 100 KiB against the namespace's 512 MiB.
    let task = |n| json!({"id": format!("shop/{n}"), "queue": "shop/q", "type": format!("t{n}")});
    let tasks: Vec<Value> = (0..5_400).map(task).collect();
    let answer = http::post(&cluster, 1, "/v1/tasks/batch", &json!({"tasks": tasks}))?;
    ensure!(answer.status == 200, "{answer:?}");

    let (content_type, page) = scrape(&cluster, "text/plain;version=0.0.4")?;
    ensure!(content_type.starts_with("text/plain; version=0.0.4"), "{content_type}");
    let file = cluster.folder().join("metrics.txt");
    fs::write(&file, &page)?;
    promtool(&["check", "metrics"], fs::File::open(&file)?.into())?;
    let (content_type, open_metrics) = scrape(&cluster, "*/*")?;
    ensure!(content_type.starts_with("application/openmetrics-text"), "{content_type}");
    ensure!(open_metrics.ends_with("# EOF\n"), "{open_metrics}");

    let mut series = Series::new();
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_at(line.find(['{', ' ']).context("a sample has no value")?);
        let labels = selector(rest).into_iter().map(|(label, value)| (label.into(), value.into()));
        series.entry(name.to_owned()).or_default().push(labels.collect());
    }
    for (name, text) in alerts()?.into_iter().chain(dashboard_queries()?) {
        check_names(&text, &series).with_context(|| format!("in {name}"))?;
    }
    for mistake in [
        "dtask_live_task",
        "dtask_live_tasks{queue=\"$queue\"}",
        "dtask_queue_attempts_total{outcome=~\"failed|timeout\"}",
        "sum by (job, type) (dtask_queue_depth)",
        "dtask_queue_depth {{ $labels.task }}",
    ] {
        ensure!(check_names(mistake, &series).is_err(), "the check accepts {mistake}");
    }
    Ok(())
}

#[test]
fn attempts_are_counted_once_across_a_leader_change_and_a_restart() -> Result<()> {
    const SUCCEEDED: &str =
        r#"dtask_queue_attempts_total{queue="shop/mail",type="exec",outcome="succeeded"}"#;
    const FAILED: &str =
        r#"dtask_queue_attempts_total{queue="shop/mail",type="exec",outcome="failed"}"#;
    const DURATIONS: &str =
        r#"dtask_queue_attempt_duration_seconds_count{queue="shop/mail",type="exec"}"#;
    const WAITS: &str = r#"dtask_queue_wait_seconds_count{queue="shop/mail",type="exec"}"#;

    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.start_worker("w", 2)?;
    // Each round is 2 runs: 1 attempt succeeds and 2 attempts fail.
    let round = |cluster: &Cluster, node| -> Result<()> {
        let submit = ["submit", "--namespace", "shop", "--queue", "mail", "--wait"];
        run(cluster, node, &[&submit[..], &["--", "true"]].concat())?;
        let retry = ["--max-retries", "1", "--backoff-base", "10ms", "--", "false"];
        ensure!(run(cluster, node, &[&submit[..], &retry].concat()).is_err(), "`false` succeeded");
        cluster.converged().map(drop)
    };
    let counts = |cluster: &Cluster, node| -> Result<Vec<Option<u64>>> {
        let page = http::text(cluster, node, "/metrics")?;
        let value = |name| page.lines().find_map(|it| it.strip_prefix(name)?.trim().parse().ok());
        Ok([SUCCEEDED, FAILED, DURATIONS, WAITS].map(value).to_vec())
    };
    let expect = |cluster: &Cluster, counters: &[usize]| {
        cluster.ids().try_for_each(|node| {
            let expected = if counters.contains(&node) { [1, 2, 3, 2] } else { [0; 4] };
            let counted = counts(cluster, node)?;
            ensure!(counted == expected.map(Some), "node {node}: {counted:?}, not {expected:?}");
            Ok(())
        })
    };

    let (first, second) = (cluster.leader()?, cluster.follower()?);
    round(&cluster, first)?;
    expect(&cluster, &[first])?;

    run(&cluster, first, &["cluster", "transfer", &second.to_string()])?;
    round(&cluster, second)?;
    expect(&cluster, &[first, second])?;

    // The restarted node replays both rounds from its log, and then leads again.
    cluster.kill(first)?;
    cluster.start(first)?;
    cluster.converged()?;
    cluster.until("leadership returns to the restarted node", PATIENCE, |cluster| {
        Ok(run(cluster, second, &["cluster", "transfer", &first.to_string()]).ok())
    })?;
    cluster.converged()?;
    expect(&cluster, &[second])
}

/// Checks the metrics, selectors, grouping labels and templates in a rule or query.
fn check_names(text: &str, series: &Series) -> Result<()> {
    // Prometheus adds these.
    let mut known = BTreeSet::from(["job", "instance"]);
    for (start, _) in text.match_indices("dtask_") {
        let name = identifier(&text[start..]);
        let rows = series.get(name).with_context(|| format!("the node has no metric {name}"))?;
        let labels = || rows.iter().flatten();
        known.extend(labels().map(|(label, _)| label.as_str()));
        let matchers = selector(&text[start + name.len()..]);
        for (label, values) in matchers.into_iter().filter(|(label, _)| *label != "job") {
            for value in values.split('|') {
                let is_variable = value.starts_with('$');
                let exists = labels().any(|it| it.0 == label && (is_variable || it.1 == value));
                ensure!(exists, "{name} has no series with {label}=\"{value}\"");
            }
        }
    }
    let lists = [" by (", " on ("].into_iter().flat_map(|word| text.split(word).skip(1));
    let grouped = lists.filter_map(|rest| rest.split(')').next()).flat_map(|it| it.split(','));
    let templated = ["$labels.", "{{"].into_iter().flat_map(|word| text.split(word).skip(1));
    for label in grouped.map(str::trim).chain(templated.map(identifier)) {
        ensure!(label.is_empty() || known.contains(label), "no metric has the label {label}");
    }
    Ok(())
}

fn identifier(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// The labels and values of the `{…}` at the start of `text`, if there is one.
fn selector(text: &str) -> Vec<(&str, &str)> {
    let inside = text.strip_prefix('{').and_then(|rest| rest.split("\"}").next());
    let pairs = inside.into_iter().flat_map(|inside| inside.split("\","));
    pairs.filter_map(|pair| Some((identifier(pair), pair.split_once('"')?.1))).collect()
}

/// The name and the rest of the text of each alert rule.
fn alerts() -> Result<Vec<(String, String)>> {
    let rules = deployed("alerts.yml")?;
    let rules = rules.split("- alert: ").skip(1).filter_map(|rule| rule.split_once('\n'));
    let rules: Vec<_> = rules.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
    ensure!(!rules.is_empty(), "alerts.yml has no rules");
    Ok(rules)
}

/// The title of each panel or variable, with its query and legend.
fn dashboard_queries() -> Result<Vec<(String, String)>> {
    let dashboard: Value = serde_json::from_str(&deployed("dashboard.json")?)?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let mut queries = Vec::new();
    for panel in list(&dashboard["panels"]) {
        for target in list(&panel["targets"]) {
            let query = target["expr"].as_str().context("a target has no query")?;
            let text = format!("{query} {}", target["legendFormat"]);
            queries.push((panel["title"].to_string(), text));
        }
    }
    ensure!(!queries.is_empty(), "dashboard.json has no queries");
    for variable in list(&dashboard["templating"]["list"]) {
        let query = variable["query"].as_str().context("a variable has no query")?;
        if let Some((series, label)) = query.rsplit_once(", ") {
            queries.push((variable["name"].to_string(), format!("{series} by ({label}")));
        }
    }
    Ok(queries)
}

fn deployed(name: &str) -> Result<String> {
    let path = root().join("deploy/monitoring").join(name);
    fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the content type and the body of `/metrics` on node 1.
fn scrape(cluster: &Cluster, accept: &str) -> Result<(String, String)> {
    let url = format!("http://127.0.0.1:{}/metrics", cluster.http_port(1));
    let mut response = ureq::get(url).header("accept", accept).call()?;
    let content_type = response.headers().get("content-type").context("no content type")?;
    Ok((content_type.to_str()?.to_owned(), response.body_mut().read_to_string()?))
}

fn run(cluster: &Cluster, node: usize, words: &[&str]) -> Result<()> {
    let output = dtask().args(["--server", &cluster.address(node)]).args(words).output()?;
    ensure!(output.status.success(), "dtask {words:?}: {output:?}");
    Ok(())
}

/// Runs the promtool that `cargo xtask test` unpacks, or else the one on `PATH`.
fn promtool(words: &[&str], input: Stdio) -> Result<()> {
    let unpacked = root().join("target/tools/prometheus/usr/bin/promtool");
    let program = if unpacked.exists() { unpacked } else { PathBuf::from("promtool") };
    let mut command = Command::new(program);
    command.args(words).current_dir(root().join("deploy/monitoring")).stdin(input);
    let output = command.output().context("cannot run promtool, which comes with Prometheus")?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "promtool {words:?}: {}", String::from_utf8_lossy(&text));
    Ok(())
}
