//! The payload of a hook, which describes a finished run.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};

use crate::{Client, Error, Status, json};

/// How a run ended. It is the payload of a hook; see [`Call::on_finish`](crate::Call::on_finish).
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcome {
    /// The id of the task whose run has finished, within its namespace.
    pub task_id: String,
    /// The task's namespace, or empty if it has none.
    #[serde(default)]
    pub namespace: String,
    /// The task type, which is `steps` for a workflow.
    #[serde(rename = "type")]
    pub task_type: String,
    /// The task's queue.
    pub queue: String,
    /// The number of the run within its task, starting at 1.
    pub run: u32,
    /// `Succeeded`, `Failed`, `Cancelled` or `Skipped`.
    #[serde(deserialize_with = "status")]
    pub status: Status,
    /// For a failure: `error`, `timeout`, `lost`, `deadline`, `queue_timeout`, `outcome_unknown` or
    /// `upstream`. For a skipped run, the reason of the skip. Otherwise empty.
    pub reason: String,
    /// The error of the last attempt. May be empty.
    pub error: String,
    /// The class of that error. See [`Error::error_class`].
    pub error_class: Option<String>,
    /// The number of attempts.
    pub attempts: u32,
    /// The id of the last attempt, if there was one.
    #[serde(rename = "execution_id")]
    pub execution: Option<u64>,
    /// The task's tags by name.
    pub tags: BTreeMap<String, String>,
    /// `None` if the cluster has left the value out, here and in `result`.
    payload: Option<String>,
    result: Option<String>,
    /// When the task had the payload that is left out, in Unix microseconds.
    payload_as_of: Option<i64>,
}

impl Outcome {
    /// Returns the payload of the run.
    ///
    /// A payload over 16 KiB is read from the task with `client`, which then needs the role `read`.
    ///
    /// # Errors
    /// - `JSON_INVALID` if the payload cannot be deserialized as a `P`.
    /// - `NOT_FOUND` if the payload has to be read and the task was deleted.
    /// - `RUN_INPUT_UNKNOWN` if it has to be read, but the run had a payload of its own or the task
    ///   has changed since.
    pub async fn payload<P: DeserializeOwned>(&self, client: &Client) -> Result<P, Error> {
        let id = &self.full_id();
        let payload = match &self.payload {
            Some(text) => text.clone().into(),
            None => {
                let task = client.fetch(id).await?;
                let is_same = |as_of| {
                    // The time of an edit can be unknown.
                    let is_older = task.spec_changed_at.is_some_and(|at| at < as_of);
                    task.created_at <= as_of && (task.revision == 1 || is_older)
                };
                if !self.payload_as_of.is_some_and(is_same) {
                    let message = format!(
                        "the payload of run {} of task {id} was too large for the hook, and the \
                         run had a payload of its own, or the task was changed or replaced",
                        self.run
                    );
                    return Err(Error::new("RUN_INPUT_UNKNOWN", message));
                }
                task.payload
            }
        };
        json::parse(&payload, format_args!("the payload of task {id}"))
    }

    /// Returns the result of the run, or `None` if it did not succeed. For a workflow or a
    /// broadcast, that is what [`Client::workflow_result`] returns.
    ///
    /// `client` is used only for those and for a result over 16 KiB. It then needs the role `read`.
    ///
    /// # Errors
    /// The same as for [`Client::output`].
    pub async fn result<R: DeserializeOwned>(&self, client: &Client) -> Result<Option<R>, Error> {
        if self.status != Status::Succeeded {
            return Ok(None);
        }
        let (execution, output) = (self.execution.unwrap_or_default(), self.result.as_deref());
        client.result_of_execution(&self.full_id(), execution, output).await.map(Some)
    }

    /// The id that also identifies the task for a client outside its namespace.
    pub fn full_id(&self) -> String {
        match &*self.namespace {
            "" => self.task_id.clone(),
            space => format!("{space}/{}", self.task_id),
        }
    }
}

fn status<'de, D: Deserializer<'de>>(from: D) -> Result<Status, D::Error> {
    let name = String::deserialize(from)?;
    let known = [Status::Succeeded, Status::Failed, Status::Cancelled, Status::Skipped];
    Ok(known.into_iter().find(|status| status.to_string() == name).unwrap_or(Status::Unknown))
}
