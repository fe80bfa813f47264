//! The typed calls of a durable function. docs/internals/durable-functions.md states their rules.

mod any_input;
pub(crate) mod attempt;
mod children;
mod input;
mod steps;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry, child_failure};
use dtask_core::worker::durable::{Answer, Call, Replay};
use dtask_worker::TaskError;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::any_input::AnyInput;
use self::attempt::Attempt;
pub use self::children::{Child, Race};
use self::input::Input;
pub use self::steps::{StepContext, StepOptions};
use crate::error::TIMED_OUT;
use crate::{Context, Failure, json};

/// The calls of a durable function; see [`Worker::handle_durable`](crate::Worker::handle_durable).
///
/// Each attempt runs the function from its start, and a recorded call returns its result without
/// running. Put everything that has an effect or can vary, such as the time, inside a step.
///
/// A call's name is any text that is not empty, and can be repeated. A replay compares the input of
/// each call with the recorded one, and any difference makes the run diverge.
///
/// The errors that calls return are recorded and not retryable, so `?` fails the run. To wait, or
/// after any other error, a call never returns and the function's future is dropped.
///
/// Await each call alone and to its end. The run diverges if a call is made in another tokio task,
/// or if one that can wait is inside a timeout, `select!` or `join!`. Dropping any other call that
/// has started fails the run. Calls cannot overlap:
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
    /// Its calls have no fingerprint of their input.
    any_input: bool,
}

impl Flow {
    pub(crate) fn new(context: Context) -> Result<Self, Failure> {
        Ok(Self { attempt: context.journal()?.clone(), context, any_input: false })
    }

    /// Returns the context of the current attempt.
    pub const fn context(&self) -> &Context {
        &self.context
    }

    /// Returns true until the function has reached all of its recorded calls. Use it to avoid
    /// repeated log lines, and never to decide which calls to make.
    pub fn is_replaying(&self) -> bool {
        self.attempt.read(Replay::is_replaying).unwrap_or(false)
    }

    /// Returns a flow whose calls accept any recorded input, as in `flow.any_input().call(…)`. Its
    /// steps and loops take closures, which can capture anything.
    ///
    /// Such a call is matched only by its name and order. In a loop over a list that has changed,
    /// it gets another item's result. A `map` is always compared.
    #[must_use = "it applies only to the calls of the returned flow"]
    pub fn any_input(&mut self) -> AnyInput {
        AnyInput(Self { any_input: true, ..self.nested() })
    }

    /// Ends the attempt, and continues the function in another one after `span`.
    pub async fn sleep(&mut self, name: &str, span: Duration) {
        self.wait(name, Call::Sleep { name: name.into(), ms: millis(span) }).await;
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
        self.result(entry_of(self.wait(name, call).await), json::read_or_text).await
    }

    /// Guards a change to the function's calls. Returns false in a run that has passed this point
    /// with the old code, and true in all others.
    pub async fn changed(&mut self, name: &str) -> bool {
        self.ask(name, Call::Changed(name.into())).await == Answer::Changed(true)
    }

    /// Calls `body` with `input` and the state `initial`, and then with each state that it
    /// continues with, until it breaks with the result. It makes its calls on the flow it receives.
    ///
    /// Like that of a [step](Flow::step), `body` cannot capture variables. The journal keeps only
    /// the current iteration, so pass everything that a later one needs in the state. An iteration
    /// ends after the children that it has started.
    ///
    /// # Errors
    /// The error of `body`.
    pub async fn repeat<I, S, T, F>(
        &mut self,
        name: &str,
        input: I,
        initial: S,
        body: fn(I, S, Self) -> F,
    ) -> Result<T, Failure>
    where
        I: Serialize + Clone,
        S: Serialize + DeserializeOwned,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<T, S>, Failure>>,
    {
        self.run_loop(name, input, initial, body).await
    }

    async fn run_loop<I, S, T, F>(
        &self,
        name: &str,
        input: I,
        initial: S,
        body: impl Fn(I, S, Self) -> F,
    ) -> Result<T, Failure>
    where
        I: Serialize + Clone,
        S: Serialize + DeserializeOwned,
        T: Serialize + DeserializeOwned,
        F: Future<Output = Result<ControlFlow<T, S>, Failure>>,
    {
        let input = Input::new(self, name, input).await;
        let initial = Input::new(self, name, initial).await.into_json();
        let call = Call::Loop { name: name.into(), input: input.of_loop(&initial) };
        let mut answer = self.wait(name, call).await;
        while let Answer::Iterate { state, .. } = &answer {
            let state = self.or_halt(name, json::read(state.as_deref().unwrap_or(&initial))).await;
            let (value, flow, body) = (input.value(), self.nested(), &body);
            let iteration = async move { body(value, state, flow).await };
            let ended = self.attempt.complete(name, iteration).await;
            input.check_unchanged().await;
            let call = match ended {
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

    fn nested(&self) -> Self {
        Self { attempt: self.attempt.clone(), context: self.context.clone(), any_input: false }
    }

    async fn ask(&self, name: &str, call: Call) -> Answer {
        self.attempt.ask(name, call, "", self.context.cancellation()).await
    }

    /// Makes a call that can suspend the run.
    async fn wait(&self, name: &str, call: Call) -> Answer {
        self.attempt.check_wait(name).await;
        self.ask(name, call).await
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
