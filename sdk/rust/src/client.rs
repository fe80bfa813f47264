//! Submitting, scheduling, waiting.

use std::marker::PhantomData;
use std::time::Duration;

use dtask_core::client::Repeat;
use dtask_core::time::Timestamp;
use dtask_process::serve::skipping::Calendar;
use dtask_proto::v1::{self, TaskStatus};
use dtask_runtime::api::when;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::line::Line;
use crate::{Call, Error, environment, schedule, task};

/// How long one question waits for a task's end before it is asked again.
const WAIT: Duration = Duration::from_secs(20);

/// A client for submitting and managing tasks in a DTask cluster.
///
/// Clones share their connections. Each request looks for a leader for up to 30 seconds. If a
/// response is lost, the client repeats the request in a way that the cluster applies only once.
/// Any request can fail with `UNREACHABLE` or an authentication error, and a request that changes
/// something can fail with `OUTCOME_UNKNOWN`; see [`Error::reason`].
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) line: Line,
    /// Of the test kit, in the place of this machine's clock.
    calendar: Option<Calendar>,
}

/// A handle to a task that the cluster has accepted, whose result has the type `R`.
///
/// Dropping the handle does not cancel the task.
#[derive(Debug)]
pub struct Submitted<R> {
    client: Client,
    id: String,
    result: PhantomData<fn() -> R>,
}

impl Client {
    /// Creates a client that is configured by environment variables.
    ///
    /// The node addresses come from `DTASK_SERVER`, or else from the access file in `DTASK_ACCESS`.
    /// The default is `127.0.0.1:7100`, where `dtask dev` listens. `DTASK_NAMESPACE` selects the
    /// namespace. The client connects on its first request.
    ///
    /// # Errors
    /// The same as for [`Client::new`].
    pub fn from_env() -> Result<Self, Error> {
        Self::new(Vec::<String>::new())
    }

    /// Creates a client for the scheduler nodes at the given gRPC addresses (`host:port`).
    ///
    /// An empty list selects the addresses as [`Client::from_env`] does. If `DTASK_ACCESS` is set,
    /// the whole process authenticates with the token in that access file.
    ///
    /// # Errors
    /// - `SETUP` if the access file is unreadable or invalid, or the client's thread cannot start.
    /// - `FIELD_INVALID` if `DTASK_NAMESPACE` is not a valid name.
    pub fn new(servers: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::of(environment::enter(servers.into_iter().map(Into::into).collect())?, None)
    }

    pub(crate) fn of(servers: Vec<String>, calendar: Option<Calendar>) -> Result<Self, Error> {
        Ok(Self { line: Line::to(servers).map_err(Error::setup)?, calendar })
    }

    /// Submits a task, and returns once a majority of the voting nodes have written it to disk.
    ///
    /// # Errors
    /// - `FIELD_INVALID` if an option is unknown or has an invalid value.
    /// - `JSON_INVALID` if the payload cannot be serialized, or `PAYLOAD_TOO_LARGE` if it exceeds 1
    ///   MiB.
    /// - `ID_CONFLICT` if a task with the same id but a different payload or options exists.
    pub async fn submit<R>(&self, call: Call<R>) -> Result<Submitted<R>, Error> {
        let spec = call.spec(self.now())?;
        let id = self.create(spec).await?.id;
        Ok(Submitted { client: self.clone(), id, result: PhantomData })
    }

    /// Creates the schedule `id`, or updates it to match `call`.
    ///
    /// An unchanged schedule is left alone, so it is safe to call this whenever your application
    /// starts, from any number of processes. A paused schedule stays paused.
    ///
    /// # Errors
    /// - `FIELD_INVALID` if `call` has neither [`Call::cron`] nor [`Call::every`], or has an
    ///   invalid option.
    /// - `CRON_INVALID` or `TIMEZONE_UNKNOWN` if the arguments of [`Call::cron`] are invalid.
    /// - `TERMINAL` if the schedule was cancelled, or has ended and `call` has different fire
    ///   times.
    pub async fn schedule<R>(&self, id: &str, call: Call<R>) -> Result<(), Error> {
        let spec = call.id(id).spec(self.now())?;
        if spec.cron_expr.is_empty() && spec.every.is_none() {
            let remedy = "a schedule requires cron() or every(); use submit() for a one-off task";
            return Err(Error::new("FIELD_INVALID", remedy));
        }
        schedule::declare(self, spec).await
    }

    /// Repeats a finished run of a task with that run's payload. `None` selects the latest run.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `RUNNING` if the run has not finished.
    pub async fn retry(&self, id: &str, run: Option<u32>) -> Result<(), Error> {
        self.repeat_run(id, run, Vec::new()).await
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
        let wrong =
            |error| Error::new("JSON_INVALID", format!("cannot serialize the payload: {error}"));
        let payload = serde_json::to_vec(payload).map_err(wrong)?;
        self.repeat_run(id, run, payload).await
    }

