//! `dtask task …`

mod attach;
mod cancelling;
mod conditions;
pub(super) mod filter;
mod logs;
mod many;
pub(super) mod options;
pub(super) mod run;
pub(super) mod runs;
mod steps;
pub(super) mod submit;
pub(super) mod update;
mod wait;

use std::cell::Cell;

use bytes::Bytes;
use clap::{Args, Subcommand};
use dtask_core::client::Repeat;
use dtask_proto::v1::{self, Act};
use dtask_runtime::calls::fresh_id;

use super::calls::Calls;
use super::fail::{Failure, code};
use super::show::out::Out;
use super::show::tables;
use filter::FilterArgs;
use logs::Which;
use many::ManyArgs;
use runs::{PageArgs, moment};
use steps::StepsArgs;
use update::UpdateArgs;

/// `dtask task …`
#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// List tasks, newest first
    List(ListArgs),
    /// Show a task with all its effective values
    #[command(after_help = "Example:\n  dtask task get report -o json")]
    Get {
        /// The task's id
        id: String,
        /// Ask one node, which may lag behind
        #[arg(long)]
        stale: bool,
    },
    /// List the occasions of a task, newest first, the skipped ones with their reason
    #[command(after_help = "Example:\n  dtask task runs report")]
    Runs {
        /// The task's id
        id: String,
        /// Which part of the list
        #[command(flatten)]
        page: PageArgs,
    },
    /// Show how the steps of a run stand
    #[command(after_help = "Example: dtask task steps nightly --run 3")]
    Steps(StepsArgs),
    /// List the attempts of a task, newest first
    #[command(after_help = "Example:\n  dtask task executions report --run 3")]
    Executions {
        /// The task's id
        id: String,
        /// Only of this run
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Which part of the list
        #[command(flatten)]
        page: PageArgs,
    },
    /// Print what an attempt printed; the latest attempt of the latest run by default
    #[command(after_help = "Examples:\n  dtask task logs report\n  dtask task logs -f report")]
    Logs {
        /// The task's id
        id: String,
        /// Stay until the attempt ends
        #[arg(short, long)]
        follow: bool,
        /// Of this run
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Of this attempt of the run
        #[arg(long, value_name = "N")]
        attempt: Option<u32>,
    },
    /// Wait for a task's end: exit code 0 when it succeeded, 1 when not, 7 when the time is up
    #[command(after_help = "Example:\n  dtask task wait report --timeout 10m")]
    Wait {
        /// The task's id
        id: String,
        /// A certain run
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// How long to wait
        #[arg(long, value_name = "DURATION")]
        timeout: Option<String>,
    },
    /// Change a task: only what is given changes
    Update(Box<UpdateArgs>),
    /// Hold a task's runs and stop its clock; what runs goes on
    #[command(
        after_help = "Examples:\n  dtask task pause report --note 'holidays, back on 7 January'\n  dtask task pause --recurring --queue mail --dry-run"
    )]
    Pause {
        /// Which
        #[command(flatten)]
        many: ManyArgs,
        /// Why, for people
        #[arg(long, value_name = "TEXT", default_value = "")]
        note: String,
    },
    /// Resume a paused task, or revive a cancelled schedule with its history
    #[command(
        after_help = "Examples:\n  dtask task resume report --missed run\n  dtask task resume --queue mail --yes"
    )]
    Resume {
        /// Which
        #[command(flatten)]
        many: ManyArgs,
        /// What becomes of the fire times that have passed: skip, or run as its --misfire says
        #[arg(long, value_name = "RULE", default_value = "skip")]
        missed: String,
    },
    /// Cancel a task, a whole schedule, or one run of it. On a terminal it asks before it ends a schedule
    #[command(
        after_help = "Examples:\n  dtask task cancel report --run 3\n  dtask task cancel --status pending --queue mail"
    )]
    Cancel {
        /// Which
        #[command(flatten)]
        many: ManyArgs,
        /// Only this run
        #[arg(long, value_name = "N")]
        run: Option<u32>,
    },
    /// Add a run now, beside the schedule, also of a task that has ended
    #[command(
        after_help = "Examples:\n  dtask task trigger report\n  dtask task trigger resize --payload '{\"width\":640}' --overlap allow"
    )]
    Trigger {
        /// The task's id
        id: String,
        /// What this run gets instead of the task's payload: TEXT, @FILE, or - for standard input
        #[arg(long, value_name = "TEXT|@FILE|-")]
        payload: Option<String>,
        /// allow: beside the task's other runs, whatever its --overlap says
        #[arg(long, value_name = "RULE")]
        overlap: Option<String>,
    },
    /// Repeat a run that has ended, with its fire time and its own payload: the latest run, or --run
    #[command(
        after_help = "Examples:\n  dtask task retry report --run 3\n  dtask task retry --status failed --queue mail --dry-run"
    )]
    Retry {
        /// Which
        #[command(flatten)]
        many: ManyArgs,
        /// This run
        #[arg(long, value_name = "N")]
        run: Option<u32>,
        /// Use this payload instead of the repeated run's: TEXT, @FILE, or - for standard input
        #[arg(long, value_name = "TEXT|@FILE|-")]
        payload: Option<String>,
        /// Run those steps again too that had succeeded
        #[arg(long)]
        all_steps: bool,
    },
    /// Run a schedule's fire times of the past once more, beside its own runs
    #[command(
        after_help = "Examples:\n  dtask task backfill report --from 2026-03-01T00:00:00Z --to 2026-04-01T00:00:00Z\n  dtask task backfill report --from -7d --parallel 4\n  dtask task backfill report --from -30d --dry-run\n  dtask task backfill report --stop"
    )]
    Backfill {
        /// The task's id
        id: String,
        /// The moment to begin with: a time, or -7d for how long ago
        #[arg(
            long,
            value_name = "TIME",
            allow_hyphen_values = true,
            required_unless_present = "stop"
        )]
        from: Option<String>,
        /// Only fire times before this moment; now by default
        #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
        to: Option<String>,
        /// How many of its runs may be unfinished at once
        #[arg(long, value_name = "N", default_value_t = 1)]
        parallel: u32,
        /// End the backfill that is under way; its runs go on
        #[arg(long, conflicts_with_all = ["from", "to", "parallel", "dry_run"])]
        stop: bool,
        /// Say how many fire times there are, and do nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a task
    #[command(
        after_help = "Examples:\n  dtask task delete report --cancel\n  dtask task delete --status succeeded --created-before -30d"
    )]
    Delete {
        /// Which
        #[command(flatten)]
        many: ManyArgs,
        /// Also when it runs: stop it first
        #[arg(long)]
        cancel: bool,
    },
}

