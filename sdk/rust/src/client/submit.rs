//! Submits and schedules tasks.

use std::marker::PhantomData;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dtask_client::api::ApiError;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use prost::Message as _;
use serde::de::DeserializeOwned;
use tonic::Response;

use crate::middleware::attempt::ATTEMPT;
use crate::middleware::{NewTask, NextSubmit, Submission};
use crate::submit_stream::push::{Push, PushSender};
use crate::{Accepted, Call, Client, Context, Error, Progress, json, schedule};

/// Limits of one request of a batch. They leave a margin below the cluster's limits.
const REQUEST_TASKS_MAX: usize = 5_000;
const REQUEST_BYTES_MAX: usize = 3 << 20;

/// A handle to a task that the cluster has accepted, whose result has the type `R`.
///
/// Dropping the handle does not cancel the task.
#[derive(Debug)]
pub struct Submitted<R> {
    client: Client,
    accepted: Accepted,
    has_steps: bool,
    push: Option<Push>,
    result: PhantomData<fn() -> R>,
}

impl Client {
    /// Submits a task, and returns once a majority of the voting nodes have written it to disk.
    ///
    /// # Errors
    /// - `FIELD_INVALID` if an option is unknown or has an invalid value.
    /// - `JSON_INVALID` if the payload cannot be serialized, or `PAYLOAD_TOO_LARGE` if it exceeds 1
    ///   MiB.
    /// - `ID_CONFLICT` if a task with the same id but a different payload or options exists, or if
    ///   a handler submits its own task's id or unique key.
    pub async fn submit<R>(&self, call: Call<R>) -> Result<Submitted<R>, Error> {
        let mut submission = Submission::new(vec![self.with_hooks(call.task)], false);
        let (sender, push) = Push::new();
        submission.push = Some(sender);
        let accepted = self.through_middleware(submission).await?.swap_remove(0);
        Ok(Submitted { push: Some(push), ..self.handle(accepted, call.has_steps) })
    }

    /// Submits any number of tasks, thousands per request, and returns their handles in order.
    ///
    /// The batch is not atomic: the cluster accepts or rejects each task individually.
    ///
    /// # Errors
    /// The error of the first task that was not accepted, as for [`Client::submit`]. **Other tasks
    /// may have been accepted**; [`Error::batch`] has the outcome of each. If every call has an
    /// id and none has a [`Call::delay`], it is safe to submit the whole batch again.
    pub async fn submit_many<R>(
        &self,
        calls: impl IntoIterator<Item = Call<R>>,
    ) -> Result<Vec<Submitted<R>>, Error> {
        let (tasks, has_steps): (Vec<_>, Vec<_>) =
            calls.into_iter().map(|call| (self.with_hooks(call.task), call.has_steps)).unzip();
        if tasks.is_empty() {
            return Ok(Vec::new());
        }
        let accepted = self.through_middleware(Submission::new(tasks, true)).await?;
        Ok(accepted.into_iter().zip(has_steps).map(|(it, steps)| self.handle(it, steps)).collect())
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
        if !["", id].contains(&call.task.id()) {
            let detail = format!("is {:?}, but the schedule's id is {id:?}", call.task.id());
            return Err(Error::refused(ApiError::invalid("id", detail, "remove it from the call")));
        }
        let task = self.with_hooks(call.id(id).task);
        let spec = self.spec(task.clone(), self.now())?;
        if spec.cron_expr.is_empty() && spec.every.is_none() {
            let remedy = "a schedule requires cron() or every(); use submit() for a one-off task";
            return Err(Error::new("FIELD_INVALID", remedy));
        }
        #[cfg(feature = "testing")]
        if let Some(backend) = &self.offline {
            return backend.schedule(task, self);
        }
        schedule::declare(self, spec).await
    }

    /// Refuses an id that would move its task to a namespace that nothing else names.
    pub(crate) fn spec(&self, task: NewTask, now: Timestamp) -> Result<v1::TaskSpec, Error> {
        let spec = task.into_spec(now)?;
        let space = namespace::of(&spec.id);
        // An id with `@` is a step's idempotency key, whose slashes select nothing.
        let selects = !space.is_empty() && !spec.id.contains('@');
        if selects && !self.cluster.config().has_namespace() && namespace::of(&spec.queue) != space
        {
            let detail = format!(
                "{:?} would put the task and its queue in the namespace {space:?}",
                spec.id
            );
            let hint = "use another character than `/`, or give the client that namespace";
            return Err(Error::refused(ApiError::invalid("id", detail, hint)));
        }
        Ok(spec)
    }

