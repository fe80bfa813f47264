//! The conformance worker that sdk/conformance/README.md specifies. It also runs the tasks of
//! `dtask bench`.

mod flow;

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use dtask::{Context, DurableTask, Failure, Task, Worker};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

const MARK_INTERVAL: Duration = Duration::from_millis(50);
const SIGTERM: i32 = 15;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Instructions {
    error: String,
    file: String,
    lines: Vec<String>,
    seconds: f64,
    progress: u32,
    note: String,
    saves: Vec<Value>,
    again_ms: u64,
    index: u32,
    steps: Vec<ProgressStep>,
    wait: f64,
    fail: bool,
    delay_ms: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ProgressStep {
    progress: u32,
    note: String,
    data: Option<Value>,
}

impl Instructions {
    fn mark(&self, sign: &[u8]) -> io::Result<()> {
        File::options().create(true).append(true).open(&self.file)?.write_all(sign)
    }

    async fn keep_running(&self, blocks: bool) -> Result<&'static str, Failure> {
        self.mark(b"s")?;
        let begun = Instant::now();
        while begun.elapsed().as_secs_f64() < self.seconds {
            self.mark(b".")?;
            if blocks {
                std::thread::sleep(MARK_INTERVAL)
            } else {
                tokio::time::sleep(MARK_INTERVAL).await
            }
        }
        Ok("slept")
    }
}

async fn sleep(instructions: Instructions, context: Context) -> Result<&'static str, Failure> {
    let slept = context.cancellation().run_until_cancelled(instructions.keep_running(false)).await;
    slept.unwrap_or_else(|| {
        instructions.mark(b"c")?;
        Err("woken".into())
    })
}

async fn print(instructions: Instructions, context: Context) -> Result<(), Failure> {
    for line in instructions.lines {
        context.log(line).await;
    }
    tokio::time::sleep(Duration::from_secs_f64(instructions.seconds)).await;
    Ok(())
}

async fn given((): (), context: Context) -> Result<Value, Failure> {
    let (step, saved) = (context.step().unwrap_or_default(), context.saved::<Value>()?);
    Ok(json!({"step": step, "saved": saved, "upstreams": context.upstreams()}))
}

async fn tell(instructions: Instructions, context: Context) -> Result<(), Failure> {
    context.progress(instructions.progress, &instructions.note).await;
    for value in &instructions.saves {
        context.save(value).await?;
        tokio::time::sleep(Duration::from_secs_f64(instructions.seconds)).await;
    }
    Err(Failure::again_after(Duration::from_millis(instructions.again_ms)))
}

async fn advance(instructions: Instructions, context: Context) -> Result<(), Failure> {
    for step in &instructions.steps {
        match &step.data {
            Some(data) => context.progress_with(step.progress, &step.note, data).await?,
            None => context.progress(step.progress, &step.note).await,
        }
        tokio::time::sleep(Duration::from_secs_f64(instructions.seconds)).await;
    }
    let wait = tokio::time::sleep(Duration::from_secs_f64(instructions.wait));
    context.cancellation().run_until_cancelled(wait).await;
    if instructions.fail { Err("failed as instructed".into()) } else { Ok(()) }
}

async fn throw(instructions: Instructions, _: Context) -> Result<(), Failure> {
    match instructions.index % 3 {
        0 => panic!("a panic with a message"),
        1 => std::panic::panic_any(instructions.index),
        _ => std::panic::resume_unwind(Box::new(())),
    }
}

async fn spawn((): (), _: Context) -> Result<bool, Failure> {
    let mut child = Command::new("sleep").arg("60").spawn()?;
    let killed = Command::new("sh").arg("-c").arg(format!("kill {}", child.id())).status();
    Ok(child.wait()?.signal() == Some(SIGTERM) && killed?.success())
}

// A single thread, so that the `block` handler also blocks the connection to the leader.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), dtask::Error> {
    Worker::new()
        .handle(Task::new("echo"), async |payload: Value, _| Ok(payload))
        .handle(Task::<Instructions>::new("fail"), async |it, _| Err(it.error.into()))
        .handle(Task::<Instructions>::new("fail_for_good"), async |it, _| {
            Err(Failure::for_good(it.error))
        })
        .handle(Task::new("sleep"), sleep)
        .handle(Task::new("stubborn"), async |it: Instructions, _| it.keep_running(false).await)
        .handle(Task::new("block"), async |it: Instructions, _| it.keep_running(true).await)
        .handle(Task::new("print"), print)
        .handle(Task::new("given"), given)
        .handle(Task::new("tell"), tell)
        .handle(Task::new("advance"), advance)
        .handle(Task::<Instructions>::new("retry"), async |it, _| {
            Err(Failure::retry_after(Duration::from_millis(it.delay_ms), "try later"))
        })
        .handle(Task::new("throw"), throw)
        .handle(Task::new("spawn"), spawn)
        .handle(Task::new("zone"), async |(), it: Context| Ok(it.timezone().map(str::to_owned)))
        .handle(Task::new("moved"), async |(), it: Context| {
            Ok(it
                .moved_from()
                .and_then(|at| Some(at.duration_since(std::time::UNIX_EPOCH).ok()?.as_secs())))
        })
        .handle_durable(DurableTask::new("flow"), flow::run)
        .handle(Task::new("bench"), async |IgnoredAny, _| Ok(()))
        .run()
        .await
}
