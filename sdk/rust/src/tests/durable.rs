//! Durable functions against a real scheduler. The conformance suite checks the rules for replay.

mod calls;
mod inputs;

use std::future::pending;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use futures_util::FutureExt as _;
use tokio::sync::Notify;

use super::{HALVE, HOUR, NEW_YEAR, halve};
use crate::middleware::Output;
use crate::testing::{Inline, Scheduler};
use crate::{
    DurableTask, Error, ErrorKind, Failure, Flow, Race, StepContext, StepOptions, Task, Worker,
    Workflow,
};

const MAIN: DurableTask<u32, String> = DurableTask::new("main");
const NOTE: Task<String> = Task::new("note");

/// The effects of a test's steps and tasks, in order.
#[derive(Clone, Default)]
struct Effects(Arc<Mutex<Vec<String>>>);

impl Effects {
    /// Returns how often the effect has happened.
    fn add(&self, effect: &str) -> usize {
        let mut all = self.0.lock().expect("no panic");
        all.push(effect.to_owned());
        all.iter().filter(|it| *it == effect).count()
    }

    fn all(&self) -> Vec<String> {
        self.0.lock().expect("no panic").clone()
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().expect("no panic"))
    }
}

/// A step's body that has the effect `name`, and returns how often that has happened.
async fn effect(name: &str, step: StepContext) -> Result<usize, Failure> {
    Ok(step.context.resource::<Effects>()?.add(name))
}

fn worker<F>(
    function: impl Fn(u32, Flow, Effects) -> F + Send + Sync + 'static,
) -> (Worker, Effects)
where
    F: Future<Output = Result<String, Failure>> + Send,
{
    let [effects, of_main, of_note] = std::array::repeat(Effects::default());
    let worker = Worker::new()
        .resource(effects.clone())
        .handle_durable(MAIN, move |number, flow| function(number, flow, of_main.clone()))
        .handle(HALVE, halve)
        .handle(NOTE, move |text, _| {
            of_note.add(&text);
            async { Ok(()) }
        });
    (worker, effects)
}

/// Also returns the errors of the worker's attempts.
fn with_errors(worker: Worker) -> (Worker, Effects) {
    let [errors, seen] = std::array::repeat(Effects::default());
    let worker = worker.middleware(move |_, next| {
        let seen = seen.clone();
        next.run().inspect(move |outcome| match outcome {
            Err(failure) if failure.requested_delay().is_none() => _ = seen.add(failure.message()),
            _ => {}
        })
    });
    (worker, errors)
}

/// Runs a task with the id `mainNUMBER` for a day, and returns its result or its error.
async fn outcome(kit: &Scheduler, number: u32) -> Result<String, Error> {
    kit.client().submit(MAIN.with(number).id(&format!("main{number}"))).await?;
    finish(kit, number).await
}

async fn finish(kit: &Scheduler, number: u32) -> Result<String, Error> {
    let id = format!("main{number}");
    kit.advance(24 * HOUR).await?;
    let task = kit.client().get(&id).await?;
    assert!(task.status.is_finished(), "{task:?}");
    Ok(kit.client().result(&id).await.unwrap_or_else(|error| error.to_string()))
}

#[tokio::test]
async fn steps_run_once_across_waits_and_iterations() -> Result<(), Error> {
    let (worker, effects) = worker(async |months, mut flow: Flow, _| {
        let user: String = flow.event("user", None).await?;
        let paid =
            flow.repeat("month", (&user, months), 0, |(user, months), paid, mut flow| async move {
                flow.step("charge", user.as_str(), effect).await?;
                flow.sleep("pause", HOUR).await;
                Ok(match paid + 1 {
                    paid if paid < months => ControlFlow::Continue(paid),
                    paid => ControlFlow::Break(paid),
                })
            });
        Ok(format!("{user} paid {}", paid.await?))
    });
    let kit = Scheduler::start(NEW_YEAR, worker.slots(1)).await?;
    kit.client().submit(MAIN.with(3).id("main3")).await?;
    kit.advance(HOUR).await?;
    kit.client().send_event("main3", "user", &"ada").await?;
    kit.advance(HOUR + HOUR / 2).await?;
    assert_eq!(effects.all().len(), 2);
    assert_eq!(finish(&kit, 3).await?, "ada paid 3");
    assert_eq!(effects.all(), ["ada"; 3]);
    Ok(())
}

#[tokio::test]
async fn retryable_error_or_panic_of_a_step_cannot_be_swallowed() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, _| {
        let key = flow.step("flaky", (), |(), step| async move {
            match effect(&step.idempotency_key, step.clone()).await? {
                1 => Err("try again".into()),
                2 => panic!("try once more"),
                _ => Ok(step.idempotency_key),
            }
        });
        Ok(key.await.unwrap_or_else(|_| "swallowed".to_owned()))
    });
    let key = outcome(&Scheduler::start(NEW_YEAR, worker).await?, 1).await?;
    assert!(key.starts_with("main1:1:flaky@"), "{key}");
    assert_eq!(effects.all(), [&*key; 3]);
    Ok(())
}

