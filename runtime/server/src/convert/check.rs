//! Validates the fields and the payload of a spec that has no steps.

use std::collections::BTreeMap;

use dtask_client::api::exec;
#[cfg(not(madsim))]
use dtask_client::api::http;
use dtask_core::limits;
use dtask_core::spec::calendars::CalendarRuleDraft;
use dtask_core::spec::{FieldError, NewTask, TaskDraft};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use serde_json::value::RawValue;

use super::scalars::{choice, decode_enum};
use super::task_options;

/// Validates a spec that has no steps.
pub(super) fn check(spec: &mut v1::TaskSpec, id: &str) -> Result<NewTask, Vec<FieldError>> {
    let mut errors = Vec::new();
    errors.extend(payload_error(&spec.r#type, &spec.payload));
    check_fields(spec, id, errors)
}

/// Like [`check`], but does not parse the payload. `unknown` has the errors that were found before.
pub(crate) fn check_fields(
    spec: &mut v1::TaskSpec,
    id: &str,
    mut unknown: Vec<FieldError>,
) -> Result<NewTask, Vec<FieldError>> {
    let payload = std::mem::take(&mut spec.payload);
    macro_rules! draft { ($($field:ident => $own:ident: $type:ty,)*) => {
        TaskDraft {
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
            calendar: CalendarRuleDraft {
                names: &spec.calendars,
                on_closed: choice("on_closed", spec.on_closed, &mut unknown),
                business_day: spec.business_day,
            },
            $($own: spec.$field,)*
            jitter_ms: spec.jitter,
            from_finish: decode_enum("every_from", spec.every_from, &mut unknown)
                .and_then(from_finish),
            cron: non_empty(&spec.cron_expr),
            timezone: non_empty(&spec.timezone),
            dst_gap: choice("dst_gap", spec.dst_gap, &mut unknown),
            dst_fold: choice("dst_fold", spec.dst_fold, &mut unknown),
            misfire: choice("misfire", spec.misfire, &mut unknown),
            catch_up_ms: spec.catch_up,
            overlap: choice("overlap", spec.overlap, &mut unknown),
            postpone_max_ms: spec.postpone_max,
            max_retries: spec.max_retries,
            backoff: choice("backoff", spec.backoff, &mut unknown),
            backoff_base_ms: spec.backoff_base,
            backoff_max_ms: spec.backoff_max,
            no_retry_exit: &spec.no_retry_exit,
            run_timeout_ms: spec.timeout,
            key: &spec.key,
            owner: &spec.owner,
            tags: task_options::pairs(&spec.tags),
            conditions: task_options::draft(spec, &mut unknown),
            traceparent: &spec.traceparent,
            tracestate: &spec.tracestate,
        }
    }}
    let draft = dtask_proto::plain_schedule!(draft);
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
pub(crate) fn payload_error(kind: &str, payload: &[u8]) -> Option<FieldError> {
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

pub(super) fn non_empty(text: &str) -> Option<&str> {
    if text.is_empty() { None } else { Some(text) }
}

const fn from_finish(value: v1::EveryFrom) -> Option<bool> {
    match value {
        v1::EveryFrom::Unspecified => None,
        v1::EveryFrom::Start => Some(false),
        v1::EveryFrom::Finish => Some(true),
    }
}
