//! The builder for a task and its options.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::middleware::NewTask;
use crate::options::{
    Backoff, Delivery, DstFold, DstGap, EveryFrom, Misfire, OnUpstreamFailure, Overlap,
};
use crate::time::{duration_text, timestamp};
use crate::{Error, Workflow};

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

impl<R> Call<R> {
    pub(crate) fn new(payload: Result<Bytes, Error>, workflow: Option<Workflow>) -> Self {
        let has_steps = workflow.is_some();
        let task = NewTask { payload, fields: Map::new(), delay: None, workflow };
        Self { task, has_steps, result: PhantomData }
    }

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
        self.option("timeout", duration_text(span))
    }

    /// Delays the task by `span`, counted from its submission. By default it runs immediately.
    ///
    /// Repeating a submission with the same id and delay keeps the first start time. In a batch, or
    /// on nodes of an earlier release, the repeat fails with `ID_CONFLICT`; use [`Call::at`] there.
    pub fn delay(mut self, span: Duration) -> Self {
        self.task.delay = Some(span);
        self
    }

    /// Makes the task recur on a cron expression in an IANA time zone, for example `cron("0 2 * *
    /// *", "Europe/Paris")`.
    pub fn cron(self, expression: &str, timezone: &str) -> Self {
        self.option("cron_expr", expression).option("timezone", timezone)
    }

    /// Makes the task recur at a fixed interval of at least 1 second. By default, the first run is
    /// one interval after the schedule is created.
    pub fn every(self, period: Duration) -> Self {
        self.option("every", duration_text(period))
    }

    /// Runs the task at or after `time`. [`Call::delay`] takes precedence.
    pub fn at(self, time: SystemTime) -> Self {
        self.option("at", timestamp(time).to_string())
    }

    /// Sets the display name. The default is the id.
    pub fn name(self, name: &str) -> Self {
        self.option("name", name)
    }

    /// Sets the team that the task belongs to, by which you can filter lists.
    pub fn owner(self, owner: &str) -> Self {
        self.option("owner", owner)
    }

    /// Adds a tag. You can filter lists by tags, and handlers read them from their context.
    pub fn tag(mut self, name: &str, value: &str) -> Self {
        self.task.insert("tags", name, value);
        self
    }

    /// Sets the priority within the queue, from 0 (lowest) to 9. The default is 5.
    pub fn priority(self, priority: u8) -> Self {
        self.option("priority", priority)
    }

    /// Sets the concurrency key. Tasks with the same queue and key run one at a time.
    pub fn key(self, key: &str) -> Self {
        self.option("key", key)
    }

    /// Sets the delay before the first retry. The default is 1 second.
    pub fn retry_delay(self, span: Duration) -> Self {
        self.option("backoff_base", duration_text(span))
    }

    /// Sets the maximum delay before a retry. The default is 10 minutes.
    pub fn retry_delay_max(self, span: Duration) -> Self {
        self.option("backoff_max", duration_text(span))
    }

    /// Sets how the delay between attempts grows.
    pub fn backoff(self, backoff: Backoff) -> Self {
        self.option("backoff", backoff)
    }

    /// Sets whether a run is retried after an attempt whose outcome is unknown.
    pub fn delivery(self, delivery: Delivery) -> Self {
        self.option("delivery", delivery)
    }

    /// Fails a run that has waited this long to start.
    pub fn queue_timeout(self, span: Duration) -> Self {
        self.option("queue_timeout", duration_text(span))
    }

    /// Fails a run that has not finished this long after it was due, including its retries.
    pub fn deadline(self, span: Duration) -> Self {
        self.option("deadline", duration_text(span))
    }

    /// Adds a label that a worker must have to run the task.
    pub fn require(mut self, label: &str, value: &str) -> Self {
        self.task.insert("require", label, value);
        self
    }

    /// Adds a label by which to choose among the workers that have free slots.
    pub fn prefer(mut self, label: &str, value: &str) -> Self {
        self.task.insert("prefer", label, value);
        self
    }

    /// Sets the number of worker slots that each attempt occupies. The default is 1.
    pub fn slots(self, count: u32) -> Self {
        self.option("slots", count)
    }

    /// Adds an existing task that must finish first. The handler reads its result with
    /// [`Context::upstream`](crate::Context::upstream).
    pub fn after_task(mut self, id: &str) -> Self {
        self.task.push("after_task", id);
        self
    }

    /// Sets what happens if a task or step that this one depends on does not succeed.
    pub fn on_upstream_failure(self, policy: OnUpstreamFailure) -> Self {
        self.option("on_upstream_failure", policy)
    }

    /// Adds a webhook for the event `failure`, `recovered`, `late`, `missed` or `overlap`.
    /// `notify("default", "none")` opts out of the cluster's default notifications.
    pub fn notify(mut self, event: &str, url: &str) -> Self {
        self.task.insert("notify", event, url);
        self
    }

    /// Sets how long after its fire time a run that has not started causes the `late` notification.
    /// The default is 10 minutes.
    pub fn late_after(self, span: Duration) -> Self {
        self.option("late_after", duration_text(span))
    }

    /// Sets how long the history database keeps a finished run. The minimum is 1 hour.
    pub fn retain(self, span: Duration) -> Self {
        self.option("retain", duration_text(span))
    }

    /// Keeps finished runs regardless of the cluster's default retention.
    pub fn retain_forever(self) -> Self {
        self.option("retain", "forever")
    }

    /// Sets how overlapping runs of a schedule, or one-off tasks with the same key, are handled.
    pub fn overlap(self, policy: Overlap) -> Self {
        self.option("overlap", policy)
    }

    /// Limits how long [`Overlap::BufferLatest`] debounces a burst of one-off tasks.
    pub fn postpone_max(self, span: Duration) -> Self {
        self.option("postpone_max", duration_text(span))
    }

    /// Stores a W3C `traceparent` with a one-off task, which every attempt receives.
    ///
    /// A malformed value fails with `FIELD_INVALID`. The trace context is not part of the task's
    /// definition, so a repeated submission may have a different one.
    pub fn traceparent(self, header: &str) -> Self {
        self.option("traceparent", header)
    }

    /// Stores a W3C `tracestate` of at most 512 characters. It requires [`Call::traceparent`].
    pub fn tracestate(self, header: &str) -> Self {
        self.option("tracestate", header)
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

/// Options that apply only to schedules.
impl<R> Call<R> {
    /// Sets the first fire time of an interval schedule, or the earliest one of a cron schedule.
    pub fn starts_at(self, time: SystemTime) -> Self {
        self.option("starts_at", timestamp(time).to_string())
    }

    /// Ends the schedule at `time`.
    pub fn ends_at(self, time: SystemTime) -> Self {
        self.option("ends_at", timestamp(time).to_string())
    }

    /// Ends the schedule after this many scheduled runs.
    pub fn max_runs(self, count: u32) -> Self {
        self.option("max_runs", count)
    }

    /// Adds a date on which a cron schedule does not fire: `2026-12-25`, or `12-25` for every year.
    pub fn except_date(mut self, date: &str) -> Self {
        self.task.push("except", date);
        self
    }

    /// Delays each run by up to this long after its fire time.
    pub fn jitter(self, span: Duration) -> Self {
        self.option("jitter", duration_text(span))
    }

    /// Sets the point from which the interval is measured.
    pub fn every_from(self, point: EveryFrom) -> Self {
        self.option("every_from", point)
    }

    /// Sets how missed fire times are handled.
    pub fn misfire(self, policy: Misfire) -> Self {
        self.option("misfire", policy)
    }

    /// Sets the maximum age of a missed fire time that may still run. The default is 24 hours.
    pub fn catch_up(self, span: Duration) -> Self {
        self.option("catch_up", duration_text(span))
    }

    /// Pauses the schedule after this many consecutive failed runs.
    pub fn pause_after_failures(self, count: u32) -> Self {
        self.option("pause_after_failures", count)
    }

    /// Sets how fire times are handled when daylight saving time starts.
    pub fn dst_gap(self, policy: DstGap) -> Self {
        self.option("dst_gap", policy)
    }

    /// Sets how fire times are handled when daylight saving time ends.
    pub fn dst_fold(self, policy: DstFold) -> Self {
        self.option("dst_fold", policy)
    }
}
