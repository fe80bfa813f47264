//! The context that a handler receives for its attempt.

use std::any::{Any, type_name};
use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use dtask_client::api::markers::Marker;
use dtask_core::id::RunNumber;
use dtask_core::limits::SAVED_BYTES_MAX;
use dtask_worker::TaskHandle;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use crate::flow::attempt::Attempt;
use crate::json::{read, to_vec};
use crate::time::system_time;
use crate::{CancellationToken, Client, Failure};

/// Gives a handler information about its attempt, and lets it log, report progress and save
/// checkpoints.
///
/// A *run* is one occurrence of a task, and an *attempt* is one try of a run.
#[derive(Clone, Debug)]
pub struct Context {
    handle: TaskHandle,
    started: Instant,
    /// Set in an attempt of a durable task.
    journal: Option<Arc<Attempt>>,
    resources: Option<Arc<[Resource]>>,
    /// Lets a step that has timed out wait until all clones of its context are dropped.
    _in_use: Option<watch::Receiver<()>>,
}

// The worker goes on using its resources after a handler has panicked, so a caller may too.
impl UnwindSafe for Context {}
impl RefUnwindSafe for Context {}

/// A value of [`Worker::resource`](crate::Worker::resource).
pub(crate) type Resource = Arc<dyn Any + Send + Sync>;

impl Context {
    pub(crate) fn new(handle: TaskHandle) -> Self {
        Self { handle, started: Instant::now(), journal: None, resources: None, _in_use: None }
    }

    pub(crate) fn with_resources(self, resources: Arc<[Resource]>) -> Self {
        Self { resources: Some(resources), ..self }
    }

    pub(crate) fn with_journal(self, journal: Option<Arc<Attempt>>) -> Self {
        Self { journal, ..self }
    }

    pub(crate) fn journal(&self) -> Result<&Arc<Attempt>, Failure> {
        self.journal.as_ref().ok_or_else(|| {
            Failure::for_good(
                "the handler is a durable function, but the task is not durable; submit it with \
                 `DurableTask::with` or `dtask submit --durable`",
            )
        })
    }

    /// The idempotency key of the step with this full name.
    pub(crate) fn idempotency_key(&self, step: &str, kept_run: Option<RunNumber>) -> String {
        let due = self.handle.assignment.scheduled_for.as_micros();
        let run = kept_run.or(self.handle.assignment.key_run).unwrap_or(self.handle.assignment.run);
        format!("{}:{run}:{step}@{due}", self.task_id())
    }

    /// A context whose cancellation does not stop the whole attempt.
    pub(crate) fn for_part(&self, in_use: watch::Receiver<()>) -> Self {
        Self { handle: self.handle.for_part(), _in_use: Some(in_use), ..self.clone() }
    }

    /// Returns the worker's [resource](crate::Worker::resource) of type `T`.
    ///
    /// # Errors
    /// A retryable failure if the worker has none.
    pub fn resource<T: Any>(&self) -> Result<&T, Failure> {
        let all = self.resources.as_deref().unwrap_or_default();
        all.iter().find_map(|it| it.downcast_ref()).ok_or_else(|| {
            let name = type_name::<T>();
            format!("the worker has no resource of type `{name}`; pass one to `Worker::resource`")
                .into()
        })
    }

    /// Returns the id of the task that this attempt belongs to.
    pub fn task_id(&self) -> &str {
        &self.handle.assignment.task_id
    }

    /// Returns the task type, which selected the handler.
    pub fn task_type(&self) -> &str {
        &self.handle.assignment.kind
    }

    /// Returns the queue in which the task waited.
    pub fn queue(&self) -> &str {
        self.handle.assignment.queue_name()
    }

    /// Returns the task's tags by name. A workflow step has the tags of its workflow.
    pub fn tags(&self) -> BTreeMap<&str, &str> {
        self.handle.assignment.tags.iter().map(|(name, value)| (&**name, &**value)).collect()
    }

    /// Returns the W3C `traceparent` that the task was submitted with, if any.
    pub fn traceparent(&self) -> Option<&str> {
        Some(self.handle.assignment.trace.parent()).filter(|header| !header.is_empty())
    }

    /// Returns the W3C `tracestate` that the task was submitted with, if any.
    pub fn tracestate(&self) -> Option<&str> {
        Some(self.handle.assignment.trace.state()).filter(|header| !header.is_empty())
    }

    pub(crate) fn payload(&self) -> &[u8] {
        &self.handle.assignment.payload
    }

    /// Returns the number of the run within its task, starting at 1.
    pub fn run(&self) -> u32 {
        self.handle.assignment.run.0
    }

