//! Schedules that name calendars: their runs, previews and alerts. 2089-04-01 is a Friday.

use std::time::Duration;

use anyhow::{Context as _, Result};
use dtask_tests::cluster::Cluster;
use dtask_tests::shim::Shim;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::calendars::fixture::{Dev, Http, column};

const THURSDAY: &str = "2089-03-31T00:00:00Z";
const DAILY: &str = "0 9 * * *";
const NONE: &Value = &Value::Null;

fn good_friday() -> Value {
    json!({"dates": [{"date": "2089-04-01", "name": "Good Friday"}], "covers_until": "2089-12-31"})
}

#[test]
fn closed_fire_times_are_skipped_as_previewed_and_are_not_problems() -> Result<()> {
    let mut dev = Dev::start(THURSDAY)?;
    dev.put_calendar("bank", &good_friday())?;
    assert_eq!(dev.submit("deploy", DAILY, NONE)?["next_open_at"], Value::Null);
    dev.advance("2089-03-31T12:00:00Z")?;
    let task = dev.get("/v1/tasks/deploy")?;
    assert_eq!(task["next_run_at"], "2089-04-01T09:00:00Z");
    assert_eq!(task["next_open_at"], "2089-04-04T09:00:00Z");
    let page = dev.get("/v1/fires?page_size=2")?;
    let closures = json!(["calendar bank: Good Friday", "calendar bank: Saturday"]);
    assert_eq!(column(&page["fires"], "closed_by"), closures);
    let token = page["next_page_token"].as_str().context("there is more")?;
    let page = dev.get(&format!("/v1/fires?page_size=2&page_token={token}"))?;
    assert_eq!(column(&page["fires"], "at"), json!([null, "2089-04-04T09:00:00Z"]));
    let counts = dev.get("/v1/fires?step=1d&from=2089-04-01T00:00:00Z&to=2089-04-06T00:00:00Z")?;
    assert_eq!(counts["counts"], json!([0, 0, 0, 1, 1]));

    dev.advance("2089-04-04T12:00:00Z")?;
    let expected = [
        "03-31T09:00 succeeded",
        "04-01T09:00 skipped closed by calendar bank: Good Friday",
        "04-02T09:00 skipped closed by calendar bank: Saturday",
        "04-03T09:00 skipped closed by calendar bank: Sunday",
        "04-04T09:00 succeeded",
    ];
    assert_eq!(dev.runs("deploy")?, expected);
    assert_eq!(dev.get("/v1/runs")?["runs"], json!([]));
    let stats = dev.get(&format!("/v1/stats?from={THURSDAY}&to=2089-04-05T00:00:00Z"))?.to_string();
    assert!(stats.contains("succeeded") && !stats.contains("skipped"), "{stats}");
    let metrics = dev.get("/metrics")?;
    for line in ["{result=\"closed\"} 3", "{result=\"skipped\"} 0"] {
        assert!(metrics.as_str().is_some_and(|it| it.contains(line)), "{line}: {metrics}");
    }
    let range = json!({"from": THURSDAY, "to": "2089-04-04T10:00:00Z"});
    assert_eq!(dev.ok("POST /v1/tasks/deploy/backfill", &range)?["backfill"]["fires"], 2);
    dev.advance("1s")?;
    assert_eq!(dev.runs("deploy")?[5..], [expected[0], expected[4]]);
    Ok(())
}

#[test]
fn moved_runs_and_business_days_match_their_previews() -> Result<()> {
    let mut dev = Dev::start("2089-03-30T12:00:00Z")?;
    dev.put_calendar("bank", &good_friday())?;
    let cases = [
        ("next", "0 9 1-3 * *", "on_closed", json!("next"), "04-04", "to the next open day"),
        ("previous", "0 9 2 * *", "on_closed", json!("previous"), "03-31", "the previous open day"),
        ("second", DAILY, "business_day", json!(2), "04-05", "business day 2 of the month"),
        ("last", DAILY, "business_day", json!(-1), "03-31", "the last business day"),
    ];
    for (id, cron, field, value, day, text) in &cases {
        dev.submit(id, cron, &json!({*field: value, "timezone": "Asia/Dubai"}))?;
        let (cron, value) = (cron.replace(' ', "+"), value.to_string().replace('"', ""));
        let query = "timezone=Asia/Dubai&calendars=bank&from=2089-03-30T12:00:00Z";
        let mut preview = dev.get(&format!("/v1/cron?expr={cron}&{field}={value}&{query}"))?;
        assert!(preview["explanation"].to_string().contains(text), "{preview}");
        assert_eq!(preview["fires"][0]["local"], format!("2089-{day}T09:00:00"));
        let fires = preview["fires"].as_array_mut().context("a list")?;
        fires.iter_mut().for_each(|fire| fire["task_id"] = json!(id));
        assert_eq!(dev.get(&format!("/v1/fires?task_id={id}&page_size=5"))?["fires"], json!(fires));
    }
    let moved = &dev.get("/v1/fires?task_id=previous")?["fires"][0]["moved"];
    assert_eq!(moved, "moved from 2089-04-02T09:00:00 (calendar bank: Saturday)");
    for (query, text) in [("calendars=other", "does not exist"), ("business_day=1", "calendars")] {
        dev.refused(&format!("GET /v1/cron?expr=@daily&{query}"), NONE, "FIELD_INVALID", text)?;
    }

    dev.advance("2089-04-10T00:00:00Z")?;
    for (id, .., day, _) in cases {
        assert_eq!(dev.runs(id)?, [format!("{day}T05:00 succeeded")], "{id}");
    }
    let detail = "fire time 2089-04-04T05:00:00Z, moved from 2089-04-01T05:00:00Z (calendar bank: \
                  Good Friday) and 2 more up to 2089-04-03T05:00:00Z";
    let audit = dev.get("/v1/audit?act=move_fire&target=next")?;
    assert_eq!(column(&audit["entries"], "detail"), json!([detail]));
    Ok(())
}

