//! The web UI for queue work: names and filters in lists, the table of runs, the timeline of a
//! workflow, and the dates that a task's page states.

use super::*;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Waits until a script's expression has the expected value.
fn expect(ui: &UiFixture, expression: &str, expected: &Value) -> Result<()> {
    let script = format!("return JSON.stringify({expression}) === JSON.stringify({expected})");
    ui.browser.until(&format!("{expected} from {expression}"), &script)
}

/// An expression for the texts of the elements that a selector finds.
fn texts(selector: &str) -> String {
    format!("[...document.querySelectorAll({})].map((it) => it.innerText.trim())", json!(selector))
}

fn filter(ui: &UiFixture, field: &str, value: &str) -> Result<()> {
    ui.browser.run(&format!("document.querySelector('#filter-{field}').select()"))?;
    ui.browser.press(&format!("{value}\u{e007}"))?;
    let parameter = format!("new URLSearchParams(location.search).get('{field}')");
    expect(ui, &parameter, &json!(value))?;
    ui.browser.ready()
}

/// A task with a generated ID is listed by its name, type and queue, and the filters find it.
pub(super) fn lists(ui: &UiFixture) -> Result<()> {
    let receipt = json!({
        "name": "send-receipt", "type": "mail.send", "queue": "receipts", "max_retries": 0,
        "tags": {"tenant": "acme"}, "traceparent": format!("00-{TRACE}-00f067aa0ba902b7-01"),
    });
    sample_data::post(&ui.cluster, "/v1/tasks", &receipt)?;
    ui.cluster.until("the error is stored", Duration::from_secs(30), |cluster| {
        let errors = http::get(cluster, 1, "/v1/errors?type=mail.send")?.body;
        Ok((errors["looked_at"] == 1).then_some(()))
    })?;
    let names = texts("main tbody a.name[href^='/tasks/']");
    let only_receipt = json!(["send-receipt"]);
    for (page, field, value) in [
        ("/errors", "worker", "mailer"),
        ("/executions?status=failed", "type", "mail.send"),
        ("/tasks?status=failed", "queue", "receipts"),
    ] {
        ui.go(page)?;
        filter(ui, field, value)?;
        expect(ui, &names, &only_receipt)?;
        let row = ui.browser.text("return document.querySelector('main tbody').innerText")?;
        ensure!(row.contains("mail.send") && row.contains("receipts"), "{page} shows {row}");
    }
    ui.shows("no retries left")?;
    ui.browser.click(".tabs a", "All")?;
    expect(ui, "document.body.dataset.ready", &json!("/tasks?queue=receipts"))?;
    ui.browser.click("tbody a.name", "send-receipt")?;
    ui.shows(TRACE)?;
    ui.browser.click("a.tag", "tenant=acme")?;
    expect(ui, &names, &only_receipt)?;
    ui.go("/workers")?;
    filter(ui, "type", "mail.send")?;
    expect(ui, &texts(".workers .subject a"), &json!(["mailer"]))?;
    sample_data::post(&ui.cluster, "/v1/queues/receipts/limit", &json!({"concurrency": 7}))?;
    ui.go("/audit?target=receipts")?;
    ui.shows("without authentication")?;
    let entry = json!(["no token", "concurrency none -> 7"]);
    expect(ui, &texts(".audit a.quiet[href*=actor], .audit .reason"), &entry)?;
    ui.check_no_errors("filters")
}

/// `nightly-report` has 20 runs, of which the last 3 failed, and was never edited.
pub(super) fn runs(ui: &UiFixture) -> Result<()> {
    let numbers = texts(".runs a.name");
    let page = |last: u32| (0..10).map(|i| format!("run {}", last - i)).collect::<Value>();
    ui.go("/tasks/nightly-report")?;
    expect(ui, &numbers, &page(20))?;
    expect(ui, &texts(".definition summary span"), &json!(["revision 1, never changed"]))?;
    let first_failure = http::get(&ui.cluster, 1, "/v1/tasks/nightly-report/runs/18")?.body;
    expect(ui, "document.querySelector('.stands time').dateTime", &first_failure["finished_at"])?;
    ui.browser.click("button", "Older")?;
    expect(ui, &numbers, &page(10))?;
    ui.browser.click("button", "Newer")?;
    expect(ui, &numbers, &page(20))?;
    ui.check_no_errors("the table of runs")
}

/// The failed step's log needs no click, and a step's bar starts after those that it depends on.
pub(super) fn timeline(ui: &UiFixture) -> Result<()> {
    ui.go("/tasks/sales")?;
    expect(ui, &texts(".log .lines"), &json!(["the warehouse is full"]))?;
    let bar = |step: &str| {
        let selector = format!(".track svg[aria-label^='{step}:'] rect:last-of-type");
        format!("document.querySelector({}).getBoundingClientRect()", json!(selector))
    };
    // A very short step is drawn a few pixels wide.
    let ordered = format!("{}.left + 3 >= {}.right", bar("load"), bar("europe"));
    expect(ui, &ordered, &json!(true))?;
    ui.browser.click("button[aria-label='Log of asia']", "Log")?;
    ui.shows("Log of step asia")?;
    ui.shows("No output.")?;
    ui.check_no_errors("a timeline")
}
