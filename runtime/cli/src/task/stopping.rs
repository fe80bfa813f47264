//! `dtask task cancel` and `dtask task delete`, which ask on a terminal before they end a schedule
//! and then say how to get it back.

use std::io::{self, IsTerminal as _};

use dtask_core::spec::text::shell_quote;
use dtask_proto::v1::{self, Act, TaskStatus};
use dtask_server::convert::views::is_schedule;

use super::{bulk_request, fetch_task, status_line};
use crate::bulk::{BulkArgs, confirm, undo};
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer};

pub(super) async fn cancel(
    client: &Client,
    out: &Printer,
    many: &BulkArgs,
    run: Option<u32>,
) -> Result<(), Failure> {
    let Some(id) = many.single_id(run.map(|_| "--run"))? else {
        return many.run_bulk(client, out, bulk_request(Act::Cancel)).await;
    };
    if run.is_none() {
        confirm_schedule(client, many, id, Act::Cancel).await?;
    }
    let task = super::cancel(client, id, run).await?;
    if run.is_none() && is_schedule(&task) {
        let undo = undo_one(Act::Cancel, &task);
        out::note(&format!("schedule {id} is cancelled and will not fire again; {undo}"));
    }
    out.show(&task, |task| cancel_state(task, run))
}

pub(super) async fn delete(
    client: &Client,
    out: &Printer,
    many: &BulkArgs,
    cancel: bool,
) -> Result<(), Failure> {
    let Some(id) = many.single_id(None)? else {
        let with = v1::ActOnTasksRequest { cancel, ..bulk_request(Act::Delete) };
        return many.run_bulk(client, out, with).await;
    };
    confirm_schedule(client, many, id, Act::Delete).await?;
    let task = super::delete(client, id, cancel).await?;
    if is_schedule(&task) {
        out::note(&format!("{id} was a schedule; {}", undo_one(Act::Delete, &task)));
    }
    if task.durable && task.finished_at.is_none() {
        out::note(&format!(
            "note: the run is cancelled, but its children may still be stopping, and its \
             compensations still run; `dtask task list --prefix {}` lists them",
            shell_quote(&format!("{id}~"))
        ));
    }
    out.show(&task, |task| format!("{} deleted", task.id))
}

/// Asks for confirmation if `id` names a schedule that has not ended. Scripts are not asked.
async fn confirm_schedule(
    client: &Client,
    many: &BulkArgs,
    id: &str,
    act: Act,
) -> Result<(), Failure> {
    if many.is_confirmed() || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    // For a task that does not exist, the action itself reports the error.
    let task = fetch_task(client, id).await?;
    let Some(task) = task.filter(|task| is_schedule(task) && task.finished_at.is_none()) else {
        return Ok(());
    };
    out::note(&format!(
        "{id} is a schedule, so this ends all its future runs. To cancel one run, use \
         `dtask task cancel {id} --run N`. To stop it temporarily, use `dtask task pause {id}`. \
         Afterwards, {}",
        undo_one(act, &task)
    ));
    confirm(&format!(
        "{} the whole schedule?",
        if act == Act::Cancel { "cancel" } else { "delete" }
    ))
}

fn undo_one(act: Act, schedule: &v1::Task) -> String {
    undo(act, std::slice::from_ref(&schedule.id)).unwrap_or_default()
}

/// The result of a cancel. The node replies before a running attempt has stopped.
fn cancel_state(task: &v1::Task, run: Option<u32>) -> String {
    let (id, latest) = (&task.id, task.last_run.as_ref());
    let status = match run {
        Some(run) => latest.filter(|it| it.run == run).map(v1::Run::status),
        None => Some(task.status()),
    };
    let option = run.map(|run| format!(" --run {run}")).unwrap_or_default();
    let subject = run.map_or_else(|| id.clone(), |run| format!("run {run} of {id}"));
    let wait = format!("`dtask task wait {}{option}` waits until it has", shell_quote(id));
    let is_ending = |it: &&v1::Wait| {
        status == Some(TaskStatus::Waiting)
            && matches!(it.code(), v1::WaitCode::Children | v1::WaitCode::Compensating)
    };
    if let Some(why) = task.wait.as_ref().filter(is_ending) {
        return format!("{subject} has not finished yet: {}; {wait}", why.message);
    }
    match status {
        None if task.durable && task.finished_at.is_none() => {
            format!("{subject} is cancelled, and finishes after any children and compensations")
        }
        Some(TaskStatus::Running) => {
            format!("{subject} is being cancelled: it is running and was asked to stop; {wait}")
        }
        // The reply describes only the latest run.
        None if task.status() == TaskStatus::Running => {
            format!("{subject} is cancelled, or was asked to stop if it is running; {wait}")
        }
        Some(_) | None if run.is_some() => format!("{subject} is cancelled"),
        Some(_) | None => status_line(task),
    }
}
