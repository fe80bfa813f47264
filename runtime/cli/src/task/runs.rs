//! `dtask task runs`, `dtask task executions`, `dtask executions` and shared pagination helpers.

use clap::Args;
use dtask_client::api::when;
use dtask_core::client::ResendPolicy;
use dtask_core::time::Timestamp;
use dtask_proto::v1::{self, ExecutionStatus};

use super::parse;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};
use crate::show::{attempts, tables};

/// The options that select a page of a list.
#[derive(Args, Clone, Debug)]
pub(crate) struct PageArgs {
    /// List the oldest first
    #[arg(long, help_heading = "Listing")]
    pub oldest_first: bool,
    /// Maximum number of rows, up to 1000
    #[arg(
        long,
        value_name = "N",
        default_value_t = 50,
        value_parser = clap::value_parser!(u32).range(1..=1_000),
        help_heading = "Listing"
    )]
    pub page_size: u32,
    /// Continue from the page token that the previous page printed
    #[arg(
        long,
        value_name = "TOKEN",
        default_value = "",
        hide_default_value = true,
        help_heading = "Listing"
    )]
    pub page_token: String,
    /// Read from one node without consulting the leader. The result may be out of date
    #[arg(long, help_heading = "Listing")]
    pub stale: bool,
}

/// `dtask executions`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  dtask executions --status failed,timed_out,lost --from -12h
  dtask executions --type resize --queue images
  dtask executions --worker w1 --from 2026-01-05T00:00:00Z -o json")]
pub(crate) struct ExecutionsArgs {
    /// Only attempts in these statuses, comma-separated: running, succeeded, failed, timed_out,
    /// lost, cancelled, interrupted
    #[arg(long, value_name = "STATUS", value_delimiter = ',', help_heading = "Filters")]
    status: Vec<String>,
    /// Only attempts on this worker
    #[arg(long, value_name = "NAME", help_heading = "Filters")]
    worker: Option<String>,
    /// Only attempts of tasks of this type. One page examines at most 100,000 attempts
    #[arg(long, value_name = "TYPE", help_heading = "Filters")]
    r#type: Option<String>,
    /// Only attempts in this queue
    #[arg(long, help_heading = "Filters")]
    queue: Option<String>,
    /// Only attempts started at or after this time, which can be relative, such as -12h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    from: Option<String>,
    /// Only attempts started before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    to: Option<String>,
    #[command(flatten)]
    page: PageArgs,
}

/// The time range of `dtask task runs`.
#[derive(Args, Debug)]
pub(crate) struct DueArgs {
    /// Only runs due at or after this time, such as 2026-03-01T09:00:00Z or -12h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    from: Option<String>,
    /// Only runs due before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    to: Option<String>,
}

impl PageArgs {
    /// The API's `order_by` value for `column`.
    pub(crate) fn order(&self, column: &str) -> String {
        if self.oldest_first { column.to_owned() } else { format!("{column} desc") }
    }

    fn includes_oldest(&self, next_page_token: &str) -> bool {
        if self.oldest_first { self.page_token.is_empty() } else { next_page_token.is_empty() }
    }
}

/// Prints how to get the next page of a table, if there is one.
pub(crate) fn print_next_page(out: &Printer, next_page_token: &str) {
    if out.is_table() && !next_page_token.is_empty() {
        out::note(&format!("more: add --page-token {next_page_token}"));
    }
}

/// The view for a list: a table shows no payloads or outputs, JSON and YAML do.
pub(crate) fn view(out: &Printer) -> v1::View {
    if out.is_table() { v1::View::Brief } else { v1::View::Full }
}

/// Parses an optional absolute or relative time into microseconds.
pub(crate) fn time_option(field: &str, text: Option<&String>) -> Result<Option<i64>, Failure> {
    let read =
        |text: &String| when::parse_query_time(field, text, when::now()).map(Timestamp::as_micros);
    Ok(text.map(read).transpose()?)
}

/// Parses `--from` and `--to`, and fails if nothing can be between them.
pub(crate) fn time_range(
    from: Option<&String>,
    to: Option<&String>,
) -> Result<(Option<i64>, Option<i64>), Failure> {
    let (from, to) = (time_option("from", from)?, time_option("to", to)?);
    if from.zip(to).is_some_and(|(from, to)| from > to) {
        return Err(Failure::usage("--from is later than --to, so nothing can match")
            .hint("swap them, or pass an earlier --from"));
    }
    Ok((from, to))
}

impl ExecutionsArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let status = self
            .status
            .iter()
            .map(|word| parse::enum_value::<ExecutionStatus>("status", Some(word)))
            .collect::<Result<_, _>>()?;
        let (from, to) = time_range(self.from.as_ref(), self.to.as_ref())?;
        let request = v1::ListExecutionsRequest {
            status,
            worker: self.worker.clone().unwrap_or_default(),
            queue: self.queue.clone().unwrap_or_default(),
            r#type: self.r#type.clone().unwrap_or_default(),
            from,
            to,
            ..v1::ListExecutionsRequest::default()
        };
        list(client, out, request, &self.page).await
    }
}

