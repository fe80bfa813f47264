//! Validates a submitted [`v1::TaskSpec`] and converts it to a [`NewTask`], and parses the filters
//! of task lists. A validation error lists every invalid field.

use std::collections::BTreeMap;

#[cfg(not(madsim))]
use dtask_client::api::http;
use dtask_client::api::{ApiError, Reason, exec};
use dtask_core::api::TaskFilter;
use dtask_core::limits;
use dtask_core::spec::draft::check_time;
use dtask_core::spec::steps::KIND as STEPS;
use dtask_core::spec::{
    Backoff, DstFold, DstGap, FieldError, Misfire, NewTask, Overlap, TaskDraft,
};
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use serde_json::value::RawValue;
use tonic::Code;

use super::conditions;

/// Validates a spec. `fresh_id` generates the id if the spec has none (P8.3).
pub fn new_task(
    mut spec: v1::TaskSpec,
    fresh_id: impl FnOnce() -> String,
) -> Result<NewTask, ApiError> {
    if spec.id.is_empty() {
        spec.id = fresh_id();
    }
    take_task(&mut spec).map(|(task, _)| task)
}

/// Validates a spec that has an id, and also returns that id for the reply. The spec is consumed in
/// place, because it is too large to move cheaply.
pub(crate) fn take_task(spec: &mut v1::TaskSpec) -> Result<(NewTask, String), ApiError> {
    let id = std::mem::take(&mut spec.id);
    let has_steps = !spec.steps.is_empty() || spec.r#type == STEPS;
    let task = if has_steps {
        super::steps::workflow(std::mem::take(spec), &id)
    } else {
        check(spec, &id)
    };
    task.map(|task| (task, id)).map_err(|errors| invalid_fields(&errors))
}

/// Validates a spec that has no steps.
pub(super) fn check(spec: &mut v1::TaskSpec, id: &str) -> Result<NewTask, Vec<FieldError>> {
    let mut unknown = Vec::new();
    unknown.extend(payload_error(&spec.r#type, &spec.payload));
    let payload = std::mem::take(&mut spec.payload);
    let draft = TaskDraft {
        id,
        name: &spec.name,
        kind: &spec.r#type,
        queue: &spec.queue,
        payload,
        priority: spec.priority,
        at: spec.at.map(Timestamp::from_micros),
        every_ms: spec.every,
        starts_at: spec.starts_at.map(Timestamp::from_micros),
        ends_at: spec.ends_at.map(Timestamp::from_micros),
        except: &spec.except,
        max_runs: spec.max_runs,
        pause_after_failures: spec.pause_after_failures,
        jitter_ms: spec.jitter,
        from_finish: decode_enum("every_from", spec.every_from, from_finish, &mut unknown),
        cron: non_empty(&spec.cron_expr),
        timezone: non_empty(&spec.timezone),
        dst_gap: decode_enum("dst_gap", spec.dst_gap, gap, &mut unknown),
        dst_fold: decode_enum("dst_fold", spec.dst_fold, fold, &mut unknown),
        misfire: decode_enum("misfire", spec.misfire, misfire, &mut unknown),
        catch_up_ms: spec.catch_up,
        overlap: decode_enum("overlap", spec.overlap, overlap, &mut unknown),
        postpone_max_ms: spec.postpone_max,
        max_retries: spec.max_retries,
        backoff: decode_enum("backoff", spec.backoff, backoff, &mut unknown),
        backoff_base_ms: spec.backoff_base,
        backoff_max_ms: spec.backoff_max,
        no_retry_exit: &spec.no_retry_exit,
        run_timeout_ms: spec.timeout,
        key: &spec.key,
        owner: &spec.owner,
        tags: conditions::pairs(&spec.tags),
        conditions: conditions::draft(spec, &mut unknown),
        traceparent: &spec.traceparent,
        tracestate: &spec.tracestate,
    };
    match draft.check() {
        Ok(task) if unknown.is_empty() => Ok(task),
        Ok(_) => Err(unknown),
        Err(mut errors) => {
            errors.append(&mut unknown);
            Err(errors)
        }
    }
}

/// Validates the payload of a built-in task type. An oversized payload is left to the size check.
pub fn payload_error(kind: &str, payload: &[u8]) -> Option<FieldError> {
    if payload.len() > limits::PAYLOAD_BYTES_MAX {
        return None;
    }
    let (detail, what, example) = match kind {
        exec::EXEC => (exec::parse(payload).err()?, "a command", exec::EXAMPLE),
        #[cfg(not(madsim))]
        http::HTTP => (http::parse(payload).err()?, "an HTTP request", http::EXAMPLE),
        _ => return None,
    };
    let hint = format!("the payload of an {kind} task describes {what}, such as {example}");
    Some(match first_non_string(payload) {
        Some((path, value)) => FieldError::invalid(
            "payload",
            format!("{path} is {value}, but it must be a string"),
            format!("quote it; {hint}"),
        ),
        None => FieldError::invalid("payload", detail, hint),
    })
}

/// The first argument, variable or header that is not a string, with its path. YAML reads the bare
/// `5` in `argv: [sleep, 5]` as a number.
fn first_non_string(payload: &[u8]) -> Option<(String, String)> {
    #[derive(serde::Deserialize)]
    struct Texts<'a> {
        #[serde(default, borrow)]
        argv: Vec<&'a RawValue>,
        #[serde(default, borrow)]
        env: BTreeMap<String, &'a RawValue>,
        #[serde(default, borrow)]
        headers: BTreeMap<String, &'a RawValue>,
    }
    let Texts { argv, env, headers } = serde_json::from_slice(payload).ok()?;
    let argv = argv.into_iter().enumerate().map(|(index, it)| (format!("argv[{index}]"), it));
    let env = env.into_iter().map(|(name, it)| (format!("env.{name:.64}"), it));
    let headers = headers.into_iter().map(|(name, it)| (format!("headers.{name:.64}"), it));
    let (path, value) =
        argv.chain(env).chain(headers).find(|(_, it)| !it.get().starts_with('"'))?;
    Some((path, format!("{:.40}", value.get())))
}

/// Parses the policies for daylight saving changes. Unspecified means `Auto`.
pub fn dst_policies(dst_gap: i32, dst_fold: i32) -> Result<(DstGap, DstFold), ApiError> {
    let mut unknown = Vec::new();
    let gap = decode_enum("dst_gap", dst_gap, gap, &mut unknown).unwrap_or(DstGap::Auto);
    let fold = decode_enum("dst_fold", dst_fold, fold, &mut unknown).unwrap_or(DstFold::Auto);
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
        failing: request.failing,
        unplanned: false,
        prefix: non_empty(&request.prefix).map(Into::into),
    })
}

