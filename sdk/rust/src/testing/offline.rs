//! Clients for tests that open no connection: one records its submits, and one runs them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use dtask_client::ClientConfig;
use dtask_client::api::ApiError;
use dtask_core::spec::{self, Schedule};
use dtask_proto::v1;
use dtask_server::convert;

use super::inline::{Finished, Runner};
use crate::middleware::NewTask;
use crate::{Accepted, Client, Error, Worker};

/// Provides a client that records the tasks that it submits or schedules, and runs none of them.
///
/// Tasks are validated as a cluster validates them, and never finish. A repeated id or unique key
/// is therefore not recorded again. Any other request fails with `SETUP`.
#[derive(Debug)]
pub struct Capture(Offline);

/// Provides a client that runs each task before [`Client::submit`] returns.
///
/// Payloads and results are encoded as in production, and middleware, retries, checkpoints,
/// workflows, hooks and unique keys work. Time does not pass: delays and backoff are skipped, no
/// timeout applies, `unique_for` never ends, and a schedule is recorded but does not fire.
///
/// A task's failure is reported by its result. A submit fails if a type has no handler, or if a
/// hook fails. The client can only submit, schedule and read results; for anything else, use a
/// [`Scheduler`](super::Scheduler).
#[derive(Debug)]
pub struct Inline(Offline);

#[derive(Debug)]
struct Offline {
    client: Client,
    backend: Arc<Backend>,
}

/// The replacement of a client's cluster.
#[derive(Debug, Default)]
pub(crate) struct Backend(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// `None` for [`Capture`].
    runner: Option<Arc<Runner>>,
    /// The tasks that were created, in order.
    created: Vec<NewTask>,
    by_id: BTreeMap<String, Entry>,
}

#[derive(Debug)]
struct Entry {
    task: spec::NewTask,
    finished: Option<Finished>,
}

/// An accepted task that [`Inline`] has yet to run.
struct Run {
    runner: Arc<Runner>,
    task: spec::NewTask,
    spec: v1::TaskSpec,
}

impl Capture {
    /// Creates a client that has recorded no task.
    ///
    /// # Errors
    /// `SETUP` if the client's background thread cannot start.
    pub fn new() -> Result<Self, Error> {
        Offline::new().map(Self)
    }

    /// Returns the client. Its clones record in the same list.
    pub const fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the tasks that were submitted or scheduled, in order and after all middleware.
    pub fn tasks(&self) -> Vec<NewTask> {
        self.0.backend.state().created.clone()
    }
}

impl Inline {
    /// Creates a client that runs the handlers of a worker. The function `worker` receives that
    /// client, so that handlers can submit further tasks.
    ///
    /// # Errors
    /// `SETUP` if the worker has two handlers for one type.
    pub fn new(worker: impl FnOnce(Client) -> Worker) -> Result<Self, Error> {
        let offline = Offline::new()?;
        let runner = Runner::new(worker(offline.client.clone()))?;
        offline.backend.state().runner = Some(Arc::new(runner));
        Ok(Self(offline))
    }

    /// Returns the client.
    pub const fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the tasks that were submitted or scheduled, without workflow steps and hooks.
    pub fn tasks(&self) -> Vec<NewTask> {
        self.0.backend.state().created.clone()
    }
}

impl Offline {
    fn new() -> Result<Self, Error> {
        let (mut client, backend) =
            (Client::with_config(&[], ClientConfig::default())?, Arc::default());
        client.offline = Some(Arc::clone(&backend));
        Ok(Self { client, backend })
    }
}

impl Backend {
    /// Accepts all tasks, as a cluster accepts a batch. For [`Inline`], then runs them in order.
    pub(crate) async fn submit(
        &self,
        tasks: Vec<NewTask>,
        client: &Client,
    ) -> Vec<Result<Accepted, Error>> {
        let accepted = Vec::from_iter(tasks.into_iter().map(|task| self.accept(task, client)));
        let mut results = Vec::new();
        for each in accepted {
            results.push(match each {
                Ok((accepted, Some(run))) => self.run(run).await.map(|()| accepted),
                other => other.map(|(accepted, _)| accepted),
            });
        }
        results
    }

