//! Validates a submitted [`v1::TaskSpec`] and converts it to a [`NewTask`], and parses the filters
//! of task lists. A validation error lists every invalid field.

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::TaskFilter;
use dtask_core::limits;
use dtask_core::spec::draft::check_time;
use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::spec::workflows::steps::KIND as STEPS;
use dtask_core::spec::{DstFold, DstGap, FieldError, NewTask, Schedule};
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use tonic::Code;

use super::check::{check, non_empty};
use super::scalars::choice;

/// Validates a spec. `fresh_id` generates the id if the spec has none (P8.3).
pub fn new_task(
    mut spec: v1::TaskSpec,
    fresh_id: impl FnOnce() -> String,
) -> Result<NewTask, ApiError> {
    if spec.id.is_empty() {
        spec.id = fresh_id();
    }
    super::keys::resolve_spec(&mut spec);
    take_task(&mut spec).map(|(task, _)| task)
}

/// Refuses a new schedule that has no fire time at all, not even in the past. This is not part of
/// [`new_task`], because such a task may be stored already.
pub fn refuse_empty_schedule(task: &NewTask) -> Result<(), ApiError> {
    let Schedule::Recurring(recurrence) = &task.schedule else { return Ok(()) };
    let first = |rule| FireTimes::new(&rule, &recurrence.details).first(Timestamp::from_micros(0));
    if ParsedRule::new(&recurrence.rule).is_ok_and(|rule| first(rule).is_none()) {
        let detail = "the schedule will never fire, because starts_at, ends_at and except exclude \
                      all of its fire times";
        return Err(ApiError::invalid("cron_expr", detail, "correct one of these fields"));
    }
    Ok(())
}

/// Validates a spec that has an id, and also returns that id for the reply. The spec is consumed in
/// place, because it is too large to move cheaply.
pub(crate) fn take_task(spec: &mut v1::TaskSpec) -> Result<(NewTask, String), ApiError> {
    let id = std::mem::take(&mut spec.id);
    let absent_as_of = spec.id_generated.then_some(dtask_core::spec::task::Absence::GENERATED);
    let has_steps = !spec.steps.is_empty() || spec.r#type == STEPS;
    let task = if has_steps {
        super::steps::workflow(std::mem::take(spec), &id)
    } else {
        check(spec, &id)
    };
    let task = task.map_err(|errors| invalid_fields(&errors))?;
    Ok((NewTask { absent_as_of, ..task }, id))
}

/// Parses the policies for daylight saving changes. Unspecified means `Auto`.
pub fn dst_policies(dst_gap: i32, dst_fold: i32) -> Result<(DstGap, DstFold), ApiError> {
    let mut unknown = Vec::new();
    let gap = choice("dst_gap", dst_gap, &mut unknown).unwrap_or(DstGap::Auto);
    let fold = choice("dst_fold", dst_fold, &mut unknown).unwrap_or(DstFold::Auto);
    if unknown.is_empty() { Ok((gap, fold)) } else { Err(invalid_fields(&unknown)) }
}

/// Combines field errors into one API error, which has the reason of the first.
pub fn invalid_fields(errors: &[FieldError]) -> ApiError {
    /// Larger than the number of fields of a task.
    const ERRORS_MAX: usize = 100;
    let errors = &errors[..errors.len().min(ERRORS_MAX)];
    let reason = errors.first().map_or(Reason::FieldInvalid, |error| error.reason.into());
    let lines: Vec<_> = errors.iter().map(|f| format!("{}: {}", f.field, f.detail)).collect();
    let mut reply = ApiError::new(Code::InvalidArgument, reason, lines.join("; "));
    reply.0.errors = errors
        .iter()
        .map(|error| v1::FieldError {
            field: error.field.clone(),
            detail: error.detail.clone(),
            hint: error.hint.clone(),
        })
        .collect();
    reply
}

/// Parses a status filter and removes duplicates. `Pending` expands to `Waiting` and `Ready`.
pub fn statuses(numbers: &[i32]) -> Result<Vec<TaskStatus>, ApiError> {
    let mut statuses = Vec::new();
    for number in numbers {
        match v1::TaskStatus::try_from(*number) {
            Ok(v1::TaskStatus::Waiting) => statuses.push(TaskStatus::Waiting),
            Ok(v1::TaskStatus::Ready) => statuses.push(TaskStatus::Ready),
            Ok(v1::TaskStatus::Pending) => {
                statuses.extend([TaskStatus::Waiting, TaskStatus::Ready]);
            }
            Ok(v1::TaskStatus::Running) => statuses.push(TaskStatus::Running),
            Ok(v1::TaskStatus::Succeeded) => statuses.push(TaskStatus::Succeeded),
            Ok(v1::TaskStatus::Failed) => statuses.push(TaskStatus::Failed),
            Ok(v1::TaskStatus::Cancelled) => statuses.push(TaskStatus::Cancelled),
            Ok(v1::TaskStatus::Skipped) => statuses.push(TaskStatus::Skipped),
            Ok(v1::TaskStatus::Unspecified) | Err(_) => {
                return Err(ApiError::invalid(
                    "status",
                    format!("this node does not recognize status {number}"),
                    "upgrade the node, or omit the status",
                ));
            }
        }
    }
    statuses.sort_unstable();
    statuses.dedup();
    Ok(statuses)
}

