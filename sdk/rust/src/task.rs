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

/// A type of task: its name, its payload `P` and its result `R`. Both travel as JSON.
pub struct Task<P, R = ()> {
    pub(crate) name: &'static str,
    types: PhantomData<fn(P) -> R>,
}

impl<P, R> Task<P, R> {
    /// The type that the cluster, and programs in other languages, know by this name.
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    /// One task of this type, to be submitted or scheduled.
    pub fn with(&self, payload: P) -> Call<R>
    where
        P: Serialize,
    {
        let payload = serde_json::to_vec(&payload);
        let call = Call { payload, fields: Map::new(), delay: None, result: PhantomData };
        call.option("type", self.name)
    }
}

/// A payload with options. What is wrong with them is told when it is submitted.
#[must_use = "nothing runs before a client submits it"]
pub struct Call<R> {
    payload: serde_json::Result<Vec<u8>>,
    fields: Map<String, Value>,
    delay: Option<Duration>,
    result: PhantomData<fn() -> R>,
}

impl<R> Call<R> {
    /// Names it. The same id with the same payload and options is accepted once, however often it
    /// is submitted; with others it is an `ID_CONFLICT`.
    pub fn id(self, id: &str) -> Self {
        self.option("id", id)
    }

    /// The line that it stands in.
    pub fn queue(self, queue: &str) -> Self {
        self.option("queue", queue)
    }

    /// Further attempts after the first; 3 unless told.
    pub fn retries(self, count: u16) -> Self {
        self.option("max_retries", count)
    }

    /// How long one attempt may take; 24 hours unless told.
    pub fn timeout(self, span: Duration) -> Self {
        self.option("timeout", format!("{}ms", span.as_millis()))
    }

    /// Not before so long after its submit. A second submit thus names another moment: one that
    /// repeats an id gives the option `at`.
    pub fn delay(self, span: Duration) -> Self {
        Self { delay: Some(span), ..self }
    }

    /// Again and again, by the clocks of a zone: `cron("0 2 * * *", "Europe/Paris")`.
    pub fn cron(self, expression: &str, timezone: &str) -> Self {
        self.option("cron_expr", expression).option("timezone", timezone)
    }

    /// Again and again, with this period.
    pub fn every(self, period: Duration) -> Self {
        self.option("every", format!("{}ms", period.as_millis()))
    }

    /// Any field of a task, as docs/reference/task.md writes it in JSON: `option("priority", 9)`,
    /// `option("key", "customer-7")`, `option("backoff_base", "10s")`.
    pub fn option(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.fields.insert(field.to_owned(), value.into());
        self
    }

    pub(crate) fn spec(self, now: Timestamp) -> Result<v1::TaskSpec, Error> {
        let fields = Value::Object(self.fields).to_string();
        let mut spec: v1::TaskSpec = json::read(fields.as_bytes()).map_err(Error::refused)?;
        let wrong = |error| Error::new("JSON_INVALID", format!("the payload is no JSON: {error}"));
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
