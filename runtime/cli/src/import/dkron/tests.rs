//! Tests of `dtask import dkron`, from the job list to the task file and the notes.

use serde_json::json;

use super::*;
use crate::import::report::Imported;

/// The fixed time of these tests, 2026-01-05T09:00:00Z.
fn now() -> Timestamp {
    Timestamp::from_seconds(1_767_603_600)
}

#[track_caller]
fn run(jobs: &[Value]) -> Imported {
    Imported::new(import(&json!(jobs).to_string(), "Europe/Paris", now()))
}

/// A job as the API returns it, with some fields replaced.
fn job(name: &str, schedule: &str, changes: Value) -> Value {
    let mut job = json!({
        "id": name, "name": name, "displayname": "", "timezone": "", "schedule": schedule,
        "owner": "", "success_count": 7, "disabled": false, "tags": null, "metadata": null,
        "retries": 0, "dependent_jobs": null, "parent_job": "", "processors": null,
        "concurrency": "allow", "executor": "shell", "expires_at": null, "ephemeral": false,
        "executor_config": {"command": "/opt/run 'a b' c\\ d", "shell": "false"},
    });
    for (key, value) in changes.as_object().expect("an object") {
        job[key] = value.clone();
    }
    job
}

#[test]
fn job_becomes_a_task_with_the_behavior_of_dkron() {
    let changes = json!({
        "retries": 2, "tags": {"role": "web:1"}, "owner": "ann", "metadata": {"team": "mail"},
    });
    let imported = run(&[job("nightly", "0 30 2 * * *", changes)]);
    let expected = json!({
        "id": "nightly", "tags": {"owner": "ann", "team": "mail"}, "cron_expr": "0 30 2 * * *",
        "timezone": "Europe/Paris", "dst_gap": "skip", "dst_fold": "both", "misfire": "skip",
        "overlap": "allow", "type": "exec", "max_retries": 2, "require": {"role": "web"},
        "payload": {"argv": ["/opt/run", "a b", "c d"], "env": {"ENV_JOB_NAME": "nightly"}},
    });
    assert_eq!(imported.tasks, [expected]);
    imported.assert_reports(&["--label role=web", "notify: {missed: URL}"]);
    assert!(imported.dropped().is_empty());
}

#[test]
fn each_kind_of_schedule_keeps_its_fire_times() {
    let tokyo = || json!({"timezone": "Asia/Tokyo"});
    let imported = run(&[
        job("a", "@every 1.5h", json!({})),
        job("b", "@at 2030-01-02T15:04:00Z", json!({})),
        job("c", "@minutely", json!({})),
        job("d", "0 0 9 */2 * 1", tokyo()),
        job("e", "@daily", tokyo()),
        job("f", "CRON_TZ=America/Lima 0 0 9 * * *", tokyo()),
        job("spread", "0 ~ ~ * * *", json!({})),
    ]);
    for (index, field, expected) in [
        (0, "every", "1h30m"),
        (1, "at", "2030-01-02T15:04:00Z"),
        (2, "cron_expr", "* * * * *"),
        (3, "cron_expr", "0 0 9 1-31/2 * 1"),
        (3, "timezone", "Asia/Tokyo"),
        (4, "timezone", "Europe/Paris"),
        (5, "timezone", "America/Lima"),
        // The code points of "spread" add up to 639.
        (6, "cron_expr", "0 39 15 * * *"),
    ] {
        assert_eq!(imported.tasks[index][field], expected, "{index}");
    }
    imported.assert_reports(&["e: `timezone` (Asia/Tokyo) is not carried over"]);
}

#[test]
fn job_that_dkron_does_not_run_does_not_run_after_the_import() {
    let hourly = |name, changes| job(name, "0 0 * * * *", changes);
    let imported = run(&[
        hourly(
            "sale",
            json!({"starts_at": "2031-06-01T00:00:00Z", "expires_at": "2031-07-01T00:00:00Z"}),
        ),
        hourly("off", json!({"Disabled": true})),
        hourly("once", json!({"ephemeral": true})),
        hourly("over", json!({"expires_at": "2020-06-01T00:00:00Z"})),
        hourly("nowhere", json!({"tags": {"role": "web:0"}})),
        job("manual", "@manually", json!({})),
        job("past", "@at 2020-01-02T15:04:00Z", json!({})),
        job("held", "@at 2030-01-02T15:04:00Z", json!({"disabled": true})),
    ]);
    assert_eq!(imported.ids(), ["sale", "off", "once"]);
    assert_eq!(imported.tasks[0]["starts_at"], "2031-06-01T00:00:00Z");
    assert_eq!(imported.tasks[0]["ends_at"], "2031-07-01T00:00:00Z");
    assert_eq!(imported.tasks[1]["paused"], true);
    assert_eq!(imported.tasks[2]["max_runs"], 1);
    imported.assert_reports(&["over: not carried over: it expired", "5 of 8 entries"]);
}