    /// Returns the name of the workflow step, or `None` if the task is not part of a workflow.
    pub fn step(&self) -> Option<&str> {
        Some(&*self.handle.assignment.step).filter(|name| !name.is_empty())
    }

    /// Returns the number of the attempt within its run, starting at 1.
    pub fn attempt(&self) -> u16 {
        self.handle.assignment.attempt
    }

    /// Returns the fencing token, a number that increases with every attempt.
    ///
    /// To keep an outdated attempt from overwriting newer data, send the token with each write, and
    /// have your data store reject tokens lower than the highest that it has seen.
    pub fn fencing_token(&self) -> u64 {
        self.handle.assignment.token.0
    }

    /// Returns the run's fire time or, for a run without one, the time when it was requested. The
    /// value is the same for all attempts of the run.
    pub fn scheduled_for(&self) -> SystemTime {
        system_time(self.handle.assignment.scheduled_for)
    }

    /// Returns the run's original fire time, if calendars have moved it to [`Self::scheduled_for`].
    pub fn moved_from(&self) -> Option<SystemTime> {
        self.handle.assignment.moved_from.map(system_time)
    }

    /// Returns the IANA time zone of the task's schedule, such as `Europe/Paris`, if it has one.
    pub fn timezone(&self) -> Option<&str> {
        Some(&*self.handle.assignment.timezone).filter(|zone| !zone.is_empty())
    }

    /// Returns the time at which this attempt times out, or `None` if it has no timeout.
    ///
    /// This comes from the task's `timeout` field, not from its `deadline` field.
    pub fn deadline(&self) -> Option<Instant> {
        let ms = Some(self.handle.assignment.run_timeout_ms).filter(|ms| *ms > 0)?;
        self.started.checked_add(Duration::from_millis(ms))
    }

    /// Returns a token that is cancelled when the handler must stop.
    ///
    /// That happens when the task is cancelled, the attempt times out, its lease is about to expire
    /// or the worker's drain timeout passes. The handler's future is dropped at most 5 seconds
    /// later. The token is also cancelled after the handler has returned.
    pub fn cancellation(&self) -> &CancellationToken {
        self.handle.cancellation()
    }

    /// Appends a line to the attempt's log, which `dtask task logs` shows. The last 64 KiB are
    /// kept.
    pub async fn log(&self, line: impl Into<String>) {
        self.handle.log(line.into() + "\n").await;
    }

    /// Reports the attempt's progress as a percentage from 0 to 100 and a short note.
    /// [`Client::progress`] and the web UI show the latest report.
    pub async fn progress(&self, percent: u32, note: &str) {
        self.handle.progress(percent, note).await;
    }

    /// Like [`Context::progress`], with a value for [`Progress::data`](crate::Progress::data).
    ///
    /// # Errors
    /// A non-retryable failure if `data` cannot be serialized or exceeds 4 KiB as JSON.
    pub async fn progress_with(
        &self,
        percent: u32,
        note: &str,
        data: &impl Serialize,
    ) -> Result<(), Failure> {
        let json = to_vec(data).map_err(Failure::for_good)?;
        let json = String::from_utf8_lossy(&json);
        self.handle.progress_with_data(percent, note, &json).await.map_err(Failure::for_good)
    }

    /// Saves a checkpoint that later attempts of this run can read with [`Context::saved`].
    ///
    /// Each checkpoint replaces the previous one. Checkpoints are sent in the background, so those
    /// of the last 13 seconds may be lost if the worker dies.
    ///
    /// # Errors
    /// A non-retryable failure if `data` cannot be serialized or exceeds 16 KiB as JSON.
    pub async fn save(&self, data: &impl Serialize) -> Result<(), Failure> {
        let json = to_vec(data).map_err(Failure::for_good)?;
        if json.len() > SAVED_BYTES_MAX {
            return Err(Failure::for_good(format!(
                "SAVED_TOO_LARGE: the saved data exceeds {SAVED_BYTES_MAX} bytes; store it \
                 elsewhere and save a reference to it"
            )));
        }
        self.handle.save(json).await;
        Ok(())
    }