    /// Gives a task the client's default hooks, unless it has its own.
    fn with_hooks(&self, mut task: NewTask) -> NewTask {
        for (&field, &hook) in self.hooks.iter() {
            task.fields.entry(field).or_insert_with(|| hook.into());
        }
        task
    }

    /// Returns exactly one acknowledgement for each task.
    async fn through_middleware(&self, submission: Submission) -> Result<Vec<Accepted>, Error> {
        let (expected, is_batch) = (submission.tasks().len(), submission.is_batch());
        let accepted = NextSubmit::first(self.clone()).run(submission).await?;
        if accepted.len() != expected {
            return Err(Error::setup(format!(
                "submit middleware returned {} results for {expected} tasks; return the result of \
                 `next.run` or an error",
                accepted.len()
            )));
        }
        let results = accepted.into_iter().map(unless_own_task);
        if is_batch { all_accepted(results.collect()) } else { results.collect() }
    }

    /// Sends a submission that has passed all middleware.
    pub(crate) async fn send(&self, submission: Submission) -> Result<Vec<Accepted>, Error> {
        let (now, is_batch) = (self.now(), submission.is_batch());
        #[cfg(feature = "testing")]
        if let Some(backend) = &self.offline {
            let results = backend.submit(submission.tasks, self).await;
            return if is_batch { all_accepted(results) } else { results.into_iter().collect() };
        }
        let delay = submission.tasks.first().and_then(|task| task.delay);
        let specs = submission.tasks.into_iter().enumerate();
        let specs = specs.map(|(index, task)| {
            self.spec(task, now).map_err(|it| if is_batch { in_batch(index, it) } else { it })
        });
        let mut specs = specs.collect::<Result<Vec<_>, _>>()?;
        if !is_batch && let Some(spec) = specs.pop() {
            return Ok(vec![accepted(self.create(spec, delay, submission.push).await?)]);
        }
        let mut results = Vec::with_capacity(specs.len());
        for request in requests(specs) {
            let count = request.len();
            match self.create_many(request).await {
                Ok(outcomes) => results.extend(outcomes),
                Err(error) => {
                    results.extend(std::iter::repeat_n(Err(error), count));
                    break;
                }
            }
        }
        all_accepted(results)
    }

    /// `spec.at` was computed from `delay`, which lets the cluster recognize a repeated submit.
    /// With `push`, the first try uses the submit stream.
    pub(crate) async fn create(
        &self,
        spec: v1::TaskSpec,
        delay: Option<Duration>,
        push: Option<PushSender>,
    ) -> Result<v1::SubmitTaskResponse, Error> {
        json::check_size(spec.encoded_len())?;
        let delay = delay.map(|span| i64::try_from(span.as_millis()).unwrap_or(i64::MAX));
        let first_try = Mutex::new(push.filter(|_| delay.is_none()));
        let created = self.call(ResendPolicy::SameId, async |mut to| {
            let push = first_try.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(push) = push.filter(|_| !to.is_resend)
                && let Some(outcome) = self.submits.send(&to, &spec, push).await
            {
                return outcome.map(Response::new);
            }
            let (task, retry) = (Some(Box::new(spec.clone())), to.is_resend);
            let request = v1::SubmitTaskRequest { task, retry, delay, ..Default::default() };
            to.tasks.submit_task(request).await
        });
        created.await
    }

    async fn create_many(
        &self,
        tasks: Vec<v1::TaskSpec>,
    ) -> Result<Vec<Result<Accepted, Error>>, Error> {
        // A task of this size has a request of its own.
        if let [only] = &tasks[..]
            && let Err(error) = json::check_size(only.encoded_len())
        {
            return Ok(vec![Err(error)]);
        }
        let response = self.call(ResendPolicy::SameId, async |mut to| {
            let (tasks, retry) = (tasks.clone(), to.is_resend);
            let request = v1::SubmitTasksRequest { tasks, retry, ..Default::default() };
            to.tasks.submit_tasks(request).await
        });
        let outcome = |result: v1::SubmitResult| match result.accepted {
            Some(response) => Ok(accepted(response)),
            None => Err(Error::refused(result.error.unwrap_or_default().into())),
        };
        let mut results = Vec::from_iter(response.await?.results.into_iter().map(outcome));
        for (result, spec) in results.iter_mut().zip(tasks) {
            // A single submit waits for the key. A task with a concurrency key could lose its order.
            if is_key_held(result) && spec.key.is_empty() {
                *result = self.create(spec, None, None).await.map(accepted);
                if result.is_err() {
                    break;
                }
            }
        }
        Ok(results)
    }