pub(crate) async fn executions(
    client: &Client,
    out: &Printer,
    id: &str,
    run: Option<u32>,
    page: &PageArgs,
) -> Result<(), Failure> {
    let request = v1::ListExecutionsRequest {
        task_id: id.to_owned(),
        run,
        ..v1::ListExecutionsRequest::default()
    };
    list(client, out, request, page).await
}

async fn list(
    client: &Client,
    out: &Printer,
    mut request: v1::ListExecutionsRequest,
    page: &PageArgs,
) -> Result<(), Failure> {
    request.order_by = page.order("id");
    request.page_size = Some(page.page_size);
    request.page_token.clone_from(&page.page_token);
    request.stale = page.stale;
    request.view = view(out).into();
    let list = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.list_executions(request.clone()).await)
        .await?;
    out.check_complete(list.partial, list.executions.is_empty())?;
    out.show(&list, |list| attempts::executions(&list.executions))?;
    print_next_page(out, &list.next_page_token);
    let of_all_runs = !request.task_id.is_empty() && request.run.is_none();
    if out.is_table() && of_all_runs && page.includes_oldest(&list.next_page_token) {
        let first = v1::ListRunsRequest {
            task_id: request.task_id,
            page_size: Some(1),
            ..v1::ListRunsRequest::default()
        };
        let ask =
            client.call(ResendPolicy::Read, async |mut to| to.tasks.list_runs(first.clone()).await);
        // This request only serves a note, so its failure is ignored.
        ask.await.iter().for_each(note_missing_runs);
    }
    Ok(())
}

/// Prints a note if the earliest runs are missing from the history database. Runs are numbered from
/// 1 without gaps, and `list` must include the oldest known run.
fn note_missing_runs(list: &v1::ListRunsResponse) {
    let first = list.runs.iter().map(|run| run.run).min();
    if let Some(first) = first.filter(|first| *first > 1 && !list.partial) {
        out::note(&format!("note: runs before run {first} are no longer in the history database"));
    }
}

pub(crate) async fn runs(
    client: &Client,
    out: &Printer,
    id: &str,
    due: &DueArgs,
    page: &PageArgs,
) -> Result<(), Failure> {
    let (from, to) = time_range(due.from.as_ref(), due.to.as_ref())?;
    let request = v1::ListRunsRequest {
        task_id: id.to_owned(),
        order_by: page.order("run"),
        page_size: Some(page.page_size),
        page_token: page.page_token.clone(),
        stale: page.stale,
        from,
        to,
    };
    let list = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.list_runs(request.clone()).await)
        .await?;
    let zone = if out.is_table() { zone(client, id).await? } else { String::new() };
    out.check_complete(list.partial, list.runs.is_empty())?;
    out.show(&list, |list| tables::runs(&list.runs, &zone))?;
    print_next_page(out, &list.next_page_token);
    let is_filtered = request.from.or(request.to).is_some();
    if out.is_table() && !is_filtered && page.includes_oldest(&list.next_page_token) {
        note_missing_runs(&list);
    }
    Ok(())
}

/// The time zone of a task's schedule, or an empty string if the task is gone.
async fn zone(client: &Client, id: &str) -> Result<String, Failure> {
    let request = v1::GetTaskRequest { id: id.to_owned(), stale: true };
    match client
        .call(ResendPolicy::Read, async |mut to| to.tasks.get_task(request.clone()).await)
        .await
    {
        Ok(task) => Ok(task.timezone),
        Err(gone) if gone.code == code::NOT_FOUND => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

/// Formats a line for each running attempt that has reported progress or, if none is running, for
/// the latest attempt. Errors are ignored.
pub(crate) async fn progress(client: &Client, task: &v1::Task, stale: bool) -> String {
    let mut request = v1::ListExecutionsRequest {
        task_id: task.id.clone(),
        status: vec![v1::ExecutionStatus::Running.into()],
        stale,
        view: v1::View::Brief.into(),
        ..v1::ListExecutionsRequest::default()
    };
    if task.status() != v1::TaskStatus::Running {
        let Some(run) = task.last_run.as_ref().filter(|run| run.attempts > 0) else {
            return String::new();
        };
        // The node has just shown this attempt, so the read need not wait for the leader.
        (request.run, request.status, request.stale) = (Some(run.run), Vec::new(), true);
        (request.order_by, request.page_size) = ("id desc".to_owned(), Some(1));
    }
    let list = client
        .call(ResendPolicy::Read, async |mut to| to.tasks.list_executions(request.clone()).await);
    let executions = list.await.unwrap_or_default().executions;
    let lines = executions.iter().filter_map(|it| {
        Some(format!(
            "\nprogress of execution {}: {}",
            it.id,
            tables::format_progress(it.progress.as_ref()?)
        ))
    });
    lines.collect()
}
