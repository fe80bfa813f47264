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
    for (last, end) in [("2090-01-01", "2090-01-01"), ("2090-02-01", "2090-12-31")] {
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
        let notes = dev.apply("calendar: bank\ndates: [2089-03-31]", options)?;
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
fn apply_says_that_a_time_zone_does_not_apply_to_dates() -> Result<()> {
    let dev = Dev::start("2089-03-01T00:00:00Z")?;
    let zoned = "calendar: c\ntimezone: Asia/Tokyo\ndates: [12-25]\n";
    let window = "windows: [{from: 2089-11-24T18:00, until: 2089-11-29T06:00}]";
    for (text, has_note) in [(zoned.to_owned(), true), (format!("{zoned}{window}"), false)] {
        let notes = dev.apply(&text, &[])?;
        ensure!(notes.contains("applies only to windows") == has_note, "{notes}");
    }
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
