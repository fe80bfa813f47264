//! Reads and writes the limits of a queue in a file. A file has the name as `queue`, and the
//! options of `dtask queue limit` as fields. An omitted limit has its default.

use std::collections::BTreeMap;

use dtask_client::api::{ApiError, json};
use dtask_core::namespace;
use dtask_core::spec::Rate;
use dtask_core::spec::draft::check_name;
use dtask_proto::v1;
use dtask_server::convert::limits::parse_limits;
use dtask_server::convert::spec::invalid_fields;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// The value of a limit that does not apply.
const NONE: &str = "none";

/// The fields of a queue in a file. A field without a value is an error, because an unset template
/// variable must not remove a limit.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Written {
    queue: String,
    concurrency: Value,
    rate: Value,
    per_key: Value,
    key_rate: Value,
    burst: Value,
    ordered: bool,
}

impl Default for Written {
    fn default() -> Self {
        Self {
            queue: String::new(),
            concurrency: NONE.into(),
            rate: NONE.into(),
            per_key: 1.into(),
            key_rate: NONE.into(),
            burst: NONE.into(),
            ordered: false,
        }
    }
}

/// Reads and validates a document if it is a queue. Returns `None` for any other document.
pub(super) fn read(document: &RawValue) -> Option<Result<v1::Queue, ApiError>> {
    let keys: BTreeMap<String, IgnoredAny> = serde_json::from_str(document.get()).ok()?;
    let has = |key: &str| keys.contains_key(key);
    let is_task = ["id", "type", "payload", "steps", "cron_expr", "every"].into_iter().any(has);
    (has("queue") && !is_task).then(|| read_written(document))
}

/// The result has each limit as the cluster would return it, so that the two can be compared.
fn read_written(document: &RawValue) -> Result<v1::Queue, ApiError> {
    let Written { queue: name, concurrency, rate, per_key, key_rate, burst, ordered } =
        json::read(document.get().as_bytes())?;
    if name.is_empty() || namespace::wildcard_prefix(&name).is_some() {
        return Err(ApiError::invalid(
            "queue",
            "must not be empty or a wildcard",
            "name one queue",
        ));
    }
    check_name("queue", &name).map_err(|error| invalid_fields(&[error]))?;
    let queue = v1::Queue {
        name,
        concurrency: read_count("concurrency", &concurrency)?,
        rate: read_rate("rate", &rate)?,
        // The cluster stores the absence of this limit as the largest number.
        per_key: read_count("per_key", &per_key)?.filter(|most| *most != u32::MAX),
        key_rate: read_rate("key_rate", &key_rate)?,
        burst: read_count("burst", &burst)?.filter(|burst| *burst != 1),
        ordered,
        ..v1::Queue::default()
    };
    parse_limits(&request(&queue))?;
    Ok(queue)
}

fn read_count(field: &str, value: &Value) -> Result<Option<u32>, ApiError> {
    match value.as_u64().and_then(|count| u32::try_from(count).ok()) {
        None if *value != NONE => Err(unexpected(field, "a number such as 5")),
        count => Ok(count),
    }
}

fn read_rate(field: &str, value: &Value) -> Result<Option<String>, ApiError> {
    match value.as_str() {
        None => Err(unexpected(field, "a rate such as 100/1m")),
        Some(NONE) => Ok(None),
        Some(text) => match Rate::parse(field, text) {
            Ok(rate) => Ok(Some(rate.to_string())),
            Err(error) => Err(invalid_fields(&[error])),
        },
    }
}

fn unexpected(field: &str, expected: &str) -> ApiError {
    ApiError::invalid(field, format!("expected {expected}"), "write `none` for no limit")
}

/// The request that gives a queue exactly these limits.
pub(crate) fn request(queue: &v1::Queue) -> v1::LimitQueueRequest {
    v1::LimitQueueRequest {
        name: queue.name.clone(),
        concurrency: queue.concurrency,
        rate: queue.rate.clone(),
        per_key: queue.per_key,
        key_rate: queue.key_rate.clone(),
        burst: queue.burst,
        ordered: Some(queue.ordered),
        reset: ["concurrency", "rate", "per_key", "key_rate", "burst"].map(String::from).to_vec(),
    }
}

