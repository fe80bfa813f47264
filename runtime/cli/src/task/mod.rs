//! The `dtask task` commands, and the other commands that submit or follow one task.

mod attach;
mod command;
mod counts;
pub(super) mod delivery;
pub(super) mod filter;
mod logs;
pub(super) mod options;
pub(super) mod parse;
pub(super) mod policies;
pub(super) mod run;
pub(super) mod runs;
pub(super) mod schedules;
mod steps;
mod stopping;
pub(super) mod submit;
mod undelete;
pub(super) mod update;
pub(super) mod wait;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1::{self, Act};
use dtask_server::service::fresh_id;

use super::client::Client;
use super::durable;
use super::failure::{Failure, code};
use super::show::out::{Printer, note};
use super::show::tables;
pub(crate) use command::TaskCommand;
use filter::FilterArgs;
use logs::LogSelector;
use runs::{PageArgs, time_option};

/// `dtask task list`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  dtask task list --status pending,running
  dtask task list --recurring
  dtask task list --queue mail --error 'connection refused' --count
  dtask task list --queue mail --created-after -24h -o json")]
pub(crate) struct ListArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Sort schedules by next fire time, paused ones last (requires --recurring or --failing)
    #[arg(long, conflicts_with = "oldest_first")]
    by_next_run: bool,
    /// Only tasks whose id or name starts with this text. To combine it with other filters, also
    /// pass --recurring or --failing
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Also fetch payloads, as -o json and -o yaml always do. Large payloads can make a page
    /// shorter
    #[arg(long)]
    full: bool,
    /// Show the number of matching tasks in each status instead of the tasks
    #[arg(long, conflicts_with_all = ["full", "page_token"])]
    count: bool,
    #[command(flatten)]
    page: PageArgs,
}

