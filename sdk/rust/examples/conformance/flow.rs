//! The durable task type `flow`, which interprets a program.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use dtask::{Call, Child, Failure, Flow, Race, StepContext, StepOptions, Task};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

const NAMED: [&str; 13] = [
    "step", "sleep", "event", "changed", "loop", "call", "start", "join", "map", "first", "undo",
    "release", "id",
];

tokio::task_local! {
    /// Bodies get their operation from here, because it must not be part of their input.
    static PROGRAM: Arc<Program>;
}

#[derive(Default)]
struct Program {
    file: String,
    children: Mutex<BTreeMap<String, Child<Value>>>,
    /// The operations of the loops and the step in progress, outermost first.
    running: Mutex<Vec<Value>>,
}

pub(crate) async fn run(payload: Value, mut flow: Flow) -> Result<Vec<Value>, Failure> {
    let file = text(&payload["file"]).to_owned();
    let program = Arc::new(Program { file, ..Program::default() });
    PROGRAM.scope(program.clone(), program.all(&payload["program"], &mut flow)).await
}

impl Program {
    fn all<'a>(
        &'a self,
        operations: &'a Value,
        flow: &'a mut Flow,
    ) -> BoxFuture<'a, Result<Vec<Value>, Failure>> {
        Box::pin(async move {
            let mut results = Vec::new();
            for op in list(operations) {
                results.push(match self.one(op, flow).await {
                    Err(error) if op["catch"] == true && error.is_timeout() => json!("timed out"),
                    Err(_) if op["catch"] == true => json!("caught"),
                    result => result?,
                });
            }
            Ok(results)
        })
    }

    async fn one(&self, op: &Value, flow: &mut Flow) -> Result<Value, Failure> {
        if let Some(other) = op.get("inner").or(op["overlap"].get(1)) {
            // Such calls do not compile. The nearest program drops the step before its other call.
            let name = text(&op["overlap"].get(0).unwrap_or(op)["step"]);
            flow.step::<_, (), _>(name, (), |(), _| std::future::pending()).now_or_never();
            return Ok(self.all(&json!([other]), flow).await?.into());
        }
        if let Some(body) = op.get("try") {
            let _swallowed = self.all(body, flow).await;
            return self.all(&op["finally"], flow).await.map(|_| Value::Null);
        }
        if op["replaying"] == true {
            return Ok(flow.is_replaying().into());
        } else if op["has_earlier_hash"] == true {
            return Ok(true.into());
        } else if op["now"] == true {
            return Ok(json!(flow.now().await.duration_since(UNIX_EPOCH)?.as_millis() as u64));
        } else if op["uuid"] == true {
            return Ok(flow.uuid().await.into());
        }
        let mut opted_out = flow.any_input();
        let flow = if op["any_input"] == true { &mut *opted_out } else { flow };
        let Some(kind) = NAMED.into_iter().find(|kind| op[*kind].is_string()) else {
            return Err(text(&op["raise"]).into());
        };
        let (name, span) = (text(&op[kind]), duration(&op["ms"]));
        match kind {
            "step" => {
                return self
                    .within(op, flow.step_with(name, options(op), &op["input"], body))
                    .await;
            }
            "event" => return flow.event(name, span).await,
            "changed" => {
                let is_new = flow.changed(name).await;
                self.all(&op[if is_new { "then" } else { "else" }], flow).await?;
                return Ok(is_new.into());
            }
            "id" => return Ok(json!(self.children().get(name).and_then(|it| it.id().ok()))),
            "release" => flow.release(name).await,
            "loop" => {
                let initial = op["from"].as_u64().unwrap_or(0);
                return self.within(op, flow.repeat(name, (), initial, iterate)).await;
            }
            "call" => return flow.call(name, child(&op["task"])).await,
            "map" => return flow.map(name, items(op)).await.map(Value::from),
            "first" => return flow.first(name, race(op, span)).await,
            "join" => {
                let child = self.children().remove(name).ok_or("no such handle")?;
                let result = flow.join(&child).await;
                self.children().insert(name.to_owned(), child);
                return result;
            }
            "start" => {
                let child = flow.start(name, child(&op["task"])).await;
                self.children().insert(name.to_owned(), child);
            }
            "sleep" => flow.sleep(name, span.unwrap_or_default()).await,
            _ => flow.undo(name, child(&op["task"])).await,
        }
        Ok(Value::Null)
    }

    async fn within<T>(&self, op: &Value, call: impl Future<Output = T>) -> T {
        lock(&self.running).push(op.clone());
        let result = call.await;
        lock(&self.running).pop();
        result
    }

    fn innermost(&self) -> Value {
        lock(&self.running).last().cloned().expect("a body runs within its operation")
    }

    async fn body(&self, op: &Value, step: StepContext) -> Result<Value, Failure> {
        let mut file = File::options().create(true).append(true).open(&self.file)?;
        writeln!(file, "{}", text(&op["step"]))?;
        if let Some(wait) = duration(&op["wait_ms"]) {
            step.context.cancellation().run_until_cancelled(tokio::time::sleep(wait)).await;
        }
        let mut fail = text(&op["fail"]);
        if let Some(times) = op["fail_times"].as_u64() {
            let trace = std::fs::read_to_string(&self.file)?;
            if trace.lines().filter(|line| op["step"] == *line).count() as u64 <= times {
                fail = "retryable";
            }
        }
        match fail {
            "permanent" => Err(Failure::for_good("declined")),
            "retryable" => match duration(&op["fail_delay_ms"]) {
                Some(delay) => Err(Failure::retry_after(delay, "declined")),
                None => Err("declined".into()),
            },
            _ if op["key"] == true => Ok(step.idempotency_key.into()),
            _ => Ok(padding(op).unwrap_or_else(|| op["value"].clone())),
        }
    }

    fn children(&self) -> MutexGuard<'_, BTreeMap<String, Child<Value>>> {
        lock(&self.children)
    }
}

