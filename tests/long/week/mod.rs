//! End-to-end scenarios from a team's week: schedule updates, a flooded queue, a holiday, a
//! concurrency limit, a backfill and a deployment. The leader is killed and restarted in each.
//!
//! The commands record their own attempts. The tests check those records and compare DTask's
//! replies with them.

mod friday;

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_proto::v1;
use dtask_proto::v1::task_service_client::TaskServiceClient;
use dtask_tests::cluster::{Cluster, dtask};
use dtask_tests::command_log::{self, CommandRecord, command, max_concurrency};
use dtask_tests::http::{TestResponse, get, patch};
use dtask_tests::load::clients;
use dtask_tests::sample_data::{exec, post};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustix::process::Signal;
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

const PATIENCE: Duration = Duration::from_secs(60);
/// One second in microseconds.
const SECOND: i64 = 1_000_000;

fn cluster() -> Result<Cluster> {
    let mut cluster = Cluster::new(3)?;
    cluster.start_all()?;
    cluster.start_worker("w1", 8)?;
    cluster.leader()?;
    Ok(cluster)
}

/// Kills the leader with SIGKILL and restarts it.
fn restart_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    cluster.start(leader)
}

/// Runs `dtask` and returns its output. `words` is split at spaces, and `rest` is passed unchanged.
fn run_cli(cluster: &Cluster, words: &str, rest: &[&str]) -> Result<String> {
    let output = dtask()
        .args(["--server", &cluster.servers()])
        .args(words.split(' '))
        .args(rest)
        .current_dir(cluster.folder())
        .output()?;
    let [out, error] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("$ dtask {words} {}\n{out}{error}", rest.join(" "));
    ensure!(output.status.success(), "`dtask {words}` ended with {}: {error}", output.status);
    Ok(out.into_owned())
}

/// Retries a request on all nodes until one replies with a status other than 503.
fn any_node(
    cluster: &Cluster,
    ask: impl Fn(usize) -> Result<TestResponse>,
) -> Result<TestResponse> {
    cluster.until("a node answers", PATIENCE, |cluster| {
        Ok(cluster.ids().filter_map(|id| ask(id).ok()).find(|answer| answer.status != 503))
    })
}

fn get_json(cluster: &Cluster, path: &str) -> Result<Value> {
    let answer = any_node(cluster, |id| get(cluster, id, path))?;
    ensure!(answer.status == 200, "{path}: {answer:?}");
    Ok(answer.body)
}

fn rows(cluster: &Cluster, path: &str, name: &str) -> Result<Vec<Value>> {
    get_json(cluster, path)?[name]
        .as_array()
        .cloned()
        .with_context(|| format!("{path} has no {name}"))
}

/// Waits until the commands' records satisfy `enough`.
fn until(
    cluster: &Cluster,
    what: &str,
    enough: impl Fn(&[CommandRecord]) -> bool,
) -> Result<Vec<CommandRecord>> {
    cluster.until(what, PATIENCE, |cluster| {
        let records = command_log::read(&cluster.effects())?;
        Ok(enough(&records).then_some(records))
    })
}

fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

/// The whole seconds after `from`, up to `to`, in microseconds.
fn seconds(from: i64, to: i64) -> impl Iterator<Item = i64> {
    (from / SECOND + 1..=to / SECOND).map(|second| second * SECOND)
}

/// Attempts by their fire time.
fn by_fire_time<'a>(
    records: impl IntoIterator<Item = &'a CommandRecord>,
) -> BTreeMap<i64, Vec<&'a CommandRecord>> {
    let mut fired = BTreeMap::<i64, Vec<&CommandRecord>>::new();
    for note in records {
        fired.entry(note.fire).or_default().push(note);
    }
    fired
}

/// One version of a schedule. It took effect at some time between the request and its reply.
struct ScheduleVersion {
    asked: i64,
    answered: i64,
    /// The seconds between two fire times.
    every: i64,
    /// The label that this version's runs record.
    word: &'static str,
}

