//! A bad deploy fails many payments beside a few that were declined. An operator counts them, selects
//! them by their error and retries them, and no declined payment runs again.

use std::collections::BTreeSet;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{Cluster, ProcessOptions, dtask};
use dtask_tests::http;
use dtask_tests::postgres::Postgres;
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(180);
const DECLINED: usize = 30;
/// The payments with a payload that is too large to be read with the others.
const LARGE: [usize; 3] = [1, 51, 99];
/// The error of the bad deploy. Its symbols mean something in SQL and in HTML.
const ERROR: &str = "100% <b>Brøken</b> 'tax_rate'";

struct Incident {
    cluster: Cluster,
    /// The number of payments that hit the bug.
    broken: usize,
    notifications: Receiver<Result<Value>>,
}

impl Incident {
    /// Starts a cluster, and waits until every payment has failed.
    fn begin(nodes: usize, history: Option<&Postgres>, broken: usize) -> Result<Self> {
        let mut cluster = Cluster::new(nodes)?;
        if let Some(server) = history {
            cluster.set_history_url(server.url());
        }
        cluster.start_all()?;
        cluster.until("the newest level", PATIENCE, |cluster| {
            let views = cluster.views().unwrap_or_default();
            Ok(views.iter().any(|view| view["level"] == dtask_tests::LEVEL).then_some(()))
        })?;
        let (url, notifications) = dtask_tests::webhook::start()?;
        let (server, notify) = (cluster.servers(), format!("--notify=trouble={url}"));
        let settings = ["cluster", "settings", &notify, "--trouble-after=1s", "--ui-url=http://ui"];
        ensure!(dtask().args(["--server", &server]).args(settings).output()?.status.success());
        let args = vec!["--queue=notify".to_owned(), format!("--allow-http={url}")];
        cluster.start_worker_at("notifier", 1, ProcessOptions { args, ..Default::default() })?;
        let handler = format!(
            "--handler=pay=case $(cat) in *expired*) echo card declined >&2; exit 2;; \
             esac; test -e {}/fixed || {{ echo \"{ERROR} in line $$\" >&2; exit 1; }}",
            cluster.folder().display()
        );
        let args = vec!["--queue=pay".to_owned(), handler];
        cluster.start_worker_at(
            "payer",
            8,
            ProcessOptions { args, ..ProcessOptions::default() },
        )?;
        let payment = |n: usize| {
            let card = if is_declined(n) { "expired" } else { "valid" };
            // A large payload is not read with the others.
            let note = "x".repeat(if LARGE.contains(&n) { 20_000 } else { 0 });
            let payload = json!({"order": {"id": n, "card": card}, "note": note});
            json!({"id": id(n), "type": "pay", "queue": "pay", "max_retries": 0, "payload": payload})
        };
        let batch = json!({"tasks": Vec::from_iter((0..broken + DECLINED).map(payment))});
        let submitted = http::post(&cluster, cluster.leader()?, "/v1/tasks/batch", &batch)?;
        ensure!(submitted.status == 200, "{}", submitted.body);
        let incident = Self { cluster, broken, notifications };
        incident.until_counts(&[("failed", broken + DECLINED)])?;
        Ok(incident)
    }

