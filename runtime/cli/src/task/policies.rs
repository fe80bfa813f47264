//! The task options for deadlines, placement, dependencies, hooks, notifications and retention.

use std::collections::BTreeMap;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use dtask_core::limits;
use dtask_core::spec::FieldError;
use dtask_core::spec::conditions::{NO_DEFAULT_NOTIFY, RETAIN_FOREVER};
use dtask_core::spec::secret;
use dtask_proto::v1;

use super::parse::{duration_ms, enum_value, number};
use crate::failure::Failure;

/// Of `submit`, `run` and `task update`.
#[derive(Args, Clone, Debug)]
pub(crate) struct PolicyOptions {
    /// Fail a run that waits this long for a worker (default: no limit)
    #[arg(long, value_name = "DURATION", help_heading = "Retries and timeouts")]
    queue_timeout: Option<String>,
    /// Fail a run that has not finished this long after it was due, including retries (default: no
    /// limit)
    #[arg(long, value_name = "DURATION", help_heading = "Retries and timeouts")]
    deadline: Option<String>,
    /// What happens to a run whose worker is lost: at-least-once retries it, at-most-once fails it.
    /// `dtask run` without retries defaults to at-most-once [default: at-least-once]
    #[arg(long, value_name = "RULE", help_heading = "Retries and timeouts")]
    delivery: Option<String>,
    /// Retries after attempts whose worker was lost, which then do not count against --max-retries
    /// (default: they count against it)
    #[arg(
        long,
        value_name = "N",
        allow_negative_numbers = true,
        help_heading = "Retries and timeouts"
    )]
    lost_retries: Option<String>,
    /// Create nothing while a task of the same type with this key is unfinished, and return that task
    #[arg(long, value_name = "KEY", value_parser = NonEmptyStringValueParser::new(), help_heading = "Unique tasks")]
    unique: Option<String>,
    /// Also keep the --unique key for this long after the task was created (default: until it
    /// finishes)
    #[arg(long, value_name = "DURATION", help_heading = "Unique tasks")]
    unique_for: Option<String>,
    /// Create a task of this type whenever a run finishes. Its payload is the outcome as JSON
    #[arg(long, value_name = "TYPE", help_heading = "Hooks")]
    on_finish: Option<String>,
    /// Create a task of this type whenever a run fails, after its last retry
    #[arg(long, value_name = "TYPE", help_heading = "Hooks")]
    on_failure: Option<String>,
    /// Queue of the hooks (default: the task's queue)
    #[arg(long, value_name = "NAME", help_heading = "Hooks")]
    hook_queue: Option<String>,
    /// Retries of each hook [default: 10]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = "Hooks")]
    hook_retries: Option<String>,
    /// Run only on workers with this label (repeatable). Every worker has the label worker=NAME
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Placement")]
    require: Vec<String>,
    /// Prefer workers with this label if they have free slots (repeatable)
    #[arg(long, value_name = "NAME=VALUE", help_heading = "Placement")]
    prefer: Vec<String>,
    /// Number of worker slots that each attempt takes [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = "Placement")]
    slots: Option<String>,
    /// Run the task on every eligible worker
    #[arg(long, help_heading = "Placement")]
    pub broadcast: bool,
    /// Run the task as a durable function, which can record steps and wait with `dtask flow`. It
    /// changes the default of --max-retries to 10
    #[arg(long, help_heading = "Dependencies")]
    pub durable: bool,
    /// Start after these tasks (comma-separated) have finished, and receive their results
    #[arg(long, value_name = "ID", value_delimiter = ',', help_heading = "Dependencies")]
    after_task: Vec<String>,
    /// What this task does if an --after-task task did not succeed: skip, run, fail, or only (run
    /// in that case only) [default: skip]
    #[arg(long, value_name = "RULE", help_heading = "Dependencies")]
    on_upstream_failure: Option<String>,
    /// POST to a URL on these comma-separated events: failure, recovered, late, missed, overlap
    /// (repeatable). A URL without events receives all of them. A worker must allow the URL with
    /// --allow-http. The URL can be secret:NAME. `--notify none` opts out of the cluster's default
    /// notifications
    #[arg(long, value_name = "EVENTS=URL", help_heading = "Notifications")]
    notify: Vec<String>,
    /// Send the `late` event if a run has not started this long after it was due [default: 10m]
    #[arg(long, value_name = "DURATION", help_heading = "Notifications")]
    late_after: Option<String>,
    /// Delete runs from the history database this long after they finish, at least 1h, or
    /// `forever` (default: the cluster's default retention, or else forever)
    #[arg(long, value_name = "DURATION", help_heading = "Metadata and retention")]
    retain: Option<String>,
}

