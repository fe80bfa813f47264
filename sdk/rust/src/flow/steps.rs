//! The steps of a durable function, with their retries and timeouts.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dtask_core::limits::STOP_GRACE;
use dtask_core::spec::durable::Fingerprint;
use dtask_core::spec::error_class;
use dtask_core::worker::durable::{Answer, Call, Replay, StepRetries};
use dtask_worker::TaskError;
use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use super::attempt::stopped;
use super::{Flow, entry_of, fingerprint, millis};
use crate::error::TIMED_OUT;
use crate::middleware::attempt::panicked;
use crate::{Context, Failure, json, time};

/// The start of a step without an input is recorded after this time, so a quick one needs one write.
const QUICK_STEP: Duration = Duration::from_millis(10);

/// The argument of a step's body.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StepContext {
    /// The same whenever this step runs. A step can run twice, so pass it to the service you call.
    pub idempotency_key: String,
    /// The attempt's context, which the step's timeout also cancels. After its cancellation, the
    /// step's result is not recorded.
    pub context: Context,
}

/// The options of [`Flow::step_with`].
#[derive(Clone, Copy, Debug, Default)]
#[must_use = "options do nothing until you pass them to `Flow::step_with`"]
pub struct StepOptions {
    retries: Option<u32>,
    retry_delay: Option<Duration>,
    timeout: Option<Duration>,
    input: Fingerprint,
}

impl StepOptions {
    /// Creates options with which [`Flow::step_with`] is the same as [`Flow::step`].
    pub fn new() -> Self {
        Self::default()
    }

    /// Retries the step up to `count` times after a retryable failure, a panic or a timeout, and
    /// then records its failure. This uses none of the task's retries, and no slot between tries.
    pub const fn retries(self, count: u32) -> Self {
        Self { retries: Some(count), ..self }
    }

    /// Sets the delay before the first of the [`StepOptions::retries`]. The default is 1 second. It
    /// doubles with each retry, up to 5 minutes. [`Failure::retry_after`] overrides it.
    pub const fn retry_delay(self, span: Duration) -> Self {
        Self { retry_delay: Some(span), ..self }
    }

    /// Limits each try. The step's context is then cancelled, the body's future is dropped at most
    /// 5 seconds later, and the try counts as a retryable failure.
    pub const fn timeout(self, span: Duration) -> Self {
        Self { timeout: Some(span), ..self }
    }

    /// Records a hash of the item that the step works on, so that a replay cannot take the result
    /// of another step with the same name. A value that cannot be serialized is not compared.
    pub fn input(self, value: impl Serialize) -> Self {
        Self {
            input: json::to_vec(&value).map_or(Fingerprint::NONE, |it| fingerprint(&it)),
            ..self
        }
    }
}

impl Flow {
    /// Runs `body` unless its result is recorded, and returns the recorded result, which can have
    /// up to 4 MiB as JSON. A panic or a retryable failure ends the attempt, and the retry runs
    /// `body` again.
    ///
    /// A replay cannot compare the values that `body` uses, and logs one warning about that. To
    /// avoid it, name them in [`StepOptions::input`], or use [`Flow::any_input`].
    ///
    /// # Errors
    /// The recorded failure, if `body` has returned [`Failure::for_good`].
    pub async fn step<T, F>(
        &mut self,
        name: &str,
        body: impl FnOnce(StepContext) -> F,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let answer = match self.begin_step(name, Fingerprint::NONE).await {
            Answer::RunStep(full) => self.try_step(&full, StepOptions::new(), body).await,
            recorded => recorded,
        };
        self.result(entry_of(answer), json::read).await
    }

