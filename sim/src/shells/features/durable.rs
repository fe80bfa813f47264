//! Submits durable functions and sends their events. It compares each one's result, compensations
//! and journal with a plain evaluation of its program (S118, S123).

use dtask_proto::v1::{self, TaskStatus};

use super::client::{FeatureClient, ending, number_in};
use super::functions::{FUNCTION, Op, PlainCall, Program, persistent_task};
use crate::check::{Verdict, hold};
use crate::shells::coverage;
use crate::shells::request::{ClientReply, ClientRequest};

/// How many functions run at the same time.
const FUNCTIONS_PER_ROUND: usize = 2;

pub(super) async fn run(client: &mut FeatureClient) -> Verdict {
    while client.has_faults() {
        let programs = [(); FUNCTIONS_PER_ROUND].map(|()| Program::of(client.rng.next_u64()));
        for program in &programs {
            let spec = persistent_task(id_of(program), FUNCTION, program.payload);
            client.submit(&[v1::TaskSpec { durable: true, ..spec }]).await;
        }
        for program in &programs {
            send_events(client, program).await;
        }
        for program in &programs {
            s118_result_is_that_of_a_plain_run(client, program).await?;
            s123_compensations_follow_only_a_failure(client, program)?;
            s118_journal_has_each_result_once(client, program).await?;
        }
    }
    Ok(())
}

fn id_of(program: &Program) -> String {
    format!("function-{:x}", program.payload)
}

/// Sends each event, before or after the function has begun to wait for it.
async fn send_events(client: &mut FeatureClient, program: &Program) {
    let id = id_of(program);
    for call in program.evaluate().0.into_iter().filter(|call| call.op == Op::Event) {
        let event = v1::SendEventRequest {
            id: id.clone(),
            request_id: format!("{id}-{}", call.name),
            name: call.name,
            value: call.result.to_string().into(),
            ..Default::default()
        };
        // A try whose reply was lost may have let the function finish.
        while ending(client.books().chain.ledger(), &id).is_none() {
            client.back_off().await;
            if let Ok(sent) = client.call(&event).await {
                if sent.outcome() == v1::EventOutcome::Delivered {
                    client.hit(coverage::EVENT_DELIVERED);
                }
                break;
            }
        }
    }
}

async fn s118_result_is_that_of_a_plain_run(
    client: &mut FeatureClient,
    program: &Program,
) -> Verdict {
    let wait = ClientRequest::Wait(id_of(program), 5_000);
    let task = loop {
        match client.send(&wait).await {
            ClientReply::Waited(true, task) => break task,
            _ => client.back_off().await,
        }
    };
    let status = if program.fails { TaskStatus::Failed } else { TaskStatus::Succeeded };
    hold!("S118", task.status() == status, "{program:?} has ended as {:?}", task.last_run);
    if program.fails {
        return Ok(());
    }
    let id = task.last_run.and_then(|run| run.execution_id).unwrap_or_default();
    let execution = client.call_until_ok(&v1::GetExecutionRequest { id, stale: false }).await;
    let (found, expected) = (number_in(&execution.output), program.evaluate().1);
    hold!("S118", found == expected, "{program:?} returns {expected}, but has {execution:?}");
    client.hit(coverage::FUNCTION_RETURNED);
    Ok(())
}

fn s123_compensations_follow_only_a_failure(client: &FeatureClient, program: &Program) -> Verdict {
    for call in program.evaluate().0.iter().filter(|call| call.op == Op::Undo) {
        let has_run = client.books().features.durable.undone.contains(&call.input);
        hold!("S123", has_run == program.fails, "{call:?} of {program:?} has run: {has_run}");
        if has_run {
            client.hit(coverage::COMPENSATED);
        }
    }
    Ok(())
}

/// S118 for the journal that the history task has stored, unless the reply is partial.
async fn s118_journal_has_each_result_once(
    client: &mut FeatureClient,
    program: &Program,
) -> Verdict {
    let request = v1::ListJournalRequest { task_id: id_of(program), ..Default::default() };
    let journal = match client.call(&request).await {
        Ok(journal) if !journal.partial && journal.next_page_token.is_empty() => journal.changes,
        Ok(_) | Err(_) => return Ok(()),
    };
    let has_result = |call: &PlainCall| matches!(call.op, Op::Step | Op::Event | Op::Child);
    let calls = program.evaluate().0.into_iter().filter(has_result);
    let expected = Vec::from_iter(calls.map(|call| (call.name, call.result)));
    let results = journal.iter().filter(|change| {
        change.action == "succeeded" && ["step", "event", "child"].contains(&&*change.kind)
    });
    let found = Vec::from_iter(results.map(|it| (it.name.clone(), number_in(&it.value))));
    hold!("S118", found == expected, "{program:?} records {expected:?}, but has {journal:?}");
    client.hit(coverage::JOURNAL_LISTED);
    Ok(())
}
