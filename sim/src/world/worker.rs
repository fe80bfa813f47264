//! The simulated host of a worker: it runs the `Worker` state machine, and starts and kills its
//! process. Its connection and its handlers have their own modules.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::frame::LeaderFrame;
use dtask_core::id::{InstanceId, Token};
use dtask_core::limits;
use dtask_core::machine::{Driver, Machine as _};
use dtask_core::namespace;
use dtask_core::rng::Rng;
use dtask_core::spec::conditions::NOTIFY_KIND;
use dtask_core::time::Instant;
use dtask_core::worker::{
    ConnectionId, Effect, Input, Worker, WorkerConfig, WorkerEvent, WorkerExit,
};

use super::clock::MachineClock;
use super::config::Config;
use super::event::{ProcessRef, SimEvent};
use super::handlers::HandlerRun;
use super::link::{WorkerLink, leader_frame};
use super::names::{pick, subset, worker_labels, worker_name};
use super::profile::FaultProfile;
use super::trace::Probe;
use super::{World, node_of};
use crate::check::Verdict;
use crate::check::worker::WorkerContract;

/// A worker process, its machine, and what the checkers track about it.
#[derive(Debug)]
pub struct WorkerHost {
    /// How often the process has been started.
    pub incarnation: u32,
    /// `None` while the process is down.
    pub driver: Option<Driver<Worker>>,
    /// The checker of this incarnation's actions (S92).
    contract: Option<WorkerContract>,
    /// The effects of the current event-loop iteration.
    effects: Vec<Effect>,
    /// The time from SIGTERM to SIGKILL.
    kill_grace: Duration,
    pub clock: MachineClock,
    pub rng: Rng,
    /// The configuration for each start. Only the instance id changes.
    pub config: WorkerConfig,
    pub paused_until: u64,
    /// Events that arrived while it was paused.
    pub backlog: Vec<SimEvent>,
    /// When its current event-loop iteration ends.
    pub turn_at: Option<u64>,
    pub wake_at: Option<u64>,
    pub link: Option<WorkerLink>,
    pub handlers: BTreeMap<Token, HandlerRun>,
    /// The deadline at which its watchdog kills the handlers.
    pub watchdog_deadline: Option<Instant>,
    /// The connection that the worker is waiting for.
    pub wanted: Option<ConnectionId>,
    /// The next wake-up is delivered even if the state machine's deadline has not passed.
    pub force_wake: bool,
    /// Consecutive iterations that ended with a deadline in the past (B4).
    pub spins: u32,
}

impl WorkerHost {
    /// A worker that is down, with random types, queues and slots.
    pub fn draw(place: usize, config: &Config, rng: &mut Rng) -> Self {
        let mut rng = rng.fork(&format!("worker {place}"));
        let names = &config.names;
        let mut kinds = subset(&mut rng, &names.kinds, (3, 4));
        if kinds.is_empty() {
            kinds.push(pick(&mut rng, &names.kinds).into());
        }
        kinds.extend(rng.chance(1, 3).then(|| NOTIFY_KIND.into()));
        let slots = 1 + rng.below(config.slots_max) as u32;
        // Some serve only certain queues or namespaces.
        let count = pick(&mut rng, &[0, 0, 0, 1, 2]);
        let mut queues: Vec<_> = (0..count).map(|_| names.queue_pattern(&mut rng)).collect();
        queues.dedup();
        let mut host = Self::new(place, config, rng, kinds, slots);
        host.config.queues = queues;
        host.config.durable = host.config.durable && place % 3 != 1;
        if host.rng.chance(1, 4) {
            host.kill_grace = Duration::from_millis(host.rng.range(100, 5_000));
        }
        host
    }

