//! Converts the jobs of Dkron's `GET /v1/jobs`. A job with dependent jobs becomes a workflow.

mod executor;
mod job;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, VecDeque};

use dtask_core::time::Timestamp;
use dtask_proto::v1;
use serde_json::{Map, Value};

use self::job::Job;
use super::fields::{self, Fields};
use super::names;
use super::report::{self, Entry, MISFIRE_NOTE, Report};
use crate::failure::Failure;
use crate::files::input::{self, ForeignError};

const HEADER: &str = "\
Written by `dtask import dkron`. These fields keep Dkron's behavior; remove one to get DTask's default:
  misfire: skip       a missed fire time never runs; by default the latest one runs late
  overlap: allow      a run starts while the previous one is running; by default it is skipped
  dst_gap, dst_fold   a time that daylight saving skips does not run, and a repeated one runs twice";

const WORKER_NOTE: &str = "unlike in Dkron, a command does not inherit the agent's environment (see \
    `dtask work --allow-exec --pass-env`), a job is stopped after 24h unless it has a `timeout`, the \
    delay between retries starts at 1s and doubles, and `every` counts from when the task is created";

const STATUS_NOTE: &str = "the jobs' run status is not carried over: `status`, `next`, \
    `success_count`, `error_count`, `last_success` and `last_error`";
const STATUS_FIELDS: [&str; 6] =
    ["status", "next", "success_count", "error_count", "last_success", "last_error"];

const HINT: &str = "pass the response of `GET /v1/jobs` on a Dkron server";

/// Converts a list of jobs, or a single job. `timezone` is the zone of the Dkron server.
pub(super) fn import(text: &str, timezone: &str, now: Timestamp) -> Result<Report, Failure> {
    let values = job_list(text)?;
    report::check_count(values.len())?;
    let mut entries = Vec::new();
    let mut jobs = Vec::new();
    let mut children: HashMap<&str, Vec<usize>> = HashMap::new();
    let mut parents = HashMap::new();
    for (index, value) in values.iter().enumerate() {
        let parent = value["parent_job"].as_str().unwrap_or_default();
        children.entry(parent).or_default().push(index);
        parents.insert(value["name"].as_str().unwrap_or_default(), parent);
    }
    for (index, value) in values.iter().enumerate() {
        let name = value["name"].as_str().unwrap_or_default();
        let label = if name.is_empty() { format!("item {}", index + 1) } else { name.to_owned() };
        let job = match value.as_object().filter(|_| is_job(value)) {
            Some(object) => Job::read(Fields::new(object.clone()), &parents, timezone, now),
            None => Err("a job needs a `name`, and a `schedule` or a `parent_job`".to_owned()),
        };
        // This reason is replaced if the job has no parent or becomes a step.
        let reason = job.as_ref().err().cloned().unwrap_or_else(|| {
            let parent = value["parent_job"].as_str().unwrap_or_default();
            match parents.contains_key(parent) {
                true => format!("its parent job {parent} is not carried over"),
                false => format!("its parent job {parent} is not in the input"),
            }
        });
        entries.push(Some(Entry { source: source(value), ..Entry::new(label, Err(reason)) }));
        jobs.push(job.ok());
    }

    for index in children.remove("").unwrap_or_default() {
        let Some(root) = jobs[index].take() else { continue };
        let mut users = Vec::from_iter(user_of(&values[index]));
        let mut descendants = Vec::new();
        let mut queue = VecDeque::from([root.name.clone()]);
        while let Some(parent) = queue.pop_front() {
            for child in children.remove(parent.as_str()).unwrap_or_default() {
                let Some(job) = jobs[child].take() else { continue };
                entries[child] = None;
                users.extend(user_of(&values[child]));
                queue.push_back(job.name.clone());
                descendants.push(job);
            }
        }
        if let Some(entry) = &mut entries[index] {
            entry.users = users;
            combine(entry, root, descendants);
        }
    }
    let zone_note = format!(
        "schedules without a time zone use {timezone}; pass `--timezone` if the Dkron server has \
         another one"
    );
    let mut report = Report::new(HEADER, &[WORKER_NOTE, MISFIRE_NOTE, STATUS_NOTE, &zone_note]);
    for entry in entries.into_iter().flatten() {
        report.push(entry)?;
    }
    Ok(report)
}

/// The items of the job list, with lowercase field names because Dkron ignores their case.
fn job_list(text: &str) -> Result<Vec<Value>, Failure> {
    let values = input::json_documents(text).map_err(|error| match error {
        ForeignError::Limit(error) => Failure::usage(error),
        ForeignError::Syntax { detail, .. } => {
            Failure::usage(format!("the input contains no JSON job list: {detail}")).hint(HINT)
        }
    })?;
    if values.is_empty() {
        return Err(Failure::usage("the input is empty and contains no JSON job list").hint(HINT));
    }
    let items = values.into_iter().flat_map(|document| match document.value {
        Value::Array(items) => items,
        item => vec![item],
    });
    let lowercase = |item| match item {
        Value::Object(object) => {
            object.into_iter().map(|(key, value)| (key.to_ascii_lowercase(), value)).collect()
        }
        other => other,
    };
    let items: Vec<Value> = items.map(lowercase).collect();
    if !items.is_empty() && !items.iter().any(is_job) {
        let message = format!("the input is not a list of Dkron jobs{}", fields::api_error(&items));
        return Err(Failure::usage(message).hint(HINT));
    }
    Ok(items)
}

fn user_of(job: &Value) -> Option<String> {
    job["executor_config"]["su"].as_str().filter(|user| !user.is_empty()).map(str::to_owned)
}

fn is_job(value: &Value) -> bool {
    value["name"].as_str().is_some_and(|name| !name.is_empty())
        && ["schedule", "parent_job", "executor"].iter().any(|key| value.get(key).is_some())
}

/// The main fields of a job, for the comment on a job that is not carried over.
fn source(job: &Value) -> String {
    let keys = ["name", "schedule", "parent_job", "executor", "executor_config"];
    let present = keys.into_iter().filter(|key| !fields::is_empty(&job[key]));
    let shown: Map<_, _> = present.map(|key| (key.to_owned(), job[key].clone())).collect();
    Value::from(shown).to_string()
}

/// Fills the entry of a job that has no parent. `descendants` lists parents before their children.
fn combine(entry: &mut Entry, mut root: Job, descendants: Vec<Job>) {
    entry.paused = root.disabled;
    entry.merged = descendants.len();
    entry.notes = std::mem::take(&mut root.notes);
    if descendants.is_empty() {
        entry.task = Ok(root.task);
        return;
    }
    entry.notes.push(
        "the job and its dependent jobs are imported as the steps of one task. `overlap` applies to \
         the whole run, and the run fails if any step fails"
            .to_owned(),
    );
    let mut steps = vec![take_step(&mut root)];
    for mut job in descendants {
        let step = take_step(&mut job);
        entry.notes.add_step(&step.name, job.notes);
        steps.push(step);
    }
    entry.task = Ok(v1::TaskSpec { steps, ..root.task });
}

/// Moves a job's work into a step, so that the other steps do not inherit its settings.
fn take_step(job: &mut Job) -> v1::Step {
    let task = &mut job.task;
    v1::Step {
        name: names::step(&job.name),
        after: job.parent.iter().map(|parent| names::step(parent)).collect(),
        r#type: std::mem::take(&mut task.r#type),
        payload: std::mem::take(&mut task.payload),
        key: std::mem::take(&mut task.key),
        require: std::mem::take(&mut task.require),
        max_retries: task.max_retries.take(),
        timeout: task.timeout.take(),
        ..v1::Step::default()
    }
}
