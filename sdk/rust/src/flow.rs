//! The typed calls of a durable function. docs/internals/durable-functions.md states their rules.

pub(crate) mod attempt;
mod children;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::journal::{EntryKind, EntryState, JournalEntry, child_failure};
use dtask_core::spec::error_class;
use dtask_core::worker::flow::{Answer, Call};
use dtask_worker::TaskError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::attempt::Attempt;
pub use self::children::{Child, Race};
use crate::error::TIMED_OUT;
use crate::{Context, Failure, json};

/// The calls of a durable function; see [`Worker::handle_durable`](crate::Worker::handle_durable).
///
/// Each attempt runs the function from its start, and a recorded call returns its result without
/// running. Put everything that has an effect or can vary, such as the time, inside a step.
///
/// A call's name has 1 to 100 bytes without `/`, `#` or control characters, and can be repeated.
/// The errors that calls return are recorded and not retryable, so `?` fails the run. To wait, or
/// after any other error, a call never returns and the function's future is dropped.
///
/// Await each call to its end, and do not move the flow to another tokio task. Dropping a call that
/// has started, as `select!` or a timeout may do, fails the run. Calls cannot overlap:
///
/// ```compile_fail,E0499
/// async fn both(mut flow: dtask::Flow) {
///     tokio::join!(flow.changed("a"), flow.changed("b"));
/// }
/// ```
#[derive(Debug)]
pub struct Flow {
    attempt: Arc<Attempt>,
    context: Context,
}

/// The argument of a step's body.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StepContext {
    /// The same whenever this step runs. A step can run twice, so pass it to the service you call.
    pub idempotency_key: String,
    /// The attempt's context. After its cancellation, the step's result is not recorded.
    pub context: Context,
}

impl Flow {
    pub(crate) fn new(context: Context) -> Result<Self, Failure> {
        Ok(Self { attempt: context.journal()?.clone(), context })
    }

