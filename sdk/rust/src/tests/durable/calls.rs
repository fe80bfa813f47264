//! The options, inputs and warnings of a durable function's calls.

use std::collections::HashMap;

use super::*;
use crate::StepOptions;
use crate::options::Missed;

#[tokio::test]
async fn error_panic_and_timeout_each_use_a_retry_of_the_step() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, effects: Effects| {
        let options = StepOptions::new().retries(2).timeout(Duration::from_millis(50));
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
async fn repeated_steps_compare_their_input_or_warn_that_they_have_none() -> Result<(), Error> {
    let (worker, _) = worker(async |case, mut flow: Flow, _| {
        let attempt = flow.context().attempt();
        for row in 0..2 {
            let options = match case {
                0 => StepOptions::new(),
                1 => StepOptions::new().input((0..20).zip(row..).collect::<HashMap<u8, u8>>()),
                _ => StepOptions::new().input(attempt == 2),
            };
            flow.step_with("pay", options, async |_| Ok(())).await?;
            flow.any_input().undo("refund", NOTE.with(attempt.to_string())).await;
        }
        flow.sleep("nap", HOUR).await;
        Ok(attempt.to_string())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for (case, attempts) in [(0, "2"), (1, "2"), (2, "3")] {
        assert_eq!(outcome(&kit, case).await?, attempts);
        let log = kit.client().log(&format!("main{case}")).await?;
        assert_eq!(log.contains("several steps are named `pay`"), case == 0, "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn new_step_warns_if_an_earlier_one_with_its_name_was_replayed() -> Result<(), Error> {
    let (worker, _) = worker(async |_, mut flow: Flow, _| {
        flow.step("pay", async |_| Ok(())).await?;
        flow.sleep("nap", HOUR).await;
        flow.step("pay", async |_| Ok("paid".to_owned())).await
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    assert_eq!(outcome(&kit, 0).await?, "paid");
    let log = kit.client().log("main0").await?;
    assert!(log.contains("several steps are named `pay`"), "{log}");
    Ok(())
}

#[tokio::test]
async fn list_that_shrinks_to_one_item_warns_unless_the_step_opts_out() -> Result<(), Error> {
    let (worker, _) = worker(async |case, mut flow: Flow, _| {
        let rows = if flow.context().attempt() == 1 { vec![1_u8, 2] } else { vec![2] };
        for (index, row) in rows.into_iter().enumerate() {
            let pay = async |_| Ok(row);
            match case {
                0 => flow.step("pay", pay).await?,
                1 => flow.step(&format!("pay-{index}"), pay).await?,
                2 => flow.repeat("pay", 0, async |_, _| Ok(ControlFlow::Break(row))).await?,
                3 => flow.any_input().step("pay", pay).await?,
                4 => flow.step_with("pay", StepOptions::new().input(row), pay).await?,
                _ => flow.step("pay", async |_| Ok(0)).await?,
            };
            flow.sleep("nap", HOUR).await;
        }
        Ok(String::new())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..6 {
        outcome(&kit, case).await?;
        let log = kit.client().log(&format!("main{case}")).await?;
        assert_eq!(log.contains("cannot compare"), case < 3 || case == 5, "{case}: {log}");
        assert_eq!(log.contains("has another input"), case == 4, "{case}: {log}");
    }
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
async fn only_a_wait_inside_a_timeout_gets_a_warning() -> Result<(), Error> {
    let (worker, _) = worker(async |case, mut flow: Flow, _| {
        let wait = flow.event::<String>("approval", None);
        if case == 0 { wait.await } else { tokio::time::timeout(HOUR, wait).await? }
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for (case, id) in [(0, "plain"), (1, "wrapped")] {
        kit.client().submit(MAIN.with(case).id(id)).await?;
        kit.advance(HOUR).await?;
        let log = kit.client().log(id).await?;
        assert_eq!(log.contains("around the wait `approval`"), case == 1, "{log}");
    }
    Ok(())
}

#[tokio::test]
async fn pause_holds_the_next_step_whatever_middleware_returns() -> Result<(), Error> {
    static STARTED: Notify = Notify::const_new();
    static PAUSED: Notify = Notify::const_new();
    let (worker, effects) = worker(async |_, mut flow: Flow, effects: Effects| {
        let build = flow.step("build", async |_| {
            STARTED.notify_one();
            PAUSED.notified().await;
            Ok(effects.add("build"))
        });
        build.await?;
        flow.step("deploy", async |_| Ok(effects.add("deploy"))).await?;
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
