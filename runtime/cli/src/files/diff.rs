//! Compares a task in a file with the task in the cluster. Defaults are filled in on both sides, so
//! an explicit default is not a difference.

use dtask_client::api::ApiError;
use dtask_proto::v1;
use dtask_server::convert::spec::new_task;
use dtask_server::convert::views;
use serde::Serialize;
use serde_json::{Map, Value};

use super::FIELDS;
use super::round_trip::take_if_lossy;
use crate::show::out::sanitize;

/// The most characters of a value that are shown.
const MAX_SHOWN_CHARS: usize = 72;

/// A field whose value differs between the cluster and the file.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Difference {
    /// The field name, or a path into the payload such as `payload.argv`.
    pub field: String,
    /// The value in the cluster.
    pub from: Value,
    /// The value in the file.
    pub to: Value,
}

/// Lists the differences in the order of [`FIELDS`]. Payloads are compared as JSON values, not as
/// bytes. Fails if `wanted` is invalid.
pub(crate) fn changes(
    current: &v1::Task,
    wanted: v1::TaskSpec,
) -> Result<Vec<Difference>, ApiError> {
    let mut wanted = views::from_spec(new_task(wanted, String::new)?);
    // Within a namespace, a file may use qualified names, but the cluster returns local ones.
    let namespace_prefix = wanted.id.strip_suffix(&current.id).unwrap_or_default().to_owned();
    let steps = wanted.steps.iter_mut().map(|step| &mut step.queue);
    let name = (wanted.name == wanted.id).then_some(&mut wanted.name);
    let named = wanted.after_task.iter_mut().chain(&mut wanted.calendars);
    for name in steps.chain(name).chain(named).chain([
        &mut wanted.id,
        &mut wanted.queue,
        &mut wanted.hook_queue,
    ]) {
        *name = name.strip_prefix(&namespace_prefix).unwrap_or(name).to_owned();
    }
    // An ended schedule cannot be updated, and may have the default of an earlier release.
    if current.finished_at.is_some() && wanted.catch_up.is_none() {
        wanted.catch_up = current.catch_up;
    }
    let wanted = values(&wanted)?;
    let current = values(current)?;
    let mut changes = Vec::new();
    for field in FIELDS.iter() {
        compare((*field).to_owned(), &current[field], &wanted[field], &mut changes);
    }
    Ok(changes)
}

/// Converts a task to JSON, omitting the unset fields of its steps.
pub(super) fn values(task: &v1::Task) -> Result<Value, ApiError> {
    let encode_error =
        |error| ApiError::internal(format!("cannot encode the task as JSON: {error}"));
    let mut task = task.clone();
    let of_steps: Vec<_> =
        task.steps.iter_mut().map(|step| take_if_lossy(&mut step.payload)).collect();
    let own = take_if_lossy(&mut task.payload);
    let mut values = serde_json::to_value(task).map_err(encode_error)?;
    for (index, payload) in of_steps.into_iter().enumerate() {
        payload.into_iter().for_each(|payload| values["steps"][index]["payload"] = payload);
    }
    own.into_iter().for_each(|payload| values["payload"] = payload);
    let empty = serde_json::to_value(v1::Step::default()).map_err(encode_error)?;
    let steps = values["steps"].as_array_mut().into_iter().flatten();
    for step in steps.filter_map(Value::as_object_mut) {
        step.retain(|field, value| *value != empty[field]);
    }
    Ok(values)
}

fn compare(field: String, from: &Value, to: &Value, changes: &mut Vec<Difference>) {
    if from == to {
        return;
    }
    // A key set to `null` and a missing key look the same, so such objects are compared whole.
    let has_more_null = |one: &Map<String, Value>, other: &Map<String, Value>| {
        field.contains("payload")
            && one.iter().any(|(key, it)| it.is_null() && !other.contains_key(key))
    };
    if let (Value::Object(old), Value::Object(new)) = (from, to)
        && !has_more_null(old, new)
        && !has_more_null(new, old)
    {
        let added = new.keys().filter(|key| !old.contains_key(*key));
        for key in old.keys().chain(added) {
            let value = |map: &Map<String, Value>| map.get(key).cloned().unwrap_or_default();
            compare(format!("{field}.{key}"), &value(old), &value(new), changes);
        }
        return;
    }
    if let (Value::Array(old), Value::Array(new)) = (from, to)
        && (field.starts_with("payload") || field.starts_with("steps"))
        && old.len() == new.len()
    {
        for (index, (old, new)) in old.iter().zip(new).enumerate() {
            compare(format!("{field}[{index}]"), old, new, changes);
        }
        return;
    }
    changes.push(Difference { field, from: from.clone(), to: to.clone() });
}