    fn handle<R>(&self, accepted: Accepted, has_steps: bool) -> Submitted<R> {
        Submitted { client: self.clone(), accepted, has_steps, push: None, result: PhantomData }
    }
}

impl<R> Submitted<R> {
    /// Returns the task's id: the one given to [`Call::id`], or else a generated UUID. If another
    /// task holds the [`Call::unique`] key, this handle and its id belong to that task.
    pub fn id(&self) -> &str {
        &self.accepted.id
    }

    /// Returns false if the cluster had already accepted the same task with this id. That includes
    /// the case in which the client resent its request after losing the response. Also
    /// returns false if another task holds the unique key.
    pub const fn created(&self) -> bool {
        self.accepted.created
    }

    /// Returns the progress of the task's latest attempt, as [`Client::progress`] does.
    ///
    /// # Errors
    /// The same as for [`Client::progress`].
    pub async fn progress(&self) -> Result<Option<Progress>, Error> {
        self.client.progress(self.id()).await
    }

    /// Waits for the task to finish, including retries, and returns its result. For a
    /// [`Workflow`](crate::Workflow) or a broadcast, that is its [`Client::workflow_result`].
    ///
    /// Within 250 ms of the submit, the first call may return the result of the task's first run
    /// although another process has since run it again. [`Client::result`] always reads the latest.
    ///
    /// # Errors
    /// The same as for [`Client::result`].
    pub async fn result(&self) -> Result<R, Error>
    where
        R: DeserializeOwned,
    {
        if self.has_steps {
            return self.client.workflow_result(self.id()).await;
        }
        if let Some(push) = &self.push
            && let Some(pushed) = self.client.runtime.run(push.take(&self.client.submits.demand)).await
            // Middleware may have returned another task.
            && pushed.id == self.id()
        {
            return json::parse(&pushed.output, format_args!("the result of task {}", self.id()));
        }
        self.client.result(self.id()).await
    }
}

/// Fails if a handler's submit has created nothing because it named the handler's own task.
fn unless_own_task(task: Accepted) -> Result<Accepted, Error> {
    let is_own = |attempt: &Context| {
        let own = attempt.task_id();
        [own, namespace::local_name(namespace::of(own), own)].contains(&&*task.id)
    };
    if task.created || !ATTEMPT.try_with(is_own).unwrap_or(false) {
        return Ok(task);
    }
    let message = format!(
        "task {:?} submitted a task with its own id or unique key, so nothing was created; use \
         another key, or return `Failure::again_after`",
        task.id
    );
    let mut error = Error::new("ID_CONFLICT", message);
    error.is_own_task = true;
    Err(error)
}

/// Fails with the first error of a batch, which then carries all of its results.
fn all_accepted(results: Vec<Result<Accepted, Error>>) -> Result<Vec<Accepted>, Error> {
    let failed =
        results.iter().enumerate().find_map(|(index, it)| Some((index, it.as_ref().err()?)));
    match failed {
        Some((index, error)) => Err(in_batch(index, error.clone()).with_batch(results)),
        None => results.into_iter().collect(),
    }
}

/// Whether a task was refused because the holder of its unique key is being stopped.
fn is_key_held(result: &Result<Accepted, Error>) -> bool {
    result.as_ref().is_err_and(|it| {
        it.reason() == "QUEUE_FULL" && it.fields().iter().any(|it| it.field == "unique")
    })
}

fn in_batch(index: usize, error: Error) -> Error {
    error.within(format_args!("the task at index {index} of the batch"))
}

fn accepted(response: v1::SubmitTaskResponse) -> Accepted {
    Accepted { id: response.id, created: response.created }
}

/// Splits a batch into requests that are within the limits.
fn requests(specs: Vec<v1::TaskSpec>) -> Vec<Vec<v1::TaskSpec>> {
    let (mut requests, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for spec in specs {
        let size = spec.encoded_len();
        bytes += size;
        match requests.last_mut() {
            Some(last) if last.len() < REQUEST_TASKS_MAX && bytes <= REQUEST_BYTES_MAX => {
                last.push(spec);
            }
            Some(_) | None => {
                requests.push(vec![spec]);
                bytes = size;
            }
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_split_by_count_and_by_size() {
        let sizes = |count, bytes| {
            let spec = v1::TaskSpec { payload: vec![0; bytes].into(), ..Default::default() };
            requests(vec![spec; count]).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(10_001, 1), [5_000, 5_000, 1]);
        assert_eq!(sizes(5, 1 << 20), [2, 2, 1]);
        assert_eq!(sizes(2, 4 << 20), [1, 1]);
    }
}
