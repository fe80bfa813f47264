//! The middleware chain around a submit.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::NewTask;
use crate::submit_stream::push::PushSender;
use crate::{Accepted, Client, Error};

/// The tasks of one call to [`Client::submit`] or [`Client::submit_many`].
#[derive(Debug)]
pub struct Submission {
    pub(crate) tasks: Vec<NewTask>,
    is_batch: bool,
    /// Where the result of a single task goes if the node pushes it.
    pub(crate) push: Option<PushSender>,
}

impl Submission {
    pub(crate) fn new(mut tasks: Vec<NewTask>, is_batch: bool) -> Self {
        tasks.iter_mut().for_each(NewTask::ensure_id);
        Self { tasks, is_batch, push: None }
    }

    /// Returns the tasks. There is at least one, and a workflow counts as one.
    pub fn tasks(&self) -> &[NewTask] {
        &self.tasks
    }

    /// Returns the tasks, so that you can change their tags and options.
    pub fn tasks_mut(&mut self) -> impl ExactSizeIterator<Item = &mut NewTask> {
        self.tasks.iter_mut()
    }

    /// Returns true for [`Client::submit_many`].
    pub const fn is_batch(&self) -> bool {
        self.is_batch
    }
}

/// The remaining submit middleware, followed by the request to the cluster.
#[derive(Debug)]
#[must_use = "nothing is submitted until you call `run`"]
pub struct NextSubmit {
    client: Client,
    /// The index of the next middleware of the client.
    position: usize,
}

impl NextSubmit {
    pub(crate) const fn first(client: Client) -> Self {
        Self { client, position: 0 }
    }

    /// Submits the tasks, and returns an acknowledgement for each of them in order.
    ///
    /// # Errors
    /// The same as for [`Client::submit`] or [`Client::submit_many`].
    pub async fn run(self, submission: Submission) -> Result<Vec<Accepted>, Error> {
        match self.client.middleware.get(self.position).cloned() {
            Some(SubmitLayer(layer)) => {
                layer(submission, Self { position: self.position + 1, ..self }).await
            }
            None => self.client.send(submission).await,
        }
    }
}

type SubmitFuture = BoxFuture<'static, Result<Vec<Accepted>, Error>>;

/// A type-erased submit middleware.
#[derive(Clone)]
pub(crate) struct SubmitLayer(Arc<dyn Fn(Submission, NextSubmit) -> SubmitFuture + Send + Sync>);

impl SubmitLayer {
    pub(crate) fn new<F>(
        middleware: impl Fn(Submission, NextSubmit) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Vec<Accepted>, Error>> + Send + 'static,
    {
        Self(Arc::new(move |submission, next| Box::pin(middleware(submission, next))))
    }
}

impl fmt::Debug for SubmitLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Layer")
    }
}
