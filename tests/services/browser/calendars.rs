//! Calendars: their pages and form, and the fire times that they close or move.

use super::*;

/// Replaces the text of a form's field by typing.
fn fill(ui: &UiFixture, selector: &str, text: &str) -> Result<()> {
    let field = format!("document.querySelector({})", json!(selector));
    ui.browser.until(selector, &format!("return !!{field}"))?;
    ui.browser.run(&format!("{field}.focus(); {field}.select()"))?;
    ui.browser.press(text)
}

fn save(ui: &UiFixture, button: &str, path: &str) -> Result<()> {
    ui.browser.click("button", button)?;
    ui.browser.until(path, &format!("return document.body.dataset.ready === {}", json!(path)))
}

fn put(ui: &UiFixture, name: &str, calendar: &Value) -> Result<()> {
    let response = http::put(&ui.cluster, 1, &format!("/v1/calendars/{name}"), calendar)?;
    ensure!(response.status == 200, "{}", response.body);
    Ok(())
}

pub(super) fn pages_and_fire_times(ui: &UiFixture) -> Result<()> {
    ui.cluster.until("the newest feature level", Duration::from_secs(30), |cluster| {
        Ok((cluster.http(1, "/v1/cluster")?["level"] == dtask_tests::LEVEL).then_some(()))
    })?;
    create_and_edit(ui)?;
    use_in_schedules(ui)?;

    ui.go("/audit?act=set_calendar")?;
    ui.browser.click("td a", "bank")?;
    ui.browser.click("button", "Delete")?;
    ui.browser.click("dialog button", "Delete calendar")?;
    ui.shows("CALENDAR_IN_USE")?;
    put(ui, "unused", &json!({}))?;
    ui.go("/calendars/unused")?;
    ui.browser.click("button", "Delete")?;
    ui.browser.click("dialog button", "Delete calendar")?;
    ui.shows("New calendar")?;
    ensure!(http::get(&ui.cluster, 1, "/v1/calendars/unused")?.status == 404);
    // The browser logs each refused request.
    let mut errors = ui.browser.console_errors()?;
    errors.retain(|it| {
        !((it.contains("/v1/c") || it.contains("/deploy")) && it.contains("status of 4"))
    });
    ensure!(errors.is_empty(), "{errors:#?}");
    Ok(())
}

fn create_and_edit(ui: &UiFixture) -> Result<()> {
    ui.go("/calendars")?;
    ui.browser.click("a", "New calendar")?;
    fill(ui, "[name=name]", "bank")?;
    fill(ui, "[name=dates]", "2089-02-30")?;
    ui.browser.click("button", "Save")?;
    ui.browser.until("an error", "return !!document.querySelector('.refusal')")?;
    fill(ui, "[name=dates]", "2089-04-01..2089-04-04 # <b>Easter</b>")?;
    save(ui, "Save", "/calendars/bank")?;
    // The browser is west of UTC, where that midnight is still on Thursday.
    ui.shows("2089-04-01\tFri\t<b>Easter</b>")?;
    ui.shows("after 2089-12-31")?;
    ui.shows("sat, sun")?;

    // Neither a new calendar with the same name nor an outdated form replaces a calendar.
    ui.go("/new-calendar")?;
    fill(ui, "[name=name]", "bank")?;
    ui.browser.click("button", "Save")?;
    ui.shows("REVISION_MISMATCH")?;
    ui.go("/calendars/bank/edit")?;
    let mut calendar = ui.cluster.http(1, "/v1/calendars/bank")?;
    calendar["windows"] =
        json!([{"from": "2089-11-24T18:00:00Z", "until": "2089-11-29T06:00:00Z"}]);
    put(ui, "bank", &calendar)?;
    ui.browser.click("button", "Save")?;
    ui.shows("REVISION_MISMATCH")?;

    let calendar = ui.cluster.http(1, "/v1/calendars/bank")?;
    ui.go("/calendars/bank/edit")?;
    fill(ui, "[name=owner]", "billing")?;
    save(ui, "Save", "/calendars/bank")?;
    let saved = ui.cluster.http(1, "/v1/calendars/bank")?;
    let is_kept = ["weekdays", "dates", "windows"].iter().all(|it| saved[it] == calendar[it]);
    ensure!(is_kept && saved["owner"] == "billing", "{saved}");
    Ok(())
}

fn use_in_schedules(ui: &UiFixture) -> Result<()> {
    for (id, on_closed) in [("deploy", "skip"), ("payroll", "next")] {
        let task = json!({
            "id": id, "type": "report", "cron_expr": "0 9 * * *", "timezone": "UTC",
            "starts_at": "2089-04-01T00:00:00Z", "calendars": ["bank"], "on_closed": on_closed,
        });
        sample_data::post(&ui.cluster, "/v1/tasks", &task)?;
    }
    ui.go("/tasks/deploy")?;
    ui.shows("Tue 5 April 2089 09:00 UTC. Calendars close")?;
    ui.shows("Closed by calendar bank: <b>Easter</b>")?;
    ui.go("/fires#tz=UTC")?;
    ui.shows("Tue 5 Apr 2089 09:00 UTC")?;
    ui.shows("Fri 1 April 2089 09:00 UTC: Closed by calendar bank")?;
    ui.shows("Moved from")?;

    // Every weekend has closed fire times, so the preview shows one whatever today's date is.
    ui.go("/new")?;
    fill(ui, "[placeholder='generated if empty']", "month-end")?;
    fill(ui, "textarea", "true")?;
    ui.browser.click("label", "On a cron schedule")?;
    fill(ui, "[placeholder='30 2 * * 1-5']", "0 9 * * 5,6")?;
    fill(ui, "[list=calendars]", "bank")?;
    ui.shows("Closed by calendar bank")?;
    fill(ui, "[placeholder='30 2 * * 1-5']", "0 9 * * *")?;
    fill(ui, "[placeholder^='any;']", "-1")?;
    save(ui, "Submit", "/tasks/month-end")?;
    ui.shows("last business day")?;
    ensure!(ui.task("month-end")?["business_day"] == -1);

    // An interval cannot have calendars, and the form does not remove them by itself.
    ui.go("/tasks/deploy/edit")?;
    ui.browser.click("label", "At an interval")?;
    fill(ui, "[placeholder='1h30m']", "30m")?;
    ui.browser.click("button", "Save")?;
    ui.shows("remove the calendars")?;
    ensure!(ui.task("deploy")?["calendars"] == json!(["bank"]));

    put(ui, "outdated", &json!({"dates": [{"date": "2020-12-25"}]}))?;
    let task = json!({"id": "old", "type": "a", "cron_expr": "@yearly", "calendars": ["outdated"]});
    sample_data::post(&ui.cluster, "/v1/tasks", &task)?;
    ui.go("/")?;
    ui.shows("1 schedule needs a calendar update")?;
    ui.browser.click(".troubles a[href='/calendars']", "View")?;
    ui.shows("after 2020-12-31")
}