/// Parses the filter of a list request, for the tasks in memory.
pub fn task_filter(request: &v1::ListTasksRequest) -> Result<TaskFilter, ApiError> {
    if request.tag.len() > limits::TAGS_MAX {
        return Err(ApiError::invalid(
            "tag",
            format!("too many tags; a task has at most {}", limits::TAGS_MAX),
            "filter by fewer tags",
        ));
    }
    check_one_off(request)?;
    let statuses = statuses(&request.status)?;
    let time = |field, micros: Option<i64>| {
        let time = micros.map(Timestamp::from_micros);
        check_time(field, time).map_err(|error| invalid_fields(&[error]))?;
        Ok::<_, ApiError>(time)
    };
    Ok(TaskFilter {
        statuses,
        kind: non_empty(&request.r#type).map(Into::into),
        queue: non_empty(&request.queue).map(Into::into),
        name: non_empty(&request.name).map(Into::into),
        owner: non_empty(&request.owner).map(Into::into),
        tags: request.tag.iter().map(|tag| self::tag("tag", tag)).collect::<Result<_, _>>()?,
        created_after: time("created_after", request.created_after)?,
        created_before: time("created_before", request.created_before)?,
        recurring: request.recurring,
        one_off: request.one_off,
        failing: request.failing,
        unplanned: false,
        prefix: non_empty(&request.prefix).map(Into::into),
    })
}

/// Refuses a filter that asks for both one-off tasks and schedules.
pub fn check_one_off(request: &v1::ListTasksRequest) -> Result<(), ApiError> {
    if request.one_off && (request.recurring || request.failing) {
        let detail = "cannot be combined with `recurring` or `failing`, which select schedules";
        return Err(ApiError::invalid("one_off", detail, "omit one of them"));
    }
    Ok(())
}

pub fn tag<T: From<String>>(field: &str, text: &str) -> Result<(T, T), ApiError> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => {
            Ok((name.to_owned().into(), value.to_owned().into()))
        }
        Some(_) | None => {
            Err(ApiError::invalid(field, format!("{text:?} is not a valid tag"), "use NAME=VALUE"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::check::payload_error;

    fn spec() -> v1::TaskSpec {
        v1::TaskSpec { id: "a".into(), r#type: "resize".into(), ..v1::TaskSpec::default() }
    }

    fn no_id() -> String {
        "fresh".to_owned()
    }

    #[test]
    fn a_task_without_an_id_gets_a_fresh_one() {
        let task = new_task(v1::TaskSpec { id: String::new(), ..spec() }, no_id).expect("valid");
        assert_eq!(&*task.id, "fresh");
        assert_eq!(&*new_task(spec(), no_id).expect("valid").id, "a");
    }

    #[test]
    fn error_lists_every_invalid_field_and_has_the_first_reason() {
        let detail = v1::TaskSpec {
            cron_expr: "0 0 * * *".into(),
            timezone: "Europe/Pariss".into(),
            priority: Some(10),
            ..spec()
        };
        let error = new_task(detail, no_id).expect_err("two fields are wrong");
        let fields: Vec<_> = error.0.errors.iter().map(|e| e.field.as_str()).collect();
        assert_eq!(fields, ["priority", "timezone"]);
        assert_eq!(error.code(), Code::InvalidArgument);
        assert_eq!(error.0.reason, "FIELD_INVALID");
    }

    #[test]
    fn invalid_exec_payload_is_refused() {
        let exec = |payload: &'static str| {
            let payload = bytes::Bytes::from_static(payload.as_bytes());
            new_task(v1::TaskSpec { r#type: "exec".into(), payload, ..spec() }, no_id)
        };
        assert!(exec(r#"{"argv":["date"]}"#).is_ok());
        for payload in ["", r#"{"argv":[]}"#, r#"{"argv":"date"}"#, r#"{"command":["date"]}"#] {
            let error = exec(payload).expect_err(payload);
            assert_eq!(error.0.errors[0].field, "payload", "{payload}");
            assert!(error.0.errors[0].hint.contains("argv"), "{payload}");
        }
        // The payloads of other task types are not validated.
        assert!(new_task(spec(), no_id).is_ok());
    }

    #[test]
    fn unknown_enum_value_is_refused() {
        let newer = v1::TaskSpec { every: Some(60_000), overlap: 99, ..spec() };
        let error = new_task(newer, no_id).expect_err("99 is unknown");
        assert_eq!(error.0.errors[0].field, "overlap");
    }

    #[test]
    fn pending_means_waiting_or_ready() {
        let request = v1::ListTasksRequest {
            status: vec![v1::TaskStatus::Pending.into(), v1::TaskStatus::Ready.into()],
            ..v1::ListTasksRequest::default()
        };
        let filter = task_filter(&request).expect("known statuses");
        assert_eq!(filter.statuses, [TaskStatus::Waiting, TaskStatus::Ready]);
    }

    #[test]
    fn unquoted_argument_or_variable_is_named() {
        for (payload, detail) in [
            (r#"{"argv":["sleep",5]}"#, "argv[1] is 5, but it must be a string"),
            (
                r#"{"argv":["a"],"env":{"DEBUG":true}}"#,
                "env.DEBUG is true, but it must be a string",
            ),
        ] {
            let error = payload_error("exec", payload.as_bytes()).expect(payload);
            assert_eq!(error.detail, detail);
            assert!(error.hint.starts_with("quote it"), "{error}");
        }
    }
}
