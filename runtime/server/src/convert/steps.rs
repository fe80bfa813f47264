//! Converts a workflow's steps to the table that is stored as its payload, and back.
//!
//! In the table, each step includes the settings that it inherits from the workflow. The reverse
//! conversion omits them again, so that an update of the workflow also changes its steps.

use bytes::Bytes;
use dtask_core::limits;
use dtask_core::spec::steps::{self, Step, Work};
use dtask_core::spec::{FieldError, NewTask, Schedule};
use dtask_proto::v1::{self, Delivery};

use super::spec::{check, choice};
use super::{conditions, views};

/// The most invalid fields that one error lists. A thousand steps can all have the same mistake.
const FAULTS_MAX: usize = 20;

/// Validates a spec that has steps, or the type `steps`.
pub(super) fn task(mut spec: v1::TaskSpec, id: &str) -> Result<NewTask, Vec<FieldError>> {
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
    steps::at_most(given.len(), "steps", limits::STEPS_MAX).map_err(|fault| vec![fault])?;
    let task = check(&mut v1::TaskSpec { r#type: steps::KIND.into(), ..spec }, id)?;
    let whole = views::defined(task.clone());
    let (mut checked, mut faults) = (Vec::new(), Vec::new());
    for (place, given) in given.into_iter().enumerate() {
        let placed = |fault: FieldError| FieldError {
            field: format!("steps[{place}].{}", fault.field),
            ..fault
        };
        match step(given, &whole) {
            Ok(step) => checked.push(step),
            Err(wrong) => faults.extend(wrong.into_iter().map(placed)),
        }
    }
    faults.truncate(FAULTS_MAX);
    if !faults.is_empty() {
        return Err(faults);
    }
    Ok(NewTask { payload: steps::table(&checked).map_err(|fault| vec![fault])?, ..task })
}

fn step(step: v1::Step, task: &v1::Task) -> Result<Step, Vec<FieldError>> {
    let mut wrong = Vec::new();
    let rule =
        choice("on_upstream_failure", step.on_upstream_failure, conditions::on_failure, &mut wrong);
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
    let delivery = or(step.delivery, &task.delivery);
    let base = step.backoff_base.unwrap_or(task.backoff_base);
    let mut spec = v1::TaskSpec {
        r#type: step.r#type,
        payload: step.payload,
        key: step.key,
        queue: or(step.queue, &task.queue),
        priority: step.priority.or(Some(task.priority)),
        require: or(step.require, &task.require),
        prefer: or(step.prefer, &task.prefer),
        slots: step.slots.or(task.slots),
        max_retries: step.max_retries.or(Some(retries(delivery, task))),
        backoff: or(step.backoff, &task.backoff),
        backoff_base: Some(base),
        backoff_max: step.backoff_max.or(Some(task.backoff_max.max(base))),
        no_retry_exit: or(step.no_retry_exit, &task.no_retry_exit),
        timeout: step.timeout.or(Some(task.timeout)),
        queue_timeout: step.queue_timeout.or(task.queue_timeout),
        delivery,
        retain: task.retain,
        ..v1::TaskSpec::default()
    };
    let NewTask { priority, profile, payload, .. } = check(&mut spec, &task.id)?;
    if !wrong.is_empty() {
        return Err(wrong);
    }
    Ok(Step {
        name: step.name.into(),
        after: step.after.into_iter().map(Into::into).collect(),
        on_failure: rule.unwrap_or_default(),
        work: Work { priority, profile, payload, taken_over: None },
    })
}

/// Replaces the payload of a workflow by its decoded steps. Other tasks are unchanged.
pub(super) fn show(task: &mut v1::Task) {
    if task.r#type == steps::KIND {
        let table: Bytes = std::mem::take(&mut task.payload);
        let steps = steps::read(&table).unwrap_or_default();
        task.steps = steps.into_iter().map(|step| shown(step, task)).collect();
    }
}

fn shown(step: Step, task: &v1::Task) -> v1::Step {
    let Work { priority, profile, payload, taken_over: _ } = step.work;
    let (id, name, recalled, trace) = Default::default();
    let own = views::defined(NewTask {
        id,
        name,
        payload,
        priority,
        schedule: Schedule::Now,
        profile,
        recalled,
        trace,
    });
    let delivery = |it: &v1::Task| or(it.delivery, &Delivery::AtLeastOnce.into());
    v1::Step {
        name: step.name.into(),
        after: step.after.into_iter().map(Into::into).collect(),
        on_upstream_failure: conditions::word(step.on_failure).into(),
        delivery: unless(delivery(&own), &delivery(task)).unwrap_or_default(),
        r#type: own.r#type,
        payload: own.payload,
        key: own.key,
        queue: unless(own.queue, &task.queue).unwrap_or_default(),
        priority: unless(own.priority, &task.priority),
        require: unless(own.require, &task.require).unwrap_or_default(),
        prefer: unless(own.prefer, &task.prefer).unwrap_or_default(),
        slots: unless(own.slots.unwrap_or(1), &task.slots.unwrap_or(1)),
        max_retries: unless(own.max_retries, &retries(own.delivery, task)),
        backoff: unless(own.backoff, &task.backoff).unwrap_or_default(),
        backoff_base: unless(own.backoff_base, &task.backoff_base),
        backoff_max: unless(own.backoff_max, &task.backoff_max.max(own.backoff_base)),
        no_retry_exit: unless(own.no_retry_exit, &task.no_retry_exit).unwrap_or_default(),
        timeout: unless(own.timeout, &task.timeout),
        queue_timeout: unless(own.queue_timeout, &task.queue_timeout).flatten(),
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

fn or<T: Clone + Default + PartialEq>(own: T, of_task: &T) -> T {
    if own == T::default() { of_task.clone() } else { own }
}

fn unless<T: PartialEq>(own: T, of_task: &T) -> Option<T> {
    (own != *of_task).then_some(own)
}
