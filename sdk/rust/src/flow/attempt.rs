//! Runs one attempt of a durable function. `Replay` decides each call; this module commits its
//! writes, and drops the function's future when the attempt must end.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::spec::durable::{Fingerprint, JournalChanges, Suspension, WriteResult, event_of};
use dtask_core::worker::durable::{Answer, Call, Replay};
use dtask_core::worker::{HandlerExit, HandlerSignal};
use dtask_worker::{
    AttemptControl, AttemptEvents, AttemptLog, CallWarnings, ReplayedSteps, Runner, RunnerStart,
    TaskError,
};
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
    warnings: CallWarnings,
    halted: CancellationToken,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` once the function has ended.
    replay: Option<Replay>,
    replayed: ReplayedSteps,
    /// An earlier attempt or run may have made calls, and no warning has said that they could differ.
    may_mistake_calls: bool,
    /// The cause of the first halt. A halt that `replay` has decided overrides it.
    halt: Option<Failure>,
    /// Takes the answer to the write in flight.
    answer: Option<oneshot::Sender<WriteResult>>,
    /// A wait, a yield or a divergence, which middleware cannot turn into a result.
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
            let may_mistake_calls =
                assignment.attempt > 1 || assignment.key_run.is_some() || !journal.is_empty();
            let replay = Some(Replay::new(journal));
            let state = Mutex::new(State { replay, may_mistake_calls, ..State::default() });
            Arc::new(Attempt {
                log: events.log().clone(),
                warnings: CallWarnings::new(&assignment),
                halted: CancellationToken::new(),
                state,
            })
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
    let (returned, is_raced) = {
        let mut function = pin!(function.run());
        tokio::select! {
            biased;
            () = attempt.halted.cancelled() => (Err(stopped()), awaits_more(function.as_mut())),
            returned = &mut function => (returned, false),
        }
    };
    let outcome = attempt.state().halt.take().map_or(returned, Err);
    let own = match &outcome {
        Ok(output) => HandlerExit::success(output.json.clone()),
        Err(failure) => failure.error.clone().into(),
    };
    let exit = attempt.state().replay.take().ok_or_else(stopped)?.finish(own.clone());
    if exit == own {
        return outcome;
    }
    if is_raced && let Some(Suspension::Awaits(name)) = &exit.suspension {
        let warning = format!(
            "a timeout or `select!` around the wait `{name}` cannot end it, because a wait drops \
             the function's future; use the `timeout` of `Flow::event` or of a `Race`"
        );
        attempt.warn(name, &warning).await;
    }
    let has_yielded = exit.again_after.is_some();
    let failure = match exit.suspension {
        None if has_yielded => Failure::again_after(Duration::ZERO),
        Some(Suspension::Awaits(_)) => Failure::again_after(Duration::ZERO),
        Some(Suspension::Diverged) | None if exit.retryable => Failure::from(&*exit.error),
        Some(Suspension::Diverged) | None => Failure::for_good(&*exit.error),
    };
    attempt.state().suspended = (has_yielded || exit.suspension.is_some()).then_some(exit);
    Err(failure)
}

/// Whether a halted function also awaits something else, such as a timer. Any such future keeps
/// the waker that it is polled with, and a halted call does not.
fn awaits_more(function: Pin<&mut impl Future>) -> bool {
    struct Probe(AtomicBool);
    impl Wake for Probe {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let probe = Arc::new(Probe(AtomicBool::new(false)));
    let waker = Waker::from(probe.clone());
    let has_ended = function.poll(&mut task::Context::from_waker(&waker)).is_ready();
    drop(waker);
    has_ended || Arc::strong_count(&probe) > 1 || probe.0.load(Ordering::Relaxed)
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
        let warnings = self.state().replay.as_mut().map(Replay::take_warnings);
        for warning in warnings.unwrap_or_default() {
            self.warn(name, &warning).await;
        }
        while let Some(Answer::Write(mut changes)) = answer {
            changes.entries.iter_mut().for_each(|entry| entry.error_class = class.into());
            answer = self.complete(name, self.commit(changes, stop)).await;
        }
        match answer {
            Some(Answer::Halt(_)) | None => self.halt(stopped()).await,
            Some(answer) => answer,
        }
    }

    /// Records that the running step has its idempotency key, and returns whether it may go on. This
    /// does not halt, so that a body in progress can finish its cleanup.
    pub(super) async fn record_start(&self, reads_key: bool, stop: &CancellationToken) -> bool {
        match self.unless_halted(stop, |replay| replay.record_start(reads_key)) {
            Some(Some(changes)) => {
                matches!(self.commit(changes, stop).await, Some(Answer::RunStep(_)))
            }
            other => other.is_some(),
        }
    }

    async fn commit(&self, changes: JournalChanges, stop: &CancellationToken) -> Option<Answer> {
        let (sender, written) = oneshot::channel();
        self.state().answer = Some(sender);
        let write = self.log.write_journal(changes).then(|()| written);
        let result = stop.run_until_cancelled(write).await?.ok()?;
        self.unless_halted(stop, |replay| replay.written(result))
    }

    /// Returns `None` once the function has ended.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Replay) -> T) -> Option<T> {
        self.state().replay.as_ref().map(read)
    }

    /// [`ReplayedSteps::is_ambiguous`] for a step without an input.
    pub(super) fn is_ambiguous(&self, answer: &Answer) -> bool {
        self.state().replayed.is_ambiguous(answer, Fingerprint::NONE)
    }

    /// Warns, once in an attempt that continues a run, that a body may have a hidden input.
    ///
    /// A list that has shrunk from 2 items to 1 makes the same calls as a function without a loop,
    /// and Rust can inspect neither the loop nor a closure. Even one without captures can get its
    /// item from a static or a file. A new step counts too, because a crash can leave no record of
    /// the use of its key.
    pub(super) async fn warn_of_hidden_input(&self, name: &str, advice: &str) {
        if !std::mem::take(&mut self.state().may_mistake_calls) {
            return;
        }
        let warning = format!(
            "a replay cannot compare the values that `{name}` uses, so in a loop over a list that \
             has changed it could get another item's result; {advice}"
        );
        self.warn(name, &warning).await;
    }

    /// Logs a warning about the call `name`, which can be a full name.
    pub(super) async fn warn(&self, name: &str, message: &str) {
        self.complete(name, self.warnings.warn(&self.log, event_of(name), message)).await;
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

    fn unless_halted<T>(
        &self,
        stop: &CancellationToken,
        act: impl FnOnce(&mut Replay) -> T,
    ) -> Option<T> {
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

pub(super) fn stopped() -> Failure {
    "the durable function was stopped".into()
}