    /// Returns the checkpoint that an earlier attempt of this run saved with [`Context::save`], or
    /// `None` if there is none.
    ///
    /// # Errors
    /// A retryable failure if the checkpoint cannot be deserialized as a `T`.
    pub fn saved<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        read(&self.handle.assignment.saved)
            .map_err(|error| format!("cannot deserialize the saved data: {error}").into())
    }

    /// Returns the status of each step or task that this one depends on, by step name or task id.
    /// The status is `succeeded`, `failed`, `skipped` or `cancelled`.
    pub fn upstreams(&self) -> BTreeMap<String, String> {
        let all: BTreeMap<String, Value> =
            read(&self.handle.assignment.upstreams).unwrap_or_default();
        let status = |one: Value| one["status"].as_str().unwrap_or_default().to_owned();
        all.into_iter().map(|(name, one)| (name, status(one))).collect()
    }

    /// Returns the result of a step or task that this one depends on, or `None` if it did not
    /// succeed. `name` is a step name or a task id. For a workflow, this is the table of its steps;
    /// see [`Context::upstream_result`].
    ///
    /// # Errors
    /// - A non-retryable failure if there is no such dependency, or its result was too large to be
    ///   passed to this attempt or was not stored exactly.
    /// - A retryable failure if the result cannot be deserialized as a `T`.
    pub fn upstream<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Failure> {
        let output = output_among(&self.handle.assignment.upstreams, name)
            .map_err(|why| Failure::for_good(format!("cannot read upstream {name}: {why}")))?;
        let result = output.map(|output| read(output.as_bytes())).transpose();
        result.map_err(|error| format!("cannot read upstream {name}: {error}").into())
    }

    /// Returns the error of a step or task that this one depends on, or `None` if it succeeded or
    /// its error is unknown. For a skipped step, it is the error that caused the skip.
    ///
    /// # Errors
    /// A non-retryable failure if there is no such dependency.
    pub fn upstream_error(&self, name: &str) -> Result<Option<String>, Failure> {
        self.upstream_text(name, "error")
    }

    /// Returns the [class](crate::Error::error_class) of [`Context::upstream_error`], if it is known.
    ///
    /// # Errors
    /// A non-retryable failure if there is no such dependency.
    pub fn upstream_error_class(&self, name: &str) -> Result<Option<String>, Failure> {
        self.upstream_text(name, "error_class")
    }

    fn upstream_text(&self, name: &str, field: &str) -> Result<Option<String>, Failure> {
        let upstream = find(&self.handle.assignment.upstreams, name)
            .map_err(|why| Failure::for_good(format!("cannot read upstream {name}: {why}")))?;
        Ok(upstream[field].as_str().filter(|text| !text.is_empty()).map(str::to_owned))
    }

    /// Like [`Context::upstream`], but for a workflow or a broadcast this returns what
    /// [`Client::workflow_result`] does, for the run that this attempt waited for.
    ///
    /// `client` is used only for those, and for a result that was too large to be passed to this
    /// attempt. On a secured cluster it needs the role `read`, which a worker's token lacks.
    ///
    /// # Errors
    /// - A non-retryable failure if there is no such dependency.
    /// - A retryable failure if a request fails, or the result cannot be deserialized as a `T`.
    pub async fn upstream_result<T: DeserializeOwned>(
        &self,
        name: &str,
        client: &Client,
    ) -> Result<Option<T>, Failure> {
        let upstream = find(&self.handle.assignment.upstreams, name)
            .map_err(|why| Failure::for_good(format!("cannot read upstream {name}: {why}")))?;
        if upstream["status"] != "succeeded" {
            return Ok(None);
        }
        let execution = upstream["execution"].as_u64().unwrap_or_default();
        Ok(Some(client.result_of_execution(name, execution, upstream["output"].as_str()).await?))
    }
}

fn find(upstreams: &[u8], name: &str) -> Result<Value, String> {
    let mut all: Value = read(upstreams).map_err(|error| error.to_string())?;
    Ok(all.get_mut(name).ok_or("this task has no dependency with that name")?.take())
}

fn output_among(upstreams: &[u8], name: &str) -> Result<Option<String>, String> {
    let one = find(upstreams, name)?;
    if one["status"] != "succeeded" {
        return Ok(None);
    }
    let Some(output) = one["output"].as_str() else {
        return Err(format!(
            "its result was not passed to this attempt, for example because it is too large; \
             read it from execution {}",
            one["execution"]
        ));
    };
    match Marker::of(output.as_bytes()) {
        Some(marker @ Marker::Inexact { .. }) => Err(marker.to_string()),
        Some(Marker::Reference { .. }) | None => Ok(Some(output.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn missing_result_is_distinguished_from_failed_upstream() {
        let all = br#"{"a":{"status":"succeeded","output":"[7]"},"b":{"status":"failed"},
            "c":{"status":"succeeded","execution":17},
            "e":{"status":"succeeded","output":"dtask-inexact:OUTPUT_MASKED: why\n"}}"#;
        let of = |name| super::output_among(all, name);
        assert_eq!((of("a"), of("b")), (Ok(Some("[7]".to_owned())), Ok(None)));
        assert!(of("c").is_err_and(|why| why.contains("execution 17")) && of("d").is_err());
        assert!(of("e").is_err_and(|why| why.starts_with("RESULT_INEXACT")));
    }
}