/// The limits that differ between two queues, each with its name and its values as a file has them.
pub(crate) fn differences(
    from: &v1::Queue,
    to: &v1::Queue,
) -> impl Iterator<Item = (&'static str, Value, Value)> + use<> {
    let values = |queue: &v1::Queue| {
        [
            ("concurrency", queue.concurrency.map(Value::from)),
            ("rate", queue.rate.clone().map(Value::from)),
            ("per_key", queue.per_key.map(Value::from)),
            ("key_rate", queue.key_rate.clone().map(Value::from)),
            ("burst", Some(Value::from(queue.burst.unwrap_or(1)))),
            ("ordered", Some(Value::from(queue.ordered))),
        ]
        .map(|(field, value)| (field, value.unwrap_or_else(|| Value::from(NONE))))
    };
    let pairs = values(from).into_iter().zip(values(to));
    pairs.filter(|(from, to)| from != to).map(|((field, from), (_, to))| (field, from, to))
}

/// The limits of a queue that do not have their default value.
fn changed_limits(queue: &v1::Queue) -> impl Iterator<Item = (String, Value)> + use<> {
    let initial = v1::Queue { per_key: Some(1), ..v1::Queue::default() };
    differences(&initial, queue).map(|(field, _, value)| (field.to_owned(), value))
}

pub(crate) fn has_limits(queue: &v1::Queue) -> bool {
    changed_limits(queue).next().is_some()
}

/// The fields of a queue in a file.
pub(crate) fn fields(queue: &v1::Queue) -> Map<String, Value> {
    let name = ("queue".to_owned(), Value::from(&*queue.name));
    [name].into_iter().chain(changed_limits(queue)).collect()
}

#[cfg(test)]
mod tests {
    use crate::files::{SourceFile, read, write};

    fn source(text: &str) -> SourceFile {
        SourceFile { name: "a.yaml".into(), text: text.into() }
    }

    /// The export of the queue in a text, or the error.
    fn exported(text: &str) -> String {
        match read::definitions(&[source(text)]) {
            Ok(read) => write::document_of(super::fields(&read.queues[0])).expect("it is YAML"),
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn export_has_the_limits_that_differ_from_their_defaults() {
        let all = "queue: shop/mail\nconcurrency: 5\nrate: 100/1m\nper_key: none\nkey_rate: 5/1s\n\
                   burst: 3\nordered: true\n";
        assert_eq!(exported(all), all);
        let defaults = "{queue: a, concurrency: none, rate: none, per_key: 1, burst: 1}";
        assert_eq!(exported(defaults), "queue: a\n");
        assert_eq!(exported("{queue: a, rate: 5/s}"), "queue: a\nrate: 5/1s\n");
    }

    #[test]
    fn blank_or_invalid_limit_is_refused_with_its_line() {
        for (line, error) in [
            ("concurrency:", "a.yaml:2: concurrency: expected a number"),
            ("per_key: null", "a.yaml:2: per_key: expected a number"),
            ("per_key: -1", "a.yaml:2: per_key: expected a number"),
            ("concurrency: 0", "a.yaml:2: concurrency: must be at least 1"),
            ("burst: 0", "a.yaml:2: burst: 0 is outside"),
            ("rate:", "a.yaml:2: rate: expected a rate"),
            ("key_rate: ''", "a.yaml:2: key_rate: \"\" is not a valid rate"),
            ("ordered:", "a.yaml:2: ordered: expected true or false"),
            ("per-key: 2", "did you mean `per_key`?"),
            ("---\nqueue: a", "a.yaml:3: the name \"a\" is already used by the queue at a.yaml:1"),
            ("type: x", "a.yaml:1: id: the field is required"),
        ] {
            let printed = exported(&format!("queue: a\n{line}\n"));
            assert!(printed.contains(error), "{line}: {printed}");
        }
        assert!(exported("queue: shop/*").contains("a.yaml:1: queue: must not be empty or a"));
    }

    #[test]
    fn submit_refuses_limits_but_takes_the_queue_of_its_task() {
        let refused = read::one(&source("{queue: a, rate: 5/s}")).expect_err("it is no task");
        assert!(refused.hint.contains("dtask apply"), "{refused}");
        for text in ["queue: a", "{queue: a, priority: 3}"] {
            assert_eq!(read::one(&source(text)).expect(text).spec.queue, "a");
        }
    }
}
