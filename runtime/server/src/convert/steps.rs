//! Converts a workflow's steps to the table that is stored as its payload, and back.
//!
//! In the table, each step includes the settings that it inherits from the workflow. The reverse
//! conversion omits them again, so that an update of the workflow also changes its steps.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::limits;
use dtask_core::spec::workflows::steps::{self, StepTask, WorkflowStep};
use dtask_core::spec::{FieldError, NewTask, Schedule};
use dtask_proto::v1::{self, Delivery};

use super::check::check;
use super::scalars::choice;
use super::{task_options, views};

/// The most invalid fields that one error lists. A thousand steps can all have the same mistake.
const ERRORS_MAX: usize = 20;

/// Validates a spec that has steps, or the type `steps`.
pub(super) fn workflow(mut spec: v1::TaskSpec, id: &str) -> Result<NewTask, Vec<FieldError>> {
    let given = std::mem::take(&mut spec.steps);
    let wrong = |field, detail: &str, hint| Err(vec![FieldError::invalid(field, detail, hint)]);
    if given.is_empty() {
        return wrong(
            "steps",
            "a task of type steps must have at least 1 step",
            "add steps, or use another type",
        );
    }
    if !spec.payload.is_empty() || !["", steps::KIND].contains(&spec.r#type.as_str()) {
        return wrong(
            "steps",
            "a workflow cannot have its own type or payload",
            "set the type and payload on each step",
        );
    }
    steps::at_most(given.len(), "steps", limits::STEPS_MAX).map_err(|error| vec![error])?;
    let task = check(&mut v1::TaskSpec { r#type: steps::KIND.into(), ..spec }, id)?;
    let parent = views::from_spec(task.clone());
    let (mut checked, mut errors) = (Vec::new(), Vec::new());
    for (index, given) in given.into_iter().enumerate() {
        let placed = |error: FieldError| FieldError {
            field: format!("steps[{index}].{}", error.field),
            ..error
        };
        match step(given, &parent) {
            Ok(step) => checked.push(step),
            Err(wrong) => errors.extend(wrong.into_iter().map(placed)),
        }
    }
    errors.truncate(ERRORS_MAX);
    if !errors.is_empty() {
        return Err(errors);
    }
    Ok(NewTask { payload: steps::table(&checked).map_err(|error| vec![error])?, ..task })
}

fn step(step: v1::Step, task: &v1::Task) -> Result<WorkflowStep, Vec<FieldError>> {
    let mut wrong = Vec::new();
    let rule = choice("on_upstream_failure", step.on_upstream_failure, &mut wrong);
    if rule.is_some() && step.after.is_empty() {
        wrong.push(FieldError::invalid(
            "on_upstream_failure",
            "has no effect because the step does not depend on another step",
            "set `after`, or omit this field",
        ));
    }
    if step.r#type == steps::KIND {
        wrong.push(FieldError::invalid(
            "type",
            "workflows cannot be nested",
            "add the nested steps to the parent workflow",
        ));
    }
    if !step.key.is_empty() && step.key == task.key {
        let detail =
            "the step has the same concurrency key as its workflow, so it could never start";
        wrong.push(FieldError::invalid(
            "key",
            detail,
            "omit the step's key, or use a different one",
        ));
    }
    let delivery = or_inherit(step.delivery, &task.delivery);
    let base = step.backoff_base.unwrap_or(task.backoff_base);
    let mut spec = v1::TaskSpec {
        r#type: step.r#type,
        payload: step.payload,
        key: step.key,
        queue: or_inherit(step.queue, &task.queue),
        priority: step.priority.or(Some(task.priority)),
        require: task.require.clone().into_iter().chain(step.require).collect(),
        prefer: task.prefer.clone().into_iter().chain(step.prefer).collect(),
        slots: step.slots.or(task.slots),
        max_retries: step.max_retries.or(Some(retries(delivery, task))),
        backoff: or_inherit(step.backoff, &task.backoff),
        backoff_base: Some(base),
        backoff_max: step.backoff_max.or(Some(task.backoff_max.max(base))),
        no_retry_exit: or_inherit(step.no_retry_exit, &task.no_retry_exit),
        timeout: step.timeout.or(Some(task.timeout)),
        queue_timeout: step.queue_timeout.or(task.queue_timeout),
        lost_retries: step.lost_retries.or(lost_retries(delivery, task)),
        delivery,
        retain: task.retain,
        ..v1::TaskSpec::default()
    };
    let NewTask { priority, profile, payload, .. } = check(&mut spec, &task.id)?;
    if !wrong.is_empty() {
        return Err(wrong);
    }
    Ok(WorkflowStep {
        name: step.name.into(),
        after: step.after.into_iter().map(Into::into).collect(),
        on_failure: rule.unwrap_or_default(),
        work: StepTask { priority, profile, payload, reused_result: None },
    })
}

/// Replaces the payload of a workflow by its decoded steps. Other tasks are unchanged.
pub(super) fn fill_task(task: &mut v1::Task) {
    if task.r#type == steps::KIND {
        let table: Bytes = std::mem::take(&mut task.payload);
        let steps = steps::read(&table).unwrap_or_default();
        task.steps = steps.into_iter().map(|step| step_to_proto(step, task)).collect();
    }
}

