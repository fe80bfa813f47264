//! An edit of a calendar or a schedule says what it does to the runs.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::calendars::fixture::Dev;

#[test]
fn update_to_an_interval_keeps_the_calendars_or_is_refused() -> Result<()> {
    let (dev, patch) = (Dev::start("2089-03-01T00:00:00Z")?, "PATCH /v1/tasks/deploy");
    dev.put_calendar("bank", &json!({}))?;
    dev.submit("deploy", "0 * * * *", &json!({"on_closed": "next"}))?;
    dev.refused(patch, &json!({"every": "30m"}), "FIELD_INVALID", "calendars")?;
    dev.ok(patch, &json!({"every": "30m", "calendars": []})).map(drop)
}

#[test]
fn apply_and_submit_name_the_closed_weekdays() -> Result<()> {
    let dev = Dev::start("2089-03-01T00:00:00Z")?;
    let freeze =
        "calendar: c\nwindows: [{from: 2089-11-24T18:00:00Z, until: 2089-11-29T06:00:00Z}]";
    let submit = ["submit", "x", "--cron", "0 2 * * *", "--calendar", "c"];
    for notes in [dev.apply(freeze, &[])?, dev.cli(&submit)?] {
        ensure!(notes.contains("closes the weekdays sat, sun, which is the default"), "{notes}");
    }
    for notes in [dev.apply(&format!("{freeze}\nweekdays: [mon-sun]"), &[])?, dev.cli(&submit)?] {
        ensure!(!notes.contains("closes the weekdays"), "{notes}");
    }
    Ok(())
}

#[test]
fn list_that_ends_in_january_runs_out_with_its_last_date() -> Result<()> {
    let dev = Dev::start("2089-03-01T00:00:00Z")?;
    for (last, end) in [("2090-01-01", "2090-01-01"), ("2090-12-25", "2090-12-31")] {
        let dates = json!({"dates": [{"date": "2089-12-25"}, {"date": last}]});
        assert_eq!(dev.put_calendar("bank", &dates)?["runs_out_after"], end);
    }
    Ok(())
}

#[test]
fn apply_and_its_dry_run_name_each_next_run_that_moves() -> Result<()> {
    let mut dev = Dev::start("2089-03-20T00:00:00Z")?;
    dev.apply("calendar: bank", &[])?;
    dev.submit("month-end", "0 9 * * *", &json!({"business_day": -1}))?;
    dev.submit("daily", "0 9 * * *", &json!({}))?;
    dev.submit("other", "0 9 15 * *", &json!({"on_closed": "previous"}))?;
    dev.advance("2089-03-30T15:00:00Z")?;
    for options in [&["--dry-run"][..], &[]] {
        let notes = dev.apply("calendar: bank\ndates: [03-31]", options)?;
        for id in ["month-end", "daily"] {
            let line = notes.lines().find(|it| it.contains(&format!("the next run of {id} moves")));
            ensure!(line.is_some_and(|it| it.contains("to 2089-04-01")), "{notes}");
        }
        ensure!(!notes.contains("other"), "{notes}");
    }
    dev.advance("2089-04-02T00:00:00Z")?;
    assert_eq!(dev.runs("month-end")?, ["04-01T09:00 succeeded"]);
    Ok(())
}

#[test]
fn lifted_freeze_brings_a_daily_schedule_back() -> Result<()> {
    let (mut dev, open) =
        (Dev::start("2089-03-01T00:00:00Z")?, "calendar: bank\nweekdays: [mon-sun]");
    let freeze = "windows: [{from: 2089-03-02T00:00:00Z, until: 2089-04-01T00:00:00Z}]";
    dev.apply(&format!("{open}\n{freeze}"), &[])?;
    dev.submit("daily", "0 9 * * *", &json!({"on_closed": "previous"}))?;
    dev.advance("2089-03-02T12:00:00Z")?;
    let notes = dev.apply(open, &[])?;
    ensure!(notes.contains("the next run of daily moves from 2089-04-01"), "{notes}");
    dev.advance("2089-03-04T12:00:00Z")?;
    assert_eq!(
        dev.runs("daily")?,
        ["01", "03", "04"].map(|day| format!("03-{day}T09:00 succeeded"))
    );
    Ok(())
}