async fn body(_input: &Value, step: StepContext) -> Result<Value, Failure> {
    let program = PROGRAM.get();
    program.body(&program.innermost(), step).await
}

async fn iterate((): (), before: u64, mut flow: Flow) -> Result<ControlFlow<Value, u64>, Failure> {
    let program = PROGRAM.get();
    let op = program.innermost();
    program.all(&op["body"], &mut flow).await?;
    Ok(match before + 1 {
        count if op["times"] == count => ControlFlow::Break(json!(count)),
        count => ControlFlow::Continue(count),
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds the lock")
}

fn options(op: &Value) -> StepOptions {
    let retries = op["retries"].as_u64().map(|count| count as u32);
    let options = retries.into_iter().fold(StepOptions::new(), StepOptions::retries);
    let options =
        duration(&op["retry_delay_ms"]).into_iter().fold(options, StepOptions::retry_delay);
    duration(&op["timeout_ms"]).into_iter().fold(options, StepOptions::timeout)
}

fn duration(ms: &Value) -> Option<Duration> {
    ms.as_u64().map(Duration::from_millis)
}

fn child(task: &Value) -> Call<Value> {
    // The suite hashes the payload as it is written, and the SDK hashes it with sorted keys.
    let mut payload = task["payload"].clone();
    payload.sort_all_objects();
    let call = Task::new("").with(payload).option("type", text(&task["type"]));
    match task["queue"].as_str() {
        Some(queue) => call.queue(queue),
        None => call,
    }
}

fn items(op: &Value) -> Vec<Call<Value>> {
    let [count, offset] = ["count", "offset"].map(|field| op[field].as_u64().unwrap_or(0));
    let item = |number: u64| {
        let mut payload = json!({"item": number});
        if let Some(pad) = padding(op) {
            payload["pad"] = pad;
        }
        child(&json!({"type": op["type"], "payload": payload}))
    };
    (offset..offset + count).map(item).collect()
}

fn race(op: &Value, timeout: Option<Duration>) -> Race<Value> {
    let with_key = |key: &str| {
        let key = key.to_owned();
        move |value: Value| json!([key, value])
    };
    let mut race = timeout.into_iter().fold(Race::new(), Race::timeout);
    for (key, task) in op["tasks"].as_object().into_iter().flatten() {
        race = race.task(key, child(task), with_key(key));
    }
    list(&op["events"]).iter().map(text).fold(race, |race, name| race.event(name, with_key(name)))
}

fn padding(op: &Value) -> Option<Value> {
    op["bytes"].as_u64().map(|count| "x".repeat(count as usize).into())
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
