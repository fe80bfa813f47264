//! The calls of a durable function that create tasks: children, maps, races and compensations.

use std::marker::PhantomData;
use std::time::Duration;

use dtask_core::spec::durable::escape_name;
use dtask_core::worker::durable::{self, Answer, ChildCall};
use serde::de::DeserializeOwned;

use super::{Flow, entry_of, millis};
use crate::{Call, Error, Failure, json};

/// A handle to a child whose result has the type `R`. Inside a loop, it is valid until its
/// iteration ends.
#[derive(Debug)]
pub struct Child<R> {
    name: Box<str>,
    id: Option<String>,
    result: PhantomData<fn() -> R>,
}

impl<R> Child<R> {
    /// Returns the id of the child's task, including any namespace, for example to send it an event.
    ///
    /// # Errors
    /// A non-retryable failure if the journal has no id for it. Release 0.3.0 recorded none.
    pub fn id(&self) -> Result<&str, Failure> {
        self.id.as_deref().ok_or_else(|| {
            Failure::for_good(format!(
                "the id of the child `{}` is unknown, because it was started before the upgrade to \
                 DTask 0.4.0 or later, which records it",
                self.name
            ))
        })
    }
}

/// The 1 to 99 candidates of [`Flow::first`], with distinct keys. Each has a function that converts
/// its value to the common type `W`, such as a variant of an enum.
#[must_use = "a race does nothing until you pass it to `Flow::first`"]
pub struct Race<W> {
    candidates: Vec<(Box<str>, Option<Encoded>)>,
    readers: Vec<(Box<str>, Reader<W>)>,
    timeout: Option<Duration>,
}

type Encoded = Result<ChildCall, Error>;
type Reader<W> = Box<dyn FnOnce(&[u8]) -> serde_json::Result<W> + Send>;

impl Flow {
    /// Runs a child task and returns its result. It is [`Flow::start`] followed by [`Flow::join`].
    ///
    /// # Errors
    /// The same as for [`Flow::join`].
    pub async fn call<R: DeserializeOwned>(
        &mut self,
        name: &str,
        task: Call<R>,
    ) -> Result<R, Failure> {
        self.attempt.check_wait(name).await;
        let child = self.start(name, task).await;
        self.join(&child).await
    }

    /// Creates a child task without waiting for it. The run finishes only after its children.
    ///
    /// The run fails if `task` is a workflow or a broadcast, or has an id, a name, a start time, a
    /// schedule, `overlap`, `unique`, `after_task`, hooks, `notify` or a trace context.
    pub async fn start<R>(&mut self, name: &str, task: Call<R>) -> Child<R> {
        let task = self.checked(name, task.task.into_child()).await;
        let answer = self
            .ask(name, durable::Call::Start { name: name.into(), task: self.compared(task) })
            .await;
        let Answer::Started(name) = answer else { unreachable!("the call started no child") };
        let id = self.attempt.read(|replay| replay.child_id(self.context.task_id(), &name));
        Child { name, id: id.flatten(), result: PhantomData }
    }

    /// Returns the result of a child, and waits like [`Flow::sleep`] until it has one. Text that is
    /// not JSON, such as the output of a command, is read as a string.
    ///
    /// # Errors
    /// A failure with the child's id and error, if it was cancelled or failed after its retries.
    pub async fn join<R: DeserializeOwned>(&mut self, child: &Child<R>) -> Result<R, Failure> {
        let answer = self.wait(&child.name, durable::Call::Join(child.name.clone())).await;
        self.result(entry_of(answer), json::read_or_text).await
    }

    /// Runs up to 100,000 children, waits for all of them, and returns their results in order.
    ///
    /// Their payloads must have the same JSON in every replay, so use no `HashMap` in them, and
    /// no unordered collection for them.
    ///
    /// # Errors
    /// The error of [`Flow::join`] for the first child that did not succeed.
    pub async fn map<R: DeserializeOwned>(
        &mut self,
        name: &str,
        tasks: impl IntoIterator<Item = Call<R>>,
    ) -> Result<Vec<R>, Failure> {
        let tasks = Result::from_iter(tasks.into_iter().map(|call| call.task.into_child()));
        let tasks: Vec<ChildCall> = self.checked(name, tasks).await;
        let answer = self.wait(name, durable::Call::Map { name: name.into(), tasks }).await;
        let Answer::ReturnAll(entries) = answer else { unreachable!("the map returned no list") };
        let mut results = Vec::with_capacity(entries.len());
        for entry in entries {
            results.push(self.result(entry, json::read_or_text).await?);
        }
        Ok(results)
    }

