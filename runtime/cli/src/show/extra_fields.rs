//! Formats the task fields for which `dtask task get` has no dedicated line. The list comes from
//! the schema, so new fields appear automatically.

use std::borrow::Cow;

use dtask_proto::fields::FIELDS;
use dtask_proto::v1;
use serde_json::Value;

const DEDICATED_FIELDS: [&str; 22] = [
    "id",
    "name",
    "type",
    "at",
    "every",
    "starts_at",
    "cron_expr",
    "timezone",
    "misfire",
    "catch_up",
    "overlap",
    "dst_gap",
    "dst_fold",
    "queue",
    "priority",
    "max_retries",
    "backoff",
    "backoff_base",
    "backoff_max",
    "no_retry_exit",
    "timeout",
    "payload",
];

/// The remaining fields, with their values as the API returns them.
pub(crate) fn others(task: &v1::Task) -> impl Iterator<Item = LabelledValue> {
    let mut json = serde_json::to_value(task).unwrap_or_default();
    json["steps"] = match task.steps.len() {
        ..=8 => task.steps.iter().map(|step| step.name.as_str()).collect(),
        many => many.into(),
    };
    let others = FIELDS.iter().map(|it| it.name).filter(|name| !DEDICATED_FIELDS.contains(name));
    others.map(move |name| (name.replace('_', " ").into(), format_plain(&json[name])))
}

/// Formats a JSON value without quotes or brackets, as in `a=1,b=2`. An empty value is `None`.
fn format_plain(value: &Value) -> Option<String> {
    let text = match value {
        Value::Null | Value::Bool(false) => return None,
        Value::String(text) => text.clone(),
        Value::Array(list) => list.iter().filter_map(format_plain).collect::<Vec<_>>().join(", "),
        Value::Object(map) => {
            let pair =
                |(name, value)| format!("{name}={}", format_plain(value).unwrap_or_default());
            map.iter().map(pair).collect::<Vec<_>>().join(",")
        }
        Value::Bool(true) | Value::Number(_) => value.to_string(),
    };
    Some(text).filter(|text| !text.is_empty())
}

pub(crate) type LabelledValue = (Cow<'static, str>, Option<String>);
