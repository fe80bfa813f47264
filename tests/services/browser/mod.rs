//! Tests of the web UI in a real browser against 3 real nodes: common operator tasks, hostile task
//! text, and accessibility by axe-core. After each scenario the browser's log must have no script
//! error, policy violation or missing file.

mod calendars;
mod durable;
mod queue_page;
mod queue_work;
mod safety;
mod why;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::browser::Browser;
use dtask_tests::cluster::{Cluster, ProcessOptions, binary};
use dtask_tests::postgres::{Postgres, ShutdownMode};
use dtask_tests::{http, root, sample_data};
use serde_json::{Value, json};

const WIDE: u32 = 1280;
const NARROW: u32 = 390;
/// One page of each kind.
const PAGES: [&str; 20] = [
    "/",
    "/tasks?recurring=true&order_by=next_run_at",
    "/tasks?page_size=20",
    "/tasks/nightly-report",
    "/tasks/hostile/runs/1",
    "/tasks/sales",
    "/tasks/order",
    "/tasks/nightly-report/edit",
    "/executions?from=-12h&page_size=10",
    "/errors?from=-24h",
    "/fires",
    "/calendars",
    "/calendars/bank",
    "/calendars/bank/edit",
    "/queues",
    "/queues/default",
    "/workers",
    "/cluster",
    "/audit",
    "/new",
];

fn is_long() -> bool {
    std::env::var_os("DTASK_LONG").is_some()
}

/// A cluster of 3 nodes with sample data, and a browser in another time zone.
struct UiFixture {
    cluster: Cluster,
    browser: Browser,
}

impl UiFixture {
    fn open() -> Result<Self> {
        let mut cluster = Cluster::new(3)?;
        cluster.start_all()?;
        cluster.start_worker("w1", 8)?;
        let words = ["--queue=receipts", "--handler=mail.send=echo mailbox is full >&2; exit 1"];
        let place =
            ProcessOptions { args: words.map(str::to_owned).to_vec(), ..ProcessOptions::default() };
        cluster.start_worker_at("mailer", 1, place)?;
        cluster.leader()?;
        sample_data::populate(&cluster)?;
        sample_data::add_hostile_task(&cluster)?;
        let browser = Browser::start("America/New_York")?;
        browser.set_viewport(WIDE, "light")?;
        Ok(Self { cluster, browser })
    }

    fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.cluster.http_port(1))
    }

    fn go(&self, path: &str) -> Result<()> {
        self.browser.open(&self.url(path)).with_context(|| path.to_owned())
    }

    /// Waits until the page shows a text.
    fn shows(&self, text: &str) -> Result<()> {
        let script = format!("return document.body.innerText.includes({})", json!(text));
        self.browser.until(&format!("{text:?} on the page"), &script)
    }

    fn check_no_errors(&self, after: &str) -> Result<()> {
        let complaints = self.browser.console_errors()?;
        // A partly typed cron expression is refused, and the form shows that.
        let ours = |it: &&String| !(it.contains("/v1/cron") && it.contains("status of 400"));
        let complaints: Vec<&String> = complaints.iter().filter(ours).collect();
        ensure!(complaints.is_empty(), "after {after} the browser complains: {complaints:#?}");
        Ok(())
    }

    fn task(&self, id: &str) -> Result<Value> {
        Ok(http::get(&self.cluster, 1, &format!("/v1/tasks/{id}"))?.body)
    }
}

/// All scenarios share one cluster and one browser, which take longer to start than the scenarios
/// take to run.
#[test]
fn web_ui_scenarios() -> Result<()> {
    dtask_tests::exclusive::run_alone();
    let ui = UiFixture::open()?;
    for (name, story) in [
        ("how soon data stands there", load_times as fn(&UiFixture) -> Result<()>),
        ("what fails, and why", failures_and_logs),
        ("what ran, and what comes", executions_and_upcoming),
        ("names and filters in lists", queue_work::lists),
        ("the table of runs", queue_work::runs),
        ("the timeline of a workflow", queue_work::timeline),
        ("why it does not run", wait_reasons),
        ("why a run waited", why::timeline),
        ("all of these at once", bulk_action),
        ("steps, and how far an attempt is", steps),
        ("back, reload and a link show the same", back_and_reload),
        ("a pause with a reason", pause),
        ("a new task", new_task),
        ("an edit", edit),
        ("calendars", calendars::pages_and_fire_times),
        ("keyboard alone", keyboard),
        ("the steps of a durable run", durable::journal),
        ("the shown command does the same", command),
        ("texts that try to be more", safety::hostile),
        ("a page of somebody else", safety::cross_site_request),
        ("everything rests", cluster_pause),
        ("every page, for everybody", safety::accessibility),
        ("twelve tabs", twelve_tabs),
        ("the database is away", database_away),
        ("a log outlives its node's leader", leader_dies),
    ] {
        let begin = std::time::Instant::now();
        story(&ui).with_context(|| format!("{name}\n{}", ui.cluster.logs()))?;
        println!("{name}: {} ms", begin.elapsed().as_millis());
    }
    Ok(())
}

