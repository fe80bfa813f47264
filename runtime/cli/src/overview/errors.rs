//! `dtask errors`, which lists failed attempts grouped by error message.

use clap::Args;
use dtask_client::api::when;
use dtask_core::client::ResendPolicy;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer, table};
use crate::show::{attempts, times};
use crate::task::runs;

/// `dtask errors`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask errors\n  dtask errors --from -12h --queue reports\n\n\
    Errors that differ only in numbers, ids, times, addresses and paths are grouped together. \
    COUNT is the number of failed attempts, and EXECUTION is the id of the most recent one. To \
    retry the tasks of a group, run `dtask task retry --error-group GROUP`.")]
pub(crate) struct ErrorsArgs {
    /// Include only attempts started at or after this time, such as 2026-03-01T09:00:00Z or -12h
    #[arg(long, value_name = "TIME", default_value = "-24h", allow_hyphen_values = true)]
    from: String,
    /// Include only attempts started before this time (same format as --from)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// Include only tasks of this type
    #[arg(long, value_name = "TYPE", default_value = "", hide_default_value = true)]
    r#type: String,
    /// Include only tasks in this queue
    #[arg(long, default_value = "", hide_default_value = true)]
    queue: String,
    /// Include only attempts on this worker
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    worker: String,
    /// Read from the contacted node without consulting the leader; results may be out of date
    #[arg(long)]
    stale: bool,
}

impl ErrorsArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let (from, to) = runs::time_range(Some(&self.from), self.to.as_ref())?;
        let request = v1::ListErrorsRequest {
            from,
            to,
            r#type: self.r#type.clone(),
            queue: self.queue.clone(),
            worker: self.worker.clone(),
            stale: self.stale,
        };
        let list = client
            .call(ResendPolicy::Read, async |mut to| to.overview.list_errors(request.clone()).await)
            .await?;
        out.check_complete(list.partial, list.errors.is_empty())?;
        out.show(&list, |list| error_table(&list.errors, when::now()))?;
        if out.is_table() && list.more {
            out::note(&format!(
                "note: only the newest {} failed attempts are shown; use --to to search older ones",
                list.looked_at
            ));
        }
        Ok(())
    }
}

fn error_table(errors: &[v1::ErrorGroup], now: Timestamp) -> String {
    let rows = errors.iter().map(|error| {
        [
            error.count.to_string(),
            error.error.clone(),
            times::relative(now, error.first_at),
            times::relative(now, error.last_at),
            error.id.clone(),
            error.latest_execution.to_string(),
            attempts::first_few(&error.types),
            attempts::first_few(&error.queues),
            attempts::first_few(&error.workers),
            match error.task_count {
                0 | 1 => attempts::tasks(&error.tasks),
                count => format!("{count}: {}", attempts::tasks(&error.tasks)),
            },
        ]
    });
    table(
        [
            "COUNT",
            "ERROR",
            "FIRST",
            "LAST",
            "GROUP",
            "EXECUTION",
            "TYPES",
            "QUEUES",
            "WORKERS",
            "TASKS",
        ],
        rows,
    )
}
