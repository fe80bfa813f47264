//! Sends requests with the CLI's client, which finds a node, resends requests where that is safe
//! and reports whether a failed request had an effect. It is single-threaded, so it has its own
//! thread.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dtask_client::api::Fault;
use dtask_client::client::{Calls, Services};
use dtask_client::error::{Failure, code};
use dtask_core::client::Repeat;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};
use tonic::{Response, Status};

use crate::Error;

/// Calls that wait for the thread to begin them; further callers wait for room.
const UNBEGUN_MAX: usize = 1_024;

type Begin = Box<dyn FnOnce(Rc<Calls>) + Send>;

/// The thread ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Line(mpsc::Sender<Begin>);

impl Line {
    pub(crate) fn to(servers: Vec<String>) -> std::io::Result<Self> {
        let (line, mut asked) = mpsc::channel::<Begin>(UNBEGUN_MAX);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("dtask-client".to_owned()).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                let calls = Rc::new(Calls::quiet(&servers));
                while let Some(begin) = asked.recv().await {
                    begin(calls.clone());
                }
            });
        })?;
        Ok(Self(line))
    }

    /// Asks until a node answers, or the caller leaves.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        repeat: Repeat,
        ask: impl AsyncFn(Services) -> Result<Response<T>, Status> + Send + 'static,
    ) -> Result<T, Error> {
        self.call_that_waits(Duration::ZERO, repeat, ask).await
    }

    /// The same for a question whose answer may take `wait` by its nature.
    pub(crate) async fn call_that_waits<T: Send + 'static>(
        &self,
        wait: Duration,
        repeat: Repeat,
        ask: impl AsyncFn(Services) -> Result<Response<T>, Status> + Send + 'static,
    ) -> Result<T, Error> {
        self.on_thread(async move |calls| {
            let said = Cell::new(None);
            let ask = async |to| ask(to).await.inspect_err(|it| said.set(Fault::from_status(it)));
            let ended = calls.call_that_waits(wait, repeat, ask).await;
            ended.map_err(|failure| error(&failure, said.take()))
        })
        .await
    }

    /// Handles the error that ended a stream. Succeeds if the caller should open the stream again.
    pub(crate) async fn broken(&self, status: Status) -> Result<(), Error> {
        self.on_thread(async move |calls| {
            let verdict = calls.broken(&status).await;
            verdict.map_err(|failure| error(&failure, Fault::from_status(&status)))
        })
        .await
    }

    /// Runs `work` on the client's thread. Dropping the returned future cancels it.
    async fn on_thread<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(Rc<Calls>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (mut tell, answer) = oneshot::channel();
        let begin = move |calls: Rc<Calls>| {
            spawn_local(async move {
                let ended = tokio::select! {
                    ended = work(calls) => ended,
                    () = tell.closed() => return,
                };
                let _has_left = tell.send(ended);
            });
        };
        let _told_below = self.0.send(Box::new(begin)).await;
        answer
            .await
            .map_err(|_| Error::new("INTERNAL", "the client's background thread has stopped"))?
    }
}

/// `said` is the last word of a node, which counts if it has ended the call.
fn error(failure: &Failure, said: Option<Fault>) -> Error {
    let message = &failure.message;
    match (failure.code, said) {
        (code::UNKNOWN, _) => Error::new("OUTCOME_UNKNOWN", message),
        (code::UNREACHABLE, _) => Error::new(
            "UNREACHABLE",
            format!("{message}; start a scheduler with `dtask dev`, or set DTASK_SERVER"),
        ),
        (_, Some(fault)) => Error::refused(fault),
        (_, None) => Error::setup(format!("{message}; {}", failure.hint)),
    }
}