/// Measures how soon a page shows data. The times are printed but not checked, and
/// docs/internals/profiling.md has the target for an idle machine.
fn load_times(ui: &UiFixture) -> Result<()> {
    const MOMENTS: [&str; 3] = ["data", "first-contentful-paint", "whole"];
    let moment = |name: &str| {
        let entry = format!("performance.getEntriesByName('{name}')[0]");
        ui.browser.until(name, &format!("return !!{entry}"))?;
        ui.browser.run(&format!("return {entry}.startTime"))?.as_f64().context("a time")
    };
    let late = "const data = performance.getEntriesByName('data')[0].startTime;
        return performance.getEntriesByType('resource')
            .filter((it) => it.initiatorType === 'fetch' && it.startTime < data - 1)
            .map((it) => it.name).join(' ')";
    for page in ["/", "/tasks/nightly-report"] {
        let mut times = MOMENTS.map(|_| Vec::<f64>::new());
        // The first few loads are slow while the browser is still starting.
        for _ in 0..if is_long() { 21 } else { 3 } {
            ui.go(page)?;
            // Nothing is painted before there is data.
            for (name, times) in MOMENTS.into_iter().zip(&mut times) {
                times.push(moment(name)?);
            }
        }
        let late = ui.browser.text(late)?;
        ensure!(late.is_empty(), "{page} waits for a request that is not preloaded: {late}");
        for (what, mut times) in MOMENTS.into_iter().zip(times) {
            let first = times.remove(0);
            times.sort_by(f64::total_cmp);
            let usual = times[times.len() / 2];
            println!("{page}: {what} after {first:.0} ms, and {usual:.0} ms once known");
        }
    }
    Ok(())
}

/// Failures are on the first page, and their log is one click away.
fn failures_and_logs(ui: &UiFixture) -> Result<()> {
    ui.go("/")?;
    ui.shows("nightly-report")?;
    let title = ui.browser.text("return document.title")?;
    ensure!(title.contains("failing"), "a tab in the background says so too: {title}");
    ui.browser.click("tr:has(a[href='/tasks/nightly-report']) a", "Log")?;
    ui.shows("connection refused")?;
    ui.shows("connecting to db-7.internal")?;
    // The zone is the schedule's, not the browser's.
    ui.shows("Europe/Paris")?;
    ui.go("/errors")?;
    ui.shows("exit code 3")?;
    ui.check_no_errors("the way to a log")
}

/// Past executions and upcoming fire times are each one click away.
fn executions_and_upcoming(ui: &UiFixture) -> Result<()> {
    ui.go("/")?;
    ui.browser.click(".menu a", "Executions")?;
    ui.shows("Failed or skipped")?;
    let wrongs = ui.browser.text("return document.querySelector('.wrongs').innerText")?;
    ensure!(wrongs.contains("nightly-report"), "a failure is missing: {wrongs}");
    ensure!(
        wrongs.matches("overlap").count() < 4 && wrongs.contains(" earlier run"),
        "skipped fires are not one row: {wrongs}"
    );
    ui.browser.click(".menu a", "Upcoming")?;
    ui.browser.until("the map", "return !!document.querySelector('.heat .q5')")?;
    ui.check_no_errors("the night and the day")
}

/// Searching for a task's id shows why it is not running.
fn wait_reasons(ui: &UiFixture) -> Result<()> {
    let mut train = sample_data::exec("train", "true");
    train["require"] = json!({"gpu": "a100"});
    let mut publish = sample_data::exec("publish", "true");
    publish["after_task"] = json!(["train"]);
    for task in [train, publish] {
        sample_data::post(&ui.cluster, "/v1/tasks", &task)?;
    }
    ui.go("/")?;
    ui.browser.press("/publish\u{e007}")?;
    ui.browser.click(".stands a", "train")?;
    ui.shows("gpu=a100")?;
    ui.shows("View workers")?;
    // Only the leader knows the reason, but every node's list shows it.
    for node in ui.cluster.ids() {
        let port = ui.cluster.http_port(node);
        ui.browser.open(&format!("http://127.0.0.1:{port}/tasks?status=ready"))?;
        ui.shows("gpu=a100")?;
    }
    ui.check_no_errors("a wait")
}