#[test]
fn edit_neither_repeats_a_moved_run_nor_starts_a_closed_one() -> Result<()> {
    let mut dev = Dev::start(THURSDAY)?;
    dev.put_calendar("bank", &json!({}))?;
    dev.submit("payroll", "0 9 2 * *", &json!({"on_closed": "previous"}))?;
    dev.submit("once", "0 9 4 4 *", &json!({"ends_at": "2089-05-01T00:00:00Z"}))?;
    dev.advance("2089-04-01T12:00:00Z")?;
    // This reopens Saturday, and closes the only fire time that `once` has.
    dev.put_calendar("bank", &json!({"weekdays": ["tue-sat"]}))?;
    let next = &dev.get("/v1/fires?task_id=payroll")?["fires"][0]["at"];
    assert_eq!(next, "2089-04-30T09:00:00Z", "May 2 is a Monday");
    dev.advance("2089-05-03T00:00:00Z")?;
    assert_eq!(dev.runs("payroll")?, ["04-01T09:00 succeeded", "04-30T09:00 succeeded"]);
    assert_eq!(dev.runs("once")?, ["04-04T09:00 skipped closed by calendar bank: Monday"]);
    Ok(())
}

#[test]
fn run_that_is_overdue_after_an_outage_follows_an_edit() -> Result<()> {
    let mut cluster = Cluster::new(1)?;
    let shim = Shim::build(cluster.folder())?;
    let clock = shim.faults(cluster.folder().join("faults"), cluster.data(1))?;
    cluster.options(1).environment = clock.environment();
    let node = Http::new(cluster.http_port(1), None);
    let start_at = |cluster: &mut Cluster, time: &str| {
        clock.shift_clock(time.parse::<Timestamp>()?.as_second() - Timestamp::now().as_second())?;
        cluster.start(1)?;
        cluster.until("a leader at the newest level", Duration::from_secs(60), |cluster| {
            let view = cluster.http(1, "/v1/cluster").unwrap_or_default();
            Ok((view["level"] == dtask_tests::LEVEL && view["leader"] == 1).then_some(()))
        })
    };
    start_at(&mut cluster, THURSDAY)?;
    node.put_calendar("bank", &json!({}))?;
    node.submit("payroll", "0 9 1 * *", &json!({"on_closed": "next", "catch_up": "7d"}))?;
    // The pause keeps the node from handling the overdue fire time before the edit.
    node.ok("POST /v1/tasks/payroll/pause", &json!({}))?;
    cluster.kill(1)?;
    start_at(&mut cluster, "2089-04-04T12:00:00Z")?;
    node.put_calendar("bank", &good_friday())?;
    node.ok("POST /v1/tasks/payroll/resume", &json!({"missed": "run"}))?;
    let runs = cluster.until("the run exists", Duration::from_secs(60), |_| {
        Ok(Some(node.runs("payroll")?).filter(|runs| !runs.is_empty()))
    })?;
    assert_eq!(runs, ["04-04T09:00 ready"]);
    assert_eq!(node.get("/v1/tasks/payroll")?["next_run_at"], "2089-05-02T09:00:00Z");
    Ok(())
}

