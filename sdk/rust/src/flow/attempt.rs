//! Runs one attempt of a durable function. `Replay` decides each call; this module commits its
//! writes, and drops the function's future when the attempt must end.

use std::future::{pending, poll_fn};
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::spec::durable::{JournalChanges, Suspension, WriteResult};
use dtask_core::worker::durable::{Answer, Call, Replay};
use dtask_core::worker::{HandlerExit, HandlerSignal};
use dtask_worker::{AttemptControl, AttemptEvents, AttemptLog, Runner, RunnerStart, TaskError};
use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use crate::middleware::attempt::{ATTEMPT, panicked};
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
    /// Why the run diverges, if the first halt was a refused call.
    refusal: Option<String>,
    /// The call that may wait, until [`Attempt::drive`] has seen that nothing races it.
    unchecked_wait: Option<Box<str>>,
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
            let replay = Some(Replay::new(journal, assignment.accepts_held_entries));
            let state = Mutex::new(State { replay, ..State::default() });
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
    let returned = attempt.drive(function.run(), context.cancellation()).await;
    // The step has ended before any stop, so its result is complete.
    if let Some(held) = attempt.flush() {
        attempt.commit(held, &CancellationToken::new()).await;
    }
    let outcome = attempt.state().halt.take().map_or(returned, Err);
    let own = match &outcome {
        Ok(output) => HandlerExit::success(output.json.clone()),
        Err(failure) => failure.error.clone().into(),
    };
    let exit = attempt.finish(own.clone()).ok_or_else(stopped)?;
    if exit == own {
        return outcome;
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

/// Whether a function that is at an unchecked wait also awaits something else, such as a timer. Any
/// such future keeps or wakes the waker that it is polled with, and the unchecked wait does not.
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
    /// Polls the function until it ends or halts. Whenever it is pending, this checks the wait that
    /// it has reached, or else commits a held result.
    async fn drive(
        &self,
        function: impl Future<Output = Result<Output, Failure>>,
        stop: &CancellationToken,
    ) -> Result<Output, Failure> {
        let (mut function, mut halted) = (pin!(function), pin!(self.halted.cancelled()));
        let mut poll = |context: &mut task::Context<'_>| loop {
            if let Poll::Ready(returned) = function.as_mut().poll(context) {
                return Poll::Ready(ControlFlow::Break(returned));
            }
            let is_at_wait = self.state().unchecked_wait.is_some();
            if halted.as_mut().poll(context).is_ready()
                || is_at_wait && awaits_more(function.as_mut())
            {
                return Poll::Ready(ControlFlow::Break(Err(stopped())));
            }
            if self.state().unchecked_wait.take().is_none() {
                return self.flush().map_or(Poll::Pending, |it| ControlFlow::Continue(it).into());
            }
        };
        loop {
            match poll_fn(&mut poll).await {
                ControlFlow::Break(returned) => return returned,
                // The function is not polled meanwhile, so no call overlaps this write.
                ControlFlow::Continue(held) => {
                    if self.commit(held, stop).await != Some(Answer::Nothing) {
                        return Err(stopped());
                    }
                }
            }
        }
    }

    fn flush(&self) -> Option<JournalChanges> {
        self.state().replay.as_mut()?.flush()
    }

    /// How the attempt ends, given that the function has ended with `exit`.
    fn finish(&self, exit: HandlerExit) -> Option<HandlerExit> {
        let mut state = self.state();
        let mut replay = state.replay.take()?;
        let raced = state.unchecked_wait.take().map(|name| {
            format!(
                "the call `{name}` can wait, and is inside a timeout, `select!` or `join!`, which a \
                 wait would drop; await it alone, and limit it as in `flow.event(name, \
                 Some(timeout))`, `flow.first(name, race.timeout(span))` or \
                 `StepOptions::new().timeout(span)`"
            )
        });
        if let Some(reason) = state.refusal.take().or(raced) {
            replay.call(Call::Refuse(reason));
        }
        Some(replay.finish(exit))
    }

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
        self.check_task(name).await;
        let answer = self.unless_halted(stop, |replay| replay.call(call));
        self.settle(name, answer, class, stop).await
    }

    /// Records that the running step has its idempotency key.
    pub(super) async fn record_start(&self, name: &str, stop: &CancellationToken) {
        let write =
            |replay: &mut Replay| replay.record_start().map_or(Answer::Nothing, Answer::Write);
        self.settle(name, self.unless_halted(stop, write), "", stop).await;
    }

    /// Refuses the call `name`, which can suspend the run, if the function awaits something beside
    /// it. This must precede the call, or a corrected deploy would find a wait without a timeout.
    pub(super) async fn check_wait(&self, name: &str) {
        self.check_task(name).await;
        if self.halted.is_cancelled() {
            return;
        }
        self.state().unchecked_wait = Some(name.into());
        // `drive` polls again without a wake-up.
        let checked = poll_fn(|_| match self.state().unchecked_wait {
            Some(_) => Poll::Pending,
            None => Poll::Ready(()),
        });
        self.complete(name, checked).await;
    }

    /// Refuses a call that [`Self::drive`] does not poll, and so can neither check nor drop.
    async fn check_task(&self, name: &str) {
        if ATTEMPT.try_with(|_| ()).is_err() {
            let reason = format!(
                "the call `{name}` was made in another tokio task; await it in the durable \
                 function, and use `flow.start` or `flow.map` for parallel work"
            );
            self.refuse(reason).await
        }
    }

    async fn settle(
        &self,
        name: &str,
        mut answer: Option<Answer>,
        class: &str,
        stop: &CancellationToken,
    ) -> Answer {
        while let Some(Answer::Write(mut changes)) = answer {
            // Held entries are before the call's own.
            if let Some(own) = changes.entries.last_mut() {
                own.error_class = class.into();
            }
            answer = self.complete(name, self.commit(changes, stop)).await;
        }
        match answer {
            Some(Answer::Halt(_)) | None => self.halt(stopped()).await,
            Some(answer) => answer,
        }
    }

    async fn commit(&self, changes: JournalChanges, stop: &CancellationToken) -> Option<Answer> {
        let (sender, written) = oneshot::channel();
        self.state().answer = Some(sender);
        let write = self.log.write_journal(changes).then(|()| written);
        let result = stop.run_until_cancelled(write).await?.ok()?;
        let answer = self.state().replay.as_mut()?.written(result);
        self.unless_halted(stop, |_| answer)
    }

    /// Returns `None` once the function has ended.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Replay) -> T) -> Option<T> {
        self.state().replay.as_ref().map(read)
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

    /// Ends the attempt with a divergence, and never returns.
    pub(super) async fn refuse<T>(&self, reason: String) -> T {
        if !self.halted.is_cancelled() {
            self.state().refusal = Some(reason);
        }
        self.halt(stopped()).await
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

fn stopped() -> Failure {
    "the durable function was stopped".into()
}
