//! Fills a cluster with sample data for the web UI's tests, in about 30 seconds: schedules that
//! succeed, fail or skip, a flooded queue, a workflow, and pauses with notes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http;

/// A task name with HTML injection and a right-to-left override.
pub const HOSTILE: &str = "<img src=x onerror=\"window.hacked=1\"> \u{202e}gpj.exe";

/// A sample schedule, with the number of runs to trigger and its shell command.
struct SampleSchedule {
    id: &'static str,
    name: &'static str,
    rule: (&'static str, &'static str),
    timezone: &'static str,
    queue: &'static str,
    runs: u32,
    line: &'static str,
}

/// A shell command whose duration varies with the run number.
const WORK: &str = "echo \"run $DTASK_TASK_RUN begins\"; sleep 0.$((DTASK_TASK_RUN * 7 % 5 + 1))";

const SCHEDULES: &[SampleSchedule] = &[
    SampleSchedule {
        id: "nightly-report",
        name: "Nightly report",
        rule: ("cron_expr", "30 2 * * *"),
        timezone: "Europe/Paris",
        queue: "reports",
        runs: 20,
        line: "printf '\\033[32mconnecting\\033[0m to db-7.internal\\n'; sleep 0.2; \
               [ $DTASK_TASK_RUN -lt 18 ] || { printf '\\033[1;31merror\\033[0m: connection refused\\n' >&2; exit 1; }",
    },
    SampleSchedule {
        id: "import-orders",
        name: "Orders of the shops",
        rule: ("cron_expr", "*/10 * * * *"),
        timezone: "Europe/Berlin",
        queue: "import",
        runs: 18,
        line: "",
    },
    SampleSchedule {
        id: "close-month",
        name: "Close the month",
        rule: ("cron_expr", "0 4 1 * *"),
        timezone: "America/New_York",
        queue: "billing",
        runs: 6,
        line: "",
    },
    SampleSchedule {
        id: "backup",
        name: "Backup of the shop",
        rule: ("cron_expr", "0 1 * * *"),
        timezone: "Asia/Kolkata",
        queue: "default",
        runs: 20,
        line: "",
    },
    SampleSchedule {
        id: "rates",
        name: "",
        rule: ("every", "1h"),
        timezone: "",
        queue: "import",
        runs: 12,
        line: "[ $DTASK_TASK_RUN -ne 5 ] || exit 3",
    },
    SampleSchedule {
        id: "newsletter",
        name: "Newsletter",
        rule: ("cron_expr", "0 9 * * 2"),
        timezone: "America/Sao_Paulo",
        queue: "mail",
        runs: 9,
        line: "",
    },
    // This runs longer than its interval, so some fire times are skipped.
    SampleSchedule {
        id: "slow-sync",
        name: "",
        rule: ("every", "1s"),
        timezone: "",
        queue: "default",
        runs: 0,
        line: "sleep 2.5",
    },
];

const HOSTILE_SCHEDULE: SampleSchedule = SampleSchedule {
    id: "hostile",
    name: HOSTILE,
    rule: ("cron_expr", "0 12 * * *"),
    timezone: "UTC",
    queue: "default",
    runs: 2,
    line: "printf '<script>window.hacked=1</script>\\n\\033]0;title\\007\\033[2Jcleared\\n'; \
           echo '<img src=x onerror=\"window.hacked=1\">' >&2; exit 1",
};

/// How many times a request is tried while the cluster has no leader.
const TRIES: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The number of tasks of a type that no worker handles.
const FLOOD: usize = 400;

