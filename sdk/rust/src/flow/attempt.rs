//! Runs one attempt of a durable function. `Replay` decides each call; this module commits its
//! writes, and drops the function's future when the attempt must end.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::journal::{Suspension, WriteResult};
use dtask_core::worker::flow::{Answer, Call, Replay};
use dtask_core::worker::{HandlerExit, HandlerSignal};
use dtask_worker::{AttemptControl, AttemptEvents, AttemptLog, Runner, RunnerStart, TaskError};
use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use crate::middleware::attempt::panicked;
use crate::middleware::{NextAttempt, Output};
use crate::{CancellationToken, Context, Failure};

/// Starts the attempts of a durable task type. `F` runs the handler inside its middleware.
pub(crate) struct DurableRunner<F>(pub(crate) F);

/// The state that the function, its middleware and the worker's event loop share.
#[derive(Debug)]
pub(crate) struct Attempt {
    log: AttemptLog,
    halted: CancellationToken,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` once the function has ended.
    replay: Option<Replay>,
    /// The cause of the first halt. A halt that `replay` has decided overrides it.
    halt: Option<Failure>,
    /// Takes the answer to the write in flight.
    answer: Option<oneshot::Sender<WriteResult>>,
    /// A wait or a divergence, which middleware cannot turn into a result.
    suspended: Option<HandlerExit>,
}

struct Control<C> {
    function: C,
    attempt: Option<Arc<Attempt>>,
}

/// Halts the attempt if it is dropped while it has the name of a call.
struct Unfinished<'a>(&'a Attempt, Option<&'a str>);

impl<F, R> Runner for DurableRunner<F>
where
    F: Fn(Context) -> R + Clone + Send + Sync + 'static,
    R: Future<Output = Result<Bytes, TaskError>> + Send,
{
    fn begin(&self, mut assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let attempt = assignment.journal.take().map(|journal| {
            let state =
                Mutex::new(State { replay: Some(Replay::new(journal)), ..State::default() });
            Arc::new(Attempt { log: events.log().clone(), halted: CancellationToken::new(), state })
        });
        let (run, own) = (self.0.clone(), attempt.clone());
        let function = dtask_worker::start_function(assignment, events, |handle| async move {
            let outcome = run(Context::new(handle).with_journal(own.clone())).await;
            let suspended = own.and_then(|attempt| attempt.state().suspended.take());
            suspended.unwrap_or_else(|| outcome.map_or_else(Into::into, HandlerExit::success))
        });
        RunnerStart::Running(Box::new(Control { function, attempt }))
    }

    fn is_durable(&self) -> bool {
        true
    }
}

impl<C: AttemptControl> AttemptControl for Control<C> {
    fn signal(&mut self, signal: HandlerSignal) {
        self.function.signal(signal);
    }

    fn written(&mut self, result: WriteResult) {
        if let Some(answer) = self.attempt.as_ref().and_then(|it| it.state().answer.take()) {
            let _call_was_dropped = answer.send(result);
        }
    }
}

/// The innermost middleware of a durable function. It runs the function until that ends or halts.
pub(crate) async fn replay(context: Context, function: NextAttempt) -> Result<Output, Failure> {
    let attempt = context.journal()?;
    let returned = tokio::select! {
        biased;
        () = attempt.halted.cancelled() => Err(stopped()),
        returned = function.run() => returned,
    };
    let mut state = attempt.state();
    let outcome = state.halt.take().map_or(returned, Err);
    let own = match &outcome {
        Ok(output) => HandlerExit::success(output.json.clone()),
        Err(failure) => failure.error.clone().into(),
    };
    let exit = state.replay.take().ok_or_else(stopped)?.finish(own.clone());
    if exit == own {
        return outcome;
    }
    let failure = match exit.suspension {
        Some(Suspension::Awaits(_)) => Failure::again_after(Duration::ZERO),
        Some(Suspension::Diverged) | None if exit.retryable => Failure::from(&*exit.error),
        Some(Suspension::Diverged) | None => Failure::for_good(&*exit.error),
    };
    state.suspended = exit.suspension.is_some().then_some(exit);
    Err(failure)
}

impl Attempt {
    /// Makes the call `name` and commits its writes. It never returns a write or a halt. Once
    /// `stop` is cancelled it records nothing, because a step may then have returned a partial
    /// result.
    ///
    /// `class` is that of the error that the call records, or empty.
    pub(super) async fn ask(
        &self,
        name: &str,
        call: Call,
        class: &str,
        stop: &CancellationToken,
    ) -> Answer {
        let mut answer = self.unless_halted(stop, |replay| replay.call(call));
        while let Some(Answer::Write(mut changes)) = answer {
            changes.entries.iter_mut().for_each(|entry| entry.error_class = class.into());
            let (sender, written) = oneshot::channel();
            self.state().answer = Some(sender);
            let write = self.log.write_journal(changes).then(|()| written);
            let result = self.complete(name, stop.run_until_cancelled(write)).await;
            answer = result
                .and_then(Result::ok)
                .and_then(|result| self.unless_halted(stop, |replay| replay.written(result)));
        }
        match answer {
            Some(Answer::Halt(_)) | None => self.halt(stopped()).await,
            Some(answer) => answer,
        }
    }

    /// Awaits a part of the call `name`. The attempt halts if that part panics or is dropped,
    /// because a replay could not repeat what the function did next.
    pub(super) async fn complete<T>(&self, name: &str, part: impl Future<Output = T>) -> T {
        let mut unfinished = Unfinished(self, Some(name));
        let ended = AssertUnwindSafe(part).catch_unwind().await;
        unfinished.1.take();
        match ended {
            Ok(output) => output,
            Err(panic) => self.halt(panicked(&*panic)).await,
        }
    }

    /// Ends the attempt, and never returns.
    pub(super) async fn halt<T>(&self, failure: Failure) -> T {
        self.request_halt(failure);
        pending().await
    }

    fn request_halt(&self, failure: Failure) {
        self.state().halt.get_or_insert(failure);
        self.halted.cancel();
    }

    fn unless_halted(
        &self,
        stop: &CancellationToken,
        act: impl FnOnce(&mut Replay) -> Answer,
    ) -> Option<Answer> {
        let may_continue = !self.halted.is_cancelled() && !stop.is_cancelled();
        self.state().replay.as_mut().filter(|_| may_continue).map(act)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        let Some(name) = self.1 else { return };
        self.0.request_halt(Failure::for_good(format!(
            "the call `{name}` was dropped before it finished, for example by `select!` or a \
             timeout; await each call to its end, put a timeout inside its step, and use `first` \
             for a race"
        )));
    }
}

fn stopped() -> Failure {
    "the durable function was stopped".into()
}