#[test]
fn dry_run_refuses_the_edits_that_the_leader_refuses() -> Result<()> {
    // Both are due on Saturday, March 5, and the edits come between the two days of their move.
    for (on_closed, now, refusal) in [
        ("next", "2089-03-06T12:00:00Z", "would drop a run"),
        ("previous", "2089-03-04T12:00:00Z", "would repeat a run"),
    ] {
        let mut dev = Dev::start("2089-03-01T00:00:00Z")?;
        dev.put_calendar("bank", &json!({}))?;
        dev.submit("pay", "0 9 5 * *", &json!({"on_closed": on_closed}))?;
        dev.advance(now)?;
        let detach = ["task", "update", "pay", "--reset", "calendars"];
        for options in [&["--dry-run"][..], &[]] {
            let error = dev.cli(&[&detach, options].concat()).err();
            ensure!(format!("{error:?}").contains(refusal), "{error:?}");
            let error = dev.apply("{id: pay, type: x, cron_expr: 0 9 5 * *}", options).err();
            ensure!(format!("{error:?}").contains(refusal), "{error:?}");
            dev.cli(&[&["task", "update", "pay", "--cron", "0 9 5,20 * *"], options].concat())?;
        }
        dev.advance("2089-03-08T00:00:00Z")?;
        dev.cli(&[&detach[..], &["--dry-run"]].concat())?;
        let runs = dev.get("/v1/tasks/pay/runs")?;
        assert_eq!(runs["runs"][0]["moved_from"], "2089-03-05T09:00:00Z", "{runs}");
    }
    Ok(())
}

#[test]
fn dry_run_follows_what_the_schedule_has_really_run() -> Result<()> {
    let mut dev = Dev::start("2089-03-01T00:00:00Z")?;
    dev.put_calendar("bank", &json!({}))?;
    dev.submit("paused", "0 9 * * *", &json!({"on_closed": "next"}))?;
    dev.submit("late", "0 9 9 * *", &json!({"on_closed": "previous"}))?;
    dev.advance("2089-03-06T12:00:00Z")?;
    dev.cli(&["task", "pause", "paused"])?;
    // Unlike the paused schedule, a new one has no run that moves from this weekend to Monday.
    dev.submit("new", "0 9 * * *", &json!({"on_closed": "next"}))?;
    for (id, is_accepted) in [("paused", false), ("new", true)] {
        for options in [&["--dry-run"][..], &[]] {
            let result =
                dev.cli(&[&["task", "update", id, "--cron", "0 9 * * wed"], options].concat());
            ensure!(result.is_ok() == is_accepted, "{id}: {result:?}");
        }
    }
    // The 9th closes too late for an earlier run, so there is none to repeat.
    dev.advance("2089-03-08T12:00:00Z")?;
    dev.put_calendar("bank", &json!({"dates": [{"date": "03-09"}]}))?;
    let detach = ["task", "update", "late", "--reset", "calendars"];
    dev.cli(&[&detach[..], &["--dry-run"]].concat())?;
    dev.cli(&detach).map(drop)
}

#[test]
fn dry_run_announces_the_fire_time_that_the_edit_gets() -> Result<()> {
    let mut dev = Dev::start("2089-03-03T00:00:00Z")?;
    dev.put_calendar("bank", &json!({}))?;
    dev.submit("late", "0 9 * * sat", &json!({"on_closed": "next"}))?;
    dev.submit("early", "0 9 * * sun", &json!({"on_closed": "previous"}))?;
    dev.advance("2089-03-05T12:00:00Z")?;
    for (id, on_closed, next) in
        [("late", "previous", "2089-03-07"), ("early", "next", "2089-03-14")]
    {
        for options in [&["--dry-run"][..], &[]] {
            let notes =
                dev.cli(&[&["task", "update", id, "--on-closed", on_closed], options].concat())?;
            ensure!(notes.contains(next), "{id} {options:?}: {notes}");
        }
    }
    Ok(())
}