/// A bulk action skips schedules, and tasks that were created after its dialog opened.
fn bulk_action(ui: &UiFixture) -> Result<()> {
    let submit = |id: &str| {
        let task = json!({"id": id, "type": "fax", "queue": "fax"});
        sample_data::post(&ui.cluster, "/v1/tasks", &task)
    };
    ["fax-1", "fax-2"].into_iter().try_for_each(submit)?;
    let schedule = json!({"id": "fax-0", "type": "fax", "queue": "fax", "cron_expr": "0 6 29 2 *"});
    sample_data::post(&ui.cluster, "/v1/tasks", &schedule)?;
    ui.go("/tasks?queue=fax")?;
    ui.browser.click("button", "Select all matching tasks")?;
    ui.browser.click(".bulk button", "Cancel")?;
    ui.shows("Cancel 2 tasks")?;
    ui.shows("Neither are schedules and their steps")?;
    submit("fax-3")?;
    ui.browser.click("dialog button", "Cancel 2 tasks")?;
    ui.browser.until("no dialog", "return !document.querySelector('dialog')")?;
    for (id, status) in [("fax-1", "cancelled"), ("fax-2", "cancelled"), ("fax-3", "ready")] {
        ensure!(ui.task(id)?["status"] == status, "{id} is not {status}");
    }
    ui.go("/queues/fax")?;
    ui.browser.click("button", "Purge")?;
    ui.browser.click("dialog button", "Cancel 1 task")?;
    ui.shows("1 task cancelled")?;
    ensure!(ui.task("fax-3")?["status"] == "cancelled" && ui.task("fax-0")?["status"] == "waiting");
    ui.check_no_errors("many at once")
}

/// A failed step's log is one click from the graph. Editing or copying a workflow loses no field.
fn steps(ui: &UiFixture) -> Result<()> {
    ui.go("/tasks/sales")?;
    ui.shows("an upstream step did not succeed")?;
    ui.browser.click(".graph a.failed", "load")?;
    ui.shows("the warehouse is full")?;
    ui.shows("Step of workflow sales")?;
    let before = ui.task("sales")?;
    for (form, button) in [("/tasks/sales/edit", "Save"), ("/new?from=sales", "Submit")] {
        ui.go(form)?;
        let field = "document.querySelector('[placeholder=\"1h30m\"]')";
        ui.browser.run(&format!("{field}.focus(); {field}.select()"))?;
        ui.browser.press("12h")?;
        ui.browser.click("button", button)?;
        let drawn = "return document.querySelectorAll('.graph a').length === 5";
        ui.browser.until("its graph", drawn)?;
        let task = ui.task(&ui.browser.text("return location.pathname.split('/')[2]")?)?;
        ensure!(task["every"] == "12h", "{task}");
        for field in ["steps", "deadline", "prefer"] {
            ensure!(task[field] == before[field], "{form} changes {field}: {task}");
        }
    }
    // Only the leader keeps progress.
    let leader = ui.cluster.leader()?;
    let other = ui.cluster.ids().find(|id| *id != leader).context("another node")?;
    let port = ui.cluster.http_port(other);
    ui.browser.open(&format!("http://127.0.0.1:{port}/tasks/render"))?;
    ui.shows("40% scene two")?;
    ui.check_no_errors("steps")
}

fn back_and_reload(ui: &UiFixture) -> Result<()> {
    ui.go("/tasks?status=failed")?;
    let main =
        "return document.querySelector('main tbody').innerText.replace(/\\d+ (s|min) ago/g, '')";
    let first = ui.browser.text(main)?;
    ui.browser.click("main tbody a.name", "")?;
    ui.browser.until("another page", "return location.pathname !== '/tasks'")?;
    ui.browser.ready()?;
    ui.browser.run("history.back()")?;
    ui.browser.until("the page before", "return location.pathname === '/tasks'")?;
    ui.browser.ready()?;
    ensure!(ui.browser.text("return location.search")? == "?status=failed", "the filter stays");
    ensure!(ui.browser.text(main)? == first, "back shows another list");
    ui.browser.run("window.before = true; location.reload()")?;
    ui.browser.until("the page anew", "return !window.before")?;
    ui.browser.ready()?;
    ensure!(ui.browser.text(main)? == first, "a reload shows another list");
    ui.go("/tasks?status=failed")?;
    ensure!(ui.browser.text(main)? == first, "the link shows another list");
    ui.check_no_errors("back and forth")
}

