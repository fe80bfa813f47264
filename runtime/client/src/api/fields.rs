//! Treats a task spec as a map of JSON fields. Code that edits, compares or prints all fields then
//! also covers those that are added to the schema later.

use std::collections::BTreeMap;

use dtask_proto::fields::is_definition;
use dtask_proto::v1;
use serde::Serialize;
use serde_json::value::RawValue;

use super::ApiError;
use super::json::decode::read;

/// JSON values by field name.
pub type Fields = BTreeMap<String, Box<RawValue>>;

/// Returns the fields that are set in a spec. The payload is left out, because a round trip through
/// JSON would drop its surrounding whitespace.
pub fn of_spec(spec: &v1::TaskSpec) -> Result<Fields, ApiError> {
    let mut given = to_fields(spec)?;
    let empty = to_fields(&v1::TaskSpec::default())?;
    given.retain(|name, value| name != "payload" && empty[name].get() != value.get());
    Ok(given)
}

/// Returns the definition of a stored task, without its payload.
pub fn of_task(task: &v1::Task) -> Result<Fields, ApiError> {
    let mut held = to_fields(task)?;
    held.retain(|name, value| name != "payload" && value.get() != "null" && is_definition(name));
    Ok(held)
}

fn to_fields(message: &impl Serialize) -> Result<Fields, ApiError> {
    let text = serde_json::to_vec(message).map_err(|error| {
        ApiError::internal(format!("cannot serialize a message as JSON: {error}"))
    })?;
    read(&text)
}

/// Fails for an unknown field.
pub fn to_spec(fields: &Fields) -> Result<v1::TaskSpec, ApiError> {
    let text = serde_json::to_vec(fields).map_err(|error| {
        ApiError::internal(format!("cannot serialize the fields as JSON: {error}"))
    })?;
    read(&text)
}