/// `dtask task list`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask task list --failing\n  dtask task list --status pending,running\n  dtask task list --queue mail --created-after -24h -o json"
)]
pub(crate) struct ListArgs {
    /// Which tasks
    #[command(flatten)]
    filter: FilterArgs,
    /// Schedules by what runs next, the paused ones last; with --recurring or --failing
    #[arg(long, conflicts_with = "oldest_first")]
    by_next_run: bool,
    /// Only tasks whose id or name begins like this
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Fetch payloads, as -o json and -o yaml always do; pages of large tasks are shorter
    #[arg(long)]
    full: bool,
    /// Which part of the list
    #[command(flatten)]
    page: PageArgs,
}

impl TaskCommand {
    /// Runs it.
    ///
    /// # Errors
    /// Invalid options, what the cluster refused, or what `wait` waited for.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        match self {
            Self::List(args) => args.run(calls, out).await,
            Self::Get { id, stale } => {
                let request = v1::GetTaskRequest { id: id.clone(), stale: *stale };
                let task = calls
                    .call(Repeat::Read, async |mut to| to.tasks.get_task(request.clone()).await)
                    .await?;
                let progress = runs::progress(calls, &task, *stale).await;
                out.show(&task, |task| tables::task(task) + &progress)
            }
            Self::Steps(args) => args.run(calls, out).await,
            Self::Runs { id, page } => runs::runs(calls, out, id, page).await,
            Self::Executions { id, run, page } => {
                runs::executions(calls, out, id, *run, page).await
            }
            Self::Logs { id, follow, run, attempt } => {
                let which =
                    Which { run: *run, execution: execution(calls, id, *run, *attempt).await? };
                logs::print(calls, out, id, which, *follow).await
            }
            Self::Wait { id, run, timeout } => {
                let timeout = options::span("timeout", timeout.as_ref())?;
                let ended = wait::until_done(calls, id, *run, timeout).await?;
                out.show(&ended.task, |task| {
                    format!("{} {}", task.id, tables::status(ended.status()))
                })?;
                ended.outcome(wait::last_execution(calls, id, *run).await?.as_ref())
            }
            Self::Update(args) => args.run(calls, out).await,
            Self::Pause { many, note } => {
                let Some(id) = many.one(None)? else {
                    let with = v1::ActOnTasksRequest { note: note.clone(), ..deed(Act::Pause) };
                    return many.act(calls, out, with).await;
                };
                let task = pause(calls, id, note).await?;
                out.show(&task, |task| tables::held(&task.id, task.paused.as_ref()))
            }
            Self::Resume { many, missed } => {
                let Some(id) = many.one(None)? else {
                    let missed = options::word::<v1::Missed>("missed", Some(missed))?;
                    let with = v1::ActOnTasksRequest { missed, ..deed(Act::Resume) };
                    return many.act(calls, out, with).await;
                };
                let task = resume(calls, id, missed).await?;
                out.show(&task, |task| tables::goes_on(task, super::now()))
            }
            Self::Cancel { many, run } => cancelling::run(calls, out, many, *run).await,
            Self::Trigger { id, payload, overlap } => {
                let payload = own_payload(payload.as_ref())?;
                let overlap = options::word::<v1::Overlap>("overlap", overlap.as_ref())?;
                // Sent again after a lost answer, it adds no second run (P8.3).
                let request_id = fresh_id();
                let request = |retry| v1::TriggerTaskRequest {
                    id: id.clone(),
                    request_id: request_id.clone(),
                    payload: payload.clone(),
                    overlap,
                    retry,
                };
                let task = calls
                    .call(Repeat::SameId, async |mut to| {
                        to.tasks.trigger_task(request(to.again)).await
                    })
                    .await?;
                out.show(&task, brief)
            }
            Self::Retry { many, run, payload, all_steps } => {
                let alone = run
                    .map(|_| "--run")
                    .or(payload.as_ref().map(|_| "--payload"))
                    .or(all_steps.then_some("--all-steps"));
                let Some(id) = many.one(alone)? else {
                    return many.act(calls, out, deed(Act::Retry)).await;
                };
                let payload = own_payload(payload.as_ref())?;
                let request_id = fresh_id();
                let request = |retry| v1::RetryTaskRequest {
                    all_steps: *all_steps,
                    id: id.to_owned(),
                    run: *run,
                    request_id: request_id.clone(),
                    payload: payload.clone(),
                    retry,
                };
                let task = calls
                    .call(Repeat::SameId, async |mut to| {
                        to.tasks.retry_task(request(to.again)).await
                    })
                    .await?;
                out.show(&task, brief)
            }
            Self::Backfill { id, from, to, parallel, stop, dry_run } => {
                let request_id = fresh_id();
                let (from, to) = (moment("from", from.as_ref())?, moment("to", to.as_ref())?);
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
                let task = calls
                    .call(Repeat::SameId, async |mut to| {
                        to.tasks.backfill_task(request(to.again)).await
                    })
                    .await?;
                match &task.backfill {
                    Some(backfill) if *dry_run => out.show(backfill, tables::past_fires),
                    Some(_) | None => out.show(&task, tables::backfilled),
                }
            }
            Self::Delete { many, cancel } => {
                let Some(id) = many.one(None)? else {
                    let with = v1::ActOnTasksRequest { cancel: *cancel, ..deed(Act::Delete) };
                    return many.act(calls, out, with).await;
                };
                let task = delete(calls, id, *cancel).await?;
                out.show(&task, |task| format!("{} deleted", task.id))
            }
        }
    }
}