    /// A spare worker for the liveness phase.
    pub fn spare(place: usize, config: &Config, rng: &Rng, kinds: &[&str]) -> Self {
        let kinds = kinds.iter().map(|&kind| kind.into()).collect();
        Self::new(place, config, rng.fork(&format!("spare {place}")), kinds, 256)
    }

    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        let WorkerConfig { kinds, queues, .. } = &self.config;
        let wildcard = format!("{}/*", namespace::of(queue));
        let has = |list: &[Box<str>], it: &str| list.iter().any(|own| **own == *it);
        has(kinds, kind) && (queues.is_empty() || has(queues, queue) || has(queues, &wildcard))
    }

    fn new(place: usize, config: &Config, mut rng: Rng, kinds: Vec<Box<str>>, slots: u32) -> Self {
        let clock = MachineClock::draw(&mut rng, config.epoch, &config.clock);
        let nodes = config.nodes + config.members.machines;
        let servers = (1..=nodes).map(|node| format!("n{node}:7171").into()).collect();
        let config = WorkerConfig {
            name: worker_name(place),
            instance: InstanceId(0),
            slots,
            kinds,
            queues: Vec::new(),
            labels: worker_labels(place),
            servers,
            lease: Duration::from_millis(config.worker.lease_micros / 1_000),
            failure_report: false,
            durable: config.profile == FaultProfile::Durable,
        };
        Self {
            incarnation: 0,
            driver: None,
            contract: None,
            effects: Vec::new(),
            kill_grace: limits::STOP_GRACE,
            clock,
            rng,
            config,
            paused_until: 0,
            backlog: Vec::new(),
            turn_at: None,
            wake_at: None,
            link: None,
            handlers: BTreeMap::new(),
            watchdog_deadline: None,
            wanted: None,
            force_wake: false,
            spins: 0,
        }
    }

    fn boot(&mut self) {
        let worker = Worker::new(self.config.clone()).with_kill_grace(self.kill_grace);
        self.driver = Some(Driver::new(worker));
        self.contract = Some(WorkerContract::new(self.config.clone(), self.kill_grace));
        self.effects.clear();
    }

    /// Passes one input to the state machine, and checks its effects at once.
    fn step(&mut self, at: u64, input: Input) -> Verdict {
        let (Some(driver), Some(contract)) = (&mut self.driver, &mut self.contract) else {
            return Ok(());
        };
        let (now, is_flush, old) = (self.clock.now(at), input == Input::Flush, self.effects.len());
        contract.on_input(now, &input);
        driver.feed(now, input);
        self.effects.extend(driver.effects());
        contract.s92_worker_takes_the_due_actions(now.mono, is_flush, &self.effects[old..])?;
        if is_flush && !driver.machine().is_done() {
            contract.s92_timers_are_set(now.mono, driver.sleep(now))?;
        }
        Ok(())
    }
}

impl World {
    /// Starts a worker process, unless it is running.
    pub(super) fn worker_start(&mut self, who: usize) {
        let at = self.at;
        if self.workers[who].config.failure_report {
            // The host holds only one process, so a restart cuts the watchdog's failure report
            // short.
            self.on_worker_exit(who);
        }
        let host = &mut self.workers[who];
        if host.driver.is_some() {
            return;
        }
        host.incarnation += 1;
        host.config.instance = InstanceId(host.rng.next_u64() | 1);
        host.clock.reboot(&mut host.rng);
        host.paused_until = 0;
        host.boot();
        host.force_wake = true;
        host.wanted = None;
        let life = ProcessRef { who, incarnation: host.incarnation };
        host.wake_at = Some(at);
        self.note(101 + who as u32, "worker starts", [u64::from(life.incarnation), 0, 0]);
        self.agenda.push(at, SimEvent::WorkerWake(life));
    }

    /// Kills a worker process. Its handlers run until its watchdog notices.
    pub(super) fn kill_worker(&mut self, who: usize) {
        if self.workers[who].driver.is_some() && !self.workers[who].config.failure_report {
            self.orphan_handlers(who);
        }
        self.on_worker_exit(who);
    }

    /// Cleans up after a worker process has exited.
    fn on_worker_exit(&mut self, who: usize) {
        let host = &mut self.workers[who];
        host.config.failure_report = false;
        if host.driver.take().is_none() {
            return;
        }
        host.backlog.clear();
        host.turn_at = None;
        host.wake_at = None;
        host.watchdog_deadline = None;
        self.outputs.cut_all_of(who);
        self.worker_unlink(who, true);
        self.note(101 + who as u32, "worker dies", [0, 0, 0]);
    }

