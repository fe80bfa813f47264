//! The rule that a step or a loop gets data only through its input, which a replay compares.

use std::collections::{HashMap, HashSet};

use super::*;

/// The cases run together, because each mostly waits for its scheduler to start.
#[tokio::test]
async fn body_gets_data_only_through_its_input() -> Result<(), Error> {
    tokio::try_join!(
        list_that_has_shrunk_diverges_in_every_spelling(),
        edit_diverges_only_if_it_changes_an_input_or_skips_a_started_step(),
        body_that_changes_its_input_fails_the_run(),
        invalid_input_option_or_resource_stops_before_the_effect(),
    )
    .map(drop)
}

/// Pays each row in one of several spellings, and waits after each.
async fn pay_all(spelling: u32, rows: &[&str], flow: &mut Flow) -> Result<(), Failure> {
    #[derive(Clone, serde::Serialize)]
    struct Row<'a> {
        id: &'a str,
    }
    if spelling == 0 {
        let all = flow.repeat("pay", rows, 0, |rows, index: usize, mut flow| async move {
            let Some(row) = rows.get(index) else { return Ok(ControlFlow::Break(())) };
            flow.step("pay", *row, effect).await?;
            flow.sleep("nap", HOUR).await;
            Ok(ControlFlow::Continue(index + 1))
        });
        return all.await;
    }
    for (index, &id) in rows.iter().enumerate() {
        match spelling {
            1 | 2 => flow.step("pay", id, effect).await?,
            3 => flow.step(&format!("pay-{index}"), id, effect).await?,
            4 => flow.step(&format!("pay-{id}"), id, effect).await?,
            5 => flow.step("pay", Row { id }, |row, step| effect(row.id, step)).await?,
            6 => flow.step("pay", (rows, index), |(rows, at), step| effect(rows[at], step)).await?,
            _ => {
                // These differ only in bits that a float does not have.
                let number = u128::MAX - u128::from(id == "bob");
                flow.step("pay", number, |number, step| {
                    effect(if number == u128::MAX { "ada" } else { "bob" }, step)
                })
                .await?
            }
        };
        flow.sleep("nap", HOUR).await;
    }
    Ok(())
}

async fn list_that_has_shrunk_diverges_in_every_spelling() -> Result<(), Error> {
    let (worker, effects) = worker(async |spelling, mut flow: Flow, _| {
        // The third attempt has the first list again, as after a repair.
        let rows: &[&str] = match (flow.context().attempt(), spelling) {
            (2, 2) => &[],
            (2, _) => &["bob"],
            _ => &["ada", "bob"],
        };
        pay_all(spelling, rows, &mut flow).await.map(|()| "paid".to_owned())
    });
    let (worker, errors) = with_errors(worker);
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for spelling in 0..8 {
        assert_eq!(outcome(&kit, spelling).await?, "paid");
        assert_eq!(effects.take(), ["ada", "bob"], "{spelling}");
        let error = errors.take().concat();
        assert!(error.starts_with("DIVERGED: "), "{spelling}: {error}");
        let is_unread = matches!(spelling, 2 | 4);
        assert_eq!(error.contains("input"), !is_unread, "{spelling}: {error}");
    }
    Ok(())
}