impl ScheduleVersion {
    /// Applies a version through `say`. Each run fails once and is retried after 1 second, so that
    /// updates arrive during a run.
    fn by(every: i64, word: &'static str, say: impl FnOnce(&str) -> Result<()>) -> Result<Self> {
        let asked = now();
        say(&format!("{}; [ $DTASK_TASK_ATTEMPT -gt 1 ]", command(word, "true")))?;
        Ok(Self { asked, answered: now(), every, word })
    }

    fn fires_at(&self, moment: i64) -> bool {
        moment % (self.every * SECOND) == 0
    }
}

/// The versions that may have been in effect between `from` and `to`.
fn in_effect(versions: &[ScheduleVersion], from: i64, to: i64) -> &[ScheduleVersion] {
    let first = versions.iter().rposition(|it| it.answered < from).unwrap_or(0);
    let last = versions.iter().rposition(|it| it.asked <= to).unwrap_or(0);
    &versions[first..=last.max(first)]
}

/// Updates the schedule through the CLI, then through HTTP during a failover, where a stale update
/// is refused, and then through gRPC.
#[test]
fn schedule_updates_lose_no_fire_time() -> Result<()> {
    const PRICES: &str = "/v1/tasks/prices";
    let mut cluster = cluster()?;
    let runs = |cluster: &Cluster, word: &str| {
        until(cluster, word, |records| records.iter().any(|note| note.label == word)).map(drop)
    };
    let mut versions = vec![ScheduleVersion::by(2, "first", |line| {
        let words = "submit --id prices --overlap allow --misfire fire-all --backoff fixed --cron";
        run_cli(&cluster, words, &["*/2 * * * * *", "--", "sh", "-c", line]).map(drop)
    })?];
    runs(&cluster, "first")?;
    versions.push(ScheduleVersion::by(1, "second", |line| {
        let rest = ["* * * * * *", "--", "sh", "-c", line];
        run_cli(&cluster, "task update prices --cron", &rest).map(drop)
    })?);
    runs(&cluster, "second")?;

    let payload = |line: &str| json!({"argv": ["sh", "-c", line]});
    let seen = any_node(&cluster, |id| get(&cluster, id, PRICES))?.etag;
    let edit = |cluster: &Cluster, line: &str| {
        let edit = json!({ "payload": payload(line) });
        any_node(cluster, |id| patch(cluster, id, PRICES, &seen, &edit))
    };
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    versions.push(ScheduleVersion::by(1, "third", |line| {
        let answer = edit(&cluster, line)?;
        ensure!(answer.status == 200, "{answer:?}");
        Ok(())
    })?);
    let late = edit(&cluster, "exit 9")?;
    ensure!(late.status == 412 && late.body["reason"] == "REVISION_MISMATCH", "{late:?}");
    cluster.start(leader)?;
    runs(&cluster, "third")?;
    versions.push(ScheduleVersion::by(1, "fourth", |line| {
        update_by_grpc(&cluster, "prices", &payload(line))
    })?);
    runs(&cluster, "fourth")?;
    each_fire_time_ran_once_as_told(&cluster, &versions)
}

