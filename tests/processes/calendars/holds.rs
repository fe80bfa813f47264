//! A calendar whose dates have run out holds its schedules. Input whose meaning would be a guess is
//! refused.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::fixture::{Dev, column, schedule};

#[test]
fn schedule_is_held_and_reported_until_its_calendar_is_extended() -> Result<()> {
    // December 30 is a Thursday.
    let mut dev = Dev::start("2088-12-30T12:00:00Z")?;
    dev.put_calendar("bank", &json!({"dates": [{"date": "2088-12-27"}]}))?;
    let notify = json!({"late": "secret:PAGER"});
    dev.submit("pay", "0 9 * * mon-fri", &json!({"notify": notify, "timezone": "Asia/Tokyo"}))?;
    assert_eq!(column(&dev.get("/v1/fires")?["fires"], "at"), json!(["2088-12-31T00:00:00Z"]));
    let preview = ["cron", "next", "0 9 * * *", "--calendar", "bank", "--after", "2088-12-31"];
    let preview = dev.cli(&preview)?;
    ensure!(preview.contains("are held") && !preview.contains("2089-"), "{preview}");

    dev.advance("2089-01-03T12:00:00Z")?;
    let mut dev = dev.restart("2089-01-04T03:00:00Z")?;
    assert_eq!(dev.runs("pay")?, ["12-31T00:00 succeeded"]);
    assert_eq!(dev.get("/v1/fires")?["fires"], json!([]));
    let reason = "the dates of calendar bank end on 2088-12-31";
    for (command, text) in [
        ("task get pay", reason),
        ("task list --recurring", reason),
        ("why pay", reason),
        ("why pay --at 2089-01-04T00:00:00Z", reason),
    ] {
        let shown = dev.cli(&command.split(' ').collect::<Vec<_>>())?;
        ensure!(shown.contains(text), "{command}: {shown}");
    }
    let troubles = dev.get("/v1/troubles")?.to_string();
    ensure!(troubles.contains("ended on 2088-12-31; later fire times are held"), "{troubles}");
    let sent = dev.get("/v1/tasks?queue=notify")?;
    let sent = column(&sent["tasks"], "id");
    let [Value::String(id)] = sent.as_array().map_or(&[][..], Vec::as_slice) else {
        anyhow::bail!("one notification is expected: {sent}")
    };
    let body = &dev.get(&format!("/v1/tasks/{id}"))?["payload"]["body"];
    assert_eq!((&body["event"], &body["run"]), (&json!("late"), &Value::Null));
    ensure!(body["text"].to_string().contains(reason), "{body}");

    dev.put_calendar("bank", &json!({"dates": [{"date": "2089-01-03"}, {"date": "2089-12-26"}]}))?;
    dev.advance("2089-01-04T04:00:00Z")?;
    let released =
        ["01-03T00:00 skipped closed by calendar bank: 2089-01-03", "01-04T00:00 succeeded"];
    assert_eq!(dev.runs("pay")?[1..], released);
    Ok(())
}

#[test]
fn weekday_numbers_with_a_question_mark_are_refused() -> Result<()> {
    let dev = Dev::start("2089-01-01T00:00:00Z")?;
    dev.put_calendar("bank", &json!({}))?;
    let (quartz, named) = ("0 0 9 ? * 2-6", "0 0 9 ? * MON-FRI");
    dev.refused("POST /v1/tasks", &schedule("a", quartz, &Value::Null), "FIELD_INVALID", named)?;
    dev.submit("a", named, &Value::Null)?;
    dev.refused("PATCH /v1/tasks/a", &json!({"cron_expr": quartz}), "FIELD_INVALID", named)?;
    let refused = dev.cli(&["task", "update", "a", "--cron", quartz, "--dry-run"]);
    ensure!(format!("{refused:?}").contains(named), "{refused:?}");
    Ok(())
}

#[test]
fn edit_of_the_fire_times_is_refused_during_a_backfill() -> Result<()> {
    let dev = Dev::start("2089-01-10T00:00:00Z")?;
    dev.put_calendar("bank", &json!({}))?;
    dev.submit("a", "0 9 * * *", &json!({"type": "unserved"}))?;
    dev.cli(&[
        "task",
        "backfill",
        "a",
        "--from",
        "2089-01-01T00:00:00Z",
        "--to",
        "2089-01-09T00:00:00Z",
    ])?;
    let edit = json!({"cron_expr": "0 10 * * *"});
    dev.refused("PATCH /v1/tasks/a", &edit, "BACKFILL_UNDER_WAY", "--stop")?;
    let refused = dev.cli(&["task", "update", "a", "--cron", "0 10 * * *", "--dry-run"]);
    ensure!(format!("{refused:?}").contains("--stop"), "{refused:?}");
    ensure!(dev.ok("PATCH /v1/tasks/a", &json!({"priority": 9}))?["backfill"].is_object());
    dev.cli(&["task", "backfill", "a", "--stop"])?;
    dev.ok("PATCH /v1/tasks/a", &edit).map(drop)
}