#[test]
fn closures_neither_raise_the_alert_nor_hide_a_failure() -> Result<()> {
    let mut dev = Dev::start(THURSDAY)?;
    let freeze = json!([{"from": "2089-04-01T00:00:00Z", "until": "2089-05-01T00:00:00Z"}]);
    dev.put_calendar("bank", &json!({}))?;
    dev.put_calendar("lifted", &json!({"windows": freeze}))?;
    dev.put_calendar("late", &json!({}))?;
    let failing =
        |name| json!({"payload": {"argv": ["false"]}, "max_retries": 0, "calendars": [name]});
    dev.submit("healthy", DAILY, NONE)?;
    dev.submit("unskipped", "0 9 * * 0,1,5", NONE)?;
    dev.submit("frozen", DAILY, &json!({"calendars": ["lifted"]}))?;
    dev.submit("failing", DAILY, &failing("bank"))?;
    dev.submit("covered", "0 9 * * 5,6", &failing("late"))?;
    dev.advance("2089-04-02T12:00:00Z")?;
    dev.put_calendar("lifted", &json!({}))?;
    dev.put_calendar("late", &good_friday())?;
    let metrics = dev.get("/metrics")?;
    for (id, due) in [
        ("healthy", "04-04"),
        ("unskipped", "04-04"),
        ("frozen", "04-04"),
        ("failing", "03-31"),
        ("covered", "04-01"),
    ] {
        let due = format!("2089-{due}T09:00:00Z").parse::<Timestamp>()?.as_second();
        let line = format!("success_due_timestamp_seconds{{task=\"{id}\"}} {due}");
        assert!(metrics.as_str().is_some_and(|it| it.contains(&line)), "{line}: {metrics}");
    }
    Ok(())
}

#[test]
fn dates_that_run_out_are_a_trouble_until_they_are_extended() -> Result<()> {
    let mut dev = Dev::start("2089-10-31T00:00:00Z")?;
    dev.put_calendar("bank", &good_friday())?;
    dev.submit("payroll", "0 9 25 * *", NONE)?;
    let troubles = |dev: &Dev| dev.get("/v1/troubles").map(|it| it["troubles"].clone());
    assert_eq!(troubles(&dev)?, json!([]));
    dev.advance("2089-11-03T00:00:00Z")?;
    let found = troubles(&dev)?;
    assert_eq!(column(&found, "kind"), json!(["calendar"]));
    assert_eq!(found[0]["task_ids"], json!(["payroll"]));
    assert!(found[0]["message"].to_string().contains("bank end on 2089-12-31"), "{found}");
    dev.put_calendar("bank", &json!({"dates": [{"date": "2090-01-02"}]}))?;
    assert_eq!(troubles(&dev)?, json!([]));
    Ok(())
}

#[test]
fn list_shows_the_next_open_fire_time() -> Result<()> {
    let dev = Dev::start("2089-04-01T00:00:00Z")?;
    dev.put_calendar("bank", &good_friday())?;
    dev.submit("deploy", DAILY, NONE)?;
    for query in ["", "?recurring=true", "?recurring=true&order_by=next_run_at"] {
        let page = dev.get(&format!("/v1/tasks{query}"))?;
        assert_eq!(column(&page["tasks"], "next_open_at"), json!(["2089-04-04T09:00:00Z"]));
    }
    let list = dev.cli(&["task", "list"])?;
    assert!(list.contains("2089-04-04 09:00"), "{list}");
    Ok(())
}

#[test]
fn moved_run_keeps_its_original_time_in_retries_and_backfills() -> Result<()> {
    let (mut dev, folder) = (Dev::start("2089-04-20T00:00:00Z")?, tempfile::tempdir()?);
    let file = folder.path().join("times");
    let script = r#"echo "$DTASK_TASK_SCHEDULED_FOR $DTASK_TASK_MOVED_FROM" >> "$0""#;
    let payload = json!({"argv": ["sh", "-c", script, file]});
    dev.put_calendar("bank", &json!({}))?;
    // May 1 is a Sunday, and June 1 is a Wednesday.
    dev.submit("rent", "0 9 1 * *", &json!({"on_closed": "previous", "payload": payload}))?;
    dev.advance("2089-05-03T00:00:00Z")?;
    // The first retry finds the run in memory, and the second reads it from history.
    dev.cli(&["task", "retry", "rent"])?;
    dev.advance("2089-06-02T00:00:00Z")?;
    let mut dev = dev.restart("2089-06-03T00:00:00Z")?;
    dev.cli(&["task", "retry", "rent", "--run", "1"])?;
    dev.advance("1m")?;
    let april = json!({"from": "2089-04-21T00:00:00Z", "to": "2089-05-10T00:00:00Z"});
    dev.ok("POST /v1/tasks/rent/backfill", &april)?;
    dev.advance("1m")?;
    let (may, june) = ("2089-04-29T09:00:00Z 2089-05-01T09:00:00Z", "2089-06-01T09:00:00Z ");
    assert_eq!(Vec::from_iter(std::fs::read_to_string(file)?.lines()), [may, may, june, may, may]);
    Ok(())
}