async fn edit_diverges_only_if_it_changes_an_input_or_skips_a_started_step() -> Result<(), Error> {
    let (worker, effects) = worker(async |case, mut flow: Flow, effects: Effects| {
        let is_edited = flow.context().attempt() == 2;
        let unordered =
            || (HashSet::<u8>::from_iter(0..20), HashMap::<u8, u8>::from_iter((0..20).zip(0..)));
        let pay = |_, step| effect("pay", step);
        match (case, is_edited) {
            (0, true) => flow.step("pay", "pay", |_, step| effect("edited", step)).await?,
            (1, true) => flow.any_input().step("pay", async |_| Ok(effects.add("edited"))).await?,
            (2, _) => {
                flow.undo("refund", Task::<_>::new("absent").with(unordered())).await;
                flow.step("pay", unordered(), pay).await?
            }
            (3, true) => flow.step("pay", ("pay", 7), |(name, _), step| effect(name, step)).await?,
            (4, true) => flow.step("renamed", "renamed", effect).await?,
            (4, false) => {
                let lost = flow.step("pay", (), |(), step| async move {
                    if step.context.attempt() == 1 {
                        Err(Failure::again_after(HOUR))
                    } else {
                        effect("pay", step).await
                    }
                });
                lost.await?
            }
            (5, _) => {
                let pay =
                    flow.repeat("all", is_edited.then_some(7), 0, |_, _, mut flow| async move {
                        flow.step("pay", "pay", effect).await.map(ControlFlow::Break)
                    });
                pay.await?
            }
            _ => flow.step("pay", "pay", effect).await?,
        };
        flow.sleep("nap", HOUR).await;
        Ok(String::new())
    });
    let (worker, errors) = with_errors(worker);
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..6 {
        assert_eq!(outcome(&kit, case).await?, "");
        assert_eq!(effects.take(), ["pay"], "{case}");
        let error = errors.take().concat();
        assert_eq!(error.starts_with("DIVERGED: "), case >= 3, "{case}: {error}");
    }
    Ok(())
}

async fn body_that_changes_its_input_fails_the_run() -> Result<(), Error> {
    async fn add(total: &Mutex<u32>, fails: bool) -> Result<(), Failure> {
        *total.lock().expect("no panic") += 1;
        if fails { Err(Failure::for_good("declined")) } else { Ok(()) }
    }
    let (worker, _) = worker(async |case, mut flow: Flow, _| {
        let total = Mutex::new(0);
        let _ignored = match case {
            0 | 1 => flow.step("add", (&total, case == 1), |(it, fails), _| add(it, fails)).await,
            _ => {
                let all = flow.repeat("add", &total, (), |total, (), _| async move {
                    add(total, false).await.map(ControlFlow::Break)
                });
                all.await
            }
        };
        Ok("a replay would see 0".to_owned())
    });
    let kit = Scheduler::start(NEW_YEAR, worker).await?;
    for case in 0..3 {
        let error = outcome(&kit, case).await?;
        assert!(error.contains("the body of `add` has changed its input"), "{error}");
    }
    Ok(())
}

async fn invalid_input_option_or_resource_stops_before_the_effect() -> Result<(), Error> {
    let (worker, effects) = worker(async |_, mut flow: Flow, _| {
        match flow.context().attempt() {
            1 => {
                flow.step("pay", HashMap::from([((1, 2), 3)]), |_, step| effect("pay", step))
                    .await?
            }
            2 => flow.repeat("pay", (), f64::NAN, |(), _, _| pending()).await?,
            3 => {
                let options = StepOptions::new().retry_delay(HOUR);
                flow.step_with("pay", options, "pay", effect).await?
            }
            4 => *flow.context().resource()?,
            _ => 0,
        };
        Ok(String::new())
    });
    let (worker, errors) = with_errors(worker);
    assert_eq!(outcome(&Scheduler::start(NEW_YEAR, worker).await?, 0).await?, "");
    let (errors, refused) = (errors.all(), "DIVERGED: cannot serialize the input of `pay`");
    assert!(errors[..2].iter().all(|it| it.starts_with(refused)), "{errors:?}");
    assert!(errors[2].contains("DIVERGED: the step `pay` has a `retry_delay`"), "{errors:?}");
    assert!(errors[3].contains("no resource of type `usize`"), "{errors:?}");
    assert_eq!(effects.all(), [""; 0]);
    Ok(())
}

#[test]
#[should_panic = "two resources of type `u8`"]
fn second_resource_of_a_type_is_refused() {
    let _ = Worker::new().resource(1_u8).resource(2_u8);
}
