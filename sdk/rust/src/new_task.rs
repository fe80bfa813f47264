//! Turns a `Call` into a request, by way of the submit middleware.

use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::{ApiError, combinations, json};
use dtask_core::spec::task::defaults;
use dtask_core::time::Timestamp;
use dtask_core::worker::durable::ChildCall;
use dtask_proto::v1;
use prost::Message as _;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::{Error, Workflow};

/// A task that is about to be submitted, which submit middleware can inspect and change.
///
/// Values are validated after all middleware has run.
#[derive(Clone, Debug)]
pub struct NewTask {
    pub(crate) payload: Result<Bytes, Error>,
    /// The fields of the task by their JSON names.
    pub(crate) fields: Map<String, Value>,
    pub(crate) delay: Option<Duration>,
    pub(crate) workflow: Option<Workflow>,
    pub(crate) is_id_generated: bool,
}

impl NewTask {
    /// Returns the task's id, which is a generated UUID unless the caller has set one.
    pub fn id(&self) -> &str {
        self.text("id").unwrap_or_default()
    }

    /// Returns the task type, which is `steps` for a workflow.
    pub fn task_type(&self) -> &str {
        self.text("type").unwrap_or("steps")
    }

    /// Returns the task's queue.
    pub fn queue(&self) -> &str {
        self.text("queue").unwrap_or(defaults::QUEUE)
    }

    /// Returns the task's payload.
    ///
    /// # Errors
    /// `JSON_INVALID` if the payload could not be serialized, or cannot be deserialized as a `P`.
    pub fn payload<P: DeserializeOwned>(&self) -> Result<P, Error> {
        crate::json::parse(
            &self.payload.clone()?,
            format_args!("the payload of task {}", self.id()),
        )
    }

    /// Returns the value of a tag.
    pub fn tag(&self, name: &str) -> Option<&str> {
        self.fields.get("tags")?.get(name)?.as_str()
    }

    /// Returns the W3C `traceparent` that is stored with the task, if one is set.
    pub fn traceparent(&self) -> Option<&str> {
        self.text("traceparent")
    }

    /// Returns a task field by its JSON name, if it is set.
    pub fn option(&self, field: &str) -> Option<&Value> {
        self.fields.get(field)
    }

    /// Adds a tag, or replaces its value.
    ///
    /// Tags are part of the task's definition. If the value differs between two submissions with
    /// the same id, the second one fails with `ID_CONFLICT`.
    pub fn set_tag(&mut self, name: &str, value: &str) {
        self.insert("tags", name, value);
    }

    /// Sets a task field by its JSON name, such as `queue`, `priority` or `traceparent`. The field
    /// `at` replaces a delay.
    pub fn set_option(&mut self, field: &str, value: impl Into<Value>) {
        let value = value.into();
        if field == "at" && !value.is_null() {
            self.delay = None;
        }
        self.is_id_generated &= field != "id";
        self.fields.insert(field.to_owned(), value);
    }

    /// Adds an entry to a field that is a map. A value of another type is left for validation.
    pub(crate) fn insert(&mut self, field: &str, name: &str, value: &str) {
        if let Value::Object(map) = self.fields.entry(field).or_insert_with(|| Map::new().into()) {
            map.insert(name.to_owned(), value.into());
        }
    }

    /// Appends to a field that is a list. A value of another type is left for validation.
    pub(crate) fn push(&mut self, field: &str, value: &str) {
        if let Value::Array(list) = self.fields.entry(field).or_insert(Value::Array(Vec::new())) {
            list.push(value.into());
        }
    }

    /// Generates an id if the task has none, so that a resent request is applied only once.
    pub(crate) fn ensure_id(&mut self) {
        if self.option("id").is_none_or(Value::is_null) {
            self.set_option("id", uuid::Uuid::now_v7().to_string());
            self.is_id_generated = true;
        }
    }

    pub(crate) fn into_spec(mut self, now: Timestamp) -> Result<v1::TaskSpec, Error> {
        self.check_conflicts()?;
        self.check_empty()?;
        self.ensure_id();
        let mut spec: v1::TaskSpec = read_fields(self.fields)?;
        spec.payload = self.payload?;
        spec.id_generated = self.is_id_generated;
        spec.at = self.delay.map(|delay| (now + delay).as_micros()).or(spec.at);
        combinations::check(&spec, "").map_err(Error::refused)?;
        if let Some(workflow) = self.workflow {
            spec.steps = workflow.into_steps()?;
        }
        Ok(spec)
    }

    /// Encodes a child or a compensation. The cluster refuses the fields that it cannot have.
    pub(crate) fn into_child(self) -> Result<ChildCall, Error> {
        self.check_conflicts()?;
        let (field, hint) = if self.delay.is_some() {
            ("delay", "use `Flow::sleep`")
        } else if self.workflow.is_some() {
            ("steps", "use `Flow::map`, or a durable child")
        } else {
            let spec: v1::TaskSpec = read_fields(self.fields)?;
            return Ok(ChildCall::new(
                spec.encode_to_vec().into(),
                spec.r#type.into(),
                self.payload?,
            ));
        };
        Err(Error::refused(ApiError::invalid(field, "is not an option of a child", hint)))
    }

    /// Refuses the options that the SDK or the cluster would drop without an error.
    pub(crate) fn check_conflicts(&self) -> Result<(), Error> {
        let has = |field| self.option(field).is_some_and(|value| !value.is_null());
        let (field, detail, hint) =
            if self.option("cron_expr").is_some_and(|expression| expression == "") {
                ("cron_expr", "must not be empty", "use an expression such as `0 2 * * *`")
            } else if self.option("unique").is_some_and(|key| key == "") {
                ("unique", "must not be empty", "use a key such as a path, or remove the option")
            } else if has("at") && self.delay.is_some() {
                ("at", "cannot be combined with a delay", "remove either `at` or `delay`")
            } else if has("payload") {
                ("payload", "is not an option", "pass it to `Task::with`")
            } else if has("steps") && self.workflow.is_some() {
                ("steps", "is not an option of a workflow", "use `Workflow::step`")
            } else {
                return Ok(());
            };
        Err(Error::refused(ApiError::invalid(field, detail, hint)))
    }

    /// Refuses an empty option, which the cluster would take for an absent one. A child is not
    /// checked, because old runs must still replay.
    pub(crate) fn check_empty(&self) -> Result<(), Error> {
        let is_empty = |field: &&str| self.option(field).is_some_and(|value| value == "");
        let Some(field) = ["id", "queue", "key"].into_iter().find(is_empty) else { return Ok(()) };
        let hint = "give it a value, or remove the option";
        Err(Error::refused(ApiError::invalid(field, "must not be empty", hint)))
    }

    fn text(&self, field: &str) -> Option<&str> {
        self.fields.get(field)?.as_str().filter(|text| !text.is_empty())
    }
}

/// Reads a message from its JSON fields, with the validation of the HTTP API.
pub(crate) fn read_fields<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, Error> {
    json::read(Value::Object(fields).to_string().as_bytes()).map_err(Error::refused)
}
