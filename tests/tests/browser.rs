//! Tests of the web UI in a real browser against 3 real nodes: common operator tasks, hostile task
//! text, and accessibility by axe-core. After each scenario the browser's log must have no script
//! error, policy violation or missing file.

#[path = "browser/anybody.rs"]
mod anybody;
#[path = "browser/queue_page.rs"]
mod queue_page;
#[path = "browser/queue_work.rs"]
mod queue_work;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dtask_tests::browser::Browser;
use dtask_tests::cluster::{Cluster, Place, binary};
use dtask_tests::postgres::{Postgres, Stop};
use dtask_tests::{http, root, story};
use serde_json::{Value, json};

const WIDE: u32 = 1280;
const NARROW: u32 = 390;
/// One page of each kind.
const PAGES: [&str; 16] = [
    "/",
    "/tasks?recurring=true&order_by=next_run_at",
    "/tasks?page_size=20",
    "/tasks/nightly-report",
    "/tasks/hostile/runs/1",
    "/tasks/sales",
    "/tasks/nightly-report/edit",
    "/executions?from=-12h&page_size=10",
    "/errors?from=-24h",
    "/fires",
    "/queues",
    "/queues/default",
    "/workers",
    "/cluster",
    "/audit",
    "/new",
];

/// A cluster of 3 nodes with sample data, and a browser in another time zone.
struct Office {
    cluster: Cluster,
    browser: Browser,
}