#[test]
fn every_field_that_is_not_carried_over_is_reported() {
    let config = json!({"command": "a 2> log", "mem_limit": "1GB", "su": "app", "env": "A=1,2"});
    let changes = json!({"executor_config": config, "processors": {"log": {}}, "new_field": 0});
    let imported = run(&[job("a", "@daily", changes), job("b", "@daily", json!({"retries": "x"}))]);
    assert_eq!(imported.tasks[0]["payload"]["argv"], json!(["a"]));
    imported.assert_reports(&[
        "`executor_config.mem_limit` is not",
        "`executor_config.su` (app) is not",
        "`executor_config.env` is not",
        "`processors` is not",
        "`new_field` is not",
        "from the first `>` on",
        "b: not carried over: `retries` must be a whole number",
    ]);
}

#[test]
fn field_that_can_change_the_outcome_must_be_named() {
    let config = json!({"command": "a", "mem_limit": "1GB", "allowed_exitcodes": "3"});
    let imported = run(&[
        job("a", "@daily", json!({"executor_config": config, "processors": {"log": {}}})),
        job(
            "b",
            "",
            json!({"parent_job": "a", "owner": "ann", "expires_at": "2031-07-01T00:00:00Z"}),
        ),
        job("c", "@daily", json!({"tags": {"role": "web"}, "dependent_jobs": ["x"]})),
        job("left-out", "@manually", json!({"new_field": 1})),
    ]);
    let expected = ["allowed_exitcodes", "dependent_jobs", "expires_at", "node-count"];
    assert_eq!(imported.dropped(), expected);
}

#[test]
fn http_executor_becomes_an_http_task() {
    let config = json!({
        "method": "POST", "url": "https://ann:s3%40cret@shop.example/a", "body": "a=1",
        "headers": "[\"X-Shop: 7\", \"Host: other\"]", "expectCode": "200, 302", "expectBody": "ok",
    });
    let imported =
        run(&[job("a", "@daily", json!({"executor": "http", "executor_config": config}))]);
    let task = &imported.tasks[0];
    assert_eq!((&task["type"], &task["timeout"]), (&json!("http"), &json!("30s")));
    let request = dtask_client::api::http::parse(task["payload"].to_string().as_bytes());
    let request = request.expect("a valid request");
    assert_eq!(task["payload"]["url"], "https://shop.example/a");
    assert_eq!(request.body, "a=1");
    assert_eq!(request.headers["authorization"], "Basic YW5uOnMzQGNyZXQ=");
    assert_eq!(request.headers["x-shop"], "7");
    assert_eq!(request.expect_status, [200, 302]);
    imported.assert_reports(&["expectBody", "the header Host", "the header Authorization seems"]);
    assert_eq!(imported.dropped(), ["expectBody", "headers.Host"]);
}

#[test]
fn dependent_jobs_become_steps() {
    let child = |name, parent: &str, retries: u32| {
        job(name, "", json!({"parent_job": parent, "retries": retries}))
    };
    let imported = run(&[
        child("report", "load", 0),
        child("load", "fetch", 5),
        job("fetch", "@daily", json!({"tags": {"role": "web:1"}, "dependent_jobs": ["load", "x"]})),
        job("off", "", json!({"parent_job": "fetch", "disabled": true})),
        child("after-off", "off", 0),
        child("orphan", "missing", 0),
        child("cycle", "cycle", 0),
    ]);
    let [task] = &imported.tasks[..] else { panic!("{}", imported.file) };
    let steps = task["steps"].as_array().expect("steps").iter();
    let steps = steps.map(|it| json!([it["name"], it["after"], it["max_retries"], it["require"]]));
    let expected = json!([
        ["fetch", null, null, {"role": "web"}],
        ["load", ["fetch"], 5, null],
        ["report", ["load"], null, null],
    ]);
    assert_eq!(steps.collect::<Value>(), expected);
    // That makes 0 retries the default.
    assert_eq!(task["delivery"], "at_most_once");
    imported.assert_reports(&[
        "`dependent_jobs` lists x",
        "after-off: not carried over: its parent job off",
        "missing is not in the input",
        "read 7 entries, wrote 1 task; 4 of 7",
    ]);
}

#[test]
fn long_and_non_ascii_names_are_kept() {
    let (long, longer) = ("a".repeat(100), "a".repeat(200));
    let names = [&*long, &*longer, "gr\u{f6}\u{df}e", "gr\u{fc}\u{df}e"];
    let imported = run(&names.map(|name| job(name, "@daily", json!({}))));
    assert_eq!((imported.ids().len(), imported.ids()[0]), (4, &*long));
    assert_eq!(imported.tasks[2]["name"], names[2]);
    imported.assert_reports(&[&longer, "is not carried over"]);
}

#[test]
fn input_that_is_not_a_job_list_is_an_error() {
    let deep = "[".repeat(100_000) + &"]".repeat(100_000);
    for (text, message) in [
        (r#"{"error":"unauthorized"}"#, "but the error \"unauthorized\""),
        ("null", "not a list of Dkron jobs"),
        ("[1, 2]", "not a list of Dkron jobs"),
        ("<html>", "no JSON"),
        ("", "empty"),
        (&deep, "levels deep"),
    ] {
        let failure = import(text, "UTC", now()).expect_err(message);
        assert!(failure.message.contains(message), "{failure}");
    }
    assert_eq!(run(&[]).stderr, "read 0 entries, wrote 0 tasks");
}
