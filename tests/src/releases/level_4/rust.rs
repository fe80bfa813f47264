//! Unfinished durable functions of the Rust SDK.
//!
//! The worker runs in this process, so an archive has the journals of the SDK in the checkout that
//! recorded it. The functions replay those journals: do not change their calls.

use std::fs::OpenOptions;
use std::future::ready;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use dtask::{Call, DurableTask, Failure, Flow, Race, StepContext, StepOptions, Task, Worker};

use super::{Deployment, expect_repeated_key, until_step_waits};
use crate::releases::level_3::{durable, effects, expect_effects, until_waiting};

/// Its payload is the name of a function, and the task's id is `rust-NAME`.
const FLOW: DurableTask<String> = DurableTask::new("rust-flow");
/// Appends its payload to the effects, and returns it. It fails if that is `broken`.
const EFFECT: Task<String, String> = Task::new("rust-effect");

const QUEUE: &str = "rust";
/// A queue that the release's worker does not serve.
const HELD: &str = "rust-held";
/// The functions that wait for the event `go`.
const WAITING: [&str; 3] = ["settled", "looping", "saga"];

pub(super) fn write(site: &Deployment, dtask: &Path) -> Result<()> {
    for name in WAITING.into_iter().chain(["sleeping", "mapping", "racing", "retrying", "keyed"]) {
        let options = format!("--durable --queue {QUEUE} --max-retries 0 --payload \"{name}\"");
        site.cli(dtask, &format!("submit rust-flow --id rust-{name} {options}"))?;
    }
    site.cli(dtask, "task send rust-settled approval ada")?;
    site.cli(dtask, "task send rust-keyed early kept")?;
    with_worker(site, false, || {
        durable::until_journal_has(site, "rust-settled", "first succeeded, undo succeeded")?;
        for name in WAITING {
            until_waiting(site, &format!("rust-{name}"), "event")?;
        }
        durable::until_journal_has(site, "rust-sleeping", "timer waiting")?;
        durable::until_journal_has(site, "rust-mapping", "map succeeded, child waiting")?;
        durable::until_journal_has(site, "rust-racing", "first waiting")?;
        until_step_waits(site, "rust-retrying")?;
        site.until_run("rust-keyed", 1, "failed")
    })
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    let failed = site.list("/v1/tasks/rust-keyed/executions", "executions")?;
    let has_class = failed.iter().any(|it| it["error_class"] == "core::fmt::Error");
    ensure!(has_class, "the error has lost its class: {failed:?}");
    for name in ["settled", "looping", "racing"] {
        site.cli(dtask, &format!("task send rust-{name} go now --if-waiting"))?;
    }
    site.cli(dtask, "task cancel rust-saga")?;

    // The first effect has the recorded time and UUID, and the last has the results of all calls.
    let stamp = effects(site, "rust-settled").into_iter().next().unwrap_or_default();
    let child = durable::child(site, "rust-settled")?;
    let check = "the step `check` failed: declined";
    let results = format!("{stamp} {check} ada true true 4 {child} child true a+b fast now");
    let settled = [&stamp, "month-2", "month-3", "child", "broken", "a", "b", "fast", &results];
    let outcomes: [(&str, &str, &[&str]); 6] = [
        ("rust-settled", "succeeded", &settled),
        ("rust-sleeping", "succeeded", &["before", "after"]),
        ("rust-looping", "succeeded", &["month-1", "month-2", "month-3", "next 4"]),
        ("rust-mapping", "succeeded", &["a", "b", "got a+b"]),
        ("rust-racing", "succeeded", &["before", "got now"]),
        ("rust-saga", "cancelled", &["charge", "refund"]),
    ];
    with_worker(site, true, || {
        for (id, status, expected) in outcomes {
            site.until_run(id, 1, status)?;
            expect_effects(site, id, expected)?;
        }
        expect_repeated_key(site, "rust-retrying", 1, "after")?;
        expect_repeated_key(site, "rust-keyed", 2, "kept")
    })
}

/// Runs a worker until `wait` returns.
fn with_worker(
    site: &Deployment,
    is_upgraded: bool,
    wait: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let handlers = Handlers { effects: site.path("data/effects"), is_upgraded };
    let worker = Worker::new()
        .servers(site.ids().map(|id| site.grpc(id)))
        .queue(QUEUE)
        .resource(handlers.clone())
        .handle_durable(FLOW, run)
        .handle(EFFECT, move |line, context| ready(handlers.record(context.task_id(), line)));
    let worker = if is_upgraded { worker.queue(HELD) } else { worker };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stop = dtask::CancellationToken::new();
    std::thread::scope(|scope| {
        let running = scope.spawn(|| runtime.block_on(worker.run_until(stop.cancelled())));
        let waited = {
            let _stop = stop.clone().drop_guard();
            wait()
        };
        running.join().expect("the worker does not panic")?;
        waited
    })
}

#[derive(Clone)]
struct Handlers {
    effects: PathBuf,
    is_upgraded: bool,
}

