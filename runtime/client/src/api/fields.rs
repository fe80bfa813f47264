//! A task's spec, field by field, by the schema alone: whoever edits, compares or shows all of them
//! forgets none that comes later.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use dtask_proto::v1;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::api::{Fault, json};

/// What fields hold, as JSON has them.
pub type Fields = BTreeMap<String, Box<RawValue>>;

/// The fields of a spec in the order of the schema.
pub static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let spec = serde_json::to_value(v1::TaskSpec::default());
    let fields: Map<String, Value> = spec.and_then(serde_json::from_value).unwrap_or_default();
    fields.into_iter().map(|(name, _)| name).collect()
});

/// The fields that a spec gives. Its payload is not among them: JSON would give it back without the
/// spaces around it.
///
/// # Errors
/// None that a message of the schema can cause.
pub fn given(spec: &v1::TaskSpec) -> Result<Fields, Fault> {
    let mut given = all(spec)?;
    let empty = all(&v1::TaskSpec::default())?;
    given.retain(|name, value| name != "payload" && empty[name].get() != value.get());
    Ok(given)
}

/// The fields of a spec that a task has, without its payload and its trace context, which is not part
/// of its definition.
///
/// # Errors
/// As [`given`].
pub fn held(task: &v1::Task) -> Result<Fields, Fault> {
    let mut held = all(task)?;
    let is_left_out = |name: &str| ["payload", "traceparent", "tracestate"].contains(&name);
    held.retain(|name, value| !is_left_out(name) && value.get() != "null" && NAMES.contains(name));
    Ok(held)
}

fn all(message: &impl Serialize) -> Result<Fields, Fault> {
    let text = serde_json::to_vec(message)
        .map_err(|error| Fault::internal(format!("cannot serialize a message as JSON: {error}")))?;
    json::read(&text)
}

/// The spec that these fields make; the others are empty.
///
/// # Errors
/// A field that is none.
pub fn spec(fields: &Fields) -> Result<v1::TaskSpec, Fault> {
    let text = serde_json::to_vec(fields).map_err(|error| {
        Fault::internal(format!("cannot serialize the fields as JSON: {error}"))
    })?;
    json::read(&text)
}
