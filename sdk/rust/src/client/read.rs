//! Reads a task, its steps and its results, and waits for its runs.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, TaskStatus};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::json::parse;
use crate::{Client, Error, Progress, StepInfo, TaskInfo, workflow};

/// How long one request waits for a run to finish before it is sent again.
const WAIT: Duration = Duration::from_secs(20);
/// How many results of steps are requested at once. Each can be 1 MiB.
const OUTPUTS_AT_ONCE: usize = 16;

impl Client {
    /// Returns a task and its current status.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist.
    pub async fn get(&self, id: &str) -> Result<TaskInfo, Error> {
        self.fetch(id).await.map(TaskInfo::new)
    }

    /// Returns the last progress that the latest attempt of a task has reported, if any. A report
    /// arrives within a second, and is kept when the attempt ends.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `HISTORY_UNAVAILABLE` if its attempts are unknown.
    pub async fn progress(&self, id: &str) -> Result<Option<Progress>, Error> {
        let mut list = self.list_last_attempt(id, None, v1::View::Brief).await?;
        if list.partial && list.executions.is_empty() {
            return Err(Error::refused(ApiError::history_unavailable()));
        }
        Ok(list.executions.pop().and_then(|attempt| attempt.progress).map(Progress::new))
    }

    /// Waits until a run has finished, successfully or not, and returns the task. `None` selects
    /// the latest run.
    ///
    /// There is no timeout; use `tokio::time::timeout`. Dropping the future does not cancel the
    /// task.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task or run does not exist.
    pub async fn wait(&self, id: &str, run: Option<u32>) -> Result<TaskInfo, Error> {
        Ok(TaskInfo::new(self.wait_for(id, run, false).await?.0))
    }

    /// Waits for the latest run of a task to finish, including retries, and returns its result.
    ///
    /// There is no timeout. Dropping the future stops the wait but does not cancel the task.
    /// For a workflow, this returns the statuses of its steps; see [`Client::workflow_result`].
    ///
    /// # Errors
    /// - `TASK_FAILED`, `TASK_CANCELLED` or `TASK_SKIPPED` if the run did not succeed.
    /// - `JSON_INVALID` if the result cannot be deserialized as an `R`.
    /// - `STORE_NOT_CONFIGURED` or `RESULT_INEXACT` if a Python or TypeScript handler has put its
    ///   result in a store, or could not store it exactly.
    /// - `RESULT_INEXACT` if the output of a command or an HTTP task was too large, was cut off or
    ///   contained a secret.
    /// - `NOT_FOUND` if the task does not exist.
    /// - `HISTORY_UNAVAILABLE` if the result cannot be read from the history database.
    pub async fn result<R: DeserializeOwned>(&self, id: &str) -> Result<R, Error> {
        parse(&self.raw_result(id).await?, format_args!("the result of task {id}"))
    }

    /// Like [`Client::result`], but returns a result that is not a string as its text. Use it for
    /// the output of a `--handler` command, in which `1.10` need not be a number.
    ///
    /// # Errors
    /// The same as for [`Client::result`], but `JSON_INVALID` only if the result is not UTF-8.
    pub async fn result_text(&self, id: &str) -> Result<String, Error> {
        let stored = self.raw_result(id).await?;
        // A worker stores output that is not JSON as a JSON string.
        parse(&stored, format_args!("the result of task {id}")).or_else(|error| {
            let is_text = error.reason() == "JSON_INVALID";
            str::from_utf8(&stored).ok().filter(|_| is_text).map(str::to_owned).ok_or(error)
        })
    }

    async fn raw_result(&self, id: &str) -> Result<Bytes, Error> {
        #[cfg(feature = "testing")]
        if let Some(backend) = &self.offline {
            return backend.result(id);
        }
        let (task, ended) = self.wait_for(id, None, true).await?;
        let run = succeeded_run(&task, &ended)?;
        let attempt = match ended.execution {
            Some(attempt) => attempt,
            // A node omits it if it cannot read it.
            None => self.last_attempt(id, Some(run)).await?,
        };
        Ok(attempt.output)
    }

    /// Waits for the latest run of a workflow to finish, and returns the result of its final step.
    ///
    /// The final steps are those on which no other step depends, leaving out cleanup steps: those
    /// that run after a failed dependency. If there are several, the result is a map from step name
    /// to result, which you can read as a struct. For a broadcast, it is a map by worker name.
    ///
    /// # Errors
    /// `FIELD_INVALID` if the task is not a workflow, and the errors of [`Client::result`].
    pub async fn workflow_result<R: DeserializeOwned>(&self, id: &str) -> Result<R, Error> {
        #[cfg(feature = "testing")]
        if self.offline.is_some() {
            return self.result(id).await;
        }
        let (task, ended) = self.wait_for(id, None, true).await?;
        let steps = self.steps(id, Some(succeeded_run(&task, &ended)?)).await?;
        self.result_of_steps(id, &task, steps).await
    }

    /// Returns the steps of a workflow run, each after the steps that it depends on. `None` selects
    /// the latest run.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `FIELD_INVALID` if it is not a workflow.
    pub async fn steps(&self, id: &str, run: Option<u32>) -> Result<Vec<StepInfo>, Error> {
        let request = v1::GetGraphRequest { id: id.to_owned(), run };
        let graph =
            self.call(ResendPolicy::Read, async |mut to| to.tasks.get_graph(request.clone()).await);
        Ok(graph.await?.steps.into_iter().map(StepInfo::new).collect())
    }

