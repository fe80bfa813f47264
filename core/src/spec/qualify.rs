//! Validates namespaces, and qualifies a task's queues and dependencies with the namespace of its
//! id. A token that is limited to a namespace's queues is therefore limited to its tasks (P12.10).

use alloc::boxed::Box;
use alloc::format;

use super::conditions::Conditions;
use super::error::FieldError;
use super::names::{check_id, check_name};
use crate::{limits, namespace};

pub fn check_namespace(field: &str, name: &str) -> Result<(), FieldError> {
    let fits = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let short = (1..=limits::NAMESPACE_CHARS_MAX).contains(&name.len());
    if short && name.bytes().all(fits) && !name.starts_with('-') {
        return Ok(());
    }
    let detail =
        format!("\"{:.40}\" is not a valid namespace name", format!("{}", name.escape_debug()));
    Err(FieldError::invalid(
        field,
        detail,
        "use 1 to 32 lowercase letters, digits and hyphens, starting with a letter or digit",
    ))
}

/// Validates an id that may have a namespace prefix.
pub fn check_qualified_id(field: &str, id: &str) -> Result<(), FieldError> {
    check_id(field, id).or_else(|error| {
        let (prefix, local) = id.split_once('/').ok_or(error)?;
        check_namespace(field, prefix)?;
        check_id(field, local)?;
        check_length(field, id)
    })
}

/// Prefixes a task's queues and dependencies with the namespace of its id.
pub(super) fn qualify_names(
    task_id: &str,
    queue: &mut Box<str>,
    conditions: Option<&mut Conditions>,
) -> Result<(), FieldError> {
    let prefix = namespace::of(task_id);
    // A task without a namespace can use any name. Authorization limits what it may access.
    if prefix.is_empty() {
        return Ok(());
    }
    qualify_name("queue", prefix, queue)?;
    let Some(Conditions { after, hooks, .. }) = conditions else { return Ok(()) };
    hooks.queue.iter_mut().try_for_each(|queue| qualify_name("hook_queue", prefix, queue))?;
    after.iter_mut().try_for_each(|id| qualify_name("after_task", prefix, id))?;
    after.sort_unstable();
    after.dedup();
    Ok(())
}

fn qualify_name(field: &str, prefix: &str, name: &mut Box<str>) -> Result<(), FieldError> {
    let local = namespace::local_name(prefix, name);
    if local.contains('/') {
        let detail = format!("{name} is not in the task's namespace");
        let hint =
            "remove the namespace prefix; the namespace comes from --namespace or the task id";
        return Err(FieldError::invalid(field, detail, hint));
    }
    if ["", namespace::WILDCARD].contains(&local) {
        return Err(FieldError::invalid(
            field,
            "must not be empty or a wildcard",
            "use a specific name",
        ));
    }
    *name = namespace::qualify(prefix, name).into();
    check_length(field, name)
}

fn check_length(field: &str, qualified: &str) -> Result<(), FieldError> {
    let hint = "use a shorter name; the namespace prefix counts toward the limit";
    check_name(field, qualified).map_err(|error| FieldError { hint: hint.into(), ..error })
}