impl ListArgs {
    async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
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
            ..self.filter.request()?
        };
        let page = calls
            .call(Repeat::Read, async |mut to| to.tasks.list_tasks(request.clone()).await)
            .await?;
        out.show(&page, |page| tables::tasks(&page.tasks, super::now()))?;
        runs::rest(out, page.partial, &page.next_page_token);
        Ok(())
    }
}

/// What is done to many tasks.
fn deed(act: Act) -> v1::ActOnTasksRequest {
    v1::ActOnTasksRequest { act: act.into(), ..v1::ActOnTasksRequest::default() }
}

async fn pause(calls: &Calls, id: &str, note: &str) -> Result<v1::Task, Failure> {
    let request = v1::PauseTaskRequest { id: id.to_owned(), note: note.to_owned() };
    calls.call(Repeat::SameId, async |mut to| to.tasks.pause_task(request.clone()).await).await
}

async fn resume(calls: &Calls, id: &str, missed: &String) -> Result<v1::Task, Failure> {
    let missed = options::word::<v1::Missed>("missed", Some(missed))?;
    let request = v1::ResumeTaskRequest { id: id.to_owned(), missed };
    calls.call(Repeat::SameId, async |mut to| to.tasks.resume_task(request.clone()).await).await
}

/// Ends a task or a run. Sent again after a lost answer it stops nothing that runs since (P8.3).
pub(super) async fn cancel(calls: &Calls, id: &str, run: Option<u32>) -> Result<v1::Task, Failure> {
    let request_id = fresh_id();
    let request = |retry| v1::CancelTaskRequest {
        id: id.to_owned(),
        run,
        request_id: request_id.clone(),
        retry,
    };
    calls.call(Repeat::SameId, async |mut to| to.tasks.cancel_task(request(to.again)).await).await
}

