//! Follows every field of `proto/task_fields.txt` through the CLI's options, submit, get, update,
//! export, the audit log, the history database and workflow steps.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_proto::fields::{FIELDS, Field, InStep, Kind, Role};
use dtask_tests::cluster::{Cluster, dtask};
use serde_json::{Map, Value, json};

const PATIENCE: Duration = Duration::from_secs(30);

/// Starts a node with a cluster key, because only such a cluster audits one-off tasks.
fn start() -> Result<Cluster> {
    let mut cluster = Cluster::new(1)?;
    let key = cluster.folder().join("key").display().to_string();
    ensure!(dtask().args(["cluster", "key", &key]).output()?.status.success());
    cluster.options(1).args = vec!["--cluster-key".into(), key];
    cluster.start_all()?;
    wait_for(&cluster, "level", dtask_tests::LEVEL.into())?;
    Ok(cluster)
}

fn wait_for(cluster: &Cluster, name: &str, value: Value) -> Result<()> {
    cluster.until(name, PATIENCE, |cluster| {
        Ok(json(cluster, "cluster status").ok().filter(|status| status[name] == value).map(drop))
    })
}

/// Runs a command with the examples of the context fields in its environment.
fn run(cluster: &Cluster, line: &str) -> Result<String> {
    let mut command = dtask();
    command.args(["--server", &cluster.servers(), "--cluster-key", "key"]).args(line.split(' '));
    for field in FIELDS.iter().filter(|field| field.role == Role::Context) {
        command.env(field.name.to_uppercase(), argument(&example(field)));
    }
    let output = command.current_dir(cluster.folder()).output()?;
    ensure!(output.status.success(), "dtask {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn json(cluster: &Cluster, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(cluster, &format!("-o json {line}"))?)?)
}

fn example(field: &Field) -> Value {
    serde_json::from_str(field.example).expect(field.name)
}

/// A value as the CLI takes it.
fn argument(value: &Value) -> String {
    let parts: Vec<_> = match value {
        Value::String(text) => return text.clone(),
        Value::Array(items) => items.iter().map(argument).collect(),
        Value::Object(map) => map.iter().map(|(k, v)| format!("{k}={}", argument(v))).collect(),
        other => return other.to_string(),
    };
    parts.join(",")
}

/// The options that set these fields to their examples. The callers pass the id and the type.
fn options(fields: &[&Field]) -> Result<String> {
    let mut words = Vec::new();
    for field in fields.iter().filter(|it| it.role != Role::Context && it.name != "type") {
        let option = || field.cli.with_context(|| format!("{} has no CLI option", field.name));
        words.push(match field.kind {
            Kind::Payload => format!("--payload={}", field.example),
            Kind::Flag => option()?.to_owned(),
            _ => format!("{}={}", option()?, argument(&example(field))),
        });
    }
    Ok(words.join(" "))
}

fn has_examples(task: &Value, fields: &[&Field], stage: &str) -> Result<()> {
    for field in fields {
        let (name, found) = (field.name, &task[field.name]);
        ensure!(*found == example(field), "{stage}: {name} is {found}, not {}", field.example);
    }
    Ok(())
}

fn except<'a>(fields: &[&'a Field], is_left_out: impl Fn(&Field) -> bool) -> Vec<&'a Field> {
    fields.iter().copied().filter(|field| !is_left_out(field)).collect()
}

