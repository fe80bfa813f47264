//! The worker's event loop. Each iteration (turn) feeds the inputs that have arrived to the
//! `Worker` state machine, and performs its effects.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::pin::pin;

use dtask_client::ClientConfig;
use dtask_client::clock::{Clock, SystemClock};
use dtask_core::id::Token;
use dtask_core::limits;
use dtask_core::machine::Driver;
use dtask_core::spec::AttemptOutcome;
use dtask_core::time::Now;
use dtask_core::worker::{
    AttemptProblem, Effect, HandlerSignal, Input, Worker, WorkerConfig as MachineConfig,
    WorkerEvent, WorkerExit,
};
use tokio::sync::mpsc;
use tracing::subscriber::NoSubscriber;
use tracing::{info, warn};

use super::handlers::Handlers;
use super::runner::{AttemptControl, AttemptEvents, RunnerStart};
use super::search::LeaderSearch;
use super::session::NodeConnection;
use super::{Drained, WorkConfig, WorkError};

/// A full input queue slows handlers' output and frame reads, but never the state machine.
const INBOX_MAX: usize = 1_024;
/// This keeps turns short, but still batches many attempts into one frame.
const TURN_INPUTS_MAX: usize = 1_024;
/// The limit of a drain that interrupts no attempt, because that would fail an at-most-once task.
const UNLIMITED: std::time::Duration = std::time::Duration::from_secs(3_650 * 86_400);

/// Runs until `shutdown` resolves and the drain has finished. With `is_reporter`, it only reports
/// the death of a worker, and returns once a leader has the report.
pub(super) async fn run(
    config: WorkConfig,
    is_reporter: bool,
    shutdown: impl Future<Output = ()>,
) -> Result<Drained, WorkError> {
    let (sender, mut inbox) = mpsc::channel(INBOX_MAX);
    let mut host = WorkerHost::new(config, is_reporter, sender);
    let mut shutdown = pin!(shutdown);
    let mut draining = false;
    loop {
        let now = host.clock.now();
        host.driver.wake(now);
        host.perform(now);
        host.driver.flush(now);
        host.perform(now);
        if let Some(alarm) = &mut host.handlers.alarm {
            alarm.on_turn_end(&host.running);
        }
        if let Some(farewell) = host.farewell.take() {
            return host.finish(farewell);
        }
        let now = host.clock.now();
        let sleep = host.driver.sleep(now).unwrap_or(limits::LEASE_HEARTBEAT);
        let sleep = host.search.warn_if_due().map_or(sleep, |look| look.min(sleep));
        tokio::select! {
            biased;
            () = &mut shutdown, if !draining => {
                draining = true;
                info!(
                    within = ?host.drain_timeout,
                    "draining: accepting no new attempts and waiting for running ones to finish"
                );
                let within = host.drain_timeout;
                host.driver.feed(host.clock.now(), Input::Drain { within });
            }
            input = inbox.recv() => {
                // Yielding once lets the inputs of other ready tasks join this turn.
                tokio::task::yield_now().await;
                let now = host.clock.now();
                host.on_input(now, input);
                for _ in 1..TURN_INPUTS_MAX {
                    let Ok(input) = inbox.try_recv() else { break };
                    host.on_input(now, Some(input));
                }
            }
            () = tokio::time::sleep(sleep) => {}
        }
    }
}

/// The state machine, and the resources that its effects act on.
struct WorkerHost {
    client: ClientConfig,
    clock: SystemClock,
    driver: Driver<Worker>,
    drain_timeout: std::time::Duration,
    handlers: Handlers,
    /// Each attempt is removed by its `Input::Finished`. Dropping an entry kills the attempt.
    running: BTreeMap<Token, Box<dyn AttemptControl>>,
    session: Option<NodeConnection>,
    search: LeaderSearch,
    inbox: mpsc::Sender<Input>,
    farewell: Option<WorkerExit>,
}

impl WorkerHost {
    fn new(config: WorkConfig, failure_report: bool, inbox: mpsc::Sender<Input>) -> Self {
        let boxed = |list: Vec<String>| list.into_iter().map(Into::into).collect();
        let machine = Worker::new(MachineConfig {
            name: config.name.into(),
            instance: config.instance,
            slots: config.slots,
            kinds: config.handlers.kinds(),
            queues: boxed(config.queues),
            labels: boxed(config.labels),
            servers: boxed(config.servers),
            lease: config.lease,
            failure_report,
            durable: config.handlers.is_durable(),
        })
        .with_kill_grace(config.handlers.grace.kill)
        .with_urls(config.handlers.urls.clone());
        Self {
            client: config.client,
            clock: Default::default(),
            driver: Driver::new(machine),
            drain_timeout: config.drain_timeout,
            handlers: config.handlers,
            running: BTreeMap::new(),
            session: None,
            search: LeaderSearch::new(),
            inbox,
            farewell: None,
        }
    }

    fn on_input(&mut self, now: Now, input: Option<Input>) {
        let Some(input) = input else { return };
        if let Input::Finished { token, .. } = &input {
            self.running.remove(token);
        }
        if matches!(input, Input::Frame { .. })
            && self.handlers.must_drain.take_if(|condition| condition()).is_some()
        {
            self.driver.feed(now, Input::Drain { within: UNLIMITED });
        }
        self.driver.feed(now, input);
        self.perform(now);
    }

