//! The builder for a task, and those of its options that are not generated.

mod generated;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::middleware::NewTask;
use crate::{Error, Outcome, Task, Workflow};

/// A builder for a task that has not been submitted yet, whose result has the type `R`.
///
/// The payload and options are validated when you submit or schedule the call.
#[must_use = "a call does nothing until you pass it to `Client::submit` or `Client::schedule`"]
pub struct Call<R> {
    pub(crate) task: NewTask,
    /// The call's result comes from the steps of its run.
    pub(crate) has_steps: bool,
    result: PhantomData<fn() -> R>,
}

impl Call<()> {
    /// Creates a call without a type or payload, whose options you can pass to
    /// [`Client::update`](crate::Client::update).
    pub fn changes() -> Self {
        Self::new(Ok(Bytes::new()), None)
    }
}

impl<R> Call<R> {
    pub(crate) fn new(payload: Result<Bytes, Error>, workflow: Option<Workflow>) -> Self {
        let has_steps = workflow.is_some();
        let task =
            NewTask { payload, fields: Map::new(), delay: None, workflow, is_id_generated: false };
        Self { task, has_steps, result: PhantomData }
    }

    /// Sets the task's id. The default is a generated UUID.
    ///
    /// Submitting the same id again with the same payload and options does not create a second
    /// task. With a different payload or options, the submission fails with `ID_CONFLICT`.
    pub fn id(self, id: &str) -> Self {
        self.option("id", id)
    }

    /// Sets a unique key of 1 to 1,024 bytes, such as a path, for a one-off task.
    ///
    /// While a task with the same namespace, type and key is unfinished, a submit creates nothing
    /// and returns that task, whatever its payload. All workflows have the same type.
    pub fn unique(self, key: &str) -> Self {
        self.option("unique", key)
    }

    /// Makes the cluster create a task of the type `hook` whenever a run finishes, even after a
    /// timeout, a crash, a cancel or a skip. It replaces the client's default.
    pub fn on_finish<H>(self, hook: Task<Outcome, H>) -> Self {
        self.option("on_finish", hook.name)
    }

    /// Like [`Call::on_finish`], but only for a run that has failed after its last retry.
    pub fn on_failure<H>(self, hook: Task<Outcome, H>) -> Self {
        self.option("on_failure", hook.name)
    }

    /// Sets the maximum number of retries after the first attempt. The default is 3.
    pub fn retries(self, count: u16) -> Self {
        self.option("max_retries", count)
    }

    /// Delays the task by `span`, counted from its submission. By default it runs immediately.
    ///
    /// Repeating a submission with the same id and delay keeps the first start time. In a batch,
    /// the repeat fails with `ID_CONFLICT`; use [`Call::at`] there.
    /// A call that has both fails with `FIELD_INVALID`.
    pub fn delay(mut self, span: Duration) -> Self {
        self.task.delay = Some(span);
        self
    }

    /// Makes the task recur on a cron expression in an IANA time zone, for example `cron("0 2 * *
    /// *", "Europe/Paris")`.
    pub fn cron(self, expression: &str, timezone: &str) -> Self {
        self.option("cron_expr", expression).option("timezone", timezone)
    }

    /// Sets the priority within the queue, from 0 (lowest) to 9. The default is 5.
    pub fn priority(self, priority: u8) -> Self {
        self.option("priority", priority)
    }

    /// Keeps finished runs regardless of the cluster's default retention.
    pub fn retain_forever(self) -> Self {
        self.option("retain", "forever")
    }

    /// Runs the task on every connected worker that can run it. The result is a map from each
    /// worker's name to its result.
    pub fn broadcast(self) -> Call<BTreeMap<String, R>> {
        Call { task: self.option("broadcast", true).task, has_steps: true, result: PhantomData }
    }

    /// Sets any task field by its JSON name, as listed in `docs/reference/task.md`.
    ///
    /// For example: `option("priority", 9)`, `option("key", "customer-7")` or
    /// `option("backoff_base", "10s")`.
    pub fn option(mut self, field: &str, value: impl Into<Value>) -> Self {
        self.task.fields.insert(field.to_owned(), value.into());
        self
    }
}