/// Creates all the sample data. The cluster needs a worker that runs commands.
pub fn populate(cluster: &Cluster) -> Result<()> {
    run(cluster, SCHEDULES)?;
    let flood: Vec<Value> = (0..FLOOD)
        .map(|number| json!({"id": format!("video-{number}"), "type": "ffmpeg", "queue": "media"}))
        .collect();
    post(cluster, "/v1/tasks/batch", &json!({ "tasks": flood }))?;
    post(cluster, "/v1/tasks", &sales())?;
    post(cluster, "/v1/tasks/sales/trigger", &json!({}))?;
    let long = "echo '{\"progress\":40,\"note\":\"scene two\"}' >> \"$DTASK_TASK_REPORT\"; \
                for i in $(seq 600); do echo \"frame $i of 600\"; sleep 0.5; done";
    post(cluster, "/v1/tasks", &exec("render", long))?;
    post(cluster, "/v1/tasks", &exec("resize-17", "echo no space left on device >&2; exit 1"))?;
    let note = json!({"note": "the new template is not ready, Ana"});
    post(cluster, "/v1/tasks/newsletter/pause", &note)?;
    post(cluster, "/v1/queues/mail/pause", &json!({"note": "the relay is down"}))?;
    post(cluster, "/v1/queues/import/limit", &json!({"concurrency": 4}))?;
    std::thread::sleep(Duration::from_secs(1));
    Ok(())
}

/// Adds a schedule whose name and output contain HTML and terminal escape sequences.
pub fn add_hostile_task(cluster: &Cluster) -> Result<()> {
    run(cluster, &[HOSTILE_SCHEDULE])
}

fn run(cluster: &Cluster, schedules: &[SampleSchedule]) -> Result<()> {
    for schedule in schedules {
        submit(cluster, schedule)?;
    }
    // Each run is triggered after the previous one has finished, so that they do not overlap.
    let most = schedules.iter().map(|schedule| schedule.runs).max().unwrap_or(0);
    for round in 0..most {
        for schedule in schedules.iter().filter(|schedule| round < schedule.runs) {
            post(cluster, &format!("/v1/tasks/{}/trigger", schedule.id), &json!({}))?;
        }
        for schedule in schedules.iter().filter(|schedule| round < schedule.runs) {
            let wait = format!("/v1/tasks/{}/wait?timeout=20s&run={}", schedule.id, round + 1);
            http::get(cluster, 1, &wait)?;
        }
    }
    Ok(())
}

fn submit(cluster: &Cluster, schedule: &SampleSchedule) -> Result<()> {
    let mut task = exec(schedule.id, &format!("{WORK}; {}", schedule.line));
    let (field, rule) = schedule.rule;
    task[field] = rule.into();
    for (field, text) in [("name", schedule.name), ("timezone", schedule.timezone)] {
        if !text.is_empty() {
            task[field] = text.into();
        }
    }
    task["queue"] = schedule.queue.into();
    post(cluster, "/v1/tasks", &task)
}

/// A workflow in which one step fails, one is skipped and one cleans up.
fn sales() -> Value {
    let step = |name: &str, after: &[&str], line: &str| {
        let payload = json!({"argv": ["sh", "-c", line]});
        json!({"name": name, "after": after, "type": "exec", "payload": payload})
    };
    let mut clean = step("clean", &["load"], "true");
    clean["on_upstream_failure"] = "only".into();
    let steps = [
        step("europe", &[], "true"),
        step("asia", &[], "true"),
        step("load", &["europe", "asia"], "echo the warehouse is full >&2; exit 2"),
        step("announce", &["load"], "true"),
        clean,
    ];
    json!({
        "id": "sales", "every": "24h", "max_retries": 0, "steps": steps,
        "deadline": "2h", "prefer": {"disk": "fast"},
    })
}

/// A task that runs a shell command once, without retries.
pub fn exec(id: &str, line: &str) -> Value {
    let payload = json!({"argv": ["sh", "-c", line]});
    json!({"id": id, "type": "exec", "payload": payload, "max_retries": 0})
}

/// Sends a POST that must succeed, and retries it across leader changes. A duplicate is harmless
/// here.
pub fn post(cluster: &Cluster, path: &str, body: &Value) -> Result<()> {
    for _ in 0..TRIES {
        let answer = http::post(cluster, 1, path, body)?;
        if answer.status != 503 {
            ensure!(answer.status < 300, "POST {path} with {body}: {answer:?}");
            return Ok(());
        }
        std::thread::sleep(RETRY_DELAY);
    }
    bail!("POST {path}: no leader within {TRIES} tries")
}
