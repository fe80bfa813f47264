//! Builds workflows, and determines which steps provide their result.

use std::collections::BTreeSet;

use bytes::Bytes;
use dtask_client::api::{ApiError, json};
use dtask_proto::v1::{self, OnUpstreamFailure};

use crate::middleware::NewTask;
use crate::new_task::read_fields;
use crate::{Call, Error, StepInfo};

/// A builder for a task that consists of steps, each of which starts when its dependencies have
/// finished.
///
/// ```
/// use dtask::{Task, Workflow};
///
/// const EXTRACT: Task<&str, Vec<u32>> = Task::new("extract");
/// const TOTAL: Task<(), u32> = Task::new("total"); // reads `context.upstream("extract")`
///
/// let call = Workflow::new()
///     .step("extract", &[], EXTRACT.with("orders.csv").retries(5))
///     .step("total", &["extract"], TOTAL.with(()))
///     .returning::<u32>()
///     .queue("reports");
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "a workflow does nothing until you submit or schedule the call from `returning`"]
pub struct Workflow {
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
struct Step {
    name: String,
    after: Vec<String>,
    task: NewTask,
}

impl Workflow {
    /// Creates a workflow without steps.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the step `name`, which runs `call` after the steps that are named in `after`.
    ///
    /// A step inherits the workflow's queue, priority, retries, timeouts, labels and slots unless
    /// `call` sets them. Options that apply only to a whole task, such as an id, tags or a delay,
    /// make the submission fail with `FIELD_INVALID`.
    pub fn step<R>(mut self, name: &str, after: &[&str], call: Call<R>) -> Self {
        let after = after.iter().map(|&name| name.to_owned()).collect();
        self.steps.push(Step { name: name.to_owned(), after, task: call.task });
        self
    }

    /// Returns the workflow as a call that you can give options, submit or schedule.
    ///
    /// `R` is the result type of the final step. With several final steps, it is a map or struct by
    /// step name; see [`Client::workflow_result`](crate::Client::workflow_result).
    pub fn returning<R>(self) -> Call<R> {
        Call::new(Ok(Bytes::new()), Some(self))
    }

    pub(crate) fn into_steps(self) -> Result<Vec<v1::Step>, Error> {
        if self.steps.is_empty() {
            let hint = "add one with `Workflow::step`";
            return Err(Error::refused(ApiError::invalid(
                "steps",
                "the workflow has no steps",
                hint,
            )));
        }
        let convert = |Step { name, after, task }| match to_step(task) {
            Ok(step) => Ok(v1::Step { name, after, ..step }),
            Err(error) => Err(error.within(format_args!("step {name}"))),
        };
        self.steps.into_iter().map(convert).collect()
    }
}

fn to_step(task: NewTask) -> Result<v1::Step, Error> {
    task.check_conflicts()?;
    task.check_empty()?;
    if task.workflow.is_some() {
        let hint = "add its steps to the outer workflow";
        return Err(Error::refused(ApiError::invalid("steps", "workflows cannot be nested", hint)));
    }
    // A step has its own `name` and `after`, so reading the fields would not reject these.
    let overridden = ["name", "after"].into_iter().find(|field| task.option(field).is_some());
    if let Some(field) = overridden.or(task.delay.map(|_| "delay")) {
        let hint = "remove it, or set it on the workflow";
        return Err(Error::refused(ApiError::invalid(field, "is not an option of a step", hint)));
    }
    Ok(v1::Step { payload: task.payload?, ..read_fields(task.fields)? })
}

/// Reads the output of a workflow's attempt. Returns `None` for any other output, including a table
/// that a handler has returned, whose task ids belong to another execution.
pub(crate) fn steps_in_table(output: &[u8], id: &str, execution: u64) -> Option<Vec<StepInfo>> {
    let graph: v1::Graph = json::read(output).ok()?;
    let convert = |mut step: v1::StepState| {
        if !step.task_id.is_empty() {
            let suffix = format!("~{execution}~{}", step.name);
            // The table has the id with its namespace, which the client adds itself.
            step.task_id = step.task_id.ends_with(&suffix).then(|| format!("{id}{suffix}"))?;
        }
        Some(StepInfo::new(step))
    };
    graph.steps.into_iter().map(convert).collect::<Option<Vec<_>>>().filter(|it| !it.is_empty())
}

/// Selects the steps that provide the result of a run. `steps` is in topological order.
pub(crate) fn final_steps(steps: Vec<StepInfo>, definitions: &[v1::Step]) -> Vec<StepInfo> {
    let runs_after_failure = |step: &&v1::Step| {
        matches!(step.on_upstream_failure(), OnUpstreamFailure::Run | OnUpstreamFailure::Only)
    };
    let cleanup: BTreeSet<&str> =
        definitions.iter().filter(runs_after_failure).map(|step| &*step.name).collect();
    // The direct and indirect dependencies of steps that are not for cleanup.
    let mut needed = BTreeSet::new();
    let mut finals = Vec::new();
    for step in steps.into_iter().rev() {
        let is_needed = needed.contains(&step.name);
        let is_cleanup = !step.after.is_empty() && cleanup.contains(&*step.name);
        if is_needed || !is_cleanup {
            needed.extend(step.after.iter().cloned());
        }
        if !is_needed && !is_cleanup {
            finals.push(step);
        }
    }
    finals
}
