//! The steps of a durable run on the task page.

use super::*;

/// `$1` is the `dtask` binary.
const SCRIPT: &str = r#"set -e
"$1" flow undo release -- true
"$1" flow step '<img src=x>' -- printf 'a\nb\nc\nd\ne\nf\ng\n' | "$1" flow map ship -- echo
approver=$("$1" flow event approval --timeout 1h)
"$1" flow step deploy -- echo "for $approver"
"#;

/// Leaves the task `order`, which is one of [`PAGES`].
pub(super) fn journal(ui: &UiFixture) -> Result<()> {
    let payload = json!({"argv": ["sh", "-c", SCRIPT, "sh", binary("dtask")]});
    let task = json!({"id": "order", "type": "exec", "durable": true, "payload": payload});
    sample_data::post(&ui.cluster, "/v1/tasks", &task)?;
    ui.go("/tasks/order")?;
    ui.browser.until(
        "a collapsed map and the awaited event",
        "const text = document.querySelector('.journal')?.innerText ?? '';
         return text.includes('7 succeeded') && text.includes('<img src=x>')
            && document.querySelectorAll('.journal .item a').length === 5
            && document.querySelector('.journal [name=name]').value === 'approval'
            && !document.querySelector('img')",
    )?;
    ui.browser.run("document.querySelector('.journal [name=value]').value = 'Zoë 0'")?;
    ui.browser.click(".journal button", "Send event")?;
    ui.browser.click("dialog button", "Send event")?;
    ui.browser.click(".journal tbody tr:last-child button", "Retry from here")?;
    ui.shows("Retry run 1 of order from deploy?")?;
    ui.browser.click("dialog button", "Retry")?;
    ui.shows("event, reused")?;
    ui.browser.until(
        "the repeated step with the event's value",
        "const last = document.querySelector('.journal tbody tr:last-child').innerText;
         return last.includes('Retry from here') && !last.includes('reused')",
    )?;
    ui.shows("for Zoë 0")?;
    ui.go("/tasks/order/runs/1")?;
    ui.browser.until(
        "a time axis, and waits that do not look like faults",
        "const text = document.querySelector('.run')?.innerText ?? '';
         return text.includes('suspended') && !/interrupted|retried/.test(text)
            && !!document.querySelector('.journal th.track text')",
    )?;
    ui.browser.click(".journal .item a", "ship/0")?;
    ui.shows("Child in")?;
    refused_retry(ui)?;
    ui.check_no_errors("a durable run")
}

fn refused_retry(ui: &UiFixture) -> Result<()> {
    let script = r#""$0" flow call pay --max-retries 0 -- test "$DTASK_TASK_RUN" = 2"#;
    let payload = json!({"argv": ["sh", "-c", script, binary("dtask")]});
    let task = json!({"id": "pay", "type": "exec", "durable": true, "payload": payload});
    sample_data::post(&ui.cluster, "/v1/tasks", &task)?;
    ui.go("/tasks/pay/runs/1")?;
    ui.browser.click("button", "Retry this run")?;
    ui.shows("Retry run 1 of pay?")?;
    ui.browser.click("dialog button", "Retry")?;
    ui.shows("would start again with a new id")?;
    let complaints = ui.browser.console_errors()?;
    ensure!(matches!(&complaints[..], [it] if it.contains("status of 400")), "{complaints:#?}");
    ui.browser.click("dialog button", "Retry anyway")?;
    ui.shows("Retrying pay")
}
