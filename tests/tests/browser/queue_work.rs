//! The web UI for queue work: names and filters in lists, the table of runs, the timeline of a
//! workflow, and the dates that a task's page states.

use super::*;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// Waits until a script's expression has the expected value.
fn expect(office: &Office, expression: &str, expected: &Value) -> Result<()> {
    let script = format!("return JSON.stringify({expression}) === JSON.stringify({expected})");
    office.browser.until(&format!("{expected} from {expression}"), &script)
}

/// An expression for the texts of the elements that a selector finds.
fn texts(selector: &str) -> String {
    format!("[...document.querySelectorAll({})].map((it) => it.innerText.trim())", json!(selector))
}

fn filter(office: &Office, field: &str, value: &str) -> Result<()> {
    office.browser.run(&format!("document.querySelector('#filter-{field}').select()"))?;
    office.browser.press(&format!("{value}\u{e007}"))?;
    let parameter = format!("new URLSearchParams(location.search).get('{field}')");
    expect(office, &parameter, &json!(value))?;
    office.browser.ready()
}

/// A task with a generated ID is listed by its name, type and queue, and the filters find it.
pub(super) fn lists(office: &Office) -> Result<()> {
    let receipt = json!({
        "name": "send-receipt", "type": "mail.send", "queue": "receipts", "max_retries": 0,
        "tags": {"tenant": "acme"}, "traceparent": format!("00-{TRACE}-00f067aa0ba902b7-01"),
    });
    story::post(&office.cluster, "/v1/tasks", &receipt)?;
    office.cluster.until("the error is stored", Duration::from_secs(30), |cluster| {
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
        office.go(page)?;
        filter(office, field, value)?;
        expect(office, &names, &only_receipt)?;
        let row = office.browser.text("return document.querySelector('main tbody').innerText")?;
        ensure!(row.contains("mail.send") && row.contains("receipts"), "{page} shows {row}");
    }
    office.shows("no retries left")?;
    office.browser.click(".tabs a", "All")?;
    expect(office, "document.body.dataset.ready", &json!("/tasks?queue=receipts"))?;
    office.browser.click("tbody a.name", "send-receipt")?;
    office.shows(TRACE)?;
    office.browser.click("a.tag", "tenant=acme")?;
    expect(office, &names, &only_receipt)?;
    office.go("/workers")?;
    filter(office, "type", "mail.send")?;
    expect(office, &texts(".workers .subject a"), &json!(["mailer"]))?;
    office.go("/audit")?;
    office.shows("without authentication")?;
    office.quiet("filters")
}

/// `nightly-report` has 20 runs, of which the last 3 failed, and was never edited.
pub(super) fn runs(office: &Office) -> Result<()> {
    let numbers = texts(".runs a.name");
    let page = |last: u32| (0..10).map(|i| format!("run {}", last - i)).collect::<Value>();
    office.go("/tasks/nightly-report")?;
    expect(office, &numbers, &page(20))?;
    expect(office, &texts(".definition summary span"), &json!(["revision 1, never changed"]))?;
    let first_failure = http::get(&office.cluster, 1, "/v1/tasks/nightly-report/runs/18")?.body;
    expect(
        office,
        "document.querySelector('.stands time').dateTime",
        &first_failure["finished_at"],
    )?;
    office.browser.click("button", "Older")?;
    expect(office, &numbers, &page(10))?;
    office.browser.click("button", "Newer")?;
    expect(office, &numbers, &page(20))?;
    office.quiet("the table of runs")
}

/// The failed step's log needs no click, and a step's bar starts after those that it depends on.
pub(super) fn timeline(office: &Office) -> Result<()> {
    office.go("/tasks/sales")?;
    expect(office, &texts(".log .lines"), &json!(["the warehouse is full"]))?;
    let bar = |step: &str| {
        let selector = format!(".track svg[aria-label^='{step}:'] rect:last-of-type");
        format!("document.querySelector({}).getBoundingClientRect()", json!(selector))
    };
    // A very short step is drawn a few pixels wide.
    let ordered = format!("{}.left + 3 >= {}.right", bar("load"), bar("europe"));
    expect(office, &ordered, &json!(true))?;
    office.browser.click("button[aria-label='Log of asia']", "Log")?;
    office.shows("Log of step asia")?;
    office.shows("No output.")?;
    office.quiet("a timeline")
}