    /// Starts the watchdog's failure report, after it has killed a dead worker's handlers.
    pub(super) fn start_failure_report(&mut self, who: usize) {
        let at = self.at;
        let host = &mut self.workers[who];
        if host.driver.is_some() {
            return;
        }
        host.incarnation += 1;
        host.config.failure_report = true;
        host.paused_until = 0;
        host.boot();
        host.force_wake = true;
        host.wanted = None;
        host.wake_at = Some(at);
        let (life, instance) =
            (ProcessRef { who, incarnation: host.incarnation }, host.config.instance);
        self.note(101 + who as u32, "reports its death", [instance.0, 0, 0]);
        self.agenda.push(at, SimEvent::WorkerWake(life));
    }

    fn worker_step(&mut self, who: usize, input: Input) {
        if let Err(violation) = self.workers[who].step(self.at, input) {
            self.violate(violation);
        }
    }

    /// Feeds an input to a worker, and schedules the end of its iteration.
    pub(super) fn worker_feed(&mut self, who: usize, input: Input) {
        let (at, turn) = (self.at, self.rng.turn.below(self.config.turn_micros));
        self.worker_step(who, input);
        let host = &mut self.workers[who];
        if host.driver.is_some() && host.turn_at.is_none() {
            let due = at + 1 + turn;
            host.turn_at = Some(due);
            self.agenda
                .push(due, SimEvent::WorkerTurn(ProcessRef { who, incarnation: host.incarnation }));
        }
    }

    /// Handles a worker's event. It is dropped if that incarnation has died, and deferred while the
    /// worker is paused.
    pub(super) fn worker_event(&mut self, life: ProcessRef, event: SimEvent) {
        let at = self.at;
        let host = &mut self.workers[life.who];
        if host.driver.is_none() || host.incarnation != life.incarnation {
            return;
        }
        // Handlers and the watchdog are separate processes, which the pause does not affect.
        let apart = matches!(event, SimEvent::HandlerDue(..) | SimEvent::Watchdog(_));
        if host.paused_until > at && !apart && !matches!(event, SimEvent::WorkerResume(_)) {
            host.backlog.push(event);
            return;
        }
        let who = life.who;
        match event {
            SimEvent::WorkerTurn(_) => self.worker_turn(who),
            SimEvent::WorkerWake(_) => self.worker_wake(who),
            SimEvent::WorkerResume(_) => {
                for event in std::mem::take(&mut host.backlog) {
                    self.agenda.push(at, event);
                }
                self.agenda.push(at, SimEvent::WorkerWake(life));
                self.workers[who].wake_at = Some(at);
                self.workers[who].force_wake = true;
            }
            SimEvent::Connected(_, connection)
                if self.workers[who]
                    .link
                    .as_ref()
                    .is_some_and(|link| link.connection == connection) =>
            {
                self.note(101 + who as u32, "connected", [connection.0, 0, 0]);
                self.worker_feed(who, Input::Connected { connection });
            }
            SimEvent::Disconnected(_, connection) => self.worker_disconnected(who, connection),
            SimEvent::ToWorker(_, connection, frame) => {
                let current = self.workers[who].link.as_ref().map(|link| link.connection);
                if current == Some(connection) {
                    self.note(101 + who as u32, leader_frame(&frame), [connection.0, 0, 0]);
                    // Attempts stand in for bulk data, which may keep a session open but must not
                    // extend a lease (S11).
                    if let LeaderFrame::Open(_) = &*frame {
                        self.worker_step(who, Input::Transferring { connection });
                    }
                    self.worker_feed(who, Input::Frame { connection, frame: *frame });
                }
            }
            SimEvent::HandlerDue(_, token, stage) => self.handler_due(who, token, stage),
            SimEvent::HandlerInput(_, input) => self.worker_feed(who, *input),
            SimEvent::Watchdog(_) => self.on_watchdog_deadline(who),
            _ => {}
        }
    }

    fn worker_wake(&mut self, who: usize) {
        let at = self.at;
        let host = &mut self.workers[who];
        if host.wake_at.is_none_or(|wake| wake > at) {
            return;
        }
        host.wake_at = None;
        let Some(driver) = &mut host.driver else { return };
        let now = host.clock.now(at);
        let due = driver.sleep(now).is_some_and(|sleep| sleep.is_zero());
        if !std::mem::take(&mut host.force_wake) && !due {
            self.worker_sleep(who);
            return;
        }
        // A slow connection is still moving bulk data.
        if let Some(connection) = host.link.as_ref().map(|link| link.connection)
            && self.config.has_backlogs
            && !self.healed
            && host.rng.chance(1, 3)
        {
            self.worker_step(who, Input::Transferring { connection });
        }
        self.worker_step(who, Input::Wake);
        self.worker_turn(who);
    }

