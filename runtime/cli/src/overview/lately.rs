//! `dtask runs`: what ended badly lately, over all schedules; with ids, how their latest runs went.

use clap::Args;
use dtask_core::client::Repeat;
use dtask_proto::v1::{self, TaskStatus};

use crate::calls::Calls;
use crate::fail::Failure;
use crate::show::out::{Out, table};
use crate::show::tables;
use crate::task::{options, runs};

/// `dtask runs`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask runs --status skipped,failed --from -12h\n  dtask runs nightly-report import-eu --latest 5"
)]
pub(crate) struct RunsArgs {
    /// The latest runs of these tasks, however they ended
    #[arg(value_name = "ID", conflicts_with_all = ["status", "from", "to", "page_token"])]
    tasks: Vec<String>,
    /// How many of each
    #[arg(long, value_name = "N", requires = "tasks", value_parser = clap::value_parser!(u32).range(1..=100))]
    latest: Option<u32>,
    /// Only these: failed, cancelled, skipped
    #[arg(long, value_name = "STATUS", value_delimiter = ',')]
    status: Vec<String>,
    /// Only those that were due at this moment or later: a time, or -12h for how long ago
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Only those that were due before
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    page_size: u32,
    /// Go on where an earlier list ended
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
    /// Ask one node, which may lag behind
    #[arg(long)]
    stale: bool,
}

impl RunsArgs {
    /// Lists them.
    ///
    /// # Errors
    /// Invalid options, or what the cluster refused.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        if !self.tasks.is_empty() {
            return self.latest(calls, out).await;
        }
        let status = self.status.iter();
        let status = status.map(|word| options::word::<TaskStatus>("status", Some(word)));
        let request = v1::ListBadRunsRequest {
            status: status.collect::<Result<_, _>>()?,
            from: runs::moment("from", self.from.as_ref())?,
            to: runs::moment("to", self.to.as_ref())?,
            page_size: Some(self.page_size),
            page_token: self.page_token.clone(),
            stale: self.stale,
        };
        let list = calls
            .call(Repeat::Read, async |mut to| to.overview.list_bad_runs(request.clone()).await)
            .await?;
        out.show(&list, |list| shown(&list.runs))?;
        runs::rest(out, list.partial, &list.next_page_token);
        Ok(())
    }

    async fn latest(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        let request = v1::LatestRunsRequest {
            task_id: self.tasks.clone(),
            latest: self.latest,
            stale: self.stale,
        };
        let latest = calls
            .call(Repeat::Read, async |mut to| to.overview.latest_runs(request.clone()).await)
            .await?;
        out.show(&latest, |latest| shown(latest.runs.values().flat_map(|strip| &strip.runs)))?;
        runs::rest(out, latest.partial, "");
        Ok(())
    }
}

fn shown<'a>(runs: impl IntoIterator<Item = &'a v1::Run>) -> String {
    let rows = runs.into_iter().map(|run| {
        [
            run.task_id.clone(),
            run.run.to_string(),
            tables::name::<v1::RunCause>(run.cause),
            tables::when(Some(run.scheduled_for)),
            tables::name::<TaskStatus>(run.status),
            tables::took(run.started_at, run.finished_at),
            run.execution_id.map(|id| id.to_string()).unwrap_or_default(),
            run.reason.clone(),
        ]
    });
    table(["TASK", "RUN", "CAUSE", "SCHEDULED FOR", "STATUS", "TOOK", "EXECUTION", "REASON"], rows)
}