    /// Runs a command at the leader, and returns its JSON output.
    fn run(&self, words: &[&str]) -> Result<Value> {
        let server = self.cluster.client_address(self.cluster.leader()?);
        let output = dtask().args(["-o", "json", "--server", &server]).args(words).output()?;
        ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    fn counts(&self, filters: &[&str]) -> Result<Vec<(String, usize)>> {
        let page = self.run(&[&["task", "list", "--count"], filters].concat())?;
        exact_counts(&page).with_context(|| format!("no exact counts: {page}"))
    }

    fn until_counts(&self, expected: &[(&str, usize)]) -> Result<()> {
        self.cluster.until(&format!("the counts {expected:?}"), PATIENCE, |cluster| {
            std::thread::sleep(Duration::from_millis(100));
            let page = http::get(cluster, 1, "/v1/tasks?queue=pay&count=true")?.body;
            let counts = exact_counts(&page).unwrap_or_default();
            Ok(counts.iter().map(|it| (&*it.0, it.1)).eq(expected.iter().copied()).then_some(()))
        })
    }

    /// The ids on all pages of a list.
    fn ids(&self, filters: &[&str]) -> Result<Vec<String>> {
        let (mut ids, mut token) = (Vec::new(), String::new());
        loop {
            let page = self.run(&[&["task", "list", "--page-token", &token], filters].concat())?;
            let tasks = page["tasks"].as_array().context("no tasks")?;
            ensure!(tasks.iter().all(|task| task["payload"]["order"].is_object()), "{page}");
            ids.extend(tasks.iter().filter_map(|task| task["id"].as_str().map(String::from)));
            token = page["next_page_token"].as_str().unwrap_or_default().to_owned();
            if token.is_empty() {
                ids.sort();
                return Ok(ids);
            }
        }
    }

    /// Waits for the next notification about the bug, which must have this event.
    fn notified(&self, event: &str) -> Result<Value> {
        loop {
            let body = self.notifications.recv_timeout(PATIENCE)??;
            if body["error"].as_str().is_some_and(|error| error.contains(ERROR)) {
                ensure!(body["event"] == event && body["queue"] == "pay", "{body}");
                return Ok(body);
            }
        }
    }

    /// The number of tasks and the filter of each entry of the audit log with this action.
    fn audited(&self, target: &str, action: &str) -> Result<Value> {
        let list = self.run(&["audit", target, "--action", action])?;
        let entries = list["entries"].as_array().context("no entries")?;
        Ok(entries.iter().map(|it| json!([it["bulk_count"], it["bulk_filter"]])).collect())
    }

    fn deploy_fix(&self) -> Result<()> {
        Ok(std::fs::write(self.cluster.folder().join("fixed"), "")?)
    }

    fn check_clean(&self) -> Result<()> {
        self.until_counts(&[("failed", DECLINED), ("succeeded", self.broken)])?;
        let errors = self.run(&["errors"])?;
        ensure!(errors["errors"][1]["count"] == DECLINED, "a declined payment ran again: {errors}");
        let good = self.run(&["stats", "--step", "24h", "--queue", "pay"])?;
        let rows = good["rows"].as_array().context("no rows")?;
        let attempts: u64 = rows.iter().filter_map(|row| row["count"].as_u64()).sum();
        ensure!(attempts as usize == 2 * self.broken + DECLINED, "a payment ran twice: {good}");
        for row in rows {
            let bins = row["wait_counts"].as_array().context("no histogram")?;
            let waits: u64 = bins.iter().filter_map(Value::as_u64).sum();
            ensure!(row["first_attempts"] == waits, "the histogram is incomplete: {row}");
        }
        Ok(())
    }
}

/// The counts that are not 0. `None` while the database is behind.
fn exact_counts(page: &Value) -> Option<Vec<(String, usize)>> {
    let counts =
        page["counts"].as_array().filter(|all| all.iter().all(|it| it["exact"] == true))?;
    let pair = |it: &Value| Some((it["status"].as_str()?.into(), it["count"].as_u64()? as usize));
    Some(counts.iter().filter_map(pair).filter(|it| it.1 > 0).collect())
}

const fn is_declined(n: usize) -> bool {
    n % 4 == 2 && n / 4 < DECLINED
}

fn id(n: usize) -> String {
    format!("pay-{n:04}")
}

fn repair_with_commands(incident: &Incident) -> Result<()> {
    let (errors, broken) = (incident.run(&["errors"])?, incident.broken);
    let (largest, declined) = (&errors["errors"][0], &errors["errors"][1]);
    ensure!(errors["more"] == false && largest["count"] == broken, "{errors}");
    ensure!(largest["task_count"] == broken && declined["task_count"] == DECLINED, "{errors}");
    let group = largest["id"].as_str().context("no id")?;
    let alert = incident.notified("trouble_began")?;
    ensure!(alert["error_group"] == group, "{alert}");
    ensure!(alert["link"] == "http://ui/errors?queue=pay&type=pay", "{alert}");

    for (filters, expected) in [
        (&["--error-group", group][..], broken),
        (&["--error", "0% <B>BRØKEN</b> 'TAX_"], broken),
        (&["--error", "card%declined"], 0),
        (&["--error", "card_declined"], 0),
        (&["--error", "' OR ''='"], 0),
        (&["--exit-code", "2"], DECLINED),
        (&["--exit-code", "0"], 0),
        (&["--worker", "payer", "--error", "declined"], DECLINED),
        (&["--worker", "pay"], 0),
        (&["--finished-after", "-1h", "--status", "failed"], broken + DECLINED),
        (&["--finished-before", "-1h"], 0),
        (&["--payload-field", "order.card=expired"], DECLINED),
        (&["--payload-field", "order.card=valid", "--payload-field", "order.id=51"], 1),
    ] {
        let found: usize = incident.counts(filters)?.iter().map(|it| it.1).sum();
        ensure!(found == expected, "{filters:?} selects {found} tasks, not {expected}");
    }
    let expected = Vec::from_iter((0..broken + DECLINED).filter(|n| is_declined(*n)).map(id));
    let listed = incident.ids(&["--error", "declined", "--page-size", "7"])?;
    ensure!(listed == expected, "pages skip or repeat tasks: {listed:?}");

    let unset = json!({"filter": {"queue": "pay", "error": ""}});
    let refused = http::post(&incident.cluster, 1, "/v1/tasks/retry", &unset)?;
    ensure!(refused.status == 400, "an empty search text selects tasks: {}", refused.body);

    incident.deploy_fix()?;
    // A rate sets the least time that an action takes. This one also stands for an interrupted run.
    let (begun, rate) = (Instant::now(), (broken / 2).to_string());
    let some = ["--error-group", group, "--payload-field", "note=", "--rate", &rate, "--yes"];
    let first = incident.run(&[&["task", "retry"], &some[..]].concat())?;
    ensure!(first["done"] == broken - 3, "{first}");
    ensure!(begun.elapsed() >= Duration::from_secs(1), "the rate was ignored");
    let rest = incident.run(&["task", "retry", "--error-group", group, "--yes"])?;
    let ids = BTreeSet::from_iter(
        rest["first"].as_array().into_iter().flatten().filter_map(Value::as_str),
    );
    ensure!(ids == BTreeSet::from(["pay-0001", "pay-0051", "pay-0099"]), "{rest}");
    incident.check_clean()?;
    ensure!(incident.notified("trouble_ended")?["count"] == broken);
    let filter = format!(r#"error_group="{group}""#);
    let large = json!([broken - 3, format!(r#"{filter} payload_field=["note"]"#)]);
    ensure!(incident.audited("", "retry")? == json!([[3, filter], large]));
    ensure!(incident.audited("pay-0000", "retry")? == json!([large]));

    let deleted = incident.run(&["task", "delete", "--exit-code", "2", "--yes"])?;
    ensure!(deleted["done"] == DECLINED, "{deleted}");
    incident.until_counts(&[("succeeded", broken)])?;

    // Only the latest attempt counts.
    incident.run(&["task", "retry", "pay-0000", "--payload", r#"{"card": "expired"}"#])?;
    incident.until_counts(&[("failed", 1), ("succeeded", broken - 1)])?;
    ensure!(incident.counts(&["--error-group", group])?.is_empty());
    ensure!(incident.ids(&["--error", "declined"])? == ["pay-0000"]);
    // It also counts while a later run waits.
    incident.run(&["queue", "pause", "pay"])?;
    incident.run(&["task", "retry", "pay-0000"])?;
    ensure!(incident.ids(&["--exit-code", "2"])? == ["pay-0000"]);
    erase(incident)
}

fn erase(incident: &Incident) -> Result<()> {
    let attempts = |id: &str| -> Result<usize> {
        let list =
            http::get(&incident.cluster, 1, "/v1/executions?queue=pay&page_size=1000&order_by=id")?
                .body;
        Ok(list["executions"]
            .as_array()
            .context("no list")?
            .iter()
            .filter(|it| it["task_id"] == id)
            .count())
    };
    let has_payload = |id: &str| {
        let path = format!("/v1/tasks/{id}/deleted");
        http::get(&incident.cluster, 1, &path).map(|reply| reply.body["payload"].is_object())
    };
    // The first was deleted earlier, the second has succeeded, and the third waits.
    ensure!(has_payload("pay-0002")? && attempts("pay-0002")? == 1);
    let node = if incident.cluster.len() > 1 { incident.cluster.follower()? } else { 1 };
    let ids = json!({"ids": ["pay-0002", "pay-0003", "pay-0000", "nobody"]});
    let seen = incident.run(&["task", "retry", "pay-0000", "pay-0003", "--dry-run"])?;
    ensure!(seen["count"] == 1 && seen["faults"][0]["id"] == "pay-0000", "{seen}");
    let erased = http::post(&incident.cluster, node, "/v1/tasks/erase", &ids)?.body;
    ensure!(erased["done"] == 2 && erased["refused"] == 2 && erased["erasing"] == 0, "{erased}");
    let erased = incident.run(&["task", "erase", "--payload-field", "order.id=4", "--yes"])?;
    ensure!(erased["done"] == 1, "{erased}");
    for id in ["pay-0002", "pay-0003", "pay-0004"] {
        ensure!(!has_payload(id)? && attempts(id)? == 0, "{id} is not erased");
    }
    ensure!(has_payload("pay-0006")? && attempts("pay-0000")? > 0, "other tasks are erased");
    let by_id = json!([[2, "ids=pay-0002,pay-0003,pay-0000,nobody"]]);
    ensure!(incident.audited("pay-0003", "erase")? == by_id);
    ensure!(
        incident.audited("pay-0004", "erase")? == json!([[1, r#"payload_field=["order.id"]"#]])
    );
    ensure!(incident.audited("", "delete")? == json!([[DECLINED, "exit_code=2"]]));

    // At this rate, the steps are on later pages than their workflow.
    incident.run(&["queue", "resume", "pay"])?;
    let steps = [("a", &[][..]), ("b", &["a"])]
        .map(|(name, after)| json!({"name": name, "after": after, "type": "pay", "queue": "pay"}));
    let flow = json!({"id": "flow", "queue": "pay", "steps": steps});
    http::post(&incident.cluster, 1, "/v1/tasks", &flow)?;
    incident.run(&["task", "wait", "flow"])?;
    // A preview refuses a step if it skips the step's workflow, which has changed after `as_of`.
    let list = incident.run(&["task", "list", "--prefix=flow~"])?;
    let steps = list["tasks"].as_array().context("no list")?;
    let step = steps.iter().find(|it| it["name"] == "flow~a").context("no step")?;
    let mut request = json!({"ids": ["flow", step["id"]], "as_of": step["updated_at"]});
    for dry_run in [true, false] {
        request["dry_run"] = dry_run.into();
        let reply = http::post(&incident.cluster, 1, "/v1/tasks/erase", &request)?.body;
        ensure!(reply["left"] == 1 && reply["refused"] == 1, "dry run {dry_run}: {reply}");
    }
    let since = incident.run(&["task", "get", "flow"])?["created_at"].clone();
    let since = format!("--created-after={}", since.as_str().context("no time")?);
    let erased = incident.run(&["task", "erase", "--queue=pay", &since, "--rate=19", "--yes"])?;
    // A step that history has erased before its page is read is not counted.
    ensure!(erased["refused"] == 0, "{erased}");
    ensure!(incident.counts(&["--queue=pay", &since])?.is_empty(), "a step remains");
    Ok(())
}

#[test]
fn commands_repair_it_on_sqlite() -> Result<()> {
    repair_with_commands(&Incident::begin(1, None, 100)?)
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn commands_repair_more_than_one_page_on_sqlite() -> Result<()> {
        dtask_tests::exclusive::run_alone();
        // This is more than one page of a search, and of the failed attempts that `errors` reads.
        repair_with_commands(&Incident::begin(1, None, 1_020)?)
    }
}

#[cfg(feature = "services")]
mod services {
    use dtask_tests::browser::Browser;

    use super::*;

    #[test]
    fn commands_repair_it_on_postgres() -> Result<()> {
        let server = Postgres::start()?;
        repair_with_commands(&Incident::begin(3, Some(&server), 100)?)
    }

    #[test]
    fn web_ui_repairs_it_through_a_follower() -> Result<()> {
        let incident = Incident::begin(3, None, 100)?;
        let browser = Browser::start("UTC")?;
        let home = format!(
            "http://127.0.0.1:{}",
            incident.cluster.http_port(incident.cluster.follower()?)
        );
        let shows = |selector: &str, text: &str| {
            let element = format!("document.querySelector({})", json!(selector));
            let script = format!("return !!{element}?.innerText.includes({})", json!(text));
            browser.until(&format!("{text:?} in {selector}"), &script)
        };
        browser.set_viewport(1280, "light")?;
        browser.open(&format!("{home}/tasks?queue=pay"))?;
        shows(".tabs a[href*='status=failed']", "130")?;
        browser.open(&home)?;
        shows(".recent-failures tbody tr", "100 tasks")?;
        shows(".recent-failures tbody tr", ERROR)?;
        browser.click(".recent-failures h2 a", "")?;
        shows("table.errors tbody tr", ERROR)?;
        incident.deploy_fix()?;
        browser.click("table.errors tbody tr:first-child button", "Retry")?;
        shows("dialog", "Tasks per second")?;
        browser.run("document.querySelector('dialog [name=rate]').focus()")?;
        browser.press("30")?;
        shows("dialog", "--rate 30")?;
        browser.click("dialog button", "Retry 100 tasks")?;
        shows("dialog", "of 100 tasks done")?;
        shows("body", "100 tasks retried")?;
        incident.check_clean()?;
        browser.open(&format!("{home}/audit"))?;
        shows("table.audit tbody tr", "100 tasks: ")?;

        browser.open(&format!("{home}/cluster"))?;
        shows(".retention", "forever")?;
        browser.click(".retention button", "Edit retention")?;
        browser.press("7d\u{e004}90d")?;
        browser.click("dialog label", "Also delete")?;
        browser.click("dialog button", "Preview")?;
        shows("dialog + dialog", "would delete nothing now")?;
        browser.click("dialog button", "Go back")?;
        ensure!(
            incident.run(&["cluster", "settings"])?["retain"].is_null(),
            "a preview was applied"
        );
        browser.until("the form", "return document.activeElement.id === 'retain'")?;
        browser.run("document.activeElement.select()")?;
        browser.press("2d")?;
        browser.click("dialog button", "Preview")?;
        shows("dialog + dialog", "Finished tasks: 2d")?;
        browser.click("dialog button", "Change retention")?;
        shows(".retention", "2d, for all history")?;
        shows(".retention", "90d")?;
        let complaints = browser.console_errors()?;
        ensure!(complaints.is_empty(), "{complaints:?}");
        Ok(())
    }
}