async fn run(name: String, mut flow: Flow) -> Result<(), Failure> {
    let last = match name.as_str() {
        "settled" => settled(&mut flow).await?,
        "sleeping" => {
            step(&mut flow, "before").await?;
            flow.sleep("night", Duration::from_secs(12 * 3600)).await;
            "after".to_owned()
        }
        "looping" => format!("next {}", months(&mut flow, 1, Some(2)).await?),
        "mapping" => {
            let items = ["a", "b"].map(|item| effect(item, HELD).key("items"));
            format!("got {}", flow.map("items", items).await?.join("+"))
        }
        "racing" => {
            step(&mut flow, "before").await?;
            let race = Race::new().event("go", |value: String| value);
            let race = race.task("slow", effect("slow", "unserved"), |result| result);
            format!("got {}", flow.first("race", race).await?)
        }
        "saga" => {
            flow.undo("refund", effect("refund", QUEUE)).await;
            step(&mut flow, "charge").await?;
            flow.undo("unhold", effect("unhold", QUEUE)).await;
            flow.release("unhold").await;
            flow.event("go", None).await?
        }
        "retrying" => {
            let options = StepOptions::new().retries(1).retry_delay(Duration::from_secs(300));
            use_key(&mut flow, options).await?;
            "after".to_owned()
        }
        "keyed" => {
            use_key(&mut flow, StepOptions::new()).await?;
            flow.event("early", None).await?
        }
        _ => return Err(Failure::for_good(format!("there is no function {name}"))),
    };
    step(&mut flow, &last).await.map(drop)
}

/// Makes each kind of call, waits for `go`, and returns all results.
async fn settled(flow: &mut Flow) -> Result<String, Failure> {
    let now = flow.now().await.duration_since(std::time::UNIX_EPOCH)?.as_millis();
    let stamp = format!("{now}/{}", flow.uuid().await);
    step(flow, &stamp).await?;
    let check = flow.step("check", (), |(), _| ready(Err(Failure::for_good("declined")))).await;
    let check: String = check.unwrap_or_else(|failure| failure.message().to_owned());
    flow.sleep("nap", Duration::from_millis(1)).await;
    let approver: String = flow.event("approval", None).await?;
    let never = flow.event::<String>("never", Some(Duration::from_millis(1))).await;
    let is_late = never.is_err_and(|failure| failure.is_timeout());
    let is_new = flow.changed("scan").await;
    let months = months(flow, 2, None).await?;
    let child = flow.start("child", effect("child", QUEUE)).await;
    let (id, result) = (child.id()?.to_owned(), flow.join(&child).await?);
    let is_broken = flow.call("broken", effect("broken", QUEUE)).await.is_err();
    let items = ["a", "b"].map(|item| effect(item, QUEUE).key("items"));
    let items = flow.map("items", items).await?.join("+");
    let race = Race::new().task("fast", effect("fast", QUEUE), |result| result);
    let race = race.task("slow", effect("slow", "unserved"), |result| result);
    let winner = flow.first("race", race).await?;
    flow.undo("unused", effect("unused", QUEUE)).await;
    let go: String = flow.event("go", None).await?;
    Ok(format!(
        "{stamp} {check} {approver} {is_late} {is_new} {months} {id} {result} {is_broken} \
             {items} {winner} {go}"
    ))
}

/// Loops from the month `first` to 3, and waits for `go` in the month `waits`.
async fn months(flow: &mut Flow, first: u8, waits: Option<u8>) -> Result<u8, Failure> {
    let body = |waits: Option<u8>, month: u8, mut flow: Flow| async move {
        step(&mut flow, &format!("month-{month}")).await?;
        if waits == Some(month) {
            flow.event::<String>("go", None).await?;
        }
        Ok(if month == 3 { ControlFlow::Break(4) } else { ControlFlow::Continue(month + 1) })
    };
    flow.repeat("month", waits, first, body).await
}

/// Runs a step, and then one that records its idempotency key and fails under the release.
async fn use_key(flow: &mut Flow, options: StepOptions) -> Result<(), Failure> {
    step(flow, "before").await?;
    let body = |_: &'static str, step: StepContext| async move {
        let handlers: &Handlers = step.context.resource()?;
        handlers.record(step.context.task_id(), step.idempotency_key)?;
        if handlers.is_upgraded { Ok(()) } else { Err(std::fmt::Error.into()) }
    };
    flow.step_with("pay", options, "order", body).await
}

/// A step that records `line`. All have one name, so a replay must compare their inputs.
async fn step(flow: &mut Flow, line: &str) -> Result<String, Failure> {
    let effect = flow.step("effect", line, |line, step| async move {
        step.context.resource::<Handlers>()?.record(step.context.task_id(), line.to_owned())
    });
    effect.await
}

impl Handlers {
    /// Appends a line to the effects of a task, or of the task that started it.
    fn record(&self, task: &str, line: String) -> Result<String, Failure> {
        let file = self.effects.join(task.split_once('~').map_or(task, |(root, _)| root));
        let mut file = OpenOptions::new().create(true).append(true).open(file)?;
        file.write_all(format!("{line}\n").as_bytes())?;
        if line == "broken" { Err(Failure::for_good(line)) } else { Ok(line) }
    }
}

fn effect(line: &str, queue: &str) -> Call<String> {
    EFFECT.with(line.to_owned()).queue(queue)
}