impl TaskCommand {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::List(args) => args.run(client, out).await,
            Self::Get { id, stale } => {
                let request = v1::GetTaskRequest { id: id.clone(), stale: *stale };
                let task = client
                    .call(ResendPolicy::Read, async |mut to| {
                        to.tasks.get_task(request.clone()).await
                    })
                    .await?;
                let progress = if out.is_table() {
                    runs::progress(client, &task, *stale).await
                } else {
                    String::new()
                };
                out.show(&task, |task| tables::task(task) + &progress)
            }
            Self::Steps(args) => args.run(client, out).await,
            Self::Send(args) => args.run(client, out).await,
            Self::Runs { id, due, page } => runs::runs(client, out, id, due, page).await,
            Self::Executions { id, run, page } => {
                runs::executions(client, out, id, *run, page).await
            }
            Self::Logs { id, follow, run, attempt, all_attempts } => {
                // A script that reads the output expects one attempt, unless it follows the run.
                let is_whole_run = *all_attempts
                    || attempt.is_none()
                        && (*follow || logs::is_for_terminal(out))
                        && fetch_task(client, id).await?.is_some_and(|task| task.durable);
                if is_whole_run && *follow {
                    logs::follow_run(client, out, id, *run, *all_attempts).await?;
                } else if is_whole_run {
                    logs::print_run(client, out, id, *run).await?;
                } else {
                    let execution = execution(client, id, *run, *attempt).await?;
                    let which = LogSelector { run: *run, execution };
                    logs::print(client, out, id, which, *follow).await?;
                    if attempt.is_none() && !*follow && out.is_table() {
                        logs::note_earlier_attempts(client, id, *run).await;
                    }
                }
                steps::print_logs(client, out, id, *run).await
            }
            Self::Wait { id, run, timeout } => {
                let timeout = parse::duration_ms("timeout", timeout.as_ref())?;
                let ended = wait::until_done(client, id, *run, timeout).await?;
                out.show(&ended.task, |task| {
                    format!("{} {}", task.id, tables::status(ended.status()))
                })?;
                ended.outcome(wait::last_execution(client, id, *run).await?.as_ref())
            }
            Self::Update(args) => args.run(client, out).await,
            Self::Pause { many, note } => {
                let Some(id) = many.single_id(None)? else {
                    let with =
                        v1::ActOnTasksRequest { note: note.clone(), ..bulk_request(Act::Pause) };
                    return many.run_bulk(client, out, with).await;
                };
                let task = pause(client, id, note).await?;
                out.show(&task, |task| tables::pause_state(&task.id, task.paused.as_ref()))
            }
            Self::Resume { many, missed } => {
                let Some(id) = many.single_id(None)? else {
                    let missed = parse::enum_value::<v1::Missed>("missed", Some(missed))?;
                    let with = v1::ActOnTasksRequest { missed, ..bulk_request(Act::Resume) };
                    return many.run_bulk(client, out, with).await;
                };
                let task = resume(client, id, missed).await?;
                out.show(&task, |task| tables::resume_state(task, super::now()))
            }
            Self::Cancel { many, run } => stopping::cancel(client, out, many, *run).await,
            Self::Trigger { id, payload, overlap } => {
                let payload = payload_override(payload.as_ref())?;
                let overlap = parse::enum_value::<v1::Overlap>("overlap", overlap.as_ref())?;
                // The request id keeps a resend after a lost reply from adding a second run (P8.3).
                let request_id = fresh_id();
                let request = |retry| v1::TriggerTaskRequest {
                    id: id.clone(),
                    request_id: request_id.clone(),
                    payload: payload.clone(),
                    overlap,
                    retry,
                };
                let task = client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.tasks.trigger_task(request(to.is_resend)).await
                    })
                    .await?;
                out.show(&task, status_line)
            }
            Self::Retry { many, run, payload, all_steps, from } => {
                let single_only = run
                    .map(|_| "--run")
                    .or(payload.as_ref().map(|_| "--payload"))
                    .or(all_steps.then_some("--all-steps"))
                    .or(from.as_ref().map(|_| "--from"));
                let Some(id) = many.single_id(single_only)? else {
                    return many.run_bulk(client, out, bulk_request(Act::Retry)).await;
                };
                let payload = payload_override(payload.as_ref())?;
                let request_id = fresh_id();
                let request = |retry| v1::RetryTaskRequest {
                    from_step: from.clone().unwrap_or_default(),
                    all_steps: *all_steps,
                    id: id.to_owned(),
                    run: *run,
                    request_id: request_id.clone(),
                    payload: payload.clone(),
                    retry,
                };
                let task = client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.tasks.retry_task(request(to.is_resend)).await
                    })
                    .await?;
                if task.durable && out.is_table() {
                    durable::note_reused(client, &task).await;
                }
                out.show(&task, status_line)
            }
            Self::Backfill { id, from, to, parallel, stop, dry_run } => {
                let request_id = fresh_id();
                let (from, to) =
                    (time_option("from", from.as_ref())?, time_option("to", to.as_ref())?);
                let request = |retry| v1::BackfillTaskRequest {
                    id: id.clone(),
                    from,
                    to,
                    parallel: (!stop).then_some(*parallel),
                    stop: *stop,
                    request_id: request_id.clone(),
                    dry_run: *dry_run,
                    retry,
                };
                let task = client
                    .call(ResendPolicy::SameId, async |mut to| {
                        to.tasks.backfill_task(request(to.is_resend)).await
                    })
                    .await?;
                match &task.backfill {
                    Some(backfill) if *dry_run => out.show(backfill, tables::backfill_fire_times),
                    Some(_) | None => out.show(&task, tables::backfill_state),
                }
            }
            Self::Delete { many, cancel } => stopping::delete(client, out, many, *cancel).await,
            Self::Erase { many } => {
                many.single_id(None)?;
                many.run_bulk(client, out, bulk_request(Act::Erase)).await
            }
            Self::Undelete { ids } => undelete::run(client, out, ids).await,
        }
    }
}

impl ListArgs {
    async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let request = v1::ListTasksRequest {
            order_by: match (self.by_next_run, self.page.oldest_first) {
                (true, _) => "next_run_at",
                (false, true) => "created_at",
                (false, false) => "",
            }
            .to_owned(),
            page_size: Some(self.page.page_size),
            page_token: self.page.page_token.clone(),
            stale: self.page.stale,
            view: if self.full { v1::View::Full } else { runs::view(out) }.into(),
            prefix: self.prefix.clone().unwrap_or_default(),
            count: self.count,
            ..self.filter.request()?
        };
        let page = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.list_tasks(request.clone()).await)
            .await?;
        if self.count {
            return counts::show(out, &page);
        }
        out.check_complete(page.partial, page.tasks.is_empty())?;
        out.show(&page, |page| tables::tasks(&page.tasks, super::now()))?;
        if page.stopped && out.is_table() {
            note("note: the search stopped at its time limit, so more tasks may match");
        }
        runs::print_next_page(out, &page.next_page_token);
        Ok(())
    }
}

