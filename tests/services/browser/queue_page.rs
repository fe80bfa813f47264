//! The queue and cluster pages of the web UI in a real browser, on a secured node with one worker.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::browser::Browser;
use dtask_tests::cluster::{Cluster, ProcessOptions, binary};
use serde_json::{Value, json};

/// WebDriver's codes for keys.
const BACKSPACE: &str = "\u{e003}";
const ENTER: &str = "\u{e007}";
const HOME: &str = "\u{e011}";

struct Fixture {
    cluster: Cluster,
    browser: Browser,
}

impl Fixture {
    fn start() -> Result<Self> {
        let browser = Browser::start("Asia/Kolkata")?;
        browser.set_viewport(1280, "light")?;
        let mut this = Self { cluster: Cluster::new(1)?, browser };
        let key = this.path("cluster.key");
        let created = Command::new(binary("dtask")).args(["cluster", "key", &key]).output()?;
        ensure!(created.status.success(), "cannot create a cluster key: {created:?}");
        this.cluster.options(1).args = vec!["--cluster-key".into(), key];
        this.cluster.start_all()?;
        for role in ["read", "operate", "admin", "worker --type exec --type effect"] {
            let name = role.split(' ').next().context("a role")?;
            this.dtask(&format!("token create {name} --role {role} --out {}", this.path(name)))?;
        }
        let args = vec!["--access".into(), this.path("worker")];
        this.cluster.start_worker_at(
            "w1",
            2,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
        Ok(this)
    }

    fn path(&self, name: &str) -> String {
        self.cluster.folder().join(name).display().to_string()
    }

    /// Runs a command as an administrator, and returns its output.
    fn dtask(&self, line: &str) -> Result<String> {
        let output = Command::new(binary("dtask"))
            .env("DTASK_SERVER", self.cluster.servers())
            .args(["--cluster-key", &self.path("cluster.key")])
            .args(line.split_whitespace())
            .output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn open(&self, path: &str) -> Result<()> {
        self.browser.open(&format!("https://127.0.0.1:{}{path}", self.cluster.http_port(1)))
    }

    /// Replaces the browser's cookie with the token of a role.
    fn log_in(&self, role: &str) -> Result<()> {
        let file = std::fs::read_to_string(self.path(role))?;
        let token = file.split('"').find(|word| word.starts_with("dtask_")).context("a token")?;
        let request =
            json!({"method": "POST", "headers": {"authorization": format!("Bearer {token}")}});
        let ok = self
            .browser
            .run(&format!("return fetch('/v1/login', {request}).then((it) => it.ok)"))?;
        ensure!(ok == true, "cannot log in as {role}");
        Ok(())
    }

    /// Waits until an element contains a text. Runs of white space count as one space.
    fn shows(&self, selector: &str, text: &str) -> Result<()> {
        let script = format!(
            r"return [...document.querySelectorAll({})].some((it) => it.innerText.replace(/\s+/g, ' ').includes({}))",
            json!(selector),
            json!(text)
        );
        self.browser.until(&format!("{text:?} in {selector}"), &script)
    }

    /// Replaces the text of one of the dialog's fields.
    fn fill(&self, limit: &str, keys: &str) -> Result<()> {
        self.browser.run(&format!(
            "const it = document.querySelector('#limit-{limit}'); it.focus(); it.select()"
        ))?;
        self.browser.press(&format!("{BACKSPACE}{keys}"))
    }

    fn ensure_limits(&self, expected: &Value) -> Result<()> {
        let script = "return fetch('/v1/queues').then((it) => it.json()).then(({ queues }) =>
            queues.filter((it) => it.name === 'mail').flatMap((it) => [it.concurrency, it.rate, it.per_key]))";
        let limits = self.browser.run(script)?;
        ensure!(limits == *expected, "the limits are {limits}, not {expected}");
        Ok(())
    }
}

/// The cases share one node and one browser, which take longer to start than the cases take to run.
#[test]
fn queue_pages_show_statistics_and_edit_limits() -> Result<()> {
    let fixture = Fixture::start()?;
    // The login page would log refused requests at any later time, so log in from a plain page.
    fixture
        .browser
        .navigate(&format!("https://127.0.0.1:{}/healthz", fixture.cluster.http_port(1)))?;
    fixture.log_in("operate")?;
    fixture.browser.navigate("about:blank")?;
    fixture.browser.console_errors()?;
    list_shows_matching_workers_and_limits(&fixture).context("the list")?;
    long_waits_do_not_widen_the_list(&fixture)?;
    chart_shows_values_on_keyboard_focus(&fixture).context("the chart")?;
    let complaints = fixture.browser.console_errors()?;
    ensure!(complaints.is_empty(), "the browser reported errors: {complaints:#?}");
    dialog_changes_only_the_edited_limits(&fixture).context("the dialog")?;
    read_token_cannot_edit(&fixture).context("the read token")?;
    only_admin_sees_tokens_and_edits_retention(&fixture).context("the cluster page")
}

fn only_admin_sees_tokens_and_edits_retention(fixture: &Fixture) -> Result<()> {
    let browser = &fixture.browser;
    browser.console_errors()?;
    fixture.open("/cluster")?;
    fixture.shows(".retention", "Finished tasks forever")?;
    let offered = browser.run("return !!document.querySelector('.tokens, .retention button')")?;
    ensure!(offered == false, "a read token sees an administrator's controls");
    fixture.dtask(&format!("token rotate operate --overlap 1d --out {}", fixture.path("new")))?;
    fixture.log_in("admin")?;
    fixture.open("/cluster")?;
    fixture.shows(".retention button", "Edit retention")?;
    fixture.shows(".tokens tr", "operate operate never not seen Earlier secret valid until")?;
    fixture.shows(".tokens [data-name='last use']", "IST")?;
    let complaints = browser.console_errors()?;
    ensure!(complaints.is_empty(), "the browser reported errors: {complaints:#?}");
    Ok(())
}

fn list_shows_matching_workers_and_limits(fixture: &Fixture) -> Result<()> {
    for program in ["true", "true", "true", "false"] {
        fixture.dtask(&format!("submit --queue mail --max-retries 0 -- {program}"))?;
    }
    // The worker listens to all queues, but has neither this type nor this label.
    fixture.dtask("submit fax --queue fax")?;
    fixture.dtask("submit --queue gpu --require gpu=a100 -- true")?;
    fixture.dtask("queue pause held")?;
    fixture.dtask("submit --queue held -- true")?;
    fixture.dtask("queue limit mail --concurrency 5 --rate 600/1m")?;
    fixture.cluster.until("4 finished attempts", Duration::from_secs(30), |_| {
        let stats: Value = serde_json::from_str(&fixture.dtask("--output json stats")?)?;
        let rows = stats["rows"].as_array().context("no rows")?;
        Ok((rows.iter().filter_map(|row| row["count"].as_u64()).sum::<u64>() == 4).then_some(()))
    })?;
    fixture.open("/queues?from=-1h")?;
    let row = |name: &str| format!("tr:has(a[href^='/queues/{name}'])");
    fixture.shows(&row("mail"), "25% 5 at once rate 600/1m 1 per key")?;
    fixture.shows(&format!("{} .queue-workers", row("held")), "w1")?;
    for name in ["fax", "gpu"] {
        fixture.shows(&format!("{} .queue-workers", row(name)), "No matching worker")?;
    }
    Ok(())
}

/// Real waits of this length would take minutes, so the test replaces a cell's text for a moment.
fn long_waits_do_not_widen_the_list(fixture: &Fixture) -> Result<()> {
    let script =
        "const value = document.querySelector('[data-name^=\"Wait p50\"] div > span:last-child');
        const shown = [...value.childNodes];
        value.replaceChildren('1 min 40 s / 9 min 50 s');
        const width = document.documentElement.scrollWidth;
        value.replaceChildren(...shown);
        return width";
    let width = fixture.browser.run(script)?;
    ensure!(width.as_u64().is_some_and(|it| it <= 1280), "the page is {width} px wide");
    Ok(())
}

fn chart_shows_values_on_keyboard_focus(fixture: &Fixture) -> Result<()> {
    let browser = &fixture.browser;
    browser.click("a.name", "mail")?;
    fixture.shows(".tiles", "4 attempts")?;
    browser.run("document.querySelector('.plot').focus()")?;
    browser.press(HOME)?;
    fixture.shows(".tooltip", "IST Failed 0 Succeeded 0")?;
    browser.click(".values summary", "Show as table")?;
    let sums = "return [1, 2].map((i) => [...document.querySelectorAll('.values tbody tr')]
        .reduce((sum, row) => sum + Number(row.cells[i].innerText), 0)).join() === '1,3'";
    browser.until("1 failed and 3 succeeded attempts in the table", sums)
}