    /// Returns the result of one attempt, whose id is in [`RunInfo::execution`] or
    /// [`StepInfo::execution`]. An attempt that has not succeeded has the result `null`.
    ///
    /// # Errors
    /// - `NOT_FOUND` if the attempt does not exist.
    /// - `JSON_INVALID` if its result cannot be deserialized as an `R`.
    /// - `HISTORY_UNAVAILABLE` if the cluster has no history database or cannot reach it.
    ///
    /// [`RunInfo::execution`]: crate::RunInfo::execution
    pub async fn output<R: DeserializeOwned>(&self, execution: u64) -> Result<R, Error> {
        let output = self.raw_output(execution).await?;
        parse(&output, format_args!("the result of execution {execution}"))
    }

    pub(crate) async fn fetch(&self, id: &str) -> Result<v1::Task, Error> {
        let request = v1::GetTaskRequest { id: id.to_owned(), stale: false };
        self.call(ResendPolicy::Read, async |mut to| to.tasks.get_task(request.clone()).await).await
    }

    /// Returns the result of the run of task `id` that ended with `execution`, whose `output` the
    /// caller may have already.
    pub(crate) async fn result_of_execution<R: DeserializeOwned>(
        &self,
        id: &str,
        execution: u64,
        output: Option<&str>,
    ) -> Result<R, Error> {
        let output = match output {
            Some(text) => Bytes::copy_from_slice(text.as_bytes()),
            None => self.raw_output(execution).await?,
        };
        if let Some(steps) = workflow::steps_in_table(&output, id, execution) {
            let task = self.fetch(id).await?;
            if task.broadcast || !task.steps.is_empty() {
                return self.result_of_steps(id, &task, steps).await;
            }
        }
        parse(&output, format_args!("the result of {id}"))
    }

    async fn result_of_steps<R: DeserializeOwned>(
        &self,
        id: &str,
        task: &v1::Task,
        steps: Vec<StepInfo>,
    ) -> Result<R, Error> {
        let finals = workflow::final_steps(steps, &task.steps);
        let outputs = stream::iter(finals).map(|step| self.step_output(id, step));
        let outputs: BTreeMap<_, _> =
            outputs.buffer_unordered(OUTPUTS_AT_ONCE).try_collect().await?;
        let json = match outputs.values().next() {
            Some(only) if outputs.len() == 1 && !task.broadcast => only.get().into(),
            Some(_) | None => {
                serde_json::to_vec(&outputs).map_err(|error| Error::new("INTERNAL", error))?
            }
        };
        parse(&json, format_args!("the result of workflow {id}"))
    }

    async fn step_output(
        &self,
        id: &str,
        step: StepInfo,
    ) -> Result<(String, Box<RawValue>), Error> {
        let output = match (&step.task_id, step.execution) {
            (_, None) => Bytes::new(),
            // Unlike a lookup by execution id, this also works without a history database.
            (Some(task_id), Some(_)) => self.last_attempt(task_id, None).await?.output,
            // A retry has reused the step's earlier result.
            (None, Some(execution)) => self.raw_output(execution).await?,
        };
        let json = parse(&output, format_args!("the result of step {} of {id}", step.name))?;
        Ok((step.name, json))
    }

    async fn raw_output(&self, execution: u64) -> Result<Bytes, Error> {
        let attempt = self.call(ResendPolicy::Read, async |mut to| {
            to.tasks.get_execution(v1::GetExecutionRequest { id: execution, stale: false }).await
        });
        Ok(attempt.await?.output)
    }

    /// With `include_execution`, the node may also return the last attempt of a successful run.
    async fn wait_for(
        &self,
        id: &str,
        run: Option<u32>,
        include_execution: bool,
    ) -> Result<(v1::Task, v1::WaitTaskResponse), Error> {
        let timeout = Some(WAIT.as_millis() as i64);
        loop {
            let request =
                v1::WaitTaskRequest { id: id.to_owned(), run, timeout, include_execution };
            let response = self.call_with_wait(WAIT, ResendPolicy::Read, async |mut to| {
                to.tasks.wait_task(request.clone()).await
            });
            let mut response = response.await?;
            if let Some(task) = response.task.take().filter(|_| response.done) {
                return Ok((task, response));
            }
        }
    }

    async fn list_last_attempt(
        &self,
        id: &str,
        run: Option<u32>,
        view: v1::View,
    ) -> Result<v1::ListExecutionsResponse, Error> {
        let request = v1::ListExecutionsRequest {
            task_id: id.to_owned(),
            run,
            order_by: "id desc".to_owned(),
            page_size: Some(1),
            view: view.into(),
            ..Default::default()
        };
        let list = self.call(ResendPolicy::Read, async |mut to| {
            to.tasks.list_executions(request.clone()).await
        });
        list.await
    }

    async fn last_attempt(&self, id: &str, run: Option<u32>) -> Result<v1::Execution, Error> {
        self.list_last_attempt(id, run, v1::View::Full).await?.executions.pop().ok_or_else(|| {
            let message = format!(
                "task {id} succeeded, but its result is not in the history database; \
                 try again later"
            );
            Error::new("HISTORY_UNAVAILABLE", message)
        })
    }
}

/// Returns the number of the task's latest run, or an error if that run did not succeed.
fn succeeded_run(task: &v1::Task, ended: &v1::WaitTaskResponse) -> Result<u32, Error> {
    let without_run = v1::Run { status: task.status, ..Default::default() };
    let run = task.last_run.as_ref().unwrap_or(&without_run);
    let (reason, outcome) = match run.status() {
        TaskStatus::Succeeded => return Ok(run.run),
        TaskStatus::Cancelled => ("TASK_CANCELLED", "was cancelled"),
        TaskStatus::Skipped => ("TASK_SKIPPED", "was skipped"),
        _ => ("TASK_FAILED", "failed"),
    };
    let why = if run.reason.is_empty() { String::new() } else { format!(": {}", run.reason) };
    Err(Error::new(reason, format!("task {} {outcome}{why}", task.id))
        .with_error_class(&ended.error_class))
}