impl Difference {
    /// Formats the difference as `cron_expr "0 2 * * *" -> "0 3 * * *"`, shortening long values.
    pub(crate) fn line(&self) -> String {
        let text = |value: &Value| match value {
            Value::Null => "(unset)".to_owned(),
            value => value.to_string(),
        };
        let (from, to) = (text(&self.from), text(&self.to));
        let same = from.chars().zip(to.chars()).take_while(|(old, new)| old == new).count();
        let field = self.field.escape_debug();
        sanitize(&format!("{field} {} -> {}", excerpt(&from, same), excerpt(&to, same)))
    }
}

/// Shortens a long text to a window that starts shortly before character `at`.
fn excerpt(text: &str, at: usize) -> String {
    let length = text.chars().count();
    if length <= MAX_SHOWN_CHARS {
        return text.to_owned();
    }
    let begin = at.saturating_sub(MAX_SHOWN_CHARS / 3).min(length - MAX_SHOWN_CHARS);
    let piece: String = text.chars().skip(begin).take(MAX_SHOWN_CHARS).collect();
    let (before, after) = (begin > 0, begin + MAX_SHOWN_CHARS < length);
    format!("{}{piece}{}", if before { "…" } else { "" }, if after { "…" } else { "" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nightly() -> v1::TaskSpec {
        v1::TaskSpec {
            id: "nightly".into(),
            r#type: "exec".into(),
            payload: r#"{"argv": ["./report"], "env": {"A": "1", "B": "2"}}"#.into(),
            cron_expr: "0 2 * * *".into(),
            ..v1::TaskSpec::default()
        }
    }

    #[track_caller]
    fn lines(current: v1::TaskSpec, wanted: v1::TaskSpec) -> Vec<String> {
        let current = views::from_spec(new_task(current, String::new).expect("it is legal"));
        let changes = changes(&current, wanted).expect("it is legal");
        changes.iter().map(Difference::line).collect()
    }

    #[test]
    fn explicit_default_is_not_a_difference() {
        let actual = v1::TaskSpec {
            name: "nightly".into(),
            timezone: "utc".into(),
            queue: "default".into(),
            priority: Some(5),
            overlap: v1::Overlap::Skip.into(),
            max_retries: Some(3),
            payload: r#"{"env":{"B":"2","A":"1"},"argv":["./report"]}"#.into(),
            ..nightly()
        };
        assert_eq!(lines(nightly(), actual), [""; 0]);
    }

    #[test]
    fn distinct_payloads_never_compare_equal() {
        let with = |payload: &'static str| v1::TaskSpec {
            r#type: "mail".into(),
            payload: payload.into(),
            ..nightly()
        };
        for current in [
            r#"{"to":"evil","to":"good"}"#,
            r#"{"to":"good","limit":null}"#,
            r#"{"\u0024serde_json::private::RawValue":"{\"to\":\"good\"}"}"#,
            r#"{"to":"good","x":1e999}"#,
            r#"{"to":"good","\u001b[2K":"\ud800"}"#,
            r#"{"to":"good","\u001b[2K":1}"#,
        ] {
            let actual = lines(with(current), with(r#"{"to":"good"}"#)).concat();
            assert!(
                !actual.is_empty() && !actual.contains(char::is_control),
                "{current}: {actual}"
            );
            assert_eq!(lines(with(current), with(current)), [""; 0]);
        }
    }

    #[test]
    fn a_difference_names_the_field_and_both_values() {
        let other = v1::TaskSpec {
            cron_expr: "0 3 * * *".into(),
            payload: r#"{"argv":["./report"],"env":{"A":"1","B":"3","C":""}}"#.into(),
            timeout: Some(5_400_000),
            ..nightly()
        };
        let expected = [
            r#"cron_expr "0 2 * * *" -> "0 3 * * *""#,
            r#"payload.env.B "2" -> "3""#,
            r#"payload.env.C (unset) -> """#,
            r#"timeout "24h" -> "1h30m""#,
        ];
        assert_eq!(lines(nightly(), other), expected);
    }

    #[test]
    fn long_value_is_shortened_around_the_difference() {
        let script = |end: &str| v1::TaskSpec {
            payload: format!(r#"{{"argv":["sh","-c","{} {end}"]}}"#, "x".repeat(500)).into(),
            ..nightly()
        };
        let lines = lines(script("old"), script("new"));
        let argv =
            lines.iter().find(|line| line.starts_with("payload.argv[2] ")).expect("it differs");
        assert!(argv.contains("x old\"") && argv.contains("x new\""), "{argv}");
        assert!(argv.chars().count() < 3 * MAX_SHOWN_CHARS, "{argv}");
    }
}