fn each_fire_time_ran_once_as_told(cluster: &Cluster, versions: &[ScheduleVersion]) -> Result<()> {
    let closing = now();
    let due = seconds(versions[0].answered, closing);
    let due: Vec<_> =
        due.filter(|at| in_effect(versions, *at, *at).iter().all(|it| it.fires_at(*at))).collect();
    let ended = |note: &&CommandRecord| note.attempt == 2 && note.end.is_some();
    let records = until(cluster, "every fire time has run", |records| {
        let fired = by_fire_time(records);
        due.iter().all(|at| fired.contains_key(at))
            && fired.range(..=closing).all(|(_, attempts)| attempts.iter().any(ended))
    })?;
    let mut fired = by_fire_time(&records);
    fired.retain(|at, _| *at <= closing);
    for (at, attempts) in &fired {
        let [first, second] = attempts[..] else {
            bail!("fire time {at} has other attempts than two: {attempts:?}")
        };
        let asked_for = in_effect(versions, *at, *at).iter().any(|it| it.fires_at(*at));
        ensure!(asked_for, "unexpected fire time {at}: {first:?}");
        // A run that has started keeps its payload for every attempt.
        let may = in_effect(versions, *at, first.start).iter().any(|it| it.word == first.label);
        ensure!(may && first.label == second.label, "a wrong payload: {attempts:?}");
    }
    let under_way = |edit: &ScheduleVersion| {
        let between =
            |it: &Vec<&CommandRecord>| it[0].start < edit.asked && edit.answered < it[1].start;
        fired.values().any(between)
    };
    ensure!(versions[1..].iter().any(under_way), "no edit came between two attempts of a run");
    let listed = rows(cluster, "/v1/tasks/prices/runs?page_size=1000", "runs")?;
    let listed: Vec<_> = listed.iter().map(fire_time).collect::<Result<_>>()?;
    ensure!(listed.iter().filter(|at| **at <= closing).eq(fired.keys()), "{listed:?}");
    Ok(())
}

fn update_by_grpc(cluster: &Cluster, id: &str, payload: &Value) -> Result<()> {
    let task = v1::TaskSpec {
        id: id.to_owned(),
        payload: serde_json::to_vec(payload)?.into(),
        ..v1::TaskSpec::default()
    };
    let edit = v1::UpdateTaskRequest { task: Some(task), ..v1::UpdateTaskRequest::default() };
    by_grpc(cluster, async |client| client.update_task(edit.clone()).await).map(drop)
}