    /// Cancels a one-off task or a whole schedule.
    ///
    /// Running handlers are asked to stop, but this method does not wait for them.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist, or `TERMINAL` if it has already succeeded or failed.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        let (id, request_id) = (id.to_owned(), uuid::Uuid::now_v7().to_string());
        let request = v1::CancelTaskRequest { id, request_id, ..Default::default() };
        let cancelled = self.line.call(Repeat::SameId, async move |mut to| {
            to.tasks.cancel_task(v1::CancelTaskRequest { retry: to.again, ..request.clone() }).await
        });
        cancelled.await.map(drop)
    }

    /// Waits for the latest run of a task to finish, including retries, and returns its result.
    ///
    /// There is no timeout. Dropping the future stops the wait but does not cancel the task.
    ///
    /// # Errors
    /// - `TASK_FAILED`, `TASK_CANCELLED` or `TASK_SKIPPED` if the run did not succeed.
    /// - `JSON_INVALID` if the result cannot be deserialized as an `R`.
    /// - `NOT_FOUND` if the task does not exist.
    /// - `HISTORY_UNAVAILABLE` if the result cannot be read from the history database.
    pub async fn result<R: DeserializeOwned>(&self, id: &str) -> Result<R, Error> {
        let task = self.wait(id).await?;
        let run = task.last_run.unwrap_or(v1::Run { status: task.status, ..Default::default() });
        let (reason, word) = match run.status() {
            TaskStatus::Succeeded => {
                let output = self.last_attempt(id, run.run).await?.output;
                return task::read(&output).map_err(|error| {
                    let message = format!("cannot deserialize the result of task {id}: {error}");
                    Error::new("JSON_INVALID", message)
                });
            }
            TaskStatus::Cancelled => ("TASK_CANCELLED", "was cancelled"),
            TaskStatus::Skipped => ("TASK_SKIPPED", "was skipped"),
            _ => ("TASK_FAILED", "failed"),
        };
        let why = if run.reason.is_empty() { String::new() } else { format!(": {}", run.reason) };
        Err(Error::new(reason, format!("task {id} {word}{why}")))
    }

    /// Returns the last 64 KiB that the latest attempt of a task has logged so far.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist.
    pub async fn log(&self, id: &str) -> Result<String, Error> {
        let request = v1::StreamLogsRequest { task_id: id.to_owned(), ..Default::default() };
        let log = self.line.call(Repeat::Read, async move |mut to| {
            let mut pieces = to.tasks.stream_logs(request.clone()).await?.into_inner();
            let mut log = Vec::new();
            while let Some(piece) = pieces.message().await? {
                log.extend_from_slice(&piece.data);
            }
            Ok(tonic::Response::new(log))
        });
        Ok(String::from_utf8_lossy(&log.await?).into_owned())
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.calendar.as_ref().map_or_else(when::now, Calendar::now)
    }

    pub(crate) async fn create(&self, spec: v1::TaskSpec) -> Result<v1::SubmitTaskResponse, Error> {
        let created = self.line.call(Repeat::SameId, async move |mut to| {
            let (task, retry) = (Some(Box::new(spec.clone())), to.again);
            to.tasks.submit_task(v1::SubmitTaskRequest { task, retry, ..Default::default() }).await
        });
        created.await
    }

    async fn repeat_run(&self, id: &str, run: Option<u32>, payload: Vec<u8>) -> Result<(), Error> {
        let (id, request_id) = (id.to_owned(), uuid::Uuid::now_v7().to_string());
        let request = v1::RetryTaskRequest {
            id,
            run,
            request_id,
            payload: payload.into(),
            ..Default::default()
        };
        let retried = self.line.call(Repeat::SameId, async move |mut to| {
            to.tasks.retry_task(v1::RetryTaskRequest { retry: to.again, ..request.clone() }).await
        });
        retried.await.map(drop)
    }

    async fn wait(&self, id: &str) -> Result<v1::Task, Error> {
        loop {
            let timeout = Some(WAIT.as_millis() as i64);
            let request = v1::WaitTaskRequest { id: id.to_owned(), run: None, timeout };
            let answer = self.line.call_that_waits(WAIT, Repeat::Read, async move |mut to| {
                to.tasks.wait_task(request.clone()).await
            });
            if let v1::WaitTaskResponse { done: true, task: Some(task) } = answer.await? {
                return Ok(task);
            }
        }
    }

    async fn last_attempt(&self, id: &str, run: u32) -> Result<v1::Execution, Error> {
        let request = v1::ListExecutionsRequest {
            task_id: id.to_owned(),
            run: Some(run),
            order_by: "id desc".to_owned(),
            page_size: Some(1),
            view: v1::View::Full.into(),
            ..Default::default()
        };
        let list = self.line.call(Repeat::Read, async move |mut to| {
            to.tasks.list_executions(request.clone()).await
        });
        list.await?.executions.pop().ok_or_else(|| {
            let said = format!(
                "task {id} succeeded, but its result is not in the history database; \
                 try again later"
            );
            Error::new("HISTORY_UNAVAILABLE", said)
        })
    }
}

impl<R> Submitted<R> {
    /// Returns the task's id: the one given to [`Call::id`], or else a generated UUID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for the task to finish, including retries, and returns its result.
    ///
    /// # Errors
    /// The same as for [`Client::result`].
    pub async fn result(&self) -> Result<R, Error>
    where
        R: DeserializeOwned,
    {
        self.client.result(&self.id).await
    }
}