/// Deletes a task. A task is deleted once; that it is gone after a sending whose answer was lost is
/// what the caller asked for, and not "not found" (P8.3).
pub(super) async fn delete(calls: &Calls, id: &str, cancel: bool) -> Result<v1::Task, Failure> {
    let request = v1::DeleteTaskRequest { id: id.to_owned(), cancel };
    let again = Cell::new(false);
    let answer = calls
        .call(Repeat::SameId, async |mut to| {
            again.set(to.again);
            to.tasks.delete_task(request.clone()).await
        })
        .await;
    match answer {
        Err(gone) if gone.code == code::NOT_FOUND && again.get() => {
            Ok(v1::Task { id: id.to_owned(), ..v1::Task::default() })
        }
        answer => answer,
    }
}

fn own_payload(text: Option<&String>) -> Result<Bytes, Failure> {
    text.map(|text| options::payload(text)).transpose().map(Option::unwrap_or_default)
}

/// One line about a task.
fn brief(task: &v1::Task) -> String {
    match &task.last_run {
        Some(run) => format!("{} {} (run {})", task.id, tables::status(task.status()), run.run),
        None => format!("{} {}", task.id, tables::status(task.status())),
    }
}

/// The execution id of attempt `attempt` of a run, or of the latest run.
async fn execution(
    calls: &Calls,
    id: &str,
    run: Option<u32>,
    attempt: Option<u32>,
) -> Result<Option<u64>, Failure> {
    let Some(attempt) = attempt else { return Ok(None) };
    let latest = wait::last_execution(calls, id, run).await?;
    let run = latest.as_ref().map(|latest| latest.run);
    let request = v1::ListExecutionsRequest {
        task_id: id.to_owned(),
        run,
        page_size: Some(1_000),
        view: v1::View::Brief.into(),
        ..v1::ListExecutionsRequest::default()
    };
    let page = calls
        .call(Repeat::Read, async |mut to| to.tasks.list_executions(request.clone()).await)
        .await?;
    let found = page.executions.iter().find(|execution| execution.attempt == attempt);
    match found {
        Some(execution) => Ok(Some(execution.id)),
        None => Err(Failure::new(
            code::NOT_FOUND,
            format!("task {id} has no attempt {attempt} in that run"),
        )
        .hint(format!("dtask task executions {id}"))),
    }
}