    /// Performs effects until there are none. An attempt that finishes as it starts is fed back
    /// immediately, so that its report is sent in the same turn.
    fn perform(&mut self, now: Now) {
        loop {
            let effects: Vec<Effect> = self.driver.effects().collect();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.perform_one(now, effect);
            }
        }
    }

    fn perform_one(&mut self, now: Now, effect: Effect) {
        match effect {
            Effect::Connect { connection, server } => {
                let (client, findings) = (self.client.clone(), self.search.results.clone());
                self.session = Some(NodeConnection::open(
                    connection,
                    client,
                    server,
                    findings,
                    self.inbox.clone(),
                ));
            }
            Effect::Disconnect { connection } => {
                self.session.take_if(|session| session.connection() == connection);
            }
            Effect::Send { connection, session, frame } => {
                let stuck = self
                    .session
                    .as_ref()
                    .filter(|open| open.connection() == connection)
                    .is_some_and(|open| !open.send(session, frame));
                if stuck {
                    self.session = None;
                    self.driver.feed(now, Input::Disconnected { connection });
                }
            }
            Effect::ArmWatchdog { until } => {
                self.handlers.builtin.set_kill_deadline(until);
                if let Some(alarm) = &mut self.handlers.alarm {
                    alarm.guard(until);
                }
            }
            Effect::StartHandler(assignment) => {
                let token = assignment.token;
                let events = AttemptEvents::new(token, self.inbox.clone());
                match self.handlers.begin(assignment, events) {
                    RunnerStart::Ended(exit) => {
                        self.driver.feed(now, Input::Finished { token, exit });
                    }
                    RunnerStart::Running(control) => {
                        self.running.insert(token, control);
                    }
                }
            }
            Effect::SignalHandler { token, signal } => {
                if let (HandlerSignal::Kill, Some(alarm)) = (signal, &mut self.handlers.alarm) {
                    alarm.killed(token);
                }
                if let Some(control) = self.running.get_mut(&token) {
                    control.signal(signal);
                }
            }
            Effect::AllowOutput { token, cost_limit } => {
                if let Some(control) = self.running.get_mut(&token) {
                    control.allow(cost_limit);
                }
            }
            Effect::Written { token, result } => {
                if let Some(control) = self.running.get_mut(&token) {
                    control.written(result);
                }
            }
            Effect::Log(note) => {
                self.search.on_event(&note);
                log(&note);
            }
            Effect::Done(farewell) => self.farewell = Some(farewell),
        }
    }

    fn finish(self, farewell: WorkerExit) -> Result<Drained, WorkError> {
        match farewell {
            WorkerExit::Drained => {
                self.handlers.builtin.mark_drained();
                Ok(Drained { unacknowledged: 0 })
            }
            WorkerExit::Unacknowledged { results } => {
                warn!(
                    results,
                    "exiting with results that no leader acknowledged; those attempts will count \
                     as lost when their leases expire"
                );
                Ok(Drained { unacknowledged: results })
            }
            WorkerExit::Refused { reason } => Err(WorkError::Refused { reason: reason.into() }),
        }
    }
}

fn log(note: &WorkerEvent) {
    match note {
        WorkerEvent::SessionStarted { server, session } => {
            info!(%server, %session, "connected to the leader")
        }
        WorkerEvent::SessionEnded { server, why } => {
            warn!(%server, why, "disconnected from the leader")
        }
        WorkerEvent::Fenced { token } => warn!(%token, "lease expired; stopping the handler"),
        WorkerEvent::Aborted { token } => warn!(
            %token,
            "the attempt is no longer assigned to this worker; stopping the handler"
        ),
        WorkerEvent::Dismissed => info!(
            "the leader asked this worker to drain; finishing running attempts before exiting"
        ),
        WorkerEvent::Declined { token, why } => info!(
            %token, why,
            "declined an attempt and returned it to the leader"
        ),
        WorkerEvent::Problem(problem) => log_problem(problem),
    }
}

fn log_problem(problem: &AttemptProblem) {
    let AttemptProblem { token, attempt, outcome, error } = problem;
    let message = match outcome {
        AttemptOutcome::Succeeded => "attempt succeeded with a warning",
        AttemptOutcome::TimedOut => "attempt failed: timed out",
        AttemptOutcome::Lost => "attempt failed: lease lost",
        AttemptOutcome::Failed | AttemptOutcome::Cancelled | AttemptOutcome::Interrupted => {
            "attempt failed"
        }
    };
    // A program that embeds the worker may have no subscriber, but must still see failures. The
    // simulator has none either, but fails attempts on purpose.
    if !cfg!(madsim) && tracing::dispatcher::get_default(tracing::Dispatch::is::<NoSubscriber>) {
        let (task, kind, run, number) =
            (&attempt.task_id, &attempt.kind, attempt.run, attempt.number);
        let _nowhere_to_report = writeln!(
            std::io::stderr(),
            "dtask: task {task} (type {kind}, run {run}, attempt {number}): {message}: {error:?}"
        );
        return;
    }
    // Text fields are logged as strings, so that line breaks and control characters are escaped.
    warn!(
        task = &*attempt.task_id,
        r#type = &*attempt.kind,
        step = Some(&*attempt.step).filter(|step| !step.is_empty()),
        run = attempt.run.0,
        attempt = attempt.number,
        %token,
        error = &**error,
        "{message}"
    );
}
