//! Calendars on the command line: `apply`, `export`, `calendar`, `cron next` and the options of a
//! schedule. Dates are in 2088 and 2089, where 25 December 2088 is a Saturday.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask_tests::cluster::{Cluster, dtask};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(90);
const BANK: &str = "\
calendar: bank
dates:
  - 01-01
  - {date: 2088-12-27, through: 2088-12-28, name: Christmas}
timezone: Europe/Paris
windows:
  - {from: 2089-07-01T18:00, until: 2089-07-05T06:00, name: Freeze}
";
const CLOSE: &str = "\
id: close
type: x
cron_expr: 0 7 * * *
starts_at: 2088-12-20T00:00:00Z
calendars: [bank]
business_day: -4
";

/// A cluster of one node, and the address to which commands connect.
struct Site {
    cluster: Cluster,
    server: String,
}

impl Site {
    fn start() -> Result<Self> {
        let mut cluster = Cluster::new(1)?;
        cluster.start_all()?;
        cluster.leader()?;
        cluster.until("the cluster is at the newest level", PATIENCE, |cluster| {
            Ok((cluster.http(1, "/v1/cluster")?["level"].as_u64()
                == Some(dtask_tests::LEVEL.into()))
            .then_some(()))
        })?;
        fs::create_dir(cluster.folder().join("in"))?;
        Ok(Self { server: cluster.servers(), cluster })
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.cluster.folder().join(name), text)?)
    }

    /// Runs a command in which `_` stands for a space, checks its exit status, and returns its
    /// standard output and standard error.
    fn run(&self, line: &str, code: i32) -> Result<(String, String)> {
        let words = line.split(' ').map(|word| word.replace('_', " "));
        let mut command = dtask();
        command.args(["--server", &self.server]).args(words).current_dir(self.cluster.folder());
        let output = command.output()?;
        let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        println!("$ dtask {line}\n{out}{error}");
        ensure!(output.status.code() == Some(code), "`{line}` ended with {}", output.status);
        Ok((out.into_owned(), error.into_owned()))
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.run(&format!("{line} -o json"), 0)?.0)?)
    }

    /// Like `run`, and checks that the output contains `expected`.
    fn prints(&self, line: &str, code: i32, expected: &str) -> Result<()> {
        let (out, error) = self.run(line, code)?;
        ensure!(out.contains(expected) || error.contains(expected), "`{line}` lacks {expected:?}");
        Ok(())
    }
}

#[test]
fn apply_creates_calendars_before_tasks_and_prunes_them_afterwards() -> Result<()> {
    let site = Site::start()?;
    let apply = "apply -f in --owner ops";
    site.write("in/a.yaml", &format!("{CLOSE}paused: false\n"))?;
    site.prints(&format!("{apply} --dry-run"), 1, "! close: calendar bank does not exist")?;
    site.write("in/b.yaml", &BANK.replace("01-01", "01-32"))?;
    site.prints(apply, 2, "in/b.yaml:3: dates[0]")?;
    site.write("in/b.yaml", BANK)?;

    // The dry run predicts the same fire time as the cluster, without creating the calendar.
    for line in [&format!("{apply} --dry-run"), apply] {
        ensure!(site.json("calendar list")?["calendars"] == json!([]));
        let (out, error) = site.run(line, 0)?;
        ensure!(out == "+ calendar bank\n+ close\n" && error.contains("time 2088-12-24T07:00"));
    }
    ensure!(site.json("task get close")?["next_run_at"] == "2088-12-24T07:00:00Z");
    ensure!(site.run(&format!("{apply} --dry-run --exit-code"), 0)?.0 == "= 2 unchanged\n");
    ensure!(site.json("apply -f in/a.yaml --owner ops")?.get("calendars").is_none());

    site.write("in/b.yaml", &BANK.replace("12-28", "12-27"))?;
    let change = "~ calendar bank: - date 2088-12-28 (Christmas)\n= 1 unchanged\n";
    ensure!(site.run(&format!("{apply} --dry-run --exit-code"), 1)?.0 == change);
    site.prints("apply -f in/b.yaml --owner mail", 1, "the calendar is owned by ops, not mail")?;
    let removed = &site.json(apply)?["calendars"][0]["changes"][0]["from"];
    ensure!(*removed == json!({"date": "2088-12-28", "name": "Christmas"}));
    ensure!(site.json("calendar get bank")?["revision"] == 2);

    // Files without tasks must not prune every schedule by accident.
    site.prints("apply -f in/b.yaml --owner ops --prune", 2, "--yes")?;
    site.prints("calendar delete bank", 4, "close")?;
    site.prints("apply -f in/a.yaml --owner ops --prune", 1, "the schedule close uses it")?;
    site.write("other.yaml", "{id: other, type: x, every: 1h}")?;
    for dry_run in [" --dry-run", ""] {
        let (out, _) = site.run(&format!("apply -f other.yaml --owner ops --prune{dry_run}"), 0)?;
        ensure!(out == "+ other\n- close\n- calendar bank\n");
    }
    site.prints("calendar get bank", 3, "dtask calendar list")
}