fn step_to_proto(step: WorkflowStep, task: &v1::Task) -> v1::Step {
    let StepTask { priority, profile, payload, reused_result: _ } = step.work;
    let (id, name, archived_upstreams, trace) = Default::default();
    let own = views::from_spec(NewTask {
        id,
        name,
        payload,
        priority,
        schedule: Schedule::Now,
        profile,
        archived_upstreams,
        absent_as_of: None,
        trace,
    });
    let delivery = |it: &v1::Task| or_inherit(it.delivery, &Delivery::AtLeastOnce.into());
    v1::Step {
        name: step.name.into(),
        after: step.after.into_iter().map(Into::into).collect(),
        on_upstream_failure: task_options::on_failure_to_proto(step.on_failure),
        delivery: unless_inherited(delivery(&own), &delivery(task)).unwrap_or_default(),
        r#type: own.r#type,
        payload: own.payload,
        key: own.key,
        queue: unless_inherited(own.queue, &task.queue).unwrap_or_default(),
        priority: unless_inherited(own.priority, &task.priority),
        require: own_labels(own.require, &task.require),
        prefer: own_labels(own.prefer, &task.prefer),
        slots: unless_inherited(own.slots.unwrap_or(1), &task.slots.unwrap_or(1)),
        max_retries: unless_inherited(own.max_retries, &retries(own.delivery, task)),
        backoff: unless_inherited(own.backoff, &task.backoff).unwrap_or_default(),
        backoff_base: unless_inherited(own.backoff_base, &task.backoff_base),
        backoff_max: unless_inherited(own.backoff_max, &task.backoff_max.max(own.backoff_base)),
        no_retry_exit: unless_inherited(own.no_retry_exit, &task.no_retry_exit).unwrap_or_default(),
        timeout: unless_inherited(own.timeout, &task.timeout),
        queue_timeout: unless_inherited(own.queue_timeout, &task.queue_timeout).flatten(),
        lost_retries: unless_inherited(own.lost_retries, &lost_retries(own.delivery, task))
            .flatten(),
    }
}

/// The default retries of a step. It inherits them, unless only the step is at-most-once.
fn retries(delivery: i32, task: &v1::Task) -> u32 {
    if delivery == Delivery::AtMostOnce as i32 && delivery != task.delivery {
        0
    } else {
        task.max_retries
    }
}

/// The default `lost_retries` of a step. An at-most-once step inherits only a 0.
fn lost_retries(delivery: i32, task: &v1::Task) -> Option<u32> {
    task.lost_retries.filter(|count| *count == 0 || delivery != Delivery::AtMostOnce as i32)
}

fn or_inherit<T: Clone + Default + PartialEq>(own: T, inherited: &T) -> T {
    if own == T::default() { inherited.clone() } else { own }
}

/// Removes the labels that a step has from its workflow.
fn own_labels(
    mut labels: BTreeMap<String, String>,
    inherited: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    labels.retain(|name, value| inherited.get(name) != Some(value));
    labels
}

fn unless_inherited<T: PartialEq>(own: T, inherited: &T) -> Option<T> {
    (own != *inherited).then_some(own)
}