fn pause(ui: &UiFixture) -> Result<()> {
    ui.go("/tasks/backup")?;
    ui.browser.click("button", "Pause")?;
    ui.shows("Paused since")?;
    ensure!(!ui.task("backup")?["paused"].is_null(), "it is not paused");
    ui.browser.click("button", "Add note")?;
    ui.browser.until("a dialog", "return !!document.querySelector('dialog[open] input')")?;
    ui.browser.run("document.querySelector('dialog input').focus()")?;
    ui.browser.press("disk is full")?;
    ui.browser.click("dialog button", "Save")?;
    ui.shows("disk is full")?;
    ui.browser.click("button", "Resume")?;
    ui.browser.until("its clock", "return !document.body.innerText.includes('Paused since')")?;
    ensure!(ui.task("backup")?["paused"].is_null(), "it is still paused");
    // An irreversible action asks for confirmation, and Escape cancels it.
    ui.browser.click("button", "Delete")?;
    ui.browser.until("a dialog", "return !!document.querySelector('dialog[open]')")?;
    ui.browser.press("\u{e00c}")?;
    ui.browser.until("no dialog", "return !document.querySelector('dialog')")?;
    ensure!(ui.task("backup")?["id"] == "backup", "it was deleted without a word");
    ui.check_no_errors("a pause")
}

fn new_task(ui: &UiFixture) -> Result<()> {
    ui.go("/new")?;
    ui.browser.run("document.querySelector('textarea').focus()")?;
    ui.browser.press("echo made by hand")?;
    ui.browser.click("label", "On a cron schedule")?;
    ui.browser
        .until("the field", "return !!document.querySelector('[placeholder=\"30 2 * * 1-5\"]')")?;
    ui.browser.run("document.querySelector('[placeholder=\"30 2 * * 1-5\"]').focus()")?;
    ui.browser.press("0 9 * * 1")?;
    ui.browser.click("button", "Submit")?;
    ui.browser.until("its page", "return /^\\/tasks\\/[^?]/.test(location.pathname)")?;
    ui.browser.ready()?;
    ui.browser.click("button", "Run now")?;
    ui.browser.click("dialog button", "Run now")?;
    ui.shows("made by hand")?;
    let id = ui.browser.text("return location.pathname.split('/')[2]")?;
    let task = ui.task(&id)?;
    ensure!(task["timezone"] == "America/New_York" && task["cron_expr"] == "0 9 * * 1", "{task}");
    ui.check_no_errors("a new task")
}

fn edit(ui: &UiFixture) -> Result<()> {
    ui.go("/tasks/import-orders/edit")?;
    let field = "document.querySelector('[placeholder=\"30 2 * * 1-5\"]')";
    ui.browser.run(&format!("{field}.focus(); {field}.select()"))?;
    ui.browser.press("61 * * * *")?;
    ui.browser.click("button", "Save")?;
    ui.shows("61 is above 59")?;
    ui.browser.run(&format!("{field}.focus(); {field}.select()"))?;
    ui.browser.press("*/20 * * * *")?;
    ui.browser.click("button", "Save")?;
    ui.browser.until("its page", "return location.pathname === '/tasks/import-orders'")?;
    let task = ui.task("import-orders")?;
    ensure!(task["cron_expr"] == "*/20 * * * *" && task["revision"] == 2, "{task}");
    // The refused update also appears in the browser's log.
    ensure!(ui.browser.console_errors()?.iter().any(|it| it.contains("status of 400")));
    Ok(())
}

/// Search, page shortcuts and row navigation work without a mouse.
fn keyboard(ui: &UiFixture) -> Result<()> {
    ui.go("/")?;
    ui.browser.press("/rates\u{e007}")?;
    ui.browser.until("the task", "return location.pathname === '/tasks/rates'")?;
    ui.browser.ready()?;
    ui.browser.press("gt")?;
    ui.browser.until("the schedules", "return location.pathname === '/tasks'")?;
    ui.browser.ready()?;
    ui.browser.press("jj")?;
    let second = ui.browser.text("return document.activeElement.getAttribute('href')")?;
    ui.browser.press("\u{e007}")?;
    ui.browser
        .until("the row's page", &format!("return location.pathname === {}", json!(second)))?;
    ui.browser.ready()?;
    ui.browser.press("?")?;
    ui.shows("Copy the equivalent command")?;
    ui.browser.press("\u{e00c}")?;
    ui.check_no_errors("keys alone")
}