impl PolicyOptions {
    /// A spec with only these options set.
    pub(crate) fn spec(&self) -> Result<v1::TaskSpec, Failure> {
        let rule = self.on_upstream_failure.as_ref();
        let retries = |field, text: &Option<String>| {
            number(field, text.as_deref(), u32::from(limits::RETRIES_MAX))
        };
        Ok(v1::TaskSpec {
            lost_retries: retries("lost_retries", &self.lost_retries)?,
            unique: self.unique.clone().unwrap_or_default(),
            unique_for: duration_ms("unique_for", self.unique_for.as_ref())?,
            on_finish: self.on_finish.clone().unwrap_or_default(),
            on_failure: self.on_failure.clone().unwrap_or_default(),
            hook_queue: self.hook_queue.clone().unwrap_or_default(),
            hook_retries: retries("hook_retries", &self.hook_retries)?,
            queue_timeout: duration_ms("queue_timeout", self.queue_timeout.as_ref())?,
            deadline: duration_ms("deadline", self.deadline.as_ref())?,
            delivery: enum_value::<v1::Delivery>("delivery", self.delivery.as_ref())?,
            require: pairs("--require", "NAME=VALUE", &self.require)?,
            prefer: pairs("--prefer", "NAME=VALUE", &self.prefer)?,
            slots: number("slots", self.slots.as_deref(), limits::WORKER_SLOTS_MAX)?,
            broadcast: self.broadcast,
            durable: self.durable,
            after_task: self.after_task.clone(),
            on_upstream_failure: enum_value::<v1::OnUpstreamFailure>("on_upstream_failure", rule)?,
            notify: notify(&self.notify, TASK_EVENTS)?,
            late_after: duration_ms("late_after", self.late_after.as_ref())?,
            retain: retain(self.retain.as_ref())?,
            ..v1::TaskSpec::default()
        })
    }
}

/// The events of a task's URL that lists none. `late` also covers the others.
const TASK_EVENTS: &str = "failure,recovered,late";

/// Parses the value of `--retain` into milliseconds, or [`RETAIN_FOREVER`].
pub(crate) fn retain(text: Option<&String>) -> Result<Option<i64>, Failure> {
    match text {
        Some(text) if text == "forever" => Ok(Some(RETAIN_FOREVER)),
        text => duration_ms("retain", text).map_err(|error| {
            FieldError {
                hint: "use `forever`, or a duration of at least 1h, such as 30d".into(),
                ..error
            }
            .into()
        }),
    }
}

/// The URL of each event, from the values of `--notify`. A URL without events receives `events`.
pub(crate) fn notify(given: &[String], events: &str) -> Result<BTreeMap<String, String>, Failure> {
    let with_events = |text: &String| {
        if ["http://", "https://", secret::URL_PREFIX].iter().any(|it| text.starts_with(it)) {
            format!("{events}={text}")
        } else if text == NO_DEFAULT_NOTIFY.1 {
            format!("{}={text}", NO_DEFAULT_NOTIFY.0)
        } else {
            text.clone()
        }
    };
    let given: Vec<String> = given.iter().map(with_events).collect();
    let mut notify = BTreeMap::new();
    for (events, url) in
        pairs("--notify", "a URL, secret:NAME, failure,recovered=URL or none", &given)?
    {
        notify.extend(events.split(',').map(|event| (event.to_owned(), url.clone())));
    }
    Ok(notify)
}

fn pairs(option: &str, form: &str, given: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut pairs = BTreeMap::new();
    for text in given {
        let wrong = |what: &str| Failure::usage(format!("{option}: `{text}` {what}"));
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| wrong("is missing `=`").hint(format!("use {form}")))?;
        if pairs.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(wrong("repeats a name").hint("specify each name only once"));
        }
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notify_url_without_events_subscribes_to_the_level_1_events() {
        let url = "https://hooks.example/ops?token=a,b";
        let given = [url.to_owned(), "missed,overlap=http://pager".to_owned()];
        let parsed = notify(&given, TASK_EVENTS).expect("both values are valid");
        let urls = ["failure", "recovered", "late", "missed", "overlap"].map(|it| &*parsed[it]);
        assert_eq!(urls, [url, url, url, "http://pager", "http://pager"]);
    }
}
