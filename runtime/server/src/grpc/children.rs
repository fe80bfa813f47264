//! Validates and authorizes the tasks that a worker defines in a journal write: children and
//! compensations. The node trusts their encoded form, so a worker's bytes never reach it (P19.6).

use std::collections::BTreeSet;

use bytes::Bytes;
use dtask_core::spec::NewTask;
use dtask_core::spec::durable::child;
use dtask_core::spec::durable::{EntryKind, JournalChanges};
use dtask_core::spec::task::defaults;
use dtask_core::spec::workflows::steps;
use dtask_core::{limits, namespace};
use dtask_proto::v1;
use prost::Message as _;

use crate::convert::check::{check_fields, payload_error};
use crate::convert::new_payload;
use crate::edge::context::RequestContext;

/// Above the size of any valid definition. A decoded spec can be 100 times larger.
const SPEC_BYTES_MAX: usize = 64 << 10;

/// Why a worker cannot create a task.
#[derive(Clone, Debug)]
enum TaskError {
    Invalid(String),
    /// The worker's access token does not allow it.
    Denied(String),
}

impl From<String> for TaskError {
    fn from(error: String) -> Self {
        Self::Invalid(error)
    }
}

impl TaskError {
    fn encode(&self, name: &str) -> Bytes {
        match self {
            Self::Invalid(error) => child::encode(Err(error)),
            Self::Denied(why) => {
                child::encode_denied(&format!("cannot create the task `{name}`: {why}"))
            }
        }
    }
}

/// Replaces the specs of a write by their encoded form. If an entry's task is refused, the write
/// keeps only that entry and the reason, with which the leader answers it.
pub(super) fn check_tasks(changes: &mut JournalChanges, context: &RequestContext) {
    let specs = std::mem::take(&mut changes.tasks);
    // The leader refuses such a write as malformed.
    if specs.len() > changes.entries.len() || changes.entries.len() > limits::ROWS_PER_COMMAND_MAX {
        return;
    }
    let undos = changes.entries.iter().filter(|entry| entry.kind == EntryKind::Undo);
    let undos = BTreeSet::from_iter(undos.map(|entry| entry.task));
    let check =
        |(position, spec): (u32, Bytes)| check_spec(spec, undos.contains(&position), context);
    let tasks = Vec::from_iter((0..).zip(specs).map(check));
    let refused = changes.entries.iter().filter(|entry| entry.has_task()).find_map(|entry| {
        let error = match tasks.get(entry.task as usize)? {
            Ok(task) => {
                let (kind, payload) = (&task.profile.kind, &entry.value);
                let wrong = payload_error(kind, payload);
                wrong.or_else(|| new_payload::error(kind, payload))?.to_string().into()
            }
            Err(error) => error.clone(),
        };
        Some((entry.clone(), error))
    });
    if let Some((mut entry, error)) = refused {
        entry.task = 0;
        (changes.tasks, changes.entries) = (vec![error.encode(&entry.name)], vec![entry]);
    } else {
        changes.tasks.extend(tasks.iter().map(|task| match task {
            Ok(task) => child::encode(Ok(task)),
            Err(error) => error.encode(""),
        }));
    }
}

fn check_spec(
    encoded: Bytes,
    is_undo: bool,
    context: &RequestContext,
) -> Result<NewTask, TaskError> {
    if let Some(token) = context.token().filter(|token| !token.grant.children) {
        return Err(TaskError::Denied(format!(
            "access token {} does not allow children or compensations; give the worker a token \
             from `dtask token create NAME --role worker --children`",
            token.principal.name
        )));
    }
    let bytes = encoded.len();
    if bytes > SPEC_BYTES_MAX {
        let error = format!("its options have {bytes} bytes, but the limit is {SPEC_BYTES_MAX}");
        return Err(error.into());
    }
    let mut spec = v1::TaskSpec::decode(encoded)
        .map_err(|error| format!("{error}; please report this bug in the worker's SDK"))?;
    if let Some((field, instead)) = unsupported_field(&spec) {
        return Err(format!("it cannot have {field}; {instead}").into());
    }
    if is_undo && spec.delivery() != v1::Delivery::AtMostOnce {
        spec.max_retries.get_or_insert(defaults::COMPENSATION_RETRIES);
    }
    // The id only gives the queue its namespace.
    let id = namespace::qualify(context.namespace.as_deref().unwrap_or_default(), "child");
    let task = check_fields(&mut spec, &id, Vec::new())
        .map_err(|errors| errors.first().map(ToString::to_string).unwrap_or_default())?;
    if context.token().is_some() {
        // An unsupported field is a better reason than the permission that it would need.
        child::read(&child::encode(Ok(&task)), "")?;
        context.check_start(&task.profile, &[]).map_err(|error| {
            let detail = error.0.detail;
            TaskError::Denied(format!("{detail}; give the worker a token that allows it"))
        })?;
    }
    Ok(task)
}