#[tokio::test]
async fn recorded_error_that_is_passed_on_fails_the_run_and_compensates() -> Result<(), Error> {
    let (worker, effects) = worker(async |case, mut flow: Flow, effects: Effects| {
        flow.undo("first", NOTE.with(format!("first{case}"))).await;
        flow.undo("second", NOTE.with(format!("second{case}"))).await;
        let failed = match case {
            0 => flow.step("pay", (), |(), _| async { Err(Failure::for_good("declined")) }).await,
            1 => flow.event("approval", Some(HOUR)).await,
            _ => flow.call("half", HALVE.with(3).retries(0)).await,
        };
        let failure = failed.expect_err("each case fails");
        assert_eq!(failure.is_timeout(), case == 1);
        assert_eq!(failure.cause_class() == Some("Fail"), case == 0);
        effects.add(failure.error_type());
        Err(failure)
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for (case, error_type, part) in [
        (0, "dtask::StepFailed", "the step `pay` failed: declined"),
        (1, "dtask::TimedOut", "the wait `approval` timed out"),
        (2, "dtask::TaskFailed", ") failed: it is odd"),
    ] {
        let error = outcome(&kit, case).await?;
        assert!(error.contains(part), "{error}");
        let expected = [error_type, &format!("second{case}"), &format!("first{case}")];
        assert_eq!(effects.all()[3 * case as usize..], expected);
    }
    Ok(())
}

#[tokio::test]
async fn children_maps_and_races_return_typed_results() -> Result<(), Error> {
    #[derive(Debug, PartialEq)]
    enum Winner {
        Half(u32),
        Stop(String),
    }
    let (worker, _) = worker(async |depth, mut flow: Flow, _| {
        if depth == 1 {
            flow.sleep("nap", HOUR).await;
            return Ok("nested".to_owned());
        }
        let nested = flow.start("nested", MAIN.with(1)).await;
        let halves = flow.map("halves", (1..=12).map(|it| HALVE.with(2 * it))).await?;
        assert_eq!(halves, Vec::from_iter(1..=12));
        let race = |task| Race::new().task("half", task, Winner::Half).event("stop", Winner::Stop);
        // No worker has this type.
        let never = || Task::new("absent").with(());
        assert_eq!(flow.first("race", race(never())).await?, Winner::Stop("now".to_owned()));
        assert_eq!(flow.first("race", race(HALVE.with(8))).await?, Winner::Half(4));
        let late = flow.first("race", race(never()).timeout(HOUR)).await;
        assert!(late.is_err_and(|it| it.is_timeout()));
        flow.join(&nested).await
    });
    let kit = Scheduler::start(NEW_YEAR, worker.slots(1)).await?;
    kit.client().submit(MAIN.with(0).id("main0").retries(0)).await?;
    kit.client().send_event("main0", "stop", &"now").await?;
    assert_eq!(finish(&kit, 0).await?, "nested");
    Ok(())
}

#[tokio::test]
async fn dropped_call_fails_the_run_and_nothing_runs_after_it() -> Result<(), Error> {
    let (worker, effects) = worker(async |case, mut flow: Flow, _| {
        let dropped = match case {
            0 | 1 => {
                let step = flow.step::<_, usize, _>("slow", (), |(), _| pending());
                tokio::time::timeout(Duration::from_millis(1), step).await.ok()
            }
            // The write is in flight.
            _ => flow.step("slow", "slow", effect).now_or_never(),
        };
        assert!(dropped.is_none());
        if case > 0 {
            flow.step("later", "later", effect).await?;
        }
        Ok("a wrong result".to_owned())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..3 {
        let error = outcome(&kit, case).await?;
        assert!(error.contains("the call `slow` was dropped before it finished"), "{error}");
    }
    assert_eq!(effects.all(), [""; 0]);
    Ok(())
}

#[tokio::test]
async fn invalid_value_or_child_fails_the_run_even_if_errors_are_ignored() -> Result<(), Error> {
    let (worker, _) = worker(async |case, mut flow: Flow, _| {
        let workflow = Workflow::new().step("a", &[], HALVE.with(2));
        let _ignored = match case {
            0 => flow.step("a", (), |(), _| async { Ok(f64::NAN) }).await.map(|_| 0),
            1 => flow.call("a", Task::new("halve").with(f64::INFINITY)).await,
            2 => flow.call("a", HALVE.with(2).delay(HOUR)).await,
            3 => flow.call("a", workflow.returning()).await,
            4 => flow.call("a", HALVE.with(2).unique("key")).await,
            _ => flow.call("a", Task::<_, String>::new("halve").with(2)).await.map(|_| 0),
        };
        Ok("ignored".to_owned())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let parts = [
        "cannot serialize the value of `a`",
        "cannot serialize the payload",
        "delay: ",
        "steps: ",
        "`unique`",
        "cannot deserialize the recorded value of `a`",
    ];
    for (case, part) in (0..).zip(parts) {
        let error = outcome(&kit, case).await?;
        assert!(error.contains(part), "{part}: {error}");
    }
    Ok(())
}

#[tokio::test]
async fn event_of_another_type_can_be_skipped() -> Result<(), Error> {
    let (worker, _) = worker(async |_, mut flow: Flow, _| {
        let invalid = flow.event::<u32>("limit", None).await.expect_err("it is text");
        Ok(format!("{}, {}", invalid.is_retryable(), flow.event::<u32>("limit", None).await?))
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    kit.client().submit(MAIN.with(0).id("main0")).await?;
    kit.client().send_event("main0", "limit", &"seven").await?;
    kit.client().send_event("main0", "limit", &7).await?;
    assert_eq!(finish(&kit, 0).await?, "false, 7");
    Ok(())
}

#[tokio::test]
async fn text_that_is_not_json_is_read_as_a_string() -> Result<(), Error> {
    let (worker, _) = worker(async |_, mut flow: Flow, _| {
        let command = || Task::<_, String>::new("halve").with(2);
        let mut texts = flow.map("map", [command()]).await?;
        texts.push(flow.call("call", command()).await?);
        texts.push(flow.event("by", None).await?);
        texts.push(flow.first("race", Race::new().event("by", |it: String| it)).await?);
        // JSON of another type and invalid UTF-8 are not text.
        for _ in 0..2 {
            texts.push(flow.event("by", None).await.unwrap_or_else(|_| "invalid".to_owned()));
        }
        Ok(texts.join(" "))
    });
    let worker = worker.middleware(|context, next| async move {
        let output = next.run().await?;
        Ok(if context.task_id() == "main0" { output } else { Output { json: "3 files".into() } })
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    kit.client().submit(MAIN.with(0).id("main0")).await?;
    for value in [&b"ada"[..], b"[bob", b"7", b"\xff"] {
        let (id, name) = ("main0".to_owned(), "by".to_owned());
        let event = v1::SendEventRequest { id, name, value: value.into(), ..Default::default() };
        let client = kit.client();
        client
            .call(ResendPolicy::Once, async |mut to| to.tasks.send_event(event.clone()).await)
            .await?;
    }
    assert_eq!(finish(&kit, 0).await?, "3 files 3 files ada [bob invalid invalid");
    Ok(())
}

#[tokio::test]
async fn middleware_sees_waits_and_divergences_but_cannot_replace_them() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, _| {
        // The second attempt has other code.
        if flow.context().attempt() != 2 {
            flow.sleep("nap", HOUR).await;
        }
        Ok(format!("attempt {}", flow.context().attempt()))
    });
    let seen = effects.clone();
    let worker = worker.middleware(move |_, next| {
        let seen = seen.clone();
        async move {
            next.run().await.or_else(|failure| {
                let is_diverged = failure.message().starts_with("DIVERGED: ");
                seen.add(&format!("{:?} {is_diverged}", failure.requested_delay()));
                Output::new(&"fallback")
            })
        }
    });
    assert_eq!(outcome(&Scheduler::start(NEW_YEAR, worker).await?, 0).await?, "attempt 3");
    assert_eq!(effects.all(), ["Some(0ns) false", "None true"]);
    Ok(())
}

#[tokio::test]
async fn retry_reuses_the_journal_but_not_the_result_of_a_stopped_step() -> Result<(), Error> {
    static STARTED: Notify = Notify::const_new();
    let (worker, _) = worker(async |_, mut flow: Flow, _| {
        let a = flow.step("a", "a", effect).await?;
        let b = flow.step("b", (), |(), step| async move {
            if step.context.run() == 1 {
                STARTED.notify_one();
                step.context.cancellation().cancelled().await;
            }
            effect("b", step).await
        });
        Ok(format!("{a} {}", b.await?))
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    let client = kit.client();
    client.submit(MAIN.with(0).id("main0")).await?;
    STARTED.notified().await;
    client.cancel("main0").await?;
    finish(&kit, 0).await?;
    client.retry("main0", None).await?;
    assert_eq!(finish(&kit, 0).await?, "1 2");
    client.retry_from("main0", None, "b").await?;
    assert_eq!(finish(&kit, 0).await?, "1 3");
    client.retry_all_steps("main0", None).await?;
    assert_eq!(finish(&kit, 0).await?, "2 4");
    for step in ["", "c"] {
        let error = client.retry_from("main0", None, step).await.expect_err("no such call");
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    }
    Ok(())
}

#[tokio::test]
async fn durable_function_needs_a_durable_task_and_a_scheduler() -> Result<(), Error> {
    let new = || worker(async |_, _, _| Ok(String::new())).0;
    let kit = Scheduler::start(NEW_YEAR, new()).await?;
    let plain = kit.client().submit(Task::<_, String>::new("main").with(0)).await?;
    let error = plain.result().await.expect_err("it has no journal");
    assert!(error.to_string().contains("`DurableTask::with`"), "{error}");
    let inline = Inline::new(|_| new())?;
    let error = inline.client().submit(MAIN.with(0)).await.expect_err("it cannot wait");
    assert!(error.to_string().contains("use `testing::Scheduler`"), "{error}");
    Ok(())
}
