//! Refuses a new task whose options contradict each other.
//!
//! The HTTP API, the CLI and the Rust SDK call this. A node's gRPC API does not, because the outbox
//! submits through it the tasks that an application has already committed.

use std::fmt::Display;

use dtask_proto::v1;

use super::ApiError;

/// Fails if the cluster would ignore one of the task's options, because of another one or the lack
/// of one. `path` precedes the field's name in the error.
pub fn check(task: &v1::TaskSpec, path: impl Display) -> Result<(), ApiError> {
    check_part(task, &path)?;
    if has_zone(task) { require_schedule(task, path) } else { Ok(()) }
}

/// Like [`check`], for options that will be merged with those of a stored task or a file.
pub fn check_part(task: &v1::TaskSpec, path: impl Display) -> Result<(), ApiError> {
    if !task.unique.is_empty() && task.overlap() == v1::Overlap::BufferLatest {
        let detail =
            "keeps the first payload, but the overlap policy buffer_latest asks for the last";
        return Err(ApiError::invalid(
            &format!("{path}unique"),
            detail,
            "remove either unique or overlap",
        ));
    }
    if has_zone(task) && task.every.is_some() && task.cron_expr.is_empty() {
        let detail = "has no effect on every, which counts elapsed time";
        let hint = "use a cron expression to follow local time, or remove the time zone";
        return Err(ApiError::invalid(&format!("{path}timezone"), detail, hint));
    }
    Ok(())
}

/// Refuses the time zone of a task that runs immediately, which has probably lost its schedule.
pub fn require_schedule(task: &v1::TaskSpec, path: impl Display) -> Result<(), ApiError> {
    let has_schedule = !task.cron_expr.is_empty() || task.every.is_some() || task.at.is_some();
    if task.timezone.is_empty() || has_schedule {
        return Ok(());
    }
    let hint = "add cron_expr (--cron) or at (--at), or remove the time zone";
    Err(ApiError::invalid(&format!("{path}timezone"), "has no effect without a schedule", hint))
}

/// A task that was read from the cluster has the zone UTC, whatever its schedule.
fn has_zone(task: &v1::TaskSpec) -> bool {
    !task.timezone.is_empty() && !task.timezone.eq_ignore_ascii_case("UTC")
}

#[cfg(test)]
mod tests {
    use crate::api::json::{read_changes, read_task};

    #[test]
    fn option_that_another_would_cancel_is_refused() {
        let refused_field = |json: &str| {
            read_task(json.as_bytes()).err().map(|error| error.0.errors[0].field.clone())
        };
        for (json, field) in [
            (r#"{"unique":"u","key":"k","overlap":"buffer_latest"}"#, Some("unique")),
            (r#"{"unique":"u","key":"k","overlap":"buffer_one"}"#, None),
            (r#"{"key":"k","overlap":"buffer_latest"}"#, None),
            (r#"{"every":"1d","timezone":"Europe/Paris"}"#, Some("timezone")),
            (r#"{"every":"1d","timezone":"UTC"}"#, None),
            (r#"{"timezone":"Europe/Paris"}"#, Some("timezone")),
            (r#"{"timezone":"UTC"}"#, None),
            (r#"{"cron_expr":"0 2 * * *","timezone":"Europe/Paris"}"#, None),
        ] {
            assert_eq!(refused_field(json).as_deref(), field, "{json}");
        }
    }

    #[test]
    fn update_may_name_only_a_time_zone() {
        assert!(read_changes(br#"{"timezone":"Europe/Paris"}"#).is_ok());
    }
}
