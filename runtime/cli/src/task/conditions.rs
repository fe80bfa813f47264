//! The options that say by when a task runs, on which workers, after what, and who is told.

use std::collections::BTreeMap;

use clap::Args;
use dtask_core::limits;
use dtask_proto::v1;

use super::options::{number, span, word};
use crate::fail::Failure;

/// Of `submit`, `run` and `task update`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Conditions")]
pub(crate) struct ConditionOptions {
    /// Fail when a run has waited this long for a worker
    #[arg(long, value_name = "DURATION")]
    queue_timeout: Option<String>,
    /// Fail when a run has not ended this long after it was due, retries included
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// Whether what a lost worker ran is run again: at-least-once (it is), at-most-once
    #[arg(long, value_name = "RULE")]
    delivery: Option<String>,
    /// A label that its worker must have; each has worker=NAME
    #[arg(long, value_name = "NAME=VALUE")]
    require: Vec<String>,
    /// A label that chooses among the workers that have room
    #[arg(long, value_name = "NAME=VALUE")]
    prefer: Vec<String>,
    /// How many of a worker's slots it takes
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    slots: Option<String>,
    /// Run it on every worker that could
    #[arg(long)]
    pub broadcast: bool,
    /// Wait for the end of this task, and get its result
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    after_task: Vec<String>,
    /// What follows when that has not succeeded: skip, run, fail, only (run just then)
    #[arg(long, value_name = "RULE")]
    on_upstream_failure: Option<String>,
    /// Post to a URL on these events: failure, recovered, late, missed, overlap. Example:
    /// failure,missed=https://… A URL alone means failure,recovered,late; late also covers missed and overlap
    #[arg(long, value_name = "EVENTS=URL")]
    notify: Vec<String>,
    /// A run is late when it has not started this long after it was due [default: 10m]
    #[arg(long, value_name = "DURATION")]
    late_after: Option<String>,
    /// Let history forget its runs this long after their end
    #[arg(long, value_name = "DURATION")]
    retain: Option<String>,
}

impl ConditionOptions {
    /// A spec that says these and nothing else.
    pub(crate) fn spec(&self) -> Result<v1::TaskSpec, Failure> {
        let rule = self.on_upstream_failure.as_ref();
        Ok(v1::TaskSpec {
            queue_timeout: span("queue_timeout", self.queue_timeout.as_ref())?,
            deadline: span("deadline", self.deadline.as_ref())?,
            delivery: word::<v1::Delivery>("delivery", self.delivery.as_ref())?,
            require: pairs("--require", "NAME=VALUE", &self.require)?,
            prefer: pairs("--prefer", "NAME=VALUE", &self.prefer)?,
            slots: number("slots", self.slots.as_deref(), limits::WORKER_SLOTS_MAX)?,
            broadcast: self.broadcast,
            after_task: self.after_task.clone(),
            on_upstream_failure: word::<v1::OnUpstreamFailure>("on_upstream_failure", rule)?,
            notify: notify(&self.notify)?,
            late_after: span("late_after", self.late_after.as_ref())?,
            retain: span("retain", self.retain.as_ref())?,
            ..v1::TaskSpec::default()
        })
    }
}

/// The URL of each event, from the values of `--notify`.
fn notify(given: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let with_events =
        |text: &String| match text.starts_with("http://") || text.starts_with("https://") {
            // Every feature level accepts these events, and `late` also covers the others.
            true => format!("failure,recovered,late={text}"),
            false => text.clone(),
        };
    let given: Vec<String> = given.iter().map(with_events).collect();
    let mut notify = BTreeMap::new();
    for (events, url) in pairs("--notify", "failure,recovered=URL", &given)? {
        notify.extend(events.split(',').map(|event| (event.to_owned(), url.clone())));
    }
    Ok(notify)
}

fn pairs(option: &str, form: &str, given: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut pairs = BTreeMap::new();
    for text in given {
        let wrong = |what: &str| Failure::usage(format!("{option}: `{text}` {what}"));
        let (name, value) =
            text.split_once('=').ok_or_else(|| wrong("has no =").hint(format!("write {form}")))?;
        if pairs.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(wrong("names what was named before").hint("give each one value"));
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
        let parsed = notify(&given).expect("both values are valid");
        let urls = ["failure", "recovered", "late", "missed", "overlap"].map(|it| &*parsed[it]);
        assert_eq!(urls, [url, url, url, "http://pager", "http://pager"]);
    }
}