    /// Like [`Flow::step`], with its own retries, timeout or input.
    ///
    /// # Errors
    /// The recorded failure, after [`Failure::for_good`] or the last of [`StepOptions::retries`].
    pub async fn step_with<T, F>(
        &mut self,
        name: &str,
        options: StepOptions,
        body: impl Fn(StepContext) -> F,
    ) -> Result<T, Failure>
    where
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        let mut answer = self.begin_step(name, options.input).await;
        while let Answer::RunStep(full) = answer {
            answer = self.try_step(&full, options, &body).await;
        }
        self.result(entry_of(answer), json::read).await
    }

    /// Returns the worker's time in whole milliseconds, and records it as a step named `now`.
    pub async fn now(&mut self) -> SystemTime {
        let ms = time::timestamp(SystemTime::now()).as_micros() / 1_000;
        time::from_micros(self.constant("now", ms).await.saturating_mul(1_000))
    }

    /// Returns a random UUID, and records it as a step named `uuid`.
    pub async fn uuid(&mut self) -> String {
        self.constant("uuid", uuid::Uuid::new_v4().to_string()).await
    }

    /// A step that records `value`.
    async fn constant<T: Serialize + DeserializeOwned>(&self, name: &str, value: T) -> T {
        let mut answer =
            self.ask(name, Call::Step { name: name.into(), input: Fingerprint::NONE }).await;
        if let Answer::RunStep(_) = answer {
            let value = self.encode(name, value).await;
            answer = self.end_step(name, false, value, "").await;
        }
        self.or_halt(name, json::read(&entry_of(answer).value)).await
    }

    async fn begin_step(&self, name: &str, input: Fingerprint) -> Answer {
        let input = if self.any_input { Fingerprint::NONE } else { input };
        let answer = self.ask(name, Call::Step { name: name.into(), input }).await;
        if input != Fingerprint::NONE || self.any_input {
            return answer;
        }
        let advice =
            "pass the item to `StepOptions::input`, or use `Flow::any_input` if there is none";
        self.attempt.warn_of_hidden_input(name, advice).await;
        if self.attempt.is_ambiguous(&answer) {
            let warning = format!(
                "several steps are named `{name}`, and a replay tells them apart only by their \
                 order; pass the item to `StepOptions::input`, or use \
                 `Flow::any_input` if the order cannot change"
            );
            self.attempt.warn(name, &warning).await;
        }
        answer
    }

    /// Runs the body of the step with this full name. Returns its entry, or asks for another try.
    async fn try_step<T: Serialize, F: Future<Output = Result<T, Failure>>>(
        &self,
        name: &str,
        options: StepOptions,
        body: impl FnOnce(StepContext) -> F,
    ) -> Answer {
        let run = AssertUnwindSafe(self.run_body(name, options.timeout, body)).catch_unwind();
        // Boxed, because each layer of futures would otherwise hold a copy of the body's.
        let mut run = Box::pin(run);
        let record_start = || {
            Box::pin(
                self.attempt.record_start(options.retries.is_some(), self.context.cancellation()),
            )
        };
        let recorded_run = async {
            if options.input != Fingerprint::NONE && !record_start().await {
                return self.attempt.halt(stopped()).await;
            }
            let ended = match timeout(QUICK_STEP, &mut run).await {
                Ok(ended) => ended,
                Err(_) => tokio::join!(run, record_start()).0,
            };
            if !matches!(ended, Ok(Ok(_))) {
                record_start().await;
            }
            ended
        };
        let failure = match self.attempt.complete(name, recorded_run).await {
            Ok(Ok(result)) => {
                let value = self.encode(name, result).await;
                return self.end_step(name, false, value, "").await;
            }
            Ok(Err(failure)) => failure,
            Err(panic) => panicked(&*panic),
        };
        if failure.is_retryable() {
            let Some(retries) = options.retries.filter(|_| failure.requested_delay().is_none())
            else {
                return self.attempt.halt(failure).await;
            };
            let line = format!("[dtask: a try of the step `{name}` failed: {failure}]");
            self.attempt.complete(name, self.context.log(line)).await;
            let delay_ms = options.retry_delay.map_or(StepRetries::DEFAULT_DELAY_MS, millis);
            let (policy, requested) =
                (StepRetries { retries, delay_ms }, failure.error.retry_after.map(millis));
            let retry = self.attempt.read(|replay| replay.next_try(policy, requested)).flatten();
            if let Some(retry) = retry {
                return self.ask(name, retry).await;
            }
        }
        self.end_step(name, true, failure.error.message.into(), failure.error.class).await
    }

    async fn run_body<T, F: Future<Output = Result<T, Failure>>>(
        &self,
        name: &str,
        limit: Option<Duration>,
        body: impl FnOnce(StepContext) -> F,
    ) -> Result<T, Failure> {
        let kept_run = self.attempt.read(Replay::kept_key_run).flatten();
        let idempotency_key = self.context.idempotency_key(name, kept_run);
        let Some(limit) = limit else {
            return body(StepContext { idempotency_key, context: self.context.clone() }).await;
        };
        let (context, started) = (self.context.for_part(), Instant::now());
        let mut running = Box::pin(body(StepContext { idempotency_key, context: context.clone() }));
        // A body that blocks its thread can return late without being interrupted.
        let has_ended = match timeout(limit, &mut running).await {
            Ok(result) if started.elapsed() <= limit => return result,
            late => late.is_ok(),
        };
        context.cancellation().cancel();
        if !has_ended && timeout(STOP_GRACE, running).await.is_err() {
            let warning = format!(
                "the step `{name}` was dropped after its timeout, but work that it has spawned may \
                 still be running; make it return when its context is cancelled"
            );
            self.attempt.warn(name, &warning).await;
        }
        let error = format!("the step `{name}` timed out after {limit:?}");
        Err(Failure::of_type(TIMED_OUT, TaskError::retry(error)))
    }

    async fn end_step(&self, name: &str, failed: bool, value: Bytes, class: &str) -> Answer {
        // The function must see the class that a replay will read.
        let class = error_class::bounded(class);
        let end = Call::EndStep { failed, value };
        let answer = self.attempt.ask(name, end, class, self.context.cancellation()).await;
        Answer::Return(entry_of(answer).with_error_class(class))
    }
}