    /// Waits for the first of several children and events, and cancels the other children.
    ///
    /// # Errors
    /// The error of [`Flow::join`] or [`Flow::event`] for the winner, or a
    /// [timeout](Failure::is_timeout).
    pub async fn first<W>(&mut self, name: &str, race: Race<W>) -> Result<W, Failure> {
        let candidates = race.candidates.into_iter().map(|(key, it)| Ok((key, it.transpose()?)));
        let mut candidates: Vec<(Box<str>, Option<ChildCall>)> =
            self.checked(name, Result::from_iter(candidates)).await;
        for (_, task) in &mut candidates {
            *task = task.take().map(|task| self.compared(task));
        }
        let timeout_ms = race.timeout.map(millis);
        let call = durable::Call::First { name: name.into(), candidates, timeout_ms };
        let winner = entry_of(self.wait(name, call).await);
        let key = winner.name.rsplit('/').next();
        let found = race.readers.into_iter().find(|(own, _)| Some(&**own) == key);
        self.result(winner, |json| found.expect("the winner is a candidate").1(json)).await
    }

    /// Registers a compensation: a task that the cluster runs if this run fails or is cancelled,
    /// newest first. Register it before the work that it undoes, and let it tolerate that the work
    /// never happened. It can have the same options as a child.
    pub async fn undo<R>(&mut self, name: &str, task: Call<R>) {
        let task = self.checked(name, task.task.into_child()).await;
        self.ask(name, durable::Call::Undo { name: name.into(), task: self.compared(task) }).await;
    }

    /// Removes the newest compensation that [`Flow::undo`] has registered with this name, once its
    /// work is final. The run fails if there is none.
    pub async fn release(&mut self, name: &str) {
        self.ask(name, durable::Call::Release(name.into())).await;
    }

    fn compared(&self, task: ChildCall) -> ChildCall {
        ChildCall { compared: (!self.any_input).then(|| json::canonical(&task.payload)), ..task }
    }

    async fn checked<T>(&self, name: &str, tasks: Result<T, Error>) -> T {
        match tasks {
            Ok(tasks) => tasks,
            Err(error) => {
                let why = format!("a task of `{name}` is invalid: {error}");
                self.attempt.halt(Failure::for_good(why)).await
            }
        }
    }
}

impl<W: 'static> Race<W> {
    /// Creates a race without candidates or a timeout.
    pub const fn new() -> Self {
        Self { candidates: Vec::new(), readers: Vec::new(), timeout: None }
    }

    /// Adds a child task. `key` follows the rule for the names of calls.
    pub fn task<R: DeserializeOwned + 'static>(
        self,
        key: &str,
        task: Call<R>,
        convert: impl FnOnce(R) -> W + Send + 'static,
    ) -> Self {
        self.candidate(key, Some(task.task.into_child()), convert)
    }

    /// Adds the event `name`, which is also its key.
    pub fn event<T: DeserializeOwned + 'static>(
        self,
        name: &str,
        convert: impl FnOnce(T) -> W + Send + 'static,
    ) -> Self {
        self.candidate(name, None, convert)
    }

    /// Limits the wait for a winner.
    pub fn timeout(self, span: Duration) -> Self {
        Self { timeout: Some(span), ..self }
    }

    fn candidate<T: DeserializeOwned + 'static>(
        mut self,
        key: &str,
        task: Option<Encoded>,
        convert: impl FnOnce(T) -> W + Send + 'static,
    ) -> Self {
        self.candidates.push((key.into(), task));
        self.readers.push((
            escape_name(key).into(),
            Box::new(|value| json::read_or_text(value).map(convert)),
        ));
        self
    }
}

impl<W: 'static> Default for Race<W> {
    fn default() -> Self {
        Self::new()
    }
}
