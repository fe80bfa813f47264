//! Changes existing tasks. Each request is safe to resend after a lost response.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use serde::Serialize;
use serde_json::Value;

use crate::options::Missed;
use crate::submit_stream::push::Outdating;
use crate::{Call, Client, Error, TaskInfo, json};

impl Client {
    /// Changes the options that `changes` sets, and returns the task. The others keep their values.
    ///
    /// Start with [`Call::changes`], or with [`Task::with`](crate::Task::with) to also replace the
    /// payload. A null, false or empty value resets its field, as in `option("timeout", ())`. Tags
    /// and other maps are replaced as a whole.
    ///
    /// # Errors
    /// - `NOT_FOUND` if the task does not exist, or `FIELD_INVALID` if an option is invalid.
    /// - `BEGUN` or `TERMINAL` if a one-off task has started, or the task has finished.
    pub async fn update<R>(&self, id: &str, changes: Call<R>) -> Result<TaskInfo, Error> {
        if !["", id].contains(&changes.task.id()) {
            return Err(Error::refused(ApiError::invalid("id", "cannot be updated", "remove it")));
        }
        let mut task = changes.id(id).task;
        // The API keeps the value of a field that is empty in the request.
        let is_empty =
            |value: &Value| ["null", "false", "\"\"", "[]", "{}"].contains(&&*value.to_string());
        let emptied = task.fields.iter().filter(|(name, value)| *name != "id" && is_empty(value));
        let mut reset: Vec<String> = emptied.map(|(name, _)| name.clone()).collect();
        task.fields.retain(|name, _| !reset.contains(name));
        let spec = v1::TaskSpec { id: id.to_owned(), ..task.into_spec(self.now())? };
        if !spec.r#type.is_empty() && spec.payload.is_empty() {
            reset.push("payload".to_owned());
        }
        let request = v1::UpdateTaskRequest { task: Some(spec), reset, ..Default::default() };
        let updated = self
            .call(ResendPolicy::SameId, async |mut to| to.tasks.update_task(request.clone()).await);
        updated.await.map(TaskInfo::new)
    }

    /// Starts a run now, without changing the task's schedule, and returns the task.
    ///
    /// A one-off task that is still waiting runs early instead of getting a second run.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist.
    pub async fn trigger(&self, id: &str) -> Result<TaskInfo, Error> {
        self.send_trigger(id, Bytes::new()).await
    }

    /// Starts a run now with a payload for this run only, and returns the task.
    ///
    /// # Errors
    /// `JSON_INVALID` if the payload cannot be serialized, and the errors of [`Client::trigger`].
    pub async fn trigger_with(
        &self,
        id: &str,
        payload: &impl Serialize,
    ) -> Result<TaskInfo, Error> {
        self.send_trigger(id, json::write_for_request(payload)?).await
    }

    /// Repeats a finished run of a task with that run's payload. `None` selects the latest run.
    ///
    /// A workflow reuses the results of the steps that succeeded. A durable task continues from its
    /// journal, unless a compensation has run.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `RUNNING` if the run has not finished.
    pub async fn retry(&self, id: &str, run: Option<u32>) -> Result<(), Error> {
        self.repeat_run(id, run, Default::default()).await
    }

    /// Repeats a finished run of a task with a different payload. `None` selects the latest run.
    ///
    /// # Errors
    /// `JSON_INVALID` if the payload cannot be serialized, and the errors of [`Client::retry`].
    pub async fn retry_with(
        &self,
        id: &str,
        run: Option<u32>,
        payload: &impl Serialize,
    ) -> Result<(), Error> {
        let payload = json::write_for_request(payload)?;
        self.repeat_run(id, run, v1::RetryTaskRequest { payload, ..Default::default() }).await
    }

    /// Repeats a finished run of a workflow or a durable task, including the steps that succeeded.
    ///
    /// # Errors
    /// The same as for [`Client::retry`].
    pub async fn retry_all_steps(&self, id: &str, run: Option<u32>) -> Result<(), Error> {
        let request = v1::RetryTaskRequest { all_steps: true, ..Default::default() };
        self.repeat_run(id, run, request).await
    }

    /// Repeats a finished run of a durable task from the call with the full name `step`, such as
    /// `poll#2`. It reuses the results of the earlier calls, even if the run succeeded.
    ///
    /// # Errors
    /// `FIELD_INVALID` if the run has no such call, and the errors of [`Client::retry`].
    pub async fn retry_from(&self, id: &str, run: Option<u32>, step: &str) -> Result<(), Error> {
        if step.is_empty() {
            let error =
                ApiError::invalid("from_step", "must not be empty", "name a call of the run");
            return Err(Error::refused(error));
        }
        let request = v1::RetryTaskRequest { from_step: step.to_owned(), ..Default::default() };
        self.repeat_run(id, run, request).await
    }

    /// Sends an event to the unfinished run of a durable task. If the run is not waiting for an
    /// event with this name, its next such wait takes the event.
    ///
    /// # Errors
    /// - `NOT_FOUND` if the task does not exist, or `TERMINAL` if it has finished.
    /// - `NOT_WAITING` if it has no run that can receive the event.
    /// - `JSON_INVALID` if the value cannot be serialized.
    pub async fn send_event(
        &self,
        id: &str,
        name: &str,
        value: &impl Serialize,
    ) -> Result<(), Error> {
        let (id, name, value) = (id.to_owned(), name.to_owned(), json::write_for_request(value)?);
        let request = v1::SendEventRequest {
            id,
            name,
            value,
            request_id: request_id(),
            ..Default::default()
        };
        let sent = self.call(ResendPolicy::SameId, async |mut to| {
            let request = v1::SendEventRequest { retry: to.is_resend, ..request.clone() };
            to.tasks.send_event(request).await
        });
        sent.await.map(drop)
    }

    /// Cancels a one-off task or a whole schedule.
    ///
    /// Running handlers are asked to stop, but this method does not wait for them.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `TERMINAL` if it has already succeeded or failed.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        self.send_cancel(id, None).await
    }

    /// Cancels one run of a schedule, which keeps firing.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task or run does not exist, or `TERMINAL` if the run has finished.
    pub async fn cancel_run(&self, id: &str, run: u32) -> Result<(), Error> {
        self.send_cancel(id, Some(run)).await
    }

    /// Pauses a task and returns it. `note` explains the pause and may be empty.
    ///
    /// A paused task does not fire, and its waiting runs do not start. Running attempts continue.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `TERMINAL` if it has finished.
    pub async fn pause(&self, id: &str, note: &str) -> Result<TaskInfo, Error> {
        let request = v1::PauseTaskRequest { id: id.to_owned(), note: note.to_owned() };
        let paused = self
            .call(ResendPolicy::SameId, async |mut to| to.tasks.pause_task(request.clone()).await);
        paused.await.map(TaskInfo::new)
    }

    /// Resumes a paused task or a cancelled schedule, and returns it.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `TERMINAL` if it has finished.
    pub async fn resume(&self, id: &str, missed: Missed) -> Result<TaskInfo, Error> {
        let missed = match missed {
            Missed::Skip => v1::Missed::Skip,
            Missed::Run => v1::Missed::Run,
        };
        let request = v1::ResumeTaskRequest { id: id.to_owned(), missed: missed.into() };
        let resumed = self
            .call(ResendPolicy::SameId, async |mut to| to.tasks.resume_task(request.clone()).await);
        resumed.await.map(TaskInfo::new)
    }

    /// Deletes a task. Its id can be reused immediately.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `RUNNING` if it is running.
    pub async fn delete(&self, id: &str) -> Result<(), Error> {
        self.send_delete(id, false).await
    }

    /// Deletes a task, and first stops it if it is running.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist.
    pub async fn cancel_and_delete(&self, id: &str) -> Result<(), Error> {
        self.send_delete(id, true).await
    }

    async fn send_trigger(&self, id: &str, payload: Bytes) -> Result<TaskInfo, Error> {
        let (id, request_id) = (id.to_owned(), request_id());
        let request = v1::TriggerTaskRequest { id, request_id, payload, ..Default::default() };
        let _outdating = Outdating::begin();
        let triggered = self.call(ResendPolicy::SameId, async |mut to| {
            let request = v1::TriggerTaskRequest { retry: to.is_resend, ..request.clone() };
            to.tasks.trigger_task(request).await
        });
        triggered.await.map(TaskInfo::new)
    }

    async fn repeat_run(
        &self,
        id: &str,
        run: Option<u32>,
        options: v1::RetryTaskRequest,
    ) -> Result<(), Error> {
        let (id, request_id) = (id.to_owned(), request_id());
        let request = v1::RetryTaskRequest { id, run, request_id, ..options };
        let _outdating = Outdating::begin();
        let retried = self.call(ResendPolicy::SameId, async |mut to| {
            to.tasks
                .retry_task(v1::RetryTaskRequest { retry: to.is_resend, ..request.clone() })
                .await
        });
        retried.await.map(drop)
    }

    async fn send_cancel(&self, id: &str, run: Option<u32>) -> Result<(), Error> {
        let (id, request_id) = (id.to_owned(), request_id());
        let request = v1::CancelTaskRequest { id, run, request_id, retry: false };
        let cancelled = self.call(ResendPolicy::SameId, async |mut to| {
            to.tasks
                .cancel_task(v1::CancelTaskRequest { retry: to.is_resend, ..request.clone() })
                .await
        });
        cancelled.await.map(drop)
    }

    async fn send_delete(&self, id: &str, cancel: bool) -> Result<(), Error> {
        let request = v1::DeleteTaskRequest { id: id.to_owned(), cancel };
        let was_resent = AtomicBool::new(false);
        let _outdating = Outdating::begin();
        let deleted = self.call(ResendPolicy::SameId, async |mut to| {
            was_resent.store(to.is_resend, Ordering::Relaxed);
            to.tasks.delete_task(request.clone()).await
        });
        match deleted.await {
            // The earlier request, whose response was lost, has deleted the task (P8.3).
            Err(error) if error.reason() == "NOT_FOUND" && was_resent.load(Ordering::Relaxed) => {
                Ok(())
            }
            result => result.map(drop),
        }
    }
}

pub(super) fn request_id() -> String {
    uuid::Uuid::now_v7().to_string()
}