    fn accept(&self, given: NewTask, client: &Client) -> Result<(Accepted, Option<Run>), Error> {
        let spec = client.spec(given.clone(), client.now())?;
        let task = convert::spec::new_task(spec.clone(), String::new).map_err(Error::refused)?;
        let (id, mut state) = (task.id.to_string(), self.state());
        if let Some(id) = state.existing(&task)? {
            return Ok((Accepted { id, created: false }, None));
        }
        let runner =
            state.runner.clone().filter(|_| !matches!(task.schedule, Schedule::Recurring(_)));
        if let Some(runner) = &runner {
            runner.check(&task)?;
            spec.after_task.iter().try_for_each(|id| state.entry(id).map(drop))?;
        }
        state.created.push(given);
        state.by_id.insert(id.clone(), Entry { task: task.clone(), finished: None });
        Ok((Accepted { id, created: true }, runner.map(|runner| Run { runner, task, spec })))
    }

    async fn run(&self, Run { runner, task, spec }: Run) -> Result<(), Error> {
        let upstream = |id: &String| Ok((id.clone(), self.state().finished(id)?.clone()));
        let upstreams: Result<Vec<_>, Error> = spec.after_task.iter().map(upstream).collect();
        let upstreams = upstreams.inspect_err(|_| self.state().forget(&task.id))?;
        let finished = runner.run(&task, &spec.steps, &upstreams).await;
        // A hook can read the result, and submit the same unique key again.
        if let Some(entry) = self.state().by_id.get_mut(&*task.id) {
            entry.finished = Some(finished.clone());
        }
        runner.run_hooks(&task, &finished).await
    }

    /// Records a schedule in place of an earlier one with its id.
    pub(crate) fn schedule(&self, given: NewTask, client: &Client) -> Result<(), Error> {
        self.state().forget(given.id());
        self.accept(given, client).map(drop)
    }

    pub(crate) fn result(&self, id: &str) -> Result<Bytes, Error> {
        self.state().finished(id)?.result(id)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The id of the task that has the same id as `task`, or holds its unique key.
    fn existing(&self, task: &spec::NewTask) -> Result<Option<String>, Error> {
        if let Some(same_id) = self.by_id.get(&*task.id) {
            if (&same_id.task.profile, &same_id.task.payload) == (&task.profile, &task.payload) {
                return Ok(Some(task.id.to_string()));
            }
            let message = format!("task {} exists with another payload or other options", task.id);
            return Err(Error::new("ID_CONFLICT", message));
        }
        let Some(key) = &task.profile.conditions().unique else { return Ok(None) };
        let holder = self.by_id.values().find(|Entry { task: other, finished }| {
            let conditions = other.profile.conditions();
            (&other.profile.kind, conditions.unique.as_ref()) == (&task.profile.kind, Some(key))
                && (finished.is_none() || conditions.unique_for_ms.is_some())
        });
        Ok(holder.map(|it| it.task.id.to_string()))
    }

    fn forget(&mut self, id: &str) {
        self.by_id.remove(id);
        self.created.retain(|task| task.id() != id);
    }

    fn entry(&self, id: &str) -> Result<&Entry, Error> {
        self.by_id.get(id).ok_or_else(|| Error::refused(ApiError::not_found("task", id)))
    }

    fn finished(&self, id: &str) -> Result<&Finished, Error> {
        self.entry(id)?.finished.as_ref().ok_or_else(|| {
            Error::setup(format!(
                "task {id} has not finished, and a test client without a scheduler cannot wait; \
                 use `testing::Scheduler`"
            ))
        })
    }
}

impl Drop for Inline {
    /// Drops the handlers, which may hold clones of the client that refers to them.
    fn drop(&mut self) {
        let _runner = self.0.backend.state().runner.take();
    }
}
