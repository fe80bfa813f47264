//! `dtask runs`: the recent unsuccessful runs of all schedules, or the latest runs of given tasks.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, TaskStatus};

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{Printer, table};
use crate::show::tables;
use crate::task::{parse, runs};

/// `dtask runs`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask runs --status skipped,failed --from -12h\n  dtask runs nightly-report import-eu --latest 5\n\n\
        Without task ids, the list omits one-off tasks that ran only once. Find those with \
        `dtask task list --status failed`."
)]
pub(crate) struct RunsArgs {
    /// Show the latest runs of these tasks, whatever their status; cannot be combined with filters
    #[arg(value_name = "ID", conflicts_with_all = ["status", "from", "to", "page_token"])]
    tasks: Vec<String>,
    /// Number of runs to show for each task ID, from 1 to 100 [default: 20]
    #[arg(long, value_name = "N", requires = "tasks", value_parser = clap::value_parser!(u32).range(1..=100))]
    latest: Option<u32>,
    /// Show only these statuses, separated by commas: failed, cancelled, skipped [default: all 3]
    #[arg(long, value_name = "STATUS", value_delimiter = ',')]
    #[arg(help_heading = "Filters")]
    status: Vec<String>,
    /// Show only runs due at or after this time, such as 2026-03-01T09:00:00Z or -12h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(help_heading = "Filters")]
    from: Option<String>,
    /// Show only runs due before this time (same format as --from)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(help_heading = "Filters")]
    to: Option<String>,
    /// Maximum number of rows to show, from 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    #[arg(help_heading = "Pagination")]
    page_size: u32,
    /// Continue from the page token printed with the previous page
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Pagination")]
    page_token: String,
    /// Read from the contacted node without consulting the leader; results may be out of date
    #[arg(long)]
    stale: bool,
}

impl RunsArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        if !self.tasks.is_empty() {
            return self.latest(client, out).await;
        }
        let status = self.status.iter();
        let status = status.map(|word| parse::enum_value::<TaskStatus>("status", Some(word)));
        let (from, to) = runs::time_range(self.from.as_ref(), self.to.as_ref())?;
        let request = v1::ListBadRunsRequest {
            status: status.collect::<Result<_, _>>()?,
            from,
            to,
            page_size: Some(self.page_size),
            page_token: self.page_token.clone(),
            stale: self.stale,
        };
        let list = client
            .call(ResendPolicy::Read, async |mut to| {
                to.overview.list_bad_runs(request.clone()).await
            })
            .await?;
        out.check_complete(list.partial, list.runs.is_empty())?;
        out.show(&list, |list| labelled_run_table(&list.runs))?;
        runs::print_next_page(out, &list.next_page_token);
        Ok(())
    }

    async fn latest(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let request = v1::LatestRunsRequest {
            task_id: self.tasks.clone(),
            latest: self.latest,
            stale: self.stale,
        };
        let latest = client
            .call(ResendPolicy::Read, async |mut to| to.overview.latest_runs(request.clone()).await)
            .await?;
        out.check_complete(latest.partial, latest.runs.values().all(|it| it.runs.is_empty()))?;
        out.show(&latest, |latest| run_table(latest.runs.values().flat_map(|strip| &strip.runs)))
    }
}

const HEADER: [&str; 8] =
    ["TASK", "RUN", "CAUSE", "SCHEDULED FOR", "STATUS", "TOOK", "EXECUTION", "REASON"];

fn run_table<'a>(runs: impl IntoIterator<Item = &'a v1::Run>) -> String {
    table(HEADER, runs.into_iter().map(row))
}

/// Like [`run_table`], with the name, type and queue of each task.
fn labelled_run_table(runs: &[v1::Run]) -> String {
    let rows = runs.iter().map(|run| {
        let name = tables::own_name(&run.task_id, run.task_name());
        with_labels(
            row(run),
            [name, crate::show::attempts::task_type(run.r#type()), run.queue().to_owned()],
        )
    });
    table(with_labels(HEADER, ["NAME", "TYPE", "QUEUE"]), rows)
}

fn with_labels<T>(row: [T; 8], [name, kind, queue]: [T; 3]) -> [T; 11] {
    let [task, run, cause, due, status, took, execution, reason] = row;
    [task, name, kind, queue, run, cause, due, status, took, execution, reason]
}

fn row(run: &v1::Run) -> [String; 8] {
    [
        run.task_id.clone(),
        run.run.to_string(),
        tables::name::<v1::RunCause>(run.cause),
        tables::format_time(Some(run.scheduled_for)),
        tables::name::<TaskStatus>(run.status),
        tables::took(run.started_at, run.finished_at),
        run.execution_id.map(|id| id.to_string()).unwrap_or_default(),
        run.reason.clone(),
    ]
}