/// Retries a gRPC call on all nodes until one replies.
fn by_grpc<T>(
    cluster: &Cluster,
    ask: impl AsyncFn(&mut TaskServiceClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T> {
    let servers: Vec<_> = cluster.ids().map(|id| cluster.grpc(id)).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    cluster.until("a node answers", PATIENCE, |_| {
        runtime.block_on(async {
            for mut client in clients(&servers)? {
                match ask(&mut client).await {
                    Ok(answer) => return Ok(Some(answer.into_inner())),
                    // The node has just restarted, or knows no leader yet.
                    Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => {}
                    Err(status) => return Err(status.into()),
                }
            }
            Ok(None)
        })
    })
}

fn submit_by_grpc(cluster: &Cluster, tasks: &[Value]) -> Result<()> {
    let tasks = serde_json::from_str(&json!(tasks).to_string())?;
    let batch = v1::SubmitTasksRequest { tasks, ..v1::SubmitTasksRequest::default() };
    let answer = by_grpc(cluster, async |client| client.submit_tasks(batch.clone()).await)?;
    ensure!(answer.results.iter().all(|it| it.accepted.is_some()), "{answer:?}");
    Ok(())
}

fn fire_time(run: &Value) -> Result<i64> {
    let at = run["scheduled_for"].as_str().context("a run without its fire time")?;
    Ok(at.parse::<Timestamp>()?.as_microsecond())
}

#[test]
fn per_key_limit_keeps_a_flood_from_starving_others() -> Result<()> {
    const FLOOD: usize = 2_000;
    const OTHERS: usize = 10;
    let mut cluster = cluster()?;
    run_cli(&cluster, "queue limit import --concurrency 5 --per-key 2", &[])?;
    let line = command("import", "sleep 0.05");
    let file = |number| {
        let mut task = exec(&format!("flood-{number}"), &line);
        (task["queue"], task["key"]) = ("import".into(), "customer-0".into());
        task
    };
    let flood: Vec<_> = (1..=FLOOD).map(file).collect();
    submit_by_grpc(&cluster, &flood)?;
    until(&cluster, "the flood runs", |records| !records.is_empty())?;
    restart_leader(&mut cluster)?;
    for number in 1..=OTHERS {
        let words = format!("submit --id other-{number} --queue import --key customer-{number}");
        run_cli(&cluster, &words, &["--", "sh", "-c", &line])?;
    }
    let is_flood = |note: &&CommandRecord| note.task.starts_with("flood");
    let records = until(&cluster, "the others are served", |records| {
        let others = records.iter().filter(|note| !is_flood(note));
        others.filter(|note| note.end.is_some()).count() == OTHERS
    })?;
    let flood: Vec<_> = records.iter().filter(is_flood).collect();
    ensure!(flood.len() < FLOOD / 2, "the others have waited for {} of the flood", flood.len());
    let (of_all, of_one) = (max_concurrency(&records), max_concurrency(flood));
    ensure!(of_all <= 5 && of_one == 2, "{of_all} at once, {of_one} of one customer");
    let last = get_json(&cluster, &format!("/v1/tasks/flood-{FLOOD}"))?;
    ensure!(last["wait"]["code"] == "key_limit", "{last}");
    let listed = run_cli(&cluster, "queue list", &[])?;
    let import = listed.lines().find(|line| line.starts_with("import")).unwrap_or_default();
    let limits = import.split_whitespace().skip(2).take(3);
    ensure!(limits.eq(["of", "5", "2"]), "five at once, two of a customer: {listed}");

    // Cancel the rest of the flood. Each of its tasks has then either succeeded or been cancelled.
    run_cli(&cluster, "task cancel --queue import --yes", &[])?;
    cluster.until("nothing is left", PATIENCE, |cluster| {
        let left = rows(cluster, "/v1/tasks?queue=import&status=pending,running", "tasks")?;
        Ok(left.is_empty().then_some(()))
    })?;
    let ended = "task delete --queue import --status succeeded,cancelled --dry-run -o json";
    let ended: Value = serde_json::from_str(&run_cli(&cluster, ended, &[])?)?;
    ensure!(ended["count"] == FLOOD + OTHERS, "{ended}");
    Ok(())
}

#[test]
fn nothing_runs_on_a_holiday() -> Result<()> {
    let mut cluster = cluster()?;
    let now = Timestamp::from_microsecond(now())?;
    // A zone whose date differs from UTC's, and where midnight is more than an hour away.
    let far_east = TimeZone::UTC.to_datetime(now).hour() >= 10;
    let zone = if far_east { "Pacific/Kiritimati" } else { "Pacific/Pago_Pago" };
    let today = TimeZone::get(zone)?.to_datetime(now).date();
    let rule = ["* * * * * *", "--timezone", zone];
    let opens = format!("{}T00:00:00", today.tomorrow()?);
    for (id, holiday) in [("till", today), ("alarm", today.yesterday()?)] {
        let line = command(id, "true");
        let words = format!("submit --id {id} --except {holiday} --cron");
        run_cli(&cluster, &words, &[&rule[..], &["--", "sh", "-c", &line]].concat())?;
    }
    let of =
        |records: &[CommandRecord], id: &str| records.iter().filter(|note| note.task == id).count();
    until(&cluster, "the alarm is on", |records| of(records, "alarm") > 0)?;
    restart_leader(&mut cluster)?;
    let so_far = of(&command_log::read(&cluster.effects())?, "alarm");
    let records =
        until(&cluster, "the alarm is still on", |records| of(records, "alarm") > so_far + 1)?;
    ensure!(of(&records, "till") == 0, "it ran on a holiday: {records:?}");
    ensure!(rows(&cluster, "/v1/tasks/till/runs", "runs")?.is_empty(), "nothing was due");
    let next: Value =
        serde_json::from_str(&run_cli(&cluster, "fires till --page-size 1 -o json", &[])?)?;
    ensure!(next["fires"][0]["local"] == opens, "it opens at {opens}: {next}");

    // Remove the holiday again.
    let task = Some(v1::TaskSpec { id: "till".into(), ..v1::TaskSpec::default() });
    let open = v1::UpdateTaskRequest { task, reset: vec!["except".into()], ..Default::default() };
    by_grpc(&cluster, async |client| client.update_task(open.clone()).await)?;
    until(&cluster, "the till is open", |records| of(records, "till") > 0)?;
    Ok(())
}

#[test]
fn queue_concurrency_limit_holds_across_a_failover() -> Result<()> {
    const QUERIES: usize = 20;
    let mut cluster = cluster()?;
    cluster.start_worker("w2", 8)?;
    run_cli(&cluster, "queue limit database --concurrency 5", &[])?;
    let query = |number| {
        let mut task = exec(&format!("query-{number}"), &command("query", "sleep 0.6"));
        task["queue"] = "database".into();
        task
    };
    let queries: Vec<_> = (1..=QUERIES).map(query).collect();
    post(&cluster, "/v1/tasks/batch", &json!({ "tasks": queries[..QUERIES / 2] }))?;
    submit_by_grpc(&cluster, &queries[QUERIES / 2..])?;
    until(&cluster, "all connections are taken", |records| max_concurrency(records) >= 5)?;
    restart_leader(&mut cluster)?;
    let records = until(&cluster, "all queries have ended", |records| {
        records.iter().filter(|note| note.end.is_some()).count() == QUERIES
    })?;
    ensure!(max_concurrency(&records) == 5 && records.len() == QUERIES, "{records:?}");
    cluster.until("all have succeeded", PATIENCE, |cluster| {
        let done = rows(cluster, "/v1/executions?queue=database&status=succeeded", "executions")?;
        Ok((done.len() == QUERIES).then_some(()))
    })
}

#[test]
fn backfill_runs_each_fire_time_once_beside_the_live_schedule() -> Result<()> {
    /// Each second stands for one day.
    const DAYS: i64 = 30;
    let mut cluster = cluster()?;
    let words = "submit --id figures --overlap allow --misfire fire-all --cron";
    let line = command("figures", "sleep 0.3");
    run_cli(&cluster, words, &["* * * * * *", "--", "sh", "-c", &line])?;
    let accepted = now();
    let to = (accepted / SECOND - DAYS) * SECOND;
    let from = to - DAYS * SECOND;
    let moment = |at| Ok::<_, jiff::Error>(Timestamp::from_microsecond(at)?.to_string());
    let range = ["--from", &moment(from)?, "--to", &moment(to)?];
    let count = v1::BackfillTaskRequest {
        id: "figures".into(),
        from: Some(from),
        to: Some(to),
        dry_run: true,
        ..Default::default()
    };
    let counted = by_grpc(&cluster, async |client| client.backfill_task(count.clone()).await)?;
    ensure!(counted.backfill.as_ref().and_then(|it| it.fires) == Some(DAYS as u32), "{counted:?}");
    run_cli(&cluster, "task backfill figures --parallel 3", &range)?;
    let is_past = |note: &&CommandRecord| note.fire < to;
    until(&cluster, "a week is done", |records| records.iter().filter(is_past).count() > 7)?;
    restart_leader(&mut cluster)?;
    cluster.until("the month is done", PATIENCE, |cluster| {
        Ok(get_json(cluster, "/v1/tasks/figures")?["backfill"].is_null().then_some(()))
    })?;

    let closing = now();
    let due: Vec<_> = seconds(from - 1, to - 1).chain(seconds(accepted, closing)).collect();
    let records = until(&cluster, "every fire time has run", |records| {
        let fired = by_fire_time(records.iter().filter(|note| note.end.is_some()));
        due.iter().all(|at| fired.contains_key(at))
    })?;
    let fired = by_fire_time(&records);
    let twice = fired.values().find(|runs| runs.len() > 1);
    ensure!(twice.is_none(), "a fire time ran twice: {twice:?}");
    let archived: Vec<_> = records.iter().filter(is_past).collect();
    let (days, most) = (archived.len(), max_concurrency(archived));
    ensure!(days == DAYS as usize && most == 3, "{days} days, {most} at once");
    let listed = rows(&cluster, "/v1/tasks/figures/runs?page_size=1000", "runs")?;
    let again = listed.iter().filter(|run| run["cause"] == "backfill").count();
    ensure!(again == days, "{again} runs are said to be backfilled");
    Ok(())
}