    /// Returns the context of the current attempt.
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Runs `body` unless its result is recorded, and returns the recorded result, which can have
    /// up to 4 MiB as JSON. A panic or a retryable failure ends the attempt, and the retry runs
    /// `body` again.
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
        let answer = self.ask(name, Call::Step(name.into())).await;
        let Answer::RunStep(full_name) = &answer else {
            return self.result(entry_of(answer), json::read).await;
        };
        let idempotency_key = self.context.idempotency_key(full_name);
        let step = StepContext { idempotency_key, context: self.context.clone() };
        let (failed, value, class) =
            match self.attempt.complete(name, async { body(step).await }).await {
                Ok(result) => (false, self.encode(name, result).await, ""),
                Err(failure) if failure.is_retryable() => self.attempt.halt(failure).await,
                Err(failure) => (true, failure.error.message.into(), failure.error.class),
            };
        // The function must see the class that a replay will read.
        let class =
            if self.context.stores_error_class() { error_class::bounded(class) } else { "" };
        let end = Call::EndStep { failed, value };
        let answer = self.attempt.ask(name, end, class, self.context.cancellation()).await;
        self.result(entry_of(answer).with_error_class(class), json::read).await
    }

    /// Ends the attempt, and continues the function in another one after `span`.
    pub async fn sleep(&mut self, name: &str, span: Duration) {
        self.ask(name, Call::Sleep { name: name.into(), ms: millis(span) }).await;
    }

    /// Returns the value of the oldest event with this name, and waits like [`Flow::sleep`] if
    /// there is none. [`Client::send_event`](crate::Client::send_event) sends one. Text that
    /// is not JSON is read as a string.
    ///
    /// # Errors
    /// A [timeout](Failure::is_timeout), or a failure if the event's value is not a `T`. That event
    /// is used up, so you can wait for another.
    pub async fn event<T: DeserializeOwned>(
        &mut self,
        name: &str,
        timeout: Option<Duration>,
    ) -> Result<T, Failure> {
        let call = Call::Event { name: name.into(), timeout_ms: timeout.map(millis) };
        self.result(entry_of(self.ask(name, call).await), json::read_or_text).await
    }

    /// Guards a change to the function's calls. Returns false in a run that has passed this point
    /// with the old code, and true in all others.
    pub async fn changed(&mut self, name: &str) -> bool {
        self.ask(name, Call::Changed(name.into())).await == Answer::Changed(true)
    }

    /// Calls `body` with `initial`, and then with each state that it continues with, until it
    /// breaks with the result. `body` makes its calls on the flow that it receives.
    ///
    /// The journal keeps only the current iteration, so pass everything that a later one needs in
    /// the state. An iteration ends after the children that it has started.
    ///
    /// # Errors
    /// The error of `body`.
    pub async fn repeat<S, T, F>(
        &mut self,
        name: &str,
        initial: S,
        body: impl Fn(S, Self) -> F,
    ) -> Result<T, Failure>
    where
        S: Serialize + DeserializeOwned,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<T, S>, Failure>>,
    {
        let initial = self.encode(name, initial).await;
        let mut answer = self.ask(name, Call::Loop(name.into())).await;
        while let Answer::Iterate { state, .. } = &answer {
            let state = self.or_halt(name, json::read(state.as_ref().unwrap_or(&initial))).await;
            let flow = Self { attempt: self.attempt.clone(), context: self.context.clone() };
            let body = &body;
            let call =
                match self.attempt.complete(name, async move { body(state, flow).await }).await {
                    Ok(ControlFlow::Continue(state)) => Call::Next(self.encode(name, state).await),
                    Ok(ControlFlow::Break(result)) => Call::Done(self.encode(name, result).await),
                    Err(failure) => {
                        self.ask(name, Call::Leave).await;
                        return Err(failure);
                    }
                };
            answer = self.ask(name, call).await;
        }
        self.result(entry_of(answer), json::read).await
    }

    async fn ask(&self, name: &str, call: Call) -> Answer {
        self.attempt.ask(name, call, "", self.context.cancellation()).await
    }

    async fn encode(&self, name: &str, value: impl Serialize) -> Bytes {
        match json::to_vec(&value) {
            Ok(json) => json.into(),
            Err(error) => {
                let why = format!("cannot serialize the value of `{name}`: {error}");
                self.attempt.halt(Failure::for_good(why)).await
            }
        }
    }

    /// Halts retryably if a recorded value has another type, because other code may be able to read
    /// it. An error that the function could handle would send only some replays down another path.
    async fn or_halt<T>(&self, name: &str, value: serde_json::Result<T>) -> T {
        match value {
            Ok(value) => value,
            Err(error) => {
                let why = format!("cannot deserialize the recorded value of `{name}`: {error}");
                self.attempt.halt(why.into()).await
            }
        }
    }

    /// Converts a settled entry to the result of its call.
    async fn result<T>(
        &self,
        JournalEntry { name, kind, state, value, error_class, .. }: JournalEntry,
        read: impl FnOnce(&[u8]) -> serde_json::Result<T>,
    ) -> Result<T, Failure> {
        let (error_type, message) = match (state, kind) {
            (EntryState::Succeeded, EntryKind::Event) => {
                let invalid = |error| format!("the event `{name}` has an invalid value: {error}");
                return read(&value).map_err(|error| Failure::for_good(invalid(error)));
            }
            (EntryState::Succeeded, _) => return Ok(self.or_halt(&name, read(&value)).await),
            (EntryState::TimedOut, _) => (TIMED_OUT, format!("the wait `{name}` timed out")),
            (_, EntryKind::Child) => {
                let (id, error) = child_failure(&value);
                let how = if state == EntryState::Cancelled { "was cancelled" } else { "failed" };
                let colon = if error.is_empty() { "" } else { ": " };
                ("dtask::TaskFailed", format!("the child `{name}` (task {id}) {how}{colon}{error}"))
            }
            _ => {
                let error = String::from_utf8_lossy(&value);
                ("dtask::StepFailed", format!("the step `{name}` failed: {error}"))
            }
        };
        let failure = Failure::of_type(error_type, TaskError::fatal(message));
        Err(Failure { cause_class: error_class, ..failure })
    }
}

fn entry_of(answer: Answer) -> JournalEntry {
    let Answer::Return(entry) = answer else { unreachable!("the call returned no entry") };
    entry
}

/// Rounds up, so that no wait ends early.
fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
