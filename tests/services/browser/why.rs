//! The timeline of a run on the task page.

use super::*;

/// A pause shows in the bar and the list with its note as text, and the time field asks about
/// another time.
pub(super) fn timeline(ui: &UiFixture) -> Result<()> {
    let post = |path: &str, body: Value| sample_data::post(&ui.cluster, path, &body);
    post("/v1/queues/receipts/pause", json!({"note": sample_data::HOSTILE}))?;
    post("/v1/tasks", json!({"id": "held", "type": "mail.send", "queue": "receipts"}))?;
    ui.go("/tasks/held")?;
    ui.browser.until(
        "a paused span",
        "const list = document.querySelector('.why ol')?.innerText ?? '';
         return list.includes('paused_queue') && list.includes('<img src=x')
            && !!document.querySelector('.why rect.paused') && !document.querySelector('img')",
    )?;
    post("/v1/tasks/held/cancel", json!({}))?;
    post("/v1/queues/receipts/resume", json!({}))?;

    ui.browser.run("document.querySelector('#why-at').value = '2020-03-01T09:00'")?;
    ui.browser.click(".why button", "Explain")?;
    // The field is in the zone that the page displays, which is the browser's.
    let asked = "/v1/tasks/held/why?at=2020-03-01T14:00:00Z";
    ui.shows(ui.cluster.http(1, asked)?["summary"].as_str().context("no summary")?)?;
    ui.shows(" why held --at '2020-03-01T09:00[America/New_York]'")?;
    ui.check_no_errors("a run's timeline")
}
