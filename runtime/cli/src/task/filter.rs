//! Which tasks are meant, by what they have in common: `dtask task list`, and what acts on many.

use clap::Args;
use dtask_proto::v1::{self, TaskStatus};

use super::options;
use super::runs::moment;
use crate::fail::Failure;

/// Options that choose tasks.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Which tasks")]
pub(crate) struct FilterArgs {
    /// Only these: waiting, ready, pending (both), running, succeeded, failed, cancelled, skipped
    #[arg(long, value_name = "STATUS", value_delimiter = ',')]
    status: Vec<String>,
    /// Only of this type
    #[arg(long, value_parser = not_empty)]
    r#type: Option<String>,
    /// Only of this queue
    #[arg(long, value_parser = not_empty)]
    queue: Option<String>,
    /// Only of this name
    #[arg(long, value_parser = not_empty)]
    name: Option<String>,
    /// Only of this owner
    #[arg(long, value_parser = not_empty)]
    owner: Option<String>,
    /// Only with this tag
    #[arg(long, value_name = "NAME=VALUE")]
    tag: Vec<String>,
    /// Only from this moment on: a time, or -24h for how long ago
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    created_after: Option<String>,
    /// Only before this moment
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    created_before: Option<String>,
    /// Only tasks with a schedule that has not ended
    #[arg(long)]
    recurring: bool,
    /// Only tasks with a schedule that failed since they last succeeded
    #[arg(long)]
    failing: bool,
}

impl FilterArgs {
    /// The list of these tasks.
    ///
    /// # Errors
    /// A status that there is not; a moment that is none.
    pub(crate) fn request(&self) -> Result<v1::ListTasksRequest, Failure> {
        let statuses = self.status.iter();
        Ok(v1::ListTasksRequest {
            status: statuses
                .map(|word| options::word::<TaskStatus>("status", Some(word)))
                .collect::<Result<_, _>>()?,
            r#type: self.r#type.clone().unwrap_or_default(),
            queue: self.queue.clone().unwrap_or_default(),
            name: self.name.clone().unwrap_or_default(),
            owner: self.owner.clone().unwrap_or_default(),
            tag: self.tag.clone(),
            created_after: moment("created_after", self.created_after.as_ref())?,
            created_before: moment("created_before", self.created_before.as_ref())?,
            recurring: self.recurring,
            failing: self.failing,
            ..v1::ListTasksRequest::default()
        })
    }
}

/// An empty word is most likely a variable that was not set, and would mean all tasks.
pub(crate) fn not_empty(word: &str) -> Result<String, &'static str> {
    if word.is_empty() {
        Err("it is empty; name one, or leave the option out")
    } else {
        Ok(word.to_owned())
    }
}