/// The fields that the encoded form would lose. [`child::read`] refuses the others.
fn unsupported_field(spec: &v1::TaskSpec) -> Option<(&'static str, &'static str)> {
    let named = "the cluster names it after its parent and its call";
    let (repeat, traced) = ("use `loop`", "it joins its parent's trace");
    let fields = [
        (!spec.id.is_empty(), "`id`", named),
        (!spec.name.is_empty(), "`name`", named),
        (!spec.payload.is_empty(), "`payload` in its spec", "send that as the entry's value"),
        (!spec.steps.is_empty() || spec.r#type == steps::KIND, "`steps`", "use `map`"),
        (spec.at.is_some(), "a start time (`at`)", "use `sleep`"),
        (spec.every.is_some(), "a schedule (`every`)", repeat),
        (!spec.cron_expr.is_empty(), "a schedule (`cron_expr`)", repeat),
        (!spec.timezone.is_empty(), "a schedule (`timezone`)", repeat),
        (!spec.except.is_empty(), "a schedule (`except`)", repeat),
        (!spec.calendars.is_empty(), "a schedule (`calendars`)", repeat),
        (!spec.traceparent.is_empty(), "`traceparent`", traced),
        (!spec.tracestate.is_empty(), "`tracestate`", traced),
    ];
    fields.into_iter().find_map(|(is_set, field, instead)| is_set.then_some((field, instead)))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_client::api::json;
    use dtask_core::spec::durable::{EntryState, JournalEntry};

    use super::*;

    /// Checks a write with one child for each payload, and returns its first entry and task.
    fn checked(spec: Bytes, payloads: &[&'static str]) -> (Box<str>, Result<Box<str>, String>) {
        let entries = payloads.iter().enumerate().map(|(index, &payload)| {
            let name = format!("ship/{index}");
            JournalEntry::new(name, EntryKind::Child, EntryState::Pending, payload.into())
        });
        let mut changes =
            JournalChanges { forget: None, entries: entries.collect(), tasks: vec![spec] };
        let context = RequestContext::anonymous();
        check_tasks(&mut changes, &context);
        assert_eq!(changes.check(), Ok(()));
        let task = child::read(&changes.tasks[0], "").map(|task| task.profile.queue);
        (changes.entries.remove(0).name, task)
    }

    fn spec(fields: &str) -> Bytes {
        let spec: v1::TaskSpec =
            json::read(format!("{{\"type\":\"exec\",{fields}}}").as_bytes()).expect(fields);
        spec.encode_to_vec().into()
    }

    const COMMAND: &str = r#"{"argv":["true"]}"#;

    #[test]
    fn refusal_names_the_field() {
        for fields in [
            r#""id":"a""#,
            r#""name":"a""#,
            r#""payload":1"#,
            r#""steps":[{"name":"a"}]"#,
            r#""at":"2030-01-01T00:00:00Z""#,
            r#""every":"1h""#,
            r#""cron_expr":"@daily""#,
            r#""calendars":["bank"]"#,
            r#""on_closed":"next""#,
            r#""business_day":3"#,
            r#""jitter":"1s""#,
            r#""traceparent":"a""#,
            r#""unique":"a""#,
            r#""priority":10"#,
        ] {
            let error = checked(spec(fields), &[COMMAND]).1.expect_err(fields);
            assert!(error.contains(fields.split('"').nth(1).expect(fields)), "{error}");
        }
        let marked = spec(r#""queue":"q","durable":true,"notify":{"needs_dtask_0.3.0":""}"#);
        assert_eq!(checked(marked, &[COMMAND]).1.as_deref(), Ok("q"));
    }

    #[test]
    fn invalid_payload_is_refused_under_the_name_of_its_entry() {
        let (name, task) = checked(spec(r#""queue":"q""#), &[COMMAND, "{}", COMMAND]);
        assert_eq!(&*name, "ship/1");
        assert!(task.is_err_and(|error| error.starts_with("payload: ")));
    }

    #[test]
    fn compensation_that_names_no_retries_gets_10() {
        for (kind, fields, retries) in [
            (EntryKind::Undo, r#""queue":"q""#, 10),
            (EntryKind::Undo, r#""max_retries":3"#, 3),
            (EntryKind::Undo, r#""delivery":"at_most_once""#, 0),
            (EntryKind::Child, r#""queue":"q""#, 3),
        ] {
            let state =
                if kind == EntryKind::Undo { EntryState::Succeeded } else { EntryState::Pending };
            let entries = vec![JournalEntry::new("a", kind, state, COMMAND.into())];
            let mut changes = JournalChanges { forget: None, entries, tasks: vec![spec(fields)] };
            check_tasks(&mut changes, &RequestContext::anonymous());
            let task = child::read(&changes.tasks[0], "").expect(fields);
            assert_eq!(task.profile.retry.max_retries, retries, "{kind:?} with {fields}");
        }
    }

    #[test]
    fn worker_cannot_send_the_encoded_form() {
        let task = check_spec(spec(r#""queue":"q""#), false, &RequestContext::anonymous());
        assert!(checked(child::encode(Ok(&task.expect("valid"))), &[COMMAND]).1.is_err());
    }
}