    fn worker_turn(&mut self, who: usize) {
        self.workers[who].turn_at = None;
        self.worker_step(who, Input::Flush);
        for effect in std::mem::take(&mut self.workers[who].effects) {
            self.worker_effect(who, effect);
        }
        self.worker_sleep(who);
    }

    fn worker_sleep(&mut self, who: usize) {
        let at = self.at;
        let host = &mut self.workers[who];
        let Some(driver) = &host.driver else { return };
        let Some(sleep) = driver.sleep(host.clock.now(at)) else { return };
        let due = at + host.clock.true_span(sleep).max(1);
        host.spins = if sleep.is_zero() { host.spins + 1 } else { 0 };
        if host.spins > super::node::SPINS_MAX {
            let why = driver.machine().next_deadline().map_or("nothing", |deadline| deadline.why);
            self.fail("B4", format!("worker {} spins on {why}", who + 1));
            return;
        }
        if host.wake_at.is_none_or(|wake| wake > due) {
            host.wake_at = Some(due);
            self.agenda
                .push(due, SimEvent::WorkerWake(ProcessRef { who, incarnation: host.incarnation }));
        }
    }

    fn worker_effect(&mut self, who: usize, effect: Effect) {
        let life = ProcessRef { who, incarnation: self.workers[who].incarnation };
        match effect {
            Effect::Connect { connection, server } => {
                self.worker_unlink(who, false);
                self.workers[who].wanted = Some(connection);
                self.worker_connect(life, connection, node_of(&server));
            }
            Effect::Disconnect { connection } => {
                let host = &mut self.workers[who];
                host.wanted = host.wanted.filter(|&wanted| wanted != connection);
                if host.link.as_ref().is_some_and(|link| link.connection == connection) {
                    self.worker_unlink(who, false);
                }
            }
            Effect::Send { connection, session, frame } => {
                self.worker_send(who, connection, session, frame);
            }
            Effect::ArmWatchdog { until } => self.set_watchdog(who, until),
            Effect::StartHandler(assignment) => self.handler_start(who, &assignment),
            Effect::SignalHandler { token, signal } => self.handler_signal(who, token, signal),
            // Simulated output never fills the worker's buffer.
            Effect::AllowOutput { .. } => {}
            Effect::Written { token, result } => self.on_written(who, token, result),
            Effect::Log(note) => self.worker_note(who, &note),
            Effect::Done(farewell) if self.workers[who].config.failure_report => {
                if farewell == WorkerExit::Drained {
                    self.probes.hit(Probe::HeirHeard);
                }
                self.on_worker_exit(who);
            }
            Effect::Done(farewell) => {
                match farewell {
                    // A drained worker leaves no handlers behind.
                    WorkerExit::Drained => self.on_worker_exit(who),
                    WorkerExit::Unacknowledged { .. } | WorkerExit::Refused { .. } => {
                        self.kill_worker(who);
                    }
                }
                let at = self.at + self.rng.operator.below(5_000_000);
                let fault = super::event::OperatorAction::WorkerStart(who);
                self.agenda.push(at, SimEvent::Fault(fault));
            }
        }
    }

    fn worker_note(&mut self, who: usize, note: &WorkerEvent) {
        let (kind, number) = match note {
            WorkerEvent::SessionStarted { session, .. } => {
                self.steer_after_fault(None);
                ("joined", session.0)
            }
            WorkerEvent::SessionEnded { .. } => ("parted", 0),
            WorkerEvent::Fenced { token } => ("fences itself", token.0),
            WorkerEvent::Aborted { token } => ("aborts", token.0),
            WorkerEvent::Dismissed => ("is dismissed", 0),
            WorkerEvent::Declined { token, .. } => ("declines", token.0),
            // The report is traced when it is sent.
            WorkerEvent::Problem(_) => return,
        };
        self.note(101 + who as u32, kind, [number, 0, 0]);
    }
}