/// Parses a tag of the form `NAME=VALUE`.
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

fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

/// Decodes a protobuf enum field. Returns `None` if it is unspecified or unrecognized, and adds an
/// error to `unknown` in the second case.
pub(super) fn decode_enum<W: TryFrom<i32>, T>(
    field: &str,
    number: i32,
    convert: fn(W) -> Option<T>,
    unknown: &mut Vec<FieldError>,
) -> Option<T> {
    match W::try_from(number) {
        Ok(value) => convert(value),
        Err(_) => {
            let detail = format!("this node does not recognize the value {number}");
            unknown.push(FieldError::invalid(
                field,
                detail,
                "upgrade the node, or omit this field",
            ));
            None
        }
    }
}

const fn gap(value: v1::DstGap) -> Option<DstGap> {
    match value {
        v1::DstGap::Unspecified => None,
        v1::DstGap::Auto => Some(DstGap::Auto),
        v1::DstGap::Skip => Some(DstGap::Skip),
        v1::DstGap::Next => Some(DstGap::Next),
    }
}

const fn fold(value: v1::DstFold) -> Option<DstFold> {
    match value {
        v1::DstFold::Unspecified => None,
        v1::DstFold::Auto => Some(DstFold::Auto),
        v1::DstFold::First => Some(DstFold::First),
        v1::DstFold::Second => Some(DstFold::Second),
        v1::DstFold::Both => Some(DstFold::Both),
    }
}

const fn misfire(value: v1::Misfire) -> Option<Misfire> {
    match value {
        v1::Misfire::Unspecified => None,
        v1::Misfire::Skip => Some(Misfire::Skip),
        v1::Misfire::FireOnce => Some(Misfire::FireOnce),
        v1::Misfire::FireAll => Some(Misfire::FireAll),
    }
}

const fn from_finish(value: v1::EveryFrom) -> Option<bool> {
    match value {
        v1::EveryFrom::Unspecified => None,
        v1::EveryFrom::Start => Some(false),
        v1::EveryFrom::Finish => Some(true),
    }
}

const fn overlap(value: v1::Overlap) -> Option<Overlap> {
    match value {
        v1::Overlap::Unspecified => None,
        v1::Overlap::Allow => Some(Overlap::Allow),
        v1::Overlap::Skip => Some(Overlap::Skip),
        v1::Overlap::BufferOne => Some(Overlap::BufferOne),
        v1::Overlap::BufferLatest => Some(Overlap::BufferLatest),
        v1::Overlap::BufferAll => Some(Overlap::BufferAll),
        v1::Overlap::CancelRunning => Some(Overlap::CancelRunning),
        v1::Overlap::TerminateRunning => Some(Overlap::TerminateRunning),
    }
}

const fn backoff(value: v1::Backoff) -> Option<Backoff> {
    match value {
        v1::Backoff::Unspecified => None,
        v1::Backoff::Fixed => Some(Backoff::Fixed),
        v1::Backoff::Exponential => Some(Backoff::Exponential),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
