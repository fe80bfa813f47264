//! The options of a durable function's calls, and the times at which they are recorded.

use super::*;
use crate::options::Missed;

#[tokio::test]
async fn error_panic_and_timeout_each_use_a_retry_of_the_step() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, effects: Effects| {
        let options = StepOptions::new().retries(2).timeout(Duration::from_millis(50));
        let mut flow = flow.any_input();
        let flaky = flow.step_with("flaky", options, async |step| match effects.add("try") {
            1 => Err("try again".into()),
            2 => panic!("try once more"),
            _ => {
                step.context.cancellation().cancelled().await;
                Ok("a late result".to_owned())
            }
        });
        Ok(flaky.await.unwrap_or_else(|failure| format!("caught: {failure}")))
    });
    let result = outcome(&Scheduler::start(NEW_YEAR, worker).await?, 0).await?;
    assert!(result.starts_with("caught: ") && result.ends_with("after 50ms"), "{result}");
    assert_eq!(effects.all(), ["try"; 3]);
    Ok(())
}

#[tokio::test]
async fn work_that_a_timed_out_step_has_spawned_ends_before_the_retry() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, _| {
        let options = StepOptions::new().retries(1).retry_delay(Duration::ZERO);
        let options = options.timeout(Duration::from_millis(20));
        let pay = flow.step_with("pay", options, (), |(), step| async move {
            if effect("start", step.clone()).await? == 1 {
                let stop = step.context.cancellation().clone();
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(150)).await;
                    assert!(effect("write", step).await.is_ok());
                });
                stop.cancelled().await;
            }
            Ok("paid".to_owned())
        });
        pay.await
    });
    outcome(&Scheduler::start(NEW_YEAR, worker).await?, 0).await?;
    assert_eq!(effects.all(), ["start", "write", "start"]);
    Ok(())
}

