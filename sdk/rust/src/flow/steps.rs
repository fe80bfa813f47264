//! The steps of a durable function, with their retries and timeouts.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use dtask_core::limits::STOP_GRACE;
use dtask_core::spec::durable::StepInput;
use dtask_core::spec::error_class;
use dtask_core::worker::durable::{Answer, Call, Replay, StepRetries};
use dtask_worker::TaskError;
use futures_util::FutureExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{Flow, Input, entry_of, millis};
use crate::error::{PLAIN, TIMED_OUT};
use crate::middleware::attempt::panicked;
use crate::{Context, Failure, json, time};

/// The second argument of a step's body.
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
    ///
    /// The try ends only once every clone of that context is dropped. Move one into any work that
    /// the body spawns, so that the work cannot overlap the next try.
    pub const fn timeout(self, span: Duration) -> Self {
        Self { timeout: Some(span), ..self }
    }
}

impl Flow {
    /// Runs `body` with a clone of `input` unless its result is recorded, and returns the recorded
    /// result, which can have up to 4 MiB as JSON. A panic or a retryable failure ends the attempt,
    /// and the retry runs `body` again.
    ///
    /// `body` is an `async fn`, or a closure that captures nothing and returns an `async move`
    /// block. It gets data from its run only through `input`, whose JSON a replay compares. For a
    /// connection pool or a client, use [`Context::resource`].
    ///
    /// ```no_run
    /// # async fn pay_all(mut flow: dtask::Flow, rows: Vec<u32>) -> Result<(), dtask::Failure> {
    /// for row in rows {
    ///     flow.step("pay", row, |row, _| async move { Ok(row) }).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The compiler refuses a captured variable:
    ///
    /// ```compile_fail,E0308
    /// # async fn pay_all(mut flow: dtask::Flow, rows: Vec<u32>) -> Result<(), dtask::Failure> {
    /// for row in rows {
    ///     flow.step("pay", (), |(), _| async move { Ok(row) }).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// The run diverges if `input` cannot be serialized. It fails if `body` changes the caller's
    /// value, for example through a `Mutex`, because a replay would lose that change.
    ///
    /// # Errors
    /// The recorded failure, if `body` has returned [`Failure::for_good`].
    pub async fn step<I, T, F>(
        &mut self,
        name: &str,
        input: I,
        body: fn(I, StepContext) -> F,
    ) -> Result<T, Failure>
    where
        I: Serialize + Clone,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        self.run_step(name, StepOptions::new(), input, body).await
    }

    /// Like [`Flow::step`], with its own retries or timeout.
    ///
    /// # Errors
    /// The recorded failure, after [`Failure::for_good`] or the last of [`StepOptions::retries`].
    pub async fn step_with<I, T, F>(
        &mut self,
        name: &str,
        options: StepOptions,
        input: I,
        body: fn(I, StepContext) -> F,
    ) -> Result<T, Failure>
    where
        I: Serialize + Clone,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        self.run_step(name, options, input, body).await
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
        let call = Call::Step { name: name.into(), input: StepInput::ANY };
        let mut answer = self.ask(name, call).await;
        if let Answer::RunStep(_) = answer {
            let value = self.encode(name, value).await;
            answer = self.ask(name, Call::EndStep { failed: false, value }).await;
        }
        self.or_halt(name, json::read(&entry_of(answer).value)).await
    }

    pub(super) async fn run_step<I, T, F>(
        &self,
        name: &str,
        options: StepOptions,
        input: I,
        mut body: impl FnMut(I, StepContext) -> F,
    ) -> Result<T, Failure>
    where
        I: Serialize + Clone,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<T, Failure>>,
    {
        if options.retry_delay.is_some() && options.retries.is_none() {
            let why = format!("the step `{name}` has a `retry_delay`, but no `retries`; set both");
            return self.attempt.refuse(why).await;
        }
        let input = Input::new(self, name, input).await;
        // The run is suspended between the tries.
        if options.retries.is_some_and(|count| count > 0) {
            self.attempt.check_wait(name).await;
        }
        let call = Call::Step { name: name.into(), input: input.of_step() };
        let mut answer = self.ask(name, call).await;
        while let Answer::RunStep(full) = answer {
            self.attempt.record_start(&full, self.context.cancellation()).await;
            let run = self.run_body(&full, options.timeout, input.value(), &mut body);
            // Boxed, because each layer of futures would otherwise hold a copy of the body's.
            let run = Box::pin(AssertUnwindSafe(run).catch_unwind());
            let ended = self.attempt.complete(&full, run).await;
            let ended = ended.unwrap_or_else(|panic| Err(panicked(&*panic)));
            input.check_unchanged().await;
            answer = match ended {
                Ok(result) => {
                    let value = self.encode(&full, result).await;
                    self.ask(&full, Call::HoldResult(value)).await
                }
                Err(failure) => self.fail_try(&full, options, failure).await,
            };
        }
        self.result(entry_of(answer), json::read).await
    }

    /// Ends a failed try of the step with this full name. Returns its entry, or asks for another.
    async fn fail_try(&self, name: &str, options: StepOptions, failure: Failure) -> Answer {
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
        // By this class, a retry of the run sees that the step has given up and knows its outcome.
        let has_given_up = !failure.is_retryable() && failure.error_type() == PLAIN;
        // The function must see the class that a replay will read.
        let class = if has_given_up { "Fail" } else { error_class::bounded(failure.error_type()) };
        let end = Call::EndStep { failed: true, value: failure.error.message.into() };
        let answer = self.attempt.ask(name, end, class, self.context.cancellation()).await;
        Answer::Return(entry_of(answer).with_error_class(class))
    }

    async fn run_body<I, T, F: Future<Output = Result<T, Failure>>>(
        &self,
        name: &str,
        limit: Option<Duration>,
        input: I,
        body: impl FnOnce(I, StepContext) -> F,
    ) -> Result<T, Failure> {
        let kept_run = self.attempt.read(Replay::kept_key_run).flatten();
        let idempotency_key = self.context.idempotency_key(name, kept_run);
        let Some(limit) = limit else {
            let context = self.context.clone();
            return body(input, StepContext { idempotency_key, context }).await;
        };
        let (clones, in_use) = watch::channel(());
        let (context, started) = (self.context.for_part(in_use), Instant::now());
        let stop = context.cancellation().clone();
        let mut running = Box::pin(body(input, StepContext { idempotency_key, context }));
        // A body that blocks its thread can return late without being interrupted.
        let has_ended = match timeout(limit, &mut running).await {
            Ok(result) if started.elapsed() <= limit => return result,
            late => late.is_ok(),
        };
        stop.cancel();
        if !has_ended {
            let _late = timeout(STOP_GRACE, &mut running).await;
        }
        drop(running);
        clones.closed().await;
        let error = format!("the step `{name}` timed out after {limit:?}");
        Err(Failure::of_type(TIMED_OUT, TaskError::retry(error)))
    }
}