impl Office {
    fn open() -> Result<Self> {
        let mut cluster = Cluster::new(3)?;
        cluster.start_all()?;
        cluster.start_worker("w1", 8)?;
        let words = ["--queue=receipts", "--handler=mail.send=echo mailbox is full >&2; exit 1"];
        let place = Place { words: words.map(str::to_owned).to_vec(), ..Place::default() };
        cluster.start_worker_at("mailer", 1, place)?;
        cluster.leader()?;
        story::tell(&cluster)?;
        story::intrude(&cluster)?;
        let browser = Browser::start("America/New_York")?;
        browser.look(WIDE, "light")?;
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

    fn quiet(&self, after: &str) -> Result<()> {
        let complaints = self.browser.complaints()?;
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
    let office = Office::open()?;
    for (name, story) in [
        ("how soon data stands there", how_soon as fn(&Office) -> Result<()>),
        ("what fails, and why", what_fails),
        ("what ran, and what comes", before_and_after),
        ("names and filters in lists", queue_work::lists),
        ("the table of runs", queue_work::runs),
        ("the timeline of a workflow", queue_work::timeline),
        ("why it does not run", why_not),
        ("all of these at once", all_of_these),
        ("steps, and how far an attempt is", steps),
        ("back, reload and a link show the same", same_again),
        ("a pause with a reason", pause),
        ("a new task", new_task),
        ("an edit", edit),
        ("keyboard alone", keyboard),
        ("the shown command does the same", command),
        ("texts that try to be more", anybody::hostile),
        ("a page of somebody else", anybody::another_page),
        ("everything rests", all_rest),
        ("every page, for everybody", anybody::judged),
        ("twelve tabs", twelve_tabs),
        ("the database is away", database_away),
        ("a log outlives its node's leader", leader_dies),
    ] {
        let begin = std::time::Instant::now();
        story(&office).with_context(|| format!("{name}\n{}", office.cluster.logs()))?;
        println!("{name}: {} ms", begin.elapsed().as_millis());
    }
    Ok(())
}

/// Measures how soon a page shows data. The times are printed but not checked, and
/// docs/internals/profiling.md has the target for an idle machine.
fn how_soon(office: &Office) -> Result<()> {
    const MOMENTS: [&str; 3] = ["data", "first-contentful-paint", "whole"];
    let moment = |name: &str| {
        let entry = format!("performance.getEntriesByName('{name}')[0]");
        office.browser.until(name, &format!("return !!{entry}"))?;
        office.browser.run(&format!("return {entry}.startTime"))?.as_f64().context("a time")
    };
    let late = "const data = performance.getEntriesByName('data')[0].startTime;
        return performance.getEntriesByType('resource')
            .filter((it) => it.initiatorType === 'fetch' && it.startTime < data - 1)
            .map((it) => it.name).join(' ')";
    for page in ["/", "/tasks/nightly-report"] {
        let mut times = MOMENTS.map(|_| Vec::<f64>::new());
        // The first few loads are slow while the browser is still starting.
        for _ in 0..21 {
            office.go(page)?;
            // Nothing is painted before there is data.
            for (name, times) in MOMENTS.into_iter().zip(&mut times) {
                times.push(moment(name)?);
            }
        }
        let late = office.browser.text(late)?;
        ensure!(late.is_empty(), "{page} waits for what `ahead` in page.rs does not name: {late}");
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
fn what_fails(office: &Office) -> Result<()> {
    office.go("/")?;
    office.shows("nightly-report")?;
    let title = office.browser.text("return document.title")?;
    ensure!(title.contains("failing"), "a tab in the background says so too: {title}");
    office.browser.click("tr:has(a[href='/tasks/nightly-report']) a", "Log")?;
    office.shows("connection refused")?;
    office.shows("connecting to db-7.internal")?;
    // The zone is the schedule's, not the browser's.
    office.shows("Europe/Paris")?;
    office.go("/errors")?;
    office.shows("exit code 3")?;
    office.quiet("the way to a log")
}

/// Past executions and upcoming fire times are each one click away.
fn before_and_after(office: &Office) -> Result<()> {
    office.go("/")?;
    office.browser.click(".menu a", "Executions")?;
    office.shows("Failed or skipped")?;
    let wrongs = office.browser.text("return document.querySelector('.wrongs').innerText")?;
    ensure!(wrongs.contains("nightly-report"), "a failure is missing: {wrongs}");
    ensure!(
        wrongs.matches("overlap").count() < 4 && wrongs.contains(" earlier run"),
        "skipped fires are not one row: {wrongs}"
    );
    office.browser.click(".menu a", "Upcoming")?;
    office.browser.until("the map", "return !!document.querySelector('.heat .q5')")?;
    office.quiet("the night and the day")
}

/// Searching for a task's id shows why it is not running.
fn why_not(office: &Office) -> Result<()> {
    let mut train = story::exec("train", "true");
    train["require"] = json!({"gpu": "a100"});
    let mut publish = story::exec("publish", "true");
    publish["after_task"] = json!(["train"]);
    for task in [train, publish] {
        story::post(&office.cluster, "/v1/tasks", &task)?;
    }
    office.go("/")?;
    office.browser.press("/publish\u{e007}")?;
    office.browser.click(".stands a", "train")?;
    office.shows("gpu=a100")?;
    office.shows("View workers")?;
    // Only the leader knows the reason, but every node's list shows it.
    for node in office.cluster.ids() {
        let port = office.cluster.http_port(node);
        office.browser.open(&format!("http://127.0.0.1:{port}/tasks?status=ready"))?;
        office.shows("gpu=a100")?;
    }
    office.quiet("a wait")
}

/// A bulk action skips tasks that were created after its dialog opened.
fn all_of_these(office: &Office) -> Result<()> {
    let submit = |id: &str| {
        let task = json!({"id": id, "type": "fax", "queue": "fax"});
        story::post(&office.cluster, "/v1/tasks", &task)
    };
    ["fax-1", "fax-2"].into_iter().try_for_each(submit)?;
    office.go("/tasks?queue=fax")?;
    office.browser.click("button", "Select all matching tasks")?;
    office.browser.click(".bulk button", "Cancel")?;
    office.shows("Cancel 2 tasks")?;
    submit("fax-3")?;
    office.browser.click("dialog button", "Cancel 2 tasks")?;
    office.browser.until("no dialog", "return !document.querySelector('dialog')")?;
    for (id, status) in [("fax-1", "cancelled"), ("fax-2", "cancelled"), ("fax-3", "ready")] {
        ensure!(office.task(id)?["status"] == status, "{id} is not {status}");
    }
    office.quiet("many at once")
}

/// A failed step's log is one click from the graph. Editing or copying a workflow loses no field.
fn steps(office: &Office) -> Result<()> {
    office.go("/tasks/sales")?;
    office.shows("an upstream step did not succeed")?;
    office.browser.click(".graph a.failed", "load")?;
    office.shows("the warehouse is full")?;
    office.shows("Step of workflow sales")?;
    let before = office.task("sales")?;
    for (form, button) in [("/tasks/sales/edit", "Save"), ("/new?from=sales", "Submit")] {
        office.go(form)?;
        let field = "document.querySelector('[placeholder=\"1h30m\"]')";
        office.browser.run(&format!("{field}.focus(); {field}.select()"))?;
        office.browser.press("12h")?;
        office.browser.click("button", button)?;
        let drawn = "return document.querySelectorAll('.graph a').length === 5";
        office.browser.until("its graph", drawn)?;
        let task = office.task(&office.browser.text("return location.pathname.split('/')[2]")?)?;
        ensure!(task["every"] == "12h", "{task}");
        for field in ["steps", "deadline", "prefer"] {
            ensure!(task[field] == before[field], "{form} changes {field}: {task}");
        }
    }
    // Only the leader keeps progress.
    let leader = office.cluster.leader()?;
    let other = office.cluster.ids().find(|id| *id != leader).context("another node")?;
    let port = office.cluster.http_port(other);
    office.browser.open(&format!("http://127.0.0.1:{port}/tasks/render"))?;
    office.shows("40% scene two")?;
    office.quiet("steps")
}

fn same_again(office: &Office) -> Result<()> {
    office.go("/tasks?status=failed")?;
    let main =
        "return document.querySelector('main tbody').innerText.replace(/\\d+ (s|min) ago/g, '')";
    let first = office.browser.text(main)?;
    office.browser.click("main tbody a.name", "")?;
    office.browser.until("another page", "return location.pathname !== '/tasks'")?;
    office.browser.ready()?;
    office.browser.run("history.back()")?;
    office.browser.until("the page before", "return location.pathname === '/tasks'")?;
    office.browser.ready()?;
    ensure!(office.browser.text("return location.search")? == "?status=failed", "the filter stays");
    ensure!(office.browser.text(main)? == first, "back shows another list");
    office.browser.run("window.before = true; location.reload()")?;
    office.browser.until("the page anew", "return !window.before")?;
    office.browser.ready()?;
    ensure!(office.browser.text(main)? == first, "a reload shows another list");
    office.go("/tasks?status=failed")?;
    ensure!(office.browser.text(main)? == first, "the link shows another list");
    office.quiet("back and forth")
}

fn pause(office: &Office) -> Result<()> {
    office.go("/tasks/backup")?;
    office.browser.click("button", "Pause")?;
    office.shows("Paused since")?;
    ensure!(!office.task("backup")?["paused"].is_null(), "it is not paused");
    office.browser.click("button", "Add note")?;
    office.browser.until("a dialog", "return !!document.querySelector('dialog[open] input')")?;
    office.browser.run("document.querySelector('dialog input').focus()")?;
    office.browser.press("disk is full")?;
    office.browser.click("dialog button", "Save")?;
    office.shows("disk is full")?;
    office.browser.click("button", "Resume")?;
    office
        .browser
        .until("its clock", "return !document.body.innerText.includes('Paused since')")?;
    ensure!(office.task("backup")?["paused"].is_null(), "it is still paused");
    // An irreversible action asks for confirmation, and Escape cancels it.
    office.browser.click("button", "Delete")?;
    office.browser.until("a dialog", "return !!document.querySelector('dialog[open]')")?;
    office.browser.press("\u{e00c}")?;
    office.browser.until("no dialog", "return !document.querySelector('dialog')")?;
    ensure!(office.task("backup")?["id"] == "backup", "it was deleted without a word");
    office.quiet("a pause")
}

fn new_task(office: &Office) -> Result<()> {
    office.go("/new")?;
    office.browser.run("document.querySelector('textarea').focus()")?;
    office.browser.press("echo made by hand")?;
    office.browser.click("label", "On a cron schedule")?;
    office
        .browser
        .until("the field", "return !!document.querySelector('[placeholder=\"30 2 * * 1-5\"]')")?;
    office.browser.run("document.querySelector('[placeholder=\"30 2 * * 1-5\"]').focus()")?;
    office.browser.press("0 9 * * 1")?;
    office.browser.click("button", "Submit")?;
    office.browser.until("its page", "return /^\\/tasks\\/[^?]/.test(location.pathname)")?;
    office.browser.ready()?;
    office.browser.click("button", "Run now")?;
    office.browser.click("dialog button", "Run now")?;
    office.shows("made by hand")?;
    let id = office.browser.text("return location.pathname.split('/')[2]")?;
    let task = office.task(&id)?;
    ensure!(task["timezone"] == "America/New_York" && task["cron_expr"] == "0 9 * * 1", "{task}");
    office.quiet("a new task")
}

fn edit(office: &Office) -> Result<()> {
    office.go("/tasks/import-orders/edit")?;
    let field = "document.querySelector('[placeholder=\"30 2 * * 1-5\"]')";
    office.browser.run(&format!("{field}.focus(); {field}.select()"))?;
    office.browser.press("61 * * * *")?;
    office.browser.click("button", "Save")?;
    office.shows("61 is above 59")?;
    office.browser.run(&format!("{field}.focus(); {field}.select()"))?;
    office.browser.press("*/20 * * * *")?;
    office.browser.click("button", "Save")?;
    office.browser.until("its page", "return location.pathname === '/tasks/import-orders'")?;
    let task = office.task("import-orders")?;
    ensure!(task["cron_expr"] == "*/20 * * * *" && task["revision"] == 2, "{task}");
    // The refused update also appears in the browser's log.
    ensure!(office.browser.complaints()?.iter().any(|it| it.contains("status of 400")));
    Ok(())
}

/// Search, page shortcuts and row navigation work without a mouse.
fn keyboard(office: &Office) -> Result<()> {
    office.go("/")?;
    office.browser.press("/rates\u{e007}")?;
    office.browser.until("the task", "return location.pathname === '/tasks/rates'")?;
    office.browser.ready()?;
    office.browser.press("gt")?;
    office.browser.until("the schedules", "return location.pathname === '/tasks'")?;
    office.browser.ready()?;
    office.browser.press("jj")?;
    let second = office.browser.text("return document.activeElement.getAttribute('href')")?;
    office.browser.press("\u{e007}")?;
    office
        .browser
        .until("the row's page", &format!("return location.pathname === {}", json!(second)))?;
    office.browser.ready()?;
    office.browser.press("?")?;
    office.shows("Copy the equivalent command")?;
    office.browser.press("\u{e00c}")?;
    office.quiet("keys alone")
}

/// The command shown below each page succeeds, and the one in a dialog does the same as its button.
fn command(office: &Office) -> Result<()> {
    let folder = binary("dtask").parent().context("a folder")?.to_owned();
    let path = format!("{}:{}", folder.display(), std::env::var("PATH")?);
    let shell = |line: &str, code: i32| {
        let output = Command::new("sh").args(["-c", line]).env("PATH", &path).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(code), "`{line}` is shown, and says {said}");
        Ok(())
    };
    for page in PAGES {
        office.go(page)?;
        let shown = "return document.querySelector('footer.as code')?.textContent ?? ''";
        let line = office.browser.text(shown)?;
        if line.is_empty() {
            continue;
        }
        // The overview's command exits with status 4, because there are troubles.
        shell(&line, if page == "/" { 4 } else { 0 })?;
    }
    for (id, button) in [("by-dtask", "Copy"), ("by-curl", "Copy as curl")] {
        story::post(&office.cluster, "/v1/tasks", &json!({"id": id, "type": "fax"}))?;
        office.go(&format!("/tasks/{id}"))?;
        office.browser.click("button", "Cancel")?;
        office.browser.until("a dialog", "return !!document.querySelector('dialog[open] code')")?;
        office
            .browser
            .run("navigator.clipboard.writeText = async (text) => (window.copied = text)")?;
        office.browser.click("dialog .as button", button)?;
        shell(&office.browser.text("return window.copied")?, 0)?;
        ensure!(office.task(id)?["status"] == "cancelled", "`{button}` gives something else");
    }
    office.quiet("all pages")
}

/// A paused cluster can be resumed while skipping the missed fire times.
fn all_rest(office: &Office) -> Result<()> {
    story::post(&office.cluster, "/v1/cluster/pause", &json!({}))?;
    std::thread::sleep(Duration::from_secs(4));
    office.go("/cluster")?;
    office.browser.click("button", "Resume and skip")?;
    office.browser.click("dialog button", "Skip and resume")?;
    office.shows("Pause cluster")?;
    office.cluster.until("it is skipped", Duration::from_secs(30), |cluster| {
        let runs = http::get(cluster, 1, "/v1/tasks/slow-sync/runs?order_by=run+desc")?.body;
        Ok(runs.to_string().contains("\"paused").then_some(()))
    })?;
    office.quiet("a pause of everything")
}

/// A browser opens only 6 connections per host, so hidden tabs must close their log streams.
fn twelve_tabs(office: &Office) -> Result<()> {
    office.go("/")?;
    for _ in 0..12 {
        office.browser.run("(window.tabs ??= []).push(open('/tasks/render'))")?;
        let shown = "return tabs.at(-1).document.querySelectorAll('.lines div').length > 2";
        office.browser.until("a log in the newest tab", shown)?;
    }
    office.browser.run("tabs.forEach((tab) => tab.close())")?;
    office.browser.devtools("Page.bringToFront", &json!({}))?;
    office.quiet("twelve tabs")
}

/// Without the database, tasks in memory are still listed, with a notice.
fn database_away(office: &Office) -> Result<()> {
    let mut database = Postgres::start()?;
    let mut cluster = Cluster::new(1)?;
    cluster.keep_history_in(database.url());
    cluster.start_all()?;
    cluster.leader()?;
    database.stop(Stop::Immediate)?;
    story::post(&cluster, "/v1/tasks", &story::exec("meanwhile", "true"))?;
    office.browser.open(&format!("http://127.0.0.1:{}/tasks", cluster.http_port(1)))?;
    office.shows("The history database is unavailable")?;
    office.shows("meanwhile")?;
    office.go("/")?;
    office.quiet("a list without its database")
}

/// This runs last, because it leaves only 2 nodes.
fn leader_dies(office: &Office) -> Result<()> {
    let leader = office.cluster.leader()?;
    let other = office.cluster.ids().find(|id| *id != leader).context("another node")?;
    let url = format!("http://127.0.0.1:{}/tasks/render", office.cluster.http_port(other));
    office.browser.open(&url)?;
    let lines = "return document.querySelectorAll('.lines div').length";
    office.browser.until("lines", "return document.querySelectorAll('.lines div').length > 2")?;
    office.cluster.signal(leader, rustix::process::Signal::KILL)?;
    let before = office.browser.run(lines)?.as_u64().context("a number")?;
    std::thread::sleep(Duration::from_secs(1));
    office.browser.until("further lines", &format!("{lines} > {}", before + 4))?;
    // Requests fail while there is no leader.
    let complaints = office.browser.complaints()?;
    let ours: Vec<_> = complaints.iter().filter(|it| !it.contains("Failed to load")).collect();
    ensure!(ours.is_empty(), "after the leader's death the browser complains: {ours:#?}");
    Ok(())
}