/// The command shown below each page succeeds, and the one in a dialog does the same as its button.
fn command(ui: &UiFixture) -> Result<()> {
    let folder = binary("dtask").parent().context("a folder")?.to_owned();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH")?);
    let shell = |line: &str, code: i32| {
        let output = Command::new("sh").args(["-c", line]).env("PATH", &path).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(code), "`{line}` is shown, and says {text}");
        Ok(())
    };
    for page in PAGES {
        ui.go(page)?;
        let shown = "return document.querySelector('footer.as code')?.textContent ?? ''";
        let line = ui.browser.text(shown)?;
        if line.is_empty() {
            continue;
        }
        // The overview's command exits with status 4, because there are troubles.
        shell(&line, if page == "/" { 4 } else { 0 })?;
    }
    for (id, button) in [("by-dtask", "Copy"), ("by-curl", "Copy as curl")] {
        sample_data::post(&ui.cluster, "/v1/tasks", &json!({"id": id, "type": "fax"}))?;
        ui.go(&format!("/tasks/{id}"))?;
        ui.browser.click("button", "Cancel")?;
        ui.browser.until("a dialog", "return !!document.querySelector('dialog[open] code')")?;
        ui.browser.run("navigator.clipboard.writeText = async (text) => (window.copied = text)")?;
        ui.browser.click("dialog .as button", button)?;
        shell(&ui.browser.text("return window.copied")?, 0)?;
        ensure!(ui.task(id)?["status"] == "cancelled", "`{button}` gives something else");
    }
    ui.check_no_errors("all pages")
}

/// A paused cluster can be resumed while skipping the missed fire times.
fn cluster_pause(ui: &UiFixture) -> Result<()> {
    sample_data::post(&ui.cluster, "/v1/cluster/pause", &json!({}))?;
    std::thread::sleep(Duration::from_secs(4));
    ui.go("/cluster")?;
    ui.browser.click("button", "Resume and skip")?;
    ui.browser.click("dialog button", "Skip and resume")?;
    ui.shows("Pause cluster")?;
    ui.cluster.until("it is skipped", Duration::from_secs(30), |cluster| {
        let runs = http::get(cluster, 1, "/v1/tasks/slow-sync/runs?order_by=run+desc")?.body;
        Ok(runs.to_string().contains("\"paused").then_some(()))
    })?;
    ui.check_no_errors("a pause of everything")
}

/// A browser opens only 6 connections per host, so hidden tabs must close their log streams.
fn twelve_tabs(ui: &UiFixture) -> Result<()> {
    ui.go("/")?;
    for _ in 0..12 {
        ui.browser.run("(window.tabs ??= []).push(open('/tasks/render'))")?;
        let shown = "return tabs.at(-1).document.querySelectorAll('.lines div').length > 2";
        ui.browser.until("a log in the newest tab", shown)?;
    }
    ui.browser.run("tabs.forEach((tab) => tab.close())")?;
    ui.browser.devtools("Page.bringToFront", &json!({}))?;
    ui.check_no_errors("twelve tabs")
}

/// Without the database, tasks in memory are still listed, with a notice.
fn database_away(ui: &UiFixture) -> Result<()> {
    let mut database = Postgres::start()?;
    let mut cluster = Cluster::new(1)?;
    cluster.set_history_url(database.url());
    cluster.start_all()?;
    cluster.leader()?;
    database.stop(ShutdownMode::Immediate)?;
    sample_data::post(&cluster, "/v1/tasks", &sample_data::exec("meanwhile", "true"))?;
    ui.browser.open(&format!("http://127.0.0.1:{}/tasks", cluster.http_port(1)))?;
    ui.shows("The history database is unavailable")?;
    ui.shows("meanwhile")?;
    ui.go("/")?;
    ui.check_no_errors("a list without its database")
}

/// This runs last, because it leaves only 2 nodes.
fn leader_dies(ui: &UiFixture) -> Result<()> {
    let leader = ui.cluster.leader()?;
    let other = ui.cluster.ids().find(|id| *id != leader).context("another node")?;
    let url = format!("http://127.0.0.1:{}/tasks/render", ui.cluster.http_port(other));
    ui.browser.open(&url)?;
    let lines = "return document.querySelectorAll('.lines div').length";
    ui.browser.until("lines", "return document.querySelectorAll('.lines div').length > 2")?;
    ui.cluster.signal(leader, rustix::process::Signal::KILL)?;
    let before = ui.browser.run(lines)?.as_u64().context("a number")?;
    std::thread::sleep(Duration::from_secs(1));
    ui.browser.until("further lines", &format!("{lines} > {}", before + 4))?;
    // Requests fail while there is no leader.
    let complaints = ui.browser.console_errors()?;
    let ours: Vec<_> = complaints.iter().filter(|it| !it.contains("Failed to load")).collect();
    ensure!(ours.is_empty(), "after the leader's death the browser complains: {ours:#?}");
    Ok(())
}