#[test]
fn every_field_survives_submit_update_export_audit_and_history() -> Result<()> {
    let cluster = start()?;
    run(&cluster, "submit other --id import-42")?;
    std::fs::write(cluster.folder().join("holidays.yaml"), "calendar: holidays")?;
    run(&cluster, "apply -f holidays.yaml")?;
    // `durable`, `except` and a debounce exclude the other fields that are left out here.
    let one_off = "--at 2080-01-01T00:00:00Z --after-task import-42";
    for (id, every, cron, least, left_out) in [
        ("once", false, false, one_off, &["durable", "unique", "unique_for"][..]),
        ("unique", false, false, one_off, &["durable", "overlap", "postpone_max"]),
        ("interval", true, false, "--every 9h", &["durable"]),
        ("cron", false, true, "--cron @monthly", &["durable", "on_closed", "business_day"]),
        ("calendar", false, true, "--cron @monthly", &["durable", "except"]),
        ("durable", true, false, "--every 9h", &["broadcast", "delivery"]),
    ] {
        let all: Vec<_> = FIELDS.iter().filter(|field| field.applies.to(every, cron)).collect();
        let all = except(&all, |field| ["id", "steps"].contains(&field.name));
        let all = except(&all, |field| left_out.contains(&field.name));
        let definition = except(&all, |field| field.role == Role::Context);
        let get = |suffix: &str| json(&cluster, &format!("task get {id}{suffix}"));
        run(&cluster, &format!("submit render --id {id} {}", options(&all)?))?;
        has_examples(&get("")?, &all, "submit")?;

        for name in ["Other", "Report"] {
            run(&cluster, &format!("task update {id} --name {name}"))?;
        }
        has_examples(&get("")?, &all, "update of another field")?;

        let exported = run(&cluster, &format!("export {id}"))?;
        ensure!(!exported.contains("traceparent"), "{exported}");

        // A finished task leaves memory once history has it.
        run(&cluster, &format!("task cancel {id}"))?;
        wait_for(&cluster, "history_lag", 0.into())?;
        has_examples(&get("")?, &all, "history")?;

        // A finished task keeps its unique key for `unique_for`, unless it is deleted.
        run(&cluster, &format!("task delete {id}"))?;
        let copy = exported.replacen(&format!("id: {id}"), &format!("id: {id}-copy"), 1);
        std::fs::write(cluster.folder().join("copy.yaml"), copy)?;
        run(&cluster, "apply -f copy.yaml")?;
        has_examples(&get("-copy")?, &definition, "export")?;
        // A task that waits with the same key would be debounced by the next one.
        run(&cluster, &format!("task cancel {id}-copy"))?;

        // Each example must be a change from the default, and the audit log must name it.
        let definition = except(&definition, |field| field.name.starts_with("unique"));
        let editable = except(&definition, |field| field.name == "after_task");
        run(&cluster, &format!("submit other --id {id}-edited {least}"))?;
        run(&cluster, &format!("task update {id}-edited --type render {}", options(&editable)?))?;
        has_examples(&get("-edited")?, &definition, "update")?;
        let audit = json(&cluster, &format!("audit {id}-edited --action update"))?;
        let detail = audit["entries"][0]["detail"].as_str().context("no audit entry")?;
        for Field { name, .. } in editable {
            let is_named = detail.split([':', ';']).any(|it| it.starts_with(&format!(" {name} ")));
            ensure!(is_named, "the audit log lacks {name}: {detail}");
        }
    }
    Ok(())
}

#[test]
fn steps_have_and_inherit_the_fields_that_the_table_says() -> Result<()> {
    let cluster = start()?;
    let of_steps: Vec<_> = FIELDS.iter().filter(|field| field.step != InStep::None).collect();
    let inherited = except(&of_steps, |field| field.step != InStep::Inherits);
    let of_first = except(&of_steps, |field| field.name == "on_upstream_failure");
    let with = |fields: &[&Field], rest: Value| -> Value {
        let mut object: Map<_, _> = fields.iter().map(|it| (it.name.into(), example(it))).collect();
        object.extend(rest.as_object().cloned().unwrap_or_default());
        object.into()
    };
    let first = with(&of_first, json!({"name": "first"}));
    let second = with(&of_steps, json!({"name": "second", "after": ["first"]}));
    let own = json!({"id": "own", "steps": [first, second]});
    let parent = with(&inherited, json!({"id": "parent", "steps": [{"name": "a", "type": "a"}]}));
    for (id, workflow, expected) in [("own", own, &of_first), ("parent", parent, &inherited)] {
        std::fs::write(cluster.folder().join("flow.json"), workflow.to_string())?;
        run(&cluster, "submit -f flow.json")?;
        let step = cluster.until("the first step's task", PATIENCE, |cluster| {
            let graph = json(cluster, &format!("task steps {id}"))?;
            Ok(graph["steps"][0]["task_id"].as_str().filter(|it| !it.is_empty()).map(str::to_owned))
        })?;
        has_examples(&json(&cluster, &format!("task get {step}"))?, expected, id)?;
    }
    has_examples(&json(&cluster, "task get own")?["steps"][1], &of_steps, "a step")
}
