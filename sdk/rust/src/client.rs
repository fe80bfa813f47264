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

/// A caller. Clones share its connections. A call looks for a leader for up to 30 seconds, and one
/// whose answer is lost is repeated so that nothing is done twice.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) line: Line,
    /// Of the test kit, in the place of this machine's clock.
    calendar: Option<Calendar>,
}

/// A task that the cluster has accepted. It runs whether or not this is kept.
#[derive(Debug)]
pub struct Submitted<R> {
    client: Client,
    id: String,
    result: PhantomData<fn() -> R>,
}

impl Client {
    /// A caller of the cluster that `DTASK_SERVER` or `DTASK_ACCESS` names; else of `dtask dev`.
    /// It connects at its first call.
    pub fn from_env() -> Result<Self, Error> {
        Self::new(Vec::<String>::new())
    }

    /// A caller of these nodes, `host:port`; with the token of `DTASK_ACCESS`, if that is set.
    pub fn new(servers: impl IntoIterator<Item = impl Into<String>>) -> Result<Self, Error> {
        Self::of(environment::enter(servers.into_iter().map(Into::into).collect())?, None)
    }

    pub(crate) fn of(servers: Vec<String>, calendar: Option<Calendar>) -> Result<Self, Error> {
        Ok(Self { line: Line::to(servers).map_err(Error::setup)?, calendar })
    }

    /// Returns when a majority of the schedulers have the task on their disks.
    pub async fn submit<R>(&self, call: Call<R>) -> Result<Submitted<R>, Error> {
        let spec = call.spec(self.now())?;
        let id = self.create(spec).await?.id;
        Ok(Submitted { client: self.clone(), id, result: PhantomData })
    }

    /// Makes a schedule, or changes the one of that id to what is said here: a program may say it
    /// at each start. Fails with `TERMINAL` if the schedule was cancelled, or has ended and cannot
    /// take new fire times.
    pub async fn schedule<R>(&self, id: &str, call: Call<R>) -> Result<(), Error> {
        let spec = call.id(id).spec(self.now())?;
        if spec.cron_expr.is_empty() && spec.every.is_none() {
            let remedy = "a schedule has cron() or every(); what runs once is submitted";
            return Err(Error::new("FIELD_INVALID", remedy));
        }
        schedule::declare(self, spec).await
    }

    /// Repeats a run that has ended: the given one, or else the latest.
    pub async fn retry(&self, id: &str, run: Option<u32>) -> Result<(), Error> {
        self.repeat_run(id, run, Vec::new()).await
    }

    /// As [`Client::retry`], with `payload` in place of the payload of that run.
    pub async fn retry_with(
        &self,
        id: &str,
        run: Option<u32>,
        payload: &impl Serialize,
    ) -> Result<(), Error> {
        let wrong = |error| Error::new("JSON_INVALID", format!("the payload is not JSON: {error}"));
        let payload = serde_json::to_vec(payload).map_err(wrong)?;
        self.repeat_run(id, run, payload).await
    }

    /// Ends a task or a schedule. A function that runs is asked to end; that is not waited for.
    pub async fn cancel(&self, id: &str) -> Result<(), Error> {
        let (id, request_id) = (id.to_owned(), uuid::Uuid::now_v7().to_string());
        let request = v1::CancelTaskRequest { id, request_id, ..Default::default() };
        let cancelled = self.line.call(Repeat::SameId, async move |mut to| {
            to.tasks.cancel_task(v1::CancelTaskRequest { retry: to.again, ..request.clone() }).await
        });
        cancelled.await.map(drop)
    }

    /// Waits until the latest run of a task has ended, retries included, and reads its result.
    /// Dropping the future ends the wait and not the task.
    pub async fn result<R: DeserializeOwned>(&self, id: &str) -> Result<R, Error> {
        let task = self.wait(id).await?;
        let run = task.last_run.unwrap_or(v1::Run { status: task.status, ..Default::default() });
        let (reason, word) = match run.status() {
            TaskStatus::Succeeded => {
                return task::read(&self.last_attempt(id, run.run).await?.output).map_err(
                    |error| Error::new("JSON_INVALID", format!("the result of task {id}: {error}")),
                );
            }
            TaskStatus::Cancelled => ("TASK_CANCELLED", "was cancelled"),
            TaskStatus::Skipped => ("TASK_SKIPPED", "was skipped"),
            _ => ("TASK_FAILED", "failed"),
        };
        let why = if run.reason.is_empty() { String::new() } else { format!(": {}", run.reason) };
        Err(Error::new(reason, format!("task {id} {word}{why}")))
    }

    /// What the latest attempt of a task has logged so far: its last 64 KiB.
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
            let said = format!("task {id} has succeeded, and history lacks its result; ask again");
            Error::new("HISTORY_UNAVAILABLE", said)
        })
    }
}

impl<R> Submitted<R> {
    /// What the cluster knows it by.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Waits for its end, as [`Client::result`] does.
    pub async fn result(&self) -> Result<R, Error>
    where
        R: DeserializeOwned,
    {
        self.client.result(&self.id).await
    }
}
