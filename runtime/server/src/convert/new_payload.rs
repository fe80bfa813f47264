//! Refuses a new payload or event that would fail in every attempt, or that a worker would partly
//! ignore. A stored task can have such a payload, and must still run and stay editable, so these
//! rules are not part of [`new_task`](super::spec::new_task). A submit over gRPC is not checked
//! either, because it can be a stored outbox row.

use dtask_client::api::{ApiError, exec};
use dtask_core::limits;
use dtask_core::spec::FieldError;
use dtask_proto::json::value::nesting_depth;
use dtask_proto::v1;
use serde::de::IgnoredAny;

use super::spec::invalid_fields;

/// The deepest nesting that every SDK reads. Rust's parser stops here, and Python's a little later.
const DEPTH_MAX: usize = 127;
/// The prefix of the variables in which a worker describes the attempt to a command.
const WORKER_VARIABLES: &str = "DTASK_TASK_";

/// Checks the payloads of a task and its steps, except for those that its `stored` version has.
pub fn check(task: &v1::TaskSpec, stored: Option<&v1::TaskSpec>) -> Result<(), ApiError> {
    let is_new = |payload: &[u8]| {
        stored.is_none_or(|it| {
            it.payload != payload && it.steps.iter().all(|step| step.payload != payload)
        })
    };
    if let Some(wrong) = error(&task.r#type, &task.payload).filter(|_| is_new(&task.payload)) {
        return Err(invalid_fields(&[wrong]));
    }
    for (index, step) in task.steps.iter().enumerate() {
        if let Some(wrong) = error(&step.r#type, &step.payload).filter(|_| is_new(&step.payload)) {
            let field = format!("steps[{index}].{}", wrong.field);
            return Err(invalid_fields(&[FieldError { field, ..wrong }]));
        }
    }
    Ok(())
}

/// Checks one payload. An oversized or malformed one is left to the validation of its task.
pub(crate) fn error(kind: &str, payload: &[u8]) -> Option<FieldError> {
    if payload.len() > limits::PAYLOAD_BYTES_MAX {
        None
    } else if kind == exec::EXEC {
        command_error(&exec::parse(payload).ok()?)
    } else {
        is_too_deep(payload).then(|| too_deep("payload"))
    }
}

fn command_error(command: &exec::ExecPayload) -> Option<FieldError> {
    if command.cwd.as_deref() == Some("") {
        let hint = "name a directory, or omit cwd to use that of the worker";
        return Some(FieldError::invalid("payload", "cwd is empty", hint));
    }
    let mut names = command.env.keys().chain(command.secret_env.keys());
    let name = names.find(|name| name.starts_with(WORKER_VARIABLES))?;
    Some(FieldError::invalid(
        "payload",
        format!("cannot set {name:.64}, because the worker sets the {WORKER_VARIABLES}* variables"),
        "remove the variable, or rename it",
    ))
}

/// Whether a value is JSON that some SDK could not read. Other bytes have no nesting.
pub(crate) fn is_too_deep(value: &[u8]) -> bool {
    // The first two conditions are much faster than the others, and rule out almost every value.
    value.len() > 2 * DEPTH_MAX
        && value.iter().filter(|byte| matches!(byte, b'[' | b'{')).count() > DEPTH_MAX
        && str::from_utf8(value).is_ok_and(|text| {
            // Skipping a value takes no stack, however deep it is.
            nesting_depth(text) > DEPTH_MAX && serde_json::from_str::<IgnoredAny>(text).is_ok()
        })
}

pub(crate) fn too_deep(field: &str) -> FieldError {
    let detail = format!("is nested more than {DEPTH_MAX} levels deep");
    FieldError::invalid(field, detail, "flatten it, or send it as a string")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nested(depth: usize) -> String {
        "[".repeat(depth) + &"]".repeat(depth)
    }

    #[test]
    fn only_json_above_the_limit_is_too_deep() {
        let wide = format!("[{}]", ["{}"; 500].join(","));
        let quoted = format!("{:?}", nested(500));
        for value in [nested(DEPTH_MAX), wide, quoted, "[log line ".repeat(500)] {
            assert!(!is_too_deep(value.as_bytes()), "{value}");
        }
        assert!([DEPTH_MAX + 1, 500_000].iter().all(|it| is_too_deep(nested(*it).as_bytes())));
    }

    #[test]
    fn payload_is_refused_unless_it_is_stored() {
        for (kind, payload) in [
            ("exec", r#"{"argv":["a"],"cwd":""}"#.to_owned()),
            ("exec", r#"{"argv":["a"],"env":{"DTASK_TASK_ID":"x"}}"#.to_owned()),
            ("exec", r#"{"argv":["a"],"secret_env":{"DTASK_TASK_RUN":"x"}}"#.to_owned()),
            ("greet", nested(DEPTH_MAX + 1)),
        ] {
            let task =
                v1::TaskSpec { r#type: kind.into(), payload: payload.into(), ..Default::default() };
            let payload = task.payload.clone();
            let steps = vec![v1::Step { r#type: kind.into(), payload, ..Default::default() }];
            let workflow = v1::TaskSpec { steps, ..Default::default() };
            for (spec, field) in [(task, "payload"), (workflow, "steps[0].payload")] {
                for stored in [None, Some(&v1::TaskSpec::default())] {
                    assert_eq!(check(&spec, stored).expect_err(field).0.errors[0].field, field);
                }
                assert_eq!(check(&spec, Some(&spec)), Ok(()));
            }
        }
    }
}
