//! The task filters of `dtask task list` and the bulk operations.

use clap::Args;
use dtask_proto::v1::{self, TaskStatus};

use super::parse;
use super::runs::time_option;
use crate::failure::Failure;

/// Options that choose tasks.
#[derive(Args, Clone, Debug)]
pub(crate) struct FilterArgs {
    /// Only tasks in these statuses, comma-separated: waiting (not yet due, or blocked), ready
    /// (needs a worker), pending (either), running, succeeded, failed, cancelled, skipped
    #[arg(long, value_name = "STATUS", value_delimiter = ',', help_heading = "Filters")]
    status: Vec<String>,
    /// Only tasks of this type
    #[arg(long, value_parser = not_empty, help_heading = "Filters")]
    r#type: Option<String>,
    /// Only tasks in this queue
    #[arg(long, value_parser = not_empty, help_heading = "Filters")]
    queue: Option<String>,
    /// Only tasks with this name
    #[arg(long, value_parser = not_empty, help_heading = "Filters")]
    name: Option<String>,
    /// Only tasks with this owner
    #[arg(long, value_parser = not_empty, help_heading = "Filters")]
    owner: Option<String>,
    /// Only tasks with this tag (repeatable)
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Filters")]
    tag: Vec<String>,
    /// Only tasks created at or after this time, which can be relative, such as -24h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    created_after: Option<String>,
    /// Only tasks created before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Filters")]
    created_before: Option<String>,
    /// Only schedules (recurring tasks) that have not ended. `erase`, and `delete` with a finished
    /// --status, also select ended ones
    #[arg(long, help_heading = "Filters")]
    recurring: bool,
    /// Only one-off tasks, not schedules. A bulk operation also spares the unfinished steps of
    /// schedules
    #[arg(long, conflicts_with_all = ["recurring", "failing"], help_heading = "Filters")]
    one_off: bool,
    /// Only schedules that have failed since their last success
    #[arg(long, help_heading = "Filters")]
    failing: bool,
    /// Only tasks whose latest error contains this text, ignoring case
    #[arg(long, value_name = "TEXT", value_parser = not_empty, help_heading = "Search filters")]
    error: Option<String>,
    /// Only tasks whose latest attempt is in this group of `dtask errors`
    #[arg(long, value_name = "GROUP", value_parser = not_empty, help_heading = "Search filters")]
    error_group: Option<String>,
    /// Only tasks whose latest attempt ended with this exit code
    #[arg(long, value_name = "CODE", help_heading = "Search filters")]
    exit_code: Option<u16>,
    /// Only tasks whose latest attempt was on this worker
    #[arg(long, value_name = "NAME", value_parser = not_empty, help_heading = "Search filters")]
    worker: Option<String>,
    /// Only tasks that finished at or after this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Search filters")]
    finished_after: Option<String>,
    /// Only tasks that finished before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, help_heading = "Search filters")]
    finished_before: Option<String>,
    /// Only tasks whose JSON payload has this value, such as order.id=7 (repeatable)
    #[arg(long, value_name = "PATH=VALUE", help_heading = "Search filters")]
    payload_field: Vec<String>,
}

impl FilterArgs {
    /// Fails for an unknown status or an invalid time.
    pub(crate) fn request(&self) -> Result<v1::ListTasksRequest, Failure> {
        let statuses = self.status.iter();
        Ok(v1::ListTasksRequest {
            status: statuses
                .map(|word| parse::enum_value::<TaskStatus>("status", Some(word)))
                .collect::<Result<_, _>>()?,
            r#type: self.r#type.clone().unwrap_or_default(),
            queue: self.queue.clone().unwrap_or_default(),
            name: self.name.clone().unwrap_or_default(),
            owner: self.owner.clone().unwrap_or_default(),
            tag: self.tag.clone(),
            created_after: time_option("created_after", self.created_after.as_ref())?,
            created_before: time_option("created_before", self.created_before.as_ref())?,
            recurring: self.recurring,
            one_off: self.one_off,
            failing: self.failing,
            error: self.error.clone().unwrap_or_default(),
            error_group: self.error_group.clone().unwrap_or_default(),
            exit_code: self.exit_code.map(i32::from),
            worker: self.worker.clone().unwrap_or_default(),
            finished_after: time_option("finished_after", self.finished_after.as_ref())?,
            finished_before: time_option("finished_before", self.finished_before.as_ref())?,
            payload_field: self.payload_field.clone(),
            ..v1::ListTasksRequest::default()
        })
    }
}

/// Rejects an empty value: it is probably an unset shell variable, and would match every task.
pub(crate) fn not_empty(word: &str) -> Result<String, &'static str> {
    if word.is_empty() {
        Err("the value is empty; pass a value or omit the option")
    } else {
        Ok(word.to_owned())
    }
}