#[test]
fn exported_calendars_and_paused_schedules_apply_unchanged() -> Result<()> {
    let site = Site::start()?;
    // The task has the calendar's name, and is created paused.
    let task = CLOSE.replace("id: close", "id: bank");
    site.write("in/a.yaml", &format!("{task}paused: true\n---\n{BANK}"))?;
    site.run("apply -f in", 0)?;
    let (exported, _) = site.run("export", 0)?;
    ensure!(exported.starts_with("calendar: bank\n") && exported.contains("business_day: -4\n"));
    site.write("all.yaml", &exported)?;
    site.write("all.json", &site.run("export -o json", 0)?.0)?;
    site.write("got.yaml", &site.run("calendar get bank -o yaml", 0)?.0)?;
    site.run("export --dir out", 0)?;
    for (file, count) in [("all.yaml", 2), ("all.json", 2), ("out", 2), ("got.yaml", 1)] {
        ensure!(site.run(&format!("apply -f {file}"), 0)?.0 == format!("= {count} unchanged\n"));
    }
    site.prints("calendar get bank", 0, "2089-07-01T16:00:00Z  2089-07-05T04:00:00Z  Freeze")?;
    site.prints("calendar list", 0, "mon-fri   3      1        2088-12-31    1")?;
    site.prints("submit -f got.yaml", 2, "dtask apply -f")?;

    // The same files make a separate copy in a namespace, with local or qualified names.
    site.run("--namespace shop apply -f all.yaml", 0)?;
    ensure!(site.run("--namespace shop export", 0)?.0 == exported);
    site.write("shop.yaml", &exported.replace(" bank", " shop/bank"))?;
    for namespace in ["--namespace shop ", ""] {
        ensure!(site.run(&format!("{namespace}apply -f shop.yaml"), 0)?.0 == "= 2 unchanged\n");
    }
    Ok(())
}

#[test]
fn every_preview_shows_what_the_calendars_do() -> Result<()> {
    let site = Site::start()?;
    site.write("in/b.yaml", &format!("{BANK}covers_until: forever\n"))?;
    site.run("apply -f in", 0)?;
    let (rule, start) = ("0_9_25_*_* --calendar bank", "2088-12-01T00:00:00Z");
    let next = |options: &str| {
        let (out, _) = site.run(&format!("cron next {rule} --count 1 {options}"), 0)?;
        anyhow::Ok(out.chars().take(16).collect::<String>())
    };
    ensure!(next(&format!("--after {start}"))? == "2089-01-25T09:00");
    ensure!(next(&format!("--after {start} --on-closed previous"))? == "2088-12-24T09:00");
    // A fire time that was moved past `--after` is still to come.
    ensure!(next("--after 2088-12-26T00:00:00Z --on-closed next")? == "2088-12-29T09:00");
    site.prints("cron next @daily --calendar bnak", 3, "calendar \"bnak\" not found")?;
    site.prints("cron next @daily --business-day -1", 2, "requires calendars")?;
    site.prints("cron next 0_9_*_*_sun --calendar bank", 0, "no further open fire time")?;

    let submit = format!("submit x --id pay --starts-at {start} --cron {rule}");
    site.prints(&submit, 0, "next open fire time 2089-01-25T09:00:00Z")?;
    site.prints("task get pay", 0, "2088-12-25T09:00:00Z (closed, so it is skipped)")?;
    site.prints("fires pay", 0, "skipped: closed by calendar bank: Saturday")?;
    for dry_run in [" --dry-run", ""] {
        let update = format!("task update pay --on-closed next{dry_run}");
        site.prints(&update, 0, "next open fire time 2088-12-29T09:00")?;
    }
    site.prints("fires pay", 0, "moved from 2088-12-25")?;
    site.run("task update pay --cron 0_9_*_*_* --business-day -1", 0)?;
    site.prints("task list", 0, "on the last business day of the month")?;

    // Without its business day, a monthly schedule would run every day.
    site.prints("task update pay --reset calendars", 2, "business_day: requires calendars")?;
    site.run("task update pay --reset calendars,business-day", 0)?;
    ensure!(site.json("task get pay")?["calendars"] == json!([]));
    site.prints("calendar delete bank", 0, "bank deleted")
}
