//! What callers and workers agree on, and what a caller adds to it.

use std::marker::PhantomData;
use std::time::Duration;

use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_runtime::api::json;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::Error;

/// A task type with the payload type `P` and the result type `R`, both encoded as JSON.
///
/// Define it as a constant that clients and workers share. Clients call [`Task::with`], and workers
/// pass it to [`Worker::handle`](crate::Worker::handle).
pub struct Task<P, R = ()> {
    pub(crate) name: &'static str,
    types: PhantomData<fn(P) -> R>,
}

impl<P, R> Task<P, R> {
    /// Defines the task type `name`. The cluster, the CLI and the other SDKs use the same name.
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    /// Prepares a task of this type with the given payload. Pass the returned [`Call`] to
    /// [`Client::submit`](crate::Client::submit) or [`Client::schedule`](crate::Client::schedule).
    pub fn with(&self, payload: P) -> Call<R>
    where
        P: Serialize,
    {
        let payload = serde_json::to_vec(&payload);
        let call = Call { payload, fields: Map::new(), delay: None, result: PhantomData };
        call.option("type", self.name)
    }
}

/// A builder for a task that has not been submitted yet, whose result has the type `R`.
///
/// The payload and options are validated when you submit or schedule the call.
#[must_use = "a call does nothing until you pass it to `Client::submit` or `Client::schedule`"]
pub struct Call<R> {
    payload: serde_json::Result<Vec<u8>>,
    fields: Map<String, Value>,
    delay: Option<Duration>,
    result: PhantomData<fn() -> R>,
}

impl<R> Call<R> {
    /// Sets the task's id. The default is a generated UUID.
    ///
    /// Submitting the same id again with the same payload and options does not create a second
    /// task. With a different payload or options, the submission fails with `ID_CONFLICT`.
    pub fn id(self, id: &str) -> Self {
        self.option("id", id)
    }

    /// Sets the queue in which the task waits for a worker. The default is `default`.
    pub fn queue(self, queue: &str) -> Self {
        self.option("queue", queue)
    }

    /// Sets the maximum number of retries after the first attempt. The default is 3.
    pub fn retries(self, count: u16) -> Self {
        self.option("max_retries", count)
    }

    /// Sets the maximum duration of each attempt. The default is 24 hours.
    pub fn timeout(self, span: Duration) -> Self {
        self.option("timeout", format!("{}ms", span.as_millis()))
    }

    /// Delays the task by `span`, counted from its submission. By default it runs immediately.
    ///
    /// Each submission computes a new start time, so repeating one with the same id fails with
    /// `ID_CONFLICT`. If you need to repeat it, set an absolute time with the `at` option instead.
    pub fn delay(self, span: Duration) -> Self {
        Self { delay: Some(span), ..self }
    }

    /// Makes the task recur on a cron expression in an IANA time zone, for example `cron("0 2 * *
    /// *", "Europe/Paris")`.
    pub fn cron(self, expression: &str, timezone: &str) -> Self {
        self.option("cron_expr", expression).option("timezone", timezone)
    }

    /// Makes the task recur at a fixed interval of at least 1 second. By default, the first run is
    /// one interval after the schedule is created.
    pub fn every(self, period: Duration) -> Self {
        self.option("every", format!("{}ms", period.as_millis()))
    }

    /// Sets any task field by its JSON name, as listed in `docs/reference/task.md`.
    ///
    /// For example: `option("priority", 9)`, `option("key", "customer-7")` or
    /// `option("backoff_base", "10s")`.
    pub fn option(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    pub(crate) fn spec(self, now: Timestamp) -> Result<v1::TaskSpec, Error> {
        let fields = Value::Object(self.fields).to_string();
        let mut spec: v1::TaskSpec = json::read(fields.as_bytes()).map_err(Error::refused)?;
        let wrong =
            |error| Error::new("JSON_INVALID", format!("cannot serialize the payload: {error}"));
        // `()` is no payload: some types must have none.
        spec.payload = Some(self.payload.map_err(wrong)?)
            .filter(|json| json != b"null")
            .unwrap_or_default()
            .into();
        spec.at = self.delay.map(|delay| (now + delay).as_micros()).or(spec.at);
        if spec.id.is_empty() {
            // Made here, so that it can be sent again when an answer is lost.
            spec.id = uuid::Uuid::now_v7().to_string();
        }
        Ok(spec)
    }
}

/// Reads a payload, a result or saved data; nothing counts as `null`.
pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(if json.is_empty() { b"null" } else { json })
}