fn bulk_request(act: Act) -> v1::ActOnTasksRequest {
    v1::ActOnTasksRequest { act: act.into(), ..v1::ActOnTasksRequest::default() }
}

async fn pause(client: &Client, id: &str, note: &str) -> Result<v1::Task, Failure> {
    let request = v1::PauseTaskRequest { id: id.to_owned(), note: note.to_owned() };
    client
        .call(ResendPolicy::SameId, async |mut to| to.tasks.pause_task(request.clone()).await)
        .await
}

async fn resume(client: &Client, id: &str, missed: &String) -> Result<v1::Task, Failure> {
    let missed = parse::enum_value::<v1::Missed>("missed", Some(missed))?;
    let request = v1::ResumeTaskRequest { id: id.to_owned(), missed };
    client
        .call(ResendPolicy::SameId, async |mut to| to.tasks.resume_task(request.clone()).await)
        .await
}

/// Cancels a task or a run. A resend does not stop a run that has started since (P8.3).
pub(super) async fn cancel(
    client: &Client,
    id: &str,
    run: Option<u32>,
) -> Result<v1::Task, Failure> {
    let request_id = fresh_id();
    let request = |retry| v1::CancelTaskRequest {
        id: id.to_owned(),
        run,
        request_id: request_id.clone(),
        retry,
    };
    client
        .call(ResendPolicy::SameId, async |mut to| {
            to.tasks.cancel_task(request(to.is_resend)).await
        })
        .await
}

/// Deletes a task. "Not found" on a resend counts as success, because the request whose reply was
/// lost may have deleted it (P8.3).
pub(super) async fn delete(client: &Client, id: &str, cancel: bool) -> Result<v1::Task, Failure> {
    let request = v1::DeleteTaskRequest { id: id.to_owned(), cancel };
    let is_resend = AtomicBool::new(false);
    let answer = client
        .call(ResendPolicy::SameId, async |mut to| {
            is_resend.store(to.is_resend, Ordering::Relaxed);
            to.tasks.delete_task(request.clone()).await
        })
        .await;
    match answer {
        Err(gone) if gone.code == code::NOT_FOUND && is_resend.load(Ordering::Relaxed) => {
            Ok(v1::Task { id: id.to_owned(), ..v1::Task::default() })
        }
        answer => answer,
    }
}

fn payload_override(text: Option<&String>) -> Result<Bytes, Failure> {
    text.map(|text| options::payload(text)).transpose().map(Option::unwrap_or_default)
}

/// Formats a task's id, status and latest run number on one line.
fn status_line(task: &v1::Task) -> String {
    match &task.last_run {
        Some(run) => format!("{} {} (run {})", task.id, tables::status(task.status()), run.run),
        None => format!("{} {}", task.id, tables::status(task.status())),
    }
}

/// The execution id of attempt `attempt` of a run, or of the latest run.
async fn execution(
    client: &Client,
    id: &str,
    run: Option<u32>,
    attempt: Option<u32>,
) -> Result<Option<u64>, Failure> {
    let Some(attempt) = attempt else { return Ok(None) };
    let latest = wait::last_execution(client, id, run).await?;
    let run = latest.as_ref().map(|latest| latest.run).or(run);
    let request = v1::ListExecutionsRequest {
        task_id: id.to_owned(),
        run,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListExecutionsRequest::default()
    };
    let page = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.list_executions(request.clone()).await)
        .await?;
    let found = page.executions.iter().find(|execution| execution.attempt == attempt);
    match found {
        Some(execution) => Ok(Some(execution.id)),
        None if page.partial => Err(Failure::incomplete()),
        None => Err(Failure::new(
            code::NOT_FOUND,
            format!("task {id} has no attempt {attempt} in that run"),
        )
        .hint(format!("list its attempts with `dtask task executions {}`", shell_quote(id)))),
    }
}

/// Fetches a task, or returns `None` if it does not exist.
pub(crate) async fn fetch_task(client: &Client, id: &str) -> Result<Option<v1::Task>, Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
    let task = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.get_task(request.clone()).await)
        .await;
    match task {
        Ok(task) => Ok(Some(task)),
        Err(unknown) if unknown.code == code::NOT_FOUND => Ok(None),
        Err(failure) => Err(failure),
    }
}
