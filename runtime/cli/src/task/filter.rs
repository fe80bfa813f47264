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
    /// Only schedules (recurring tasks) that have not ended
    #[arg(long, help_heading = "Filters")]
    recurring: bool,
    /// Only one-off tasks, not schedules. A bulk operation also spares the unfinished steps of
    /// schedules
    #[arg(long, conflicts_with_all = ["recurring", "failing"], help_heading = "Filters")]
    one_off: bool,
    /// Only schedules that have failed since their last success
    #[arg(long, help_heading = "Filters")]
    failing: bool,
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