fn dialog_changes_only_the_edited_limits(fixture: &Fixture) -> Result<()> {
    let browser = &fixture.browser;
    browser.click("main button", "Edit limits")?;
    fixture.fill("concurrency", &format!("0{ENTER}"))?;
    fixture.shows("#error-concurrency", "Enter a whole number")?;
    fixture.fill("concurrency", "7")?;
    fixture.fill("rate", &format!("often{ENTER}"))?;
    fixture.shows("#error-rate", "is not a valid rate")?;
    fixture.ensure_limits(&json!([5, "600/1m", 1]))?;

    // Someone else changes the third limit while the dialog is open.
    fixture.dtask("queue limit mail --per-key 3")?;
    fixture.fill("rate", "")?;
    fixture.shows("dialog .as", "queue limit mail --concurrency 7 --rate none")?;
    browser.click("dialog button", "Save limits")?;
    fixture.shows(".facts", "Concurrency 7 Rate No limit Concurrency per key 3")?;
    fixture.ensure_limits(&json!([7, null, 3]))?;

    browser.click("main button", "Edit limits")?;
    fixture.fill("rate", "20/1m")?;
    fixture.fill("per_key", "")?;
    let command = browser.text("return document.querySelector('dialog .as code').textContent")?;
    fixture.dtask(command.strip_prefix("dtask ").context("a dtask command")?)?;
    fixture.ensure_limits(&json!([7, "20/1m", null]))
}

/// Starts with the dialog open, as when another tab logs in with a different token.
fn read_token_cannot_edit(fixture: &Fixture) -> Result<()> {
    fixture.log_in("read")?;
    fixture.fill("concurrency", &format!("9{ENTER}"))?;
    fixture.shows("dialog .refusal", "operate")?;
    fixture.ensure_limits(&json!([7, "20/1m", null]))?;
    fixture.open("/queues/mail")?;
    fixture.shows("main", "Changing a queue requires the operate role")?;
    let buttons =
        fixture.browser.run("return document.querySelectorAll('main .acts button').length")?;
    ensure!(buttons == 0, "a read token is offered {buttons} actions");
    Ok(())
}