#[tokio::test]
async fn result_of_a_step_is_recorded_whatever_the_function_does_next() -> Result<(), Error> {
    static WAITING: Notify = Notify::const_new();
    let (worker, effects) = worker(async |case, mut flow: Flow, _| {
        let count = flow.step("pay", &*case.to_string(), effect).await?;
        if flow.context().attempt() > 1 {
            return Ok(count.to_string());
        }
        match case {
            0 => return Err("fails".into()),
            1 => panic!("panics"),
            2 => _ = flow.step("refused", f64::NAN, |_, _| async { Ok(()) }).await,
            _ => {
                WAITING.notify_one();
                flow.context().cancellation().cancelled().await;
            }
        }
        Err("stopped".into())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..3 {
        assert_eq!(outcome(&kit, case).await?, "1");
    }
    kit.client().submit(MAIN.with(3).id("main3")).await?;
    WAITING.notified().await;
    // The function is still running.
    let request = v1::ListJournalRequest { task_id: "main3".to_owned(), ..Default::default() };
    let list = || {
        kit.client()
            .call(ResendPolicy::Read, async |mut to| to.tasks.list_journal(request.clone()).await)
    };
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    while !list().await?.changes.iter().any(|it| *it.value == *b"1") {
        assert!(std::time::Instant::now() < deadline, "the result is still held");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(effects.all(), ["0", "1", "2", "3"]);
    Ok(())
}

#[tokio::test]
async fn time_uuid_and_child_id_survive_a_replay_and_names_can_be_paths() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, effects: Effects| {
        assert_eq!(flow.is_replaying(), flow.context().attempt() > 1);
        flow.undo("a/b", NOTE.with("released".to_owned())).await;
        flow.release("a/b").await;
        let (now, uuid) = (flow.now().await, flow.uuid().await);
        let child = flow.start("a/b", HALVE.with(2)).await;
        effects.add(&format!("{} {now:?} {uuid}", child.id()?));
        let race = Race::new().task("eu/#1", HALVE.with(8), |half: u32| half);
        let half = flow.first("race", race).await?;
        Err(Failure::for_good(format!("won with {half}")))
    });
    let error = outcome(&Scheduler::start(NEW_YEAR, worker).await?, 0).await?;
    assert!(error.contains("won with 4"), "{error}");
    let all = effects.all();
    assert!(all.len() > 1 && all.iter().all(|it| *it == all[0]), "{all:?}");
    assert!(all[0].starts_with("main0~child."), "{all:?}");
    Ok(())
}

#[tokio::test]
async fn wait_inside_a_timer_is_refused_and_a_deploy_gives_it_a_timeout() -> Result<(), Error> {
    async fn wait(flow: &mut Flow) -> Result<(), Failure> {
        flow.event("wait", None).await
    }
    let (worker, effects) = worker(async |case, mut flow: Flow, _| {
        use tokio::time::{sleep, timeout};
        // A step that ends in time is not affected.
        timeout(HOUR, flow.step("before", &*case.to_string(), effect)).await??;
        if flow.context().attempt() > 1 {
            let late = flow.event::<()>("wait", Some(HOUR)).await;
            return Ok(late.is_err_and(|it| it.is_timeout()).to_string());
        }
        let retries = StepOptions::new().retries(1);
        match case {
            0 => _ = timeout(HOUR, wait(&mut flow)).await,
            1 => _ = timeout(Duration::ZERO, flow.sleep("wait", HOUR)).await,
            2 => tokio::select! { _ = wait(&mut flow) => {} () = sleep(HOUR) => {} },
            3 => _ = wait(&mut flow).now_or_never(),
            4 => _ = timeout(HOUR, flow.call("wait", HALVE.with(2))).await,
            5 => _ = timeout(HOUR, flow.map("wait", [HALVE.with(2)])).await,
            6 => _ = timeout(HOUR, flow.first("wait", Race::new().event("a", |()| ()))).await,
            7 => _ = timeout(HOUR, flow.step_with("wait", retries, "ran", effect)).await,
            8 => {
                let body = |(), (), _| async { Ok(ControlFlow::Break(())) };
                _ = timeout(HOUR, flow.repeat("wait", (), (), body)).await;
            }
            _ => _ = tokio::spawn(async move { wait(&mut flow).await }).await,
        }
        Ok("the timer was ignored".to_owned())
    });
    let (worker, errors) = with_errors(worker);
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..10 {
        assert_eq!(outcome(&kit, case).await?, "true");
        let cause = if case < 9 { "can wait, and is inside" } else { "was made in another tokio" };
        let error = errors.take().concat();
        assert!(
            error.starts_with(&format!("DIVERGED: the call `wait` {cause}")),
            "{case}: {error}"
        );
        assert_eq!(effects.take(), [case.to_string()]);
    }
    Ok(())
}

#[tokio::test]
async fn pause_holds_the_next_step_whatever_middleware_returns() -> Result<(), Error> {
    static STARTED: Notify = Notify::const_new();
    static PAUSED: Notify = Notify::const_new();
    let (worker, effects) = worker(async |_, mut flow: Flow, _| {
        let build = flow.step("build", (), |(), step| async move {
            STARTED.notify_one();
            PAUSED.notified().await;
            effect("build", step).await
        });
        build.await?;
        flow.step("deploy", "deploy", effect).await?;
        Ok("deployed".to_owned())
    });
    let worker = worker.middleware(|_, next| async move {
        next.run().await.or_else(|_| Output::new(&"fallback"))
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    kit.client().submit(MAIN.with(0).id("main0").retries(0)).await?;
    STARTED.notified().await;
    kit.client().pause("main0", "").await?;
    PAUSED.notify_one();
    kit.advance(HOUR).await?;
    assert_eq!(effects.all(), ["build"]);
    kit.client().resume("main0", Missed::Skip).await?;
    assert_eq!(finish(&kit, 0).await?, "deployed");
    assert_eq!(effects.all(), ["build", "deploy"]);
    Ok(())
}
